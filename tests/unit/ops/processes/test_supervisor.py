"""The supervisor when the kernel refuses a call."""

import errno
import os
import resource
import signal
from typing import Any

import pytest

from ops.config.process_settings import ProcessSettings
from ops.processes import supervisor
from ops.processes.supervisor import Child, StartFailed, Supervisor

WORKER = ProcessSettings(role="worker", cluster_key=b"", workers=1)

SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCHLD)


class EnoughSeen(Exception):
    """Ends the supervisor's loop."""


def test_a_process_that_cannot_be_started_now_is_started_later(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    outcomes = iter([OSError(errno.EAGAIN, os.strerror(errno.EAGAIN)), EnoughSeen()])

    def fork(*_: Any, **__: Any) -> None:
        raise next(outcomes)

    monkeypatch.setattr(supervisor, "fork", fork)
    said: list[str] = []
    with pytest.raises(EnoughSeen):
        Supervisor([Child("worker 0", WORKER, ())], said.append).run()
    assert said == ["worker 0 cannot be started: Resource temporarily unavailable; trying again"]


def test_a_store_whose_processes_cannot_be_made_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    def fork(*_: Any, **__: Any) -> None:
        raise OSError(errno.EAGAIN, os.strerror(errno.EAGAIN))

    monkeypatch.setattr(supervisor, "fork", fork)
    handlers = {number: signal.getsignal(number) for number in SIGNALS}
    try:
        with pytest.raises(StartFailed, match=r"worker 0 .* Resource temporarily unavailable"):
            Supervisor([Child("worker 0", WORKER, ())], lambda _: None).start()
    finally:
        signal.set_wakeup_fd(-1)
        for number, handler in handlers.items():
            signal.signal(number, handler)


def test_a_supervisor_that_was_left_many_open_files_works() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2048), hard))
    left = [os.open(os.devnull, os.O_RDONLY) for _ in range(1100)]
    try:
        Supervisor([Child("worker 0", WORKER, ())], lambda _: None)._wait(0.0)
    finally:
        for descriptor in left:
            os.close(descriptor)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
