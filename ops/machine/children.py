"""Defines the processes of `ostraka up`: etcd, the agent, the node, the gateway and the keeper.

Which of them run depends on DIR/state.json. etcd runs only on a machine that has a member, and the
gateway and the keeper run only once the cluster has a map. A keeper with a database starts
earlier, because the map may be in that database, which the agent reads through the keeper's writer.
"""

import contextlib
import math
import os
import signal
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

import msgspec

from ops.config.environment import METADATA, METADATA_PASSWORD, ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from ops.config.errors import ConfigError
from ops.config.gateway import default_workers
from ops.config.process_settings import ClusterSettings
from ops.errors import convert_errors
from ops.machine.agent import run_agent
from ops.machine.directory import MachineDirectory, MachineSettings, MachineState
from ops.machine.etcd.peer_port import accepts_connections
from ops.machine.etcd.runner import run_member
from ops.machine.file_repair import FileRepairMonitor
from ops.machine.new_secrets import read_trusted_cas
from ops.machine.peers import ETCD_UNREACHABLE_MESSAGE
from ops.processes.gateway_command import run_gateway
from ops.processes.keeper_command import keeper_options
from ops.processes.node.process import (
    NodeOptions,
    build_server_tls_context,
    expand_drive_paths,
    run_node,
)
from ops.processes.output import print_error
from ops.processes.roles import preload_role
from ops.processes.sockets import open_port
from ops.processes.startup import run_cluster_process
from ops.processes.supervisor import ChildProcessSpec, Supervisor, SupervisorLink
from ops.processes.systemd import STOPPING, notify
from ops.processes.writer.options import WriterSettings
from ops.processes.writer.supervision import run_keeper_and_writer
from placement.rpc.handshake import format_address

STARTING_POLL_SECONDS: Final = 0.1
POLL_SECONDS: Final = 1.0
_STOP_GROUPS: Final = {"gateway": 0, "keeper": 1, "agent": 1, "node": 2, "etcd": 3}
_STOP_TIMEOUT_SECONDS_BY_CHILD: Final = {"gateway": 75.0, "keeper": 35.0, "node": 60.0}
_STOP_TIMEOUT_SECONDS_DEFAULT: Final = 20.0
_PRIVATE_VARIABLES: Final = (
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
    METADATA,
    METADATA_PASSWORD,
    "NOTIFY_SOCKET",
)
_ETCD_WARNING_SECONDS: Final = 60.0

_Program = Callable[[SupervisorLink], int]


