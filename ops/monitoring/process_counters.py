"""Sums counters over processes, including processes that have exited.

A plain sum would fall when a process is replaced, which Prometheus would take for a counter reset.
"""

from gateway.metrics import RequestCounts


class RequestTotals:
    """Adds up the request counters of all workers, including workers that have exited."""

    def __init__(self) -> None:
        self._ended = RequestCounts()
        self._newest: dict[int, RequestCounts] = {}
        self._away: set[int] = set()

    def record(self, worker: int, counts: RequestCounts | None) -> None:
        """Record a worker's counters. None (no response) keeps its previous counters."""
        if counts is None:
            self._away.add(worker)
            return
        self._away.discard(worker)
        known = self._newest.get(worker)
        if known is not None and known.instance != counts.instance:
            known.inflight = 0
            self._ended.add(known)
        self._newest[worker] = counts

    def total(self) -> RequestCounts:
        total = RequestCounts()
        total.add(self._ended)
        for worker, counts in self._newest.items():
            inflight = counts.inflight
            if worker in self._away:
                counts.inflight = 0
            total.add(counts)
            counts.inflight = inflight
        return total


class MonotonicCounters:
    """Named counters that never fall, although their sources restart from 0."""

    def __init__(self) -> None:
        self._before: dict[tuple[str, ...], float] = {}
        self._newest: dict[tuple[str, ...], float] = {}

    def record(self, value: float, *name: str) -> float:
        """Record a source's latest value, and return the total across its restarts."""
        newest = self._newest.get(name, 0.0)
        if value < newest:
            self._before[name] = self._before.get(name, 0.0) + newest
        self._newest[name] = value
        return self._before.get(name, 0.0) + value
