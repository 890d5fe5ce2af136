"""Defines the child processes of `ostraka serve` and `ostraka gateway`, by their roles."""

import asyncio
import contextlib
import importlib
import os
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from functools import cache, partial

import msgspec

from gateway.http.connection_balancing import mark_worker_offline
from ops.build import build_id
from ops.config.process_settings import ProcessSettings
from ops.errors import OperationFailed
from ops.processes.forks import STOP
from ops.processes.startup import Main, run_process
from ops.processes.supervisor import FAILURE_PREFIX, ChildProcessSpec, SupervisorLink
from ops.store.key_file import reread_cluster_key
from placement.codec import codec_for

RoleMain = Callable[[ProcessSettings, asyncio.Event, Callable[[], None]], Awaitable[None]]
"""A role's main function: a `startup.Main` that takes the process's settings first."""

_STOP_ORDER = ("console", "worker", "keeper", "admin", "relay", "storage")
_ROLES_WITH_REQUEST_LOGS = ("worker", "keeper", "admin")
_LOADED_ON_FIRST_USE = {
    "worker": ("uvicorn.lifespan.off",),
    "admin": ("anyio._backends._asyncio",),
    "console": ("anyio._backends._asyncio",),
}


def build_child_for_role(
    name: str, settings: ProcessSettings, descriptors: tuple[int, ...]
) -> ChildProcessSpec:
    """Return the supervisor's `ChildProcessSpec` for the process role given in `settings`."""
    role = settings.role
    hand_off_connections = partial(mark_worker_offline, settings.counts_fd, settings.number)
    return ChildProcessSpec(
        name,
        partial(_run_role, settings),
        descriptors,
        stop_group=_STOP_ORDER.index(role),
        owns_drives=role == "storage",
        reopens_logs=role in _ROLES_WITH_REQUEST_LOGS and bool(settings.log_files),
        preload=partial(preload_role, role),
        on_unavailable=hand_off_connections if role == "worker" else lambda: None,
    )


@cache
def preload_role(role: str) -> None:
    """Do in the supervisor what every process of a role would otherwise do when it starts.

    A forked process gets its own copy of each page that it writes to, and Python writes to every
    object that it uses. An import after the fork touches names all over the heap.
    """
    load_role(role)
    build_id()
    if role not in ("storage", "relay"):
        codec_for(4, 2)  # loads the erasure coding library, whatever the scheme
    for name in _LOADED_ON_FIRST_USE.get(role, ()):
        with contextlib.suppress(ImportError):  # the libraries may rename their modules
            importlib.import_module(name)


def load_role(role: str) -> Callable[[ProcessSettings], AbstractContextManager[Main]]:
    """Import a role's modules, and return what provides its main function to a new process.

    Other roles' modules stay unloaded.
    """
    if role == "storage":
        from ops.processes.storage.process import prepare_storage

        return prepare_storage
    main = _load_main(role)
    return lambda settings: contextlib.nullcontext(partial(main, settings))


def _load_main(role: str) -> RoleMain:
    if role == "worker":
        from ops.processes.worker import run_worker

        return run_worker
    if role == "keeper":
        from ops.processes.keeper import run_keeper

        return run_keeper
    if role == "console":
        from ops.processes.console_command import run_console

        return run_console
    if role == "admin":
        from ops.processes.gateway import run_gateway_admin

        return run_gateway_admin
    if role == "relay":
        from ops.processes.relay.process import run_relay

        return run_relay
    raise ValueError(f"unknown role {role!r}")


def _run_role(settings: ProcessSettings, link: SupervisorLink) -> int:
    settings = msgspec.structs.replace(settings, status_fd=link.status_fd)
    if link.is_restart:  # a restarted worker must not bring back a deleted bucket
        settings = msgspec.structs.replace(settings, initial_buckets=(), minio_compatibility=False)
        cluster_key = reread_cluster_key(settings.cluster_key_file, settings.cluster_key)
        settings = msgspec.structs.replace(settings, cluster_key=cluster_key)
    with load_role(settings.role)(settings) as main:
        return run_supervised(main, link)


def run_supervised(main: Main, link: SupervisorLink) -> int:
    """Run a child until its supervisor sends `forks.STOP`, and return the exit status."""

    def report_ready(stop: asyncio.Event) -> None:
        # Until now the signal kills the process, even in a blocking call: it has nothing to finish.
        asyncio.get_running_loop().add_signal_handler(STOP, stop.set)
        os.write(link.status_fd, b"ready\n")

    try:
        run_process(main, (), link.heartbeat, report_ready)
    except OperationFailed as error:
        os.write(link.status_fd, f"{FAILURE_PREFIX}{error}\n".encode())
        return 1
    return 0
