"""Collects the counts, failed requests and problems of all threads, and writes the timeline."""

import os
import threading
import time
from collections import Counter
from pathlib import Path

from tests.endurance.failures import FailedRequest, FaultPeriod, is_excused


class Journal:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self.phase = "starting the cluster"
        self.counts = Counter[str]()
        self.failures = Counter[str]()
        """The number of failed requests, by cause."""
        self.faults: list[FaultPeriod] = []
        """A fault that is still active has an infinite end."""
        self.problems: list[str] = []
        """The checks that have failed."""

    def note(self, text: str) -> None:
        """Add a line to the timeline, with the time in the format of the machines' logs."""
        with self._lock, self._path.open("a") as timeline:
            print(time.strftime("%F %T"), text, file=timeline)

    def count(self, name: str, amount: int = 1) -> None:
        with self._lock:
            self.counts[name] += amount

    def report_problem(self, text: str) -> None:
        self.note(f"PROBLEM: {text}")
        self.problems.append(text)

    def report_failure(self, request: FailedRequest) -> None:
        with self._lock:
            self.failures[request.cause] += 1
        seconds = request.ended - request.began
        text = f"{request.cause} at {request.machine} after {seconds:.1f} s: {request.detail}"
        if is_excused(request, self.faults):
            self.note(text)
        else:
            load = os.getloadavg()[0]  # an overloaded host starves all machines at once
            self.report_problem(f"no fault explains {text} (load average {load:.0f})")
