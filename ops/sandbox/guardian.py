"""Starts a sandbox under a guardian process, which ends the store and removes its directory.

    ostraka sandbox ──▶ guardian ──▶ supervisor of `serve` ──▶ storage, worker, keeper

The guardian has a session of its own, so it outlives a kill of the caller's process group. If the
guardian is killed, the kernel kills the store, and the command or the next sandbox cleans up.
"""

import contextlib
import os
import signal
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

from ops.config.credentials import Credentials
from ops.config.gateway import GatewayConfig
from ops.config.initial_buckets import InitialBucket
from ops.config.serve import ServeConfig, default_drives
from ops.errors import OperationFailed
from ops.processes.forks import ForkedProcess, fork, set_process_title
from ops.processes.output import print_crash
from ops.sandbox.directory import (
    create_directory,
    remove_abandoned_directories,
    remove_directory,
    store_path,
)
from ops.sandbox.owners import OwnerProcess

STOP_SIGNALS: Final = frozenset({signal.SIGTERM, signal.SIGINT, signal.SIGHUP})
_POLL_SECONDS: Final = 0.1
_LOG_FILE_NAME: Final = "log"


@dataclass(frozen=True, slots=True, kw_only=True)
class SandboxConfig:
    """The validated options of `ostraka sandbox`."""

    gateway: GatewayConfig
    credentials: Credentials
    buckets: tuple[InitialBucket, ...]
    owners: Sequence[OwnerProcess]
    minio_compatibility: bool
    is_detached: bool
    """Whether the store outlives the command, and so must not keep its standard error open."""


class Sandbox:
    """A handle with which `ostraka sandbox` starts, waits for and stops a throwaway store."""

    def __init__(self, config: SandboxConfig) -> None:
        """Start the guardian. The caller must have blocked `STOP_SIGNALS`. Raises OSError."""
        remove_abandoned_directories()
        self.directory, lock = create_directory()
        self._log = os.open(
            self.directory / _LOG_FILE_NAME, os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600
        )
        self._urls, urls_writer = os.pipe()
        if (pid := os.fork()) == 0:
            os.dup2(self._log if config.is_detached else 2, 2)
            _supervise_store_and_exit(config, self.directory, lock, urls_writer)
        os.close(lock)
        os.close(urls_writer)
        self.guardian = ForkedProcess(pid)

    def wait_until_ready(self) -> tuple[str, str]:
        """Return the URLs of the S3 port and the admin port. Raises OperationFailed."""
        urls = os.read(self._urls, 4096).decode().split()
        if not urls:
            sys.stderr.write(os.pread(self._log, 1 << 16, 0).decode(errors="replace"))
            raise OperationFailed("the sandbox did not start")
        return urls[0], urls[1]

    def stop(self) -> None:
        """End the store, and return once its processes and its directory no longer exist."""
        self.guardian.send_signal(signal.SIGTERM)
        self.guardian.wait(float("inf"))
        remove_directory(self.directory)  # in case the guardian was killed


def _supervise_store_and_exit(
    config: SandboxConfig, directory: Path, lock: int, urls: int
) -> NoReturn:
    """Run the store until it ends, an owner ends or a signal arrives. Then clean up and exit."""
    status = 1
    try:
        os.setsid()
        _release_descriptors(keep=(lock, urls))
        set_process_title("ostraka sandbox guardian")
        store = fork(partial(_run_store, config, directory, urls), "ostraka sandbox store", ())
        os.close(lock)
        os.close(urls)
        while store.poll() is None and all(owner.is_running for owner in config.owners):
            if signal.sigtimedwait(STOP_SIGNALS, _POLL_SECONDS) is not None:
                break
        has_failed = bool(store.poll())
        store.send_signal(signal.SIGKILL)  # nothing needs to be saved, and its children die with it
        store.wait(float("inf"))
        remove_directory(directory)
        status = int(has_failed)
    except BaseException as error:  # returning would run the command's code a second time
        print_crash(error)
    finally:
        os._exit(status)


def _release_descriptors(keep: Sequence[int]) -> None:
    """Close inherited descriptors except standard error, so that readers of those pipes see EOF."""
    null = os.open(os.devnull, os.O_RDWR)
    os.dup2(null, 0)
    os.dup2(null, 1)
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        if descriptor > 2 and descriptor not in keep:
            with contextlib.suppress(OSError):  # the listing's own descriptor
                os.close(descriptor)


def _run_store(config: SandboxConfig, directory: Path, urls: int) -> int:
    from ops.processes.serve import run_store  # slow to import, and only this process needs it

    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
    os.environ.pop("NOTIFY_SOCKET", None)  # a sandbox is not the caller's systemd service
    path = store_path(directory)
    serve = ServeConfig(
        directory=path,
        drives=default_drives(path, 1),
        gateway=config.gateway,
        minio_compatibility=config.minio_compatibility,
        initial_buckets=config.buckets,
        has_small_reserve=True,
        is_sandbox=True,
    )

    def report(s3_url: str, admin_url: str) -> None:
        with contextlib.suppress(BrokenPipeError):  # the guardian notices that the command ended
            os.write(urls, f"{s3_url} {admin_url}".encode())

    return run_store(serve, config.credentials, on_ready=report)