class Machine:
    """Runs the processes that one machine of a cluster needs, under a supervisor."""

    def __init__(self, directory: MachineDirectory, settings: MachineSettings) -> None:
        self._directory = directory
        self._settings = settings
        self._supervisor = Supervisor((), print_error)
        self._stderr_fd = 2
        """The descriptor that the children get as their standard error."""
        self._state = directory.state()
        self._state_stamp: object = None
        self._files = FileRepairMonitor(directory, print_error)
        self._warn_at = time.monotonic() + _ETCD_WARNING_SECONDS
        """The time at which to warn that no etcd member accepts connections."""
        self._ca_file = b""
        self._trusted_cas: frozenset[bytes] = frozenset()
        self._advice = ""
        """The last message that was printed about missing etcd data."""

    def run(self) -> None:
        """Run until SIGTERM or SIGINT, or until the machine has left its cluster.

        The caller must be ignoring SIGHUP. Otherwise an early SIGHUP stops the machine.
        """
        supervisor = self._supervisor
        supervisor.install_signal_handlers()
        if sys.stderr.isatty():
            # A terminal shows only the important messages. A service's journal gets everything.
            self._stderr_fd = os.open(
                self._directory.log, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600
            )
        self._preload()
        try:
            while not supervisor.is_stopping and not self._directory.has_left():
                supervisor.set_children(
                    [self._build_child_process(*entry) for entry in self._wanted_programs().items()]
                )
                supervisor.check_children()
                is_complete = supervisor.has_child("gateway")
                supervisor.wait(POLL_SECONDS if is_complete else STARTING_POLL_SECONDS)
        finally:
            notify(STOPPING)
            supervisor.stop()

    def _preload(self) -> None:
        """Load all code before the first fork, so that the children share one copy of it."""
        for role in ("worker", "admin"):
            preload_role(role)
        with contextlib.suppress(ConfigError):  # the children report it
            self._directory.cluster_settings()  # initializes OpenSSL

    def _wanted_programs(self) -> dict[str, _Program]:
        """Return the programs that should be running now, by name and in start order."""
        directory, settings, state = self._directory, self._settings, self._newest_state()
        wanted: dict[str, _Program] = {}
        # etcd reads its CAs only when it starts. Omitting it for one round restarts it.
        if not self._have_cas_changed() and self._should_run_etcd_member(state):
            wanted["etcd"] = lambda _: run_member(directory, settings, state)
        if not self._supervisor.has_child("node") and not self._is_etcd_listening():
            if time.monotonic() > self._warn_at:
                self._warn_at = math.inf
                print_error(ETCD_UNREACHABLE_MESSAGE)
            return wanted  # the other processes would only log that they are waiting for etcd
        wanted |= {"agent": self._run_agent, "node": self._run_node}
        if state.mapped:
            wanted["gateway"] = self._run_gateway
        if (state.mapped or settings.database is not None) and not state.is_name_taken:
            wanted["keeper"] = self._run_keeper
        return wanted

    def _build_child_process(self, name: str, program: _Program) -> ChildProcessSpec:
        def run(link: SupervisorLink) -> int:
            os.setsid()  # signals from the terminal must reach only the supervisor
            os.dup2(self._stderr_fd, 2)
            for variable in _PRIVATE_VARIABLES:
                os.environ.pop(variable, None)
            try:
                return program(link)
            except ConfigError as error:
                print_error(str(error))
                return 2

        return ChildProcessSpec(
            name,
            run,
            stop_group=_STOP_GROUPS[name],
            stop_signal=signal.SIGTERM,
            stop_seconds=_STOP_TIMEOUT_SECONDS_BY_CHILD.get(name, _STOP_TIMEOUT_SECONDS_DEFAULT),
            kill_wait_seconds=_STOP_TIMEOUT_SECONDS_DEFAULT,
            owns_drives=name == "node",
            reopens_logs=name in ("gateway", "keeper"),
        )

    def _run_agent(self, link: SupervisorLink) -> int:
        return run_cluster_process("agent", partial(run_agent, self._directory), link.heartbeat)

    def _run_node(self, link: SupervisorLink) -> int:
        directory, settings = self._directory, self._settings
        _discard_stdout()
        with convert_errors(ValueError, to=ConfigError):
            drives = expand_drive_paths(settings.drives)
        health_port = settings.internal_port("node health")
        options = NodeOptions(
            cluster=directory.cluster_settings(),
            drives=drives,
            listen_host=settings.bind,
            listen_port=settings.internal_port("node"),
            advertise_host=settings.address,
            host=settings.name,
            zone=settings.zone,
            tls=build_server_tls_context(directory.certificate, directory.key),
            plain_shard_transfers=settings.plain_shard_transfers,
            admin_listener=open_port(settings.bind, health_port, "--cluster-port"),
            machine_addresses=(settings.address, *settings.former_addresses),
        )
        return run_node(options, link.heartbeat)

    def _client_settings(self) -> ClusterSettings:
        """Return how the gateway and the keeper reach the cluster. Raises ConfigError."""
        settings = self._settings
        cluster = self._directory.cluster_settings_with_database(settings.database)
        address = format_address(settings.address, settings.internal_port("node"))
        return msgspec.structs.replace(cluster, own_node_address=address)

    def _run_gateway(self, _: SupervisorLink) -> int:
        """Run a gateway. It has no heartbeat, because it only supervises its own workers."""
        settings, s3 = self._settings, self._settings.s3
        if "-" not in (s3.access_log, s3.audit_log):
            _discard_stdout()
        if s3.workers is None:  # one CPU is left for etcd, the node and the keeper
            s3 = replace(s3, workers=default_workers(reserved_cpus=1))
        config = s3.to_config(settings.bind, settings.port, settings.admin_port)
        cluster = msgspec.structs.replace(self._client_settings(), etcd_local=settings.etcd_url())
        return run_gateway(cluster, config)

    def _run_keeper(self, link: SupervisorLink) -> int:
        directory, settings = self._directory, self._settings
        cluster = self._client_settings()
        if settings.s3.audit_log != "-":
            _discard_stdout()
        port = settings.internal_port("keeper")
        options = keeper_options(
            cluster, settings.s3, settings.bind, port, settings.grace, settings.name
        )
        writer = None
        if settings.database is not None:
            writer = WriterSettings(
                listen_host=settings.bind,
                listen_port=settings.writer_port,
                advertise_host=settings.address,
                tls=build_server_tls_context(directory.certificate, directory.key),
                allow_single_server=settings.database.allow_single_server,
            )
        return run_keeper_and_writer(options, writer, link.heartbeat)

    def _newest_state(self) -> MachineState:
        stamp = self._directory.state_file_change_stamp()
        self._files.check(now=stamp != self._state_stamp)
        if stamp != self._state_stamp:
            with contextlib.suppress(ConfigError):  # damaged; the next check repairs or reports it
                self._state, self._state_stamp = self._directory.state(), stamp
        return self._state

    def _have_cas_changed(self) -> bool:
        """Return whether a rotation has added or removed a CA since the last call."""
        path, before = self._directory.ca_certificate, self._trusted_cas
        with contextlib.suppress(OSError):  # the file is repaired
            if (content := path.read_bytes()) != self._ca_file:
                self._ca_file, self._trusted_cas = content, read_trusted_cas(path) or before
        return bool(before) and self._trusted_cas != before

    def _should_run_etcd_member(self, state: MachineState) -> bool:
        """Return whether this machine's etcd member should run.

        A member that has lost its data is not started. If it is still running it may continue,
        because it still has the data open and the other members may need its vote.
        """
        if state.etcd is None or self._directory.has_startable_etcd_member(state):
            self._advice = ""
            return state.etcd is not None
        runs = self._supervisor.is_running("etcd")
        if (advice := self._missing_etcd_data_advice(runs=runs)) != self._advice:
            self._advice = advice
            print_error(advice)
        return runs

    def _missing_etcd_data_advice(self, *, runs: bool) -> str:
        directory = self._directory
        is_alone = directory.endpoints.read_text().split() == [self._settings.etcd_url()]
        if is_alone:
            self._warn_at = math.inf  # there is no other member to wait for
        if advice := directory.etcd_mount_error():
            return advice
        problem = f"etcd's data is missing from {directory.etcd_data}"
        if not is_alone:
            return f"{problem}; copying it from the other members"
        if runs:
            return (
                f"{problem}, and no other machine has a copy. It can be saved only while etcd is "
                "running: run `ostraka admin backup create FILE` now, before you stop this "
                "machine"
            )
        return (
            f"{problem}, and no other machine has a copy. Put it back or mount its disk, and the "
            f"machine continues. Otherwise stop this machine, move {directory.path} away and run "
            "`ostraka up --restore FILE --drive …` with the same drives. FILE is a backup, or "
            f"the {directory.cluster_key.name} that was in {directory.path}"
        )

    def _is_etcd_listening(self) -> bool:
        urls = self._directory.endpoints.read_text().split()
        return any(accepts_connections(url, 0.2) for url in urls)


def _discard_stdout() -> None:
    """Suppress a child's "ready" lines. The agent announces when the whole machine is ready."""
    with open(os.devnull, "w") as null:
        os.dup2(null.fileno(), 1)
