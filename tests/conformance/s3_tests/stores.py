"""Starts the throwaway stores against which ceph/s3-tests runs."""

import contextlib
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from threading import Event
from typing import Any

from ops.config.environment import LIFECYCLE_DAY_SECONDS
from tests.support.machines import killed_at_the_end, new_machines
from tests.support.store_process import served

DAY_SECONDS = 10
"""The length of a day in lifecycle rules. The cases allow the store less than one day of delay."""
_ENVIRONMENT = {LIFECYCLE_DAY_SECONDS: str(DAY_SECONDS)}
_OPTIONS = ("--customer-keys-over-http",)


@dataclass(frozen=True)
class Store:
    """A running store: the URL of each gateway, and a function that runs `ostraka admin`."""

    endpoints: list[str]
    admin: Callable[..., Any]


@contextlib.contextmanager
def run_serve(folder: Path, logs: Path) -> Iterator[Store]:
    """Run `ostraka serve` for the duration of the block."""
    with served(folder, _OPTIONS, _ENVIRONMENT) as store, ThreadPoolExecutor(1) as pool:
        finished = Event()

        def read_output() -> None:
            """Keep the pipe empty, because the store would block on a full one."""
            while not finished.wait(0.2):
                store.read(0)

        reading = pool.submit(read_output)
        try:
            yield Store([store.endpoint], store.admin)
        finally:
            finished.set()
            reading.result()
            (logs / "serve.log").write_text(store.output)


@contextlib.contextmanager
def run_cluster(folder: Path, logs: Path) -> Iterator[Store]:
    """Run three machines of `ostraka up` for the duration of the block."""
    with killed_at_the_end(new_machines(folder, 3)) as machines:
        first, *others = machines
        for machine in machines:
            machine.environment = _ENVIRONMENT
        try:
            first.up(*_OPTIONS)
            for machine in others:
                machine.up("--join", first.invite(), *_OPTIONS)
            for machine in machines:
                machine.await_output("ready http://")
            yield Store([machine.url for machine in machines], first.admin)
            for machine in machines:
                assert machine.process is not None
                assert machine.process.poll() is None, f"{machine.name} has exited"
        finally:
            for machine in machines:
                if machine.log.exists():
                    shutil.copy(machine.log, logs / f"{machine.name}.log")
