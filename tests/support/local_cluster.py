"""Runs a whole cluster on loopback, for trials and tests: `make cluster`.

It starts etcd members, nodes, gateways and a keeper as separate processes, initializes the cluster,
and writes DIR/cluster.json. That file lists the endpoints, the location of the credentials, and
each process with its pid and command, so that you can kill a process and start it again. SIGINT or
SIGTERM stops all processes.
"""

import argparse
import contextlib
import ctypes
import fcntl
import functools
import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

from ops.config.environment import NODE_PROCESSES
from placement.runtime.clock import SystemRandomness
from storage_node.formats.layout import INDEX_NAME
from tests.support import warm_start
from tests.support.load_balancers import Balancer, balancer_of
from tests.support.open_files import files_of_process
from tests.support.programs import etcd_version, find_etcd, loses_writes_when_killed
from tests.support.releases import with_matching_python
from tests.support.signals import signal_group

START_SECONDS = 90.0
STOP_SECONDS = 40.0
_PORTS = range(10_000, 32_768)
"""These ports are below the ephemeral range, so no outgoing connection can take one that is
reserved.
"""
OSTRAKA = (sys.executable, "-P", "-c", "from ops.cli.main import main; main()")


class ClusterFailed(Exception):
    """The cluster failed to start. The message names the process and includes its output."""


def etcd_binary() -> str:
    """Return the path of etcd. Raises ClusterFailed if there is none."""
    if found := find_etcd():
        return found
    raise ClusterFailed(
        "etcd was not found. Run `make tools`, or set the variable ETCD to its path."
    )


def force_log_replay(data: Path) -> None:
    """Delete a member's database so that etcd rebuilds it from its log, if the log is complete."""
    folder = data / "member" / "snap"
    if not any(folder.glob("*.snap")):
        (folder / "db").unlink(missing_ok=True)


@functools.cache
def _ports_given() -> tuple[set[int], int]:
    """Return the ports that this process has reserved, and the descriptor of the shared lock file.

    Each port corresponds to one byte of the file, which stays locked until the process exits.
    """
    path = Path(tempfile.gettempdir(), f"ostraka-ports-{os.getuid()}")
    return set(), os.open(path, os.O_CREAT | os.O_RDWR, 0o600)


def reserve_port(port: int) -> bool:
    """Reserve a loopback port until this process exits, or return False if it is in use."""
    given, locks = _ports_given()
    with contextlib.suppress(OSError):
        # Lock first, so that the probe never occupies a port that another process has reserved.
        fcntl.lockf(locks, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
        socket.create_server(("127.0.0.1", port)).close()
        given.add(port)
        return True
    return False


def free_ports(count: int) -> list[int]:
    """Reserve unused loopback ports until this process exits.

    Other test processes of the same user never get these ports, even while nothing listens on them.
    """
    given, _ = _ports_given()
    found: list[int] = []
    start = int(SystemRandomness().uniform() * len(_PORTS))
    for port in (*_PORTS[start:], *_PORTS[:start]):
        if len(found) == count:
            break
        if port not in given and reserve_port(port):
            found.append(port)
    if len(found) < count:
        raise ClusterFailed("no port is free")
    return found


def kill_group(process: subprocess.Popen[bytes] | warm_start.WarmProcess) -> None:
    """Kill a process and its descendants with SIGKILL."""
    with awaiting_descendants(process.pid):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@contextlib.contextmanager
def awaiting_descendants(pid: int) -> Iterator[None]:
    """After the block has killed a process, wait until its descendants release their locks and
    ports.
    """
    with contextlib.ExitStack() as stack:
        running: set[int] = set()
        for descendant in descendants(pid):
            with contextlib.suppress(ProcessLookupError):
                descriptor = open_process(descendant)
                stack.callback(os.close, descriptor)
                running.add(descriptor)
        yield
        end = time.monotonic() + STOP_SECONDS
        while running and time.monotonic() < end:
            waiting = select.poll()
            for descriptor in running:
                waiting.register(descriptor, select.POLLIN)
            running -= {descriptor for descriptor, _ in waiting.poll(1000)}


def open_process(pid: int) -> int:
    """Call pidfd_open(2), which conda-forge's Python lacks."""
    descriptor: int = ctypes.CDLL(None, use_errno=True).syscall(434, pid, 0)
    if descriptor < 0:
        raise OSError(code := ctypes.get_errno(), os.strerror(code))
    return descriptor


def descendants(pid: int) -> Iterator[int]:
    """Yield the pids of all descendants of a process."""
    children = ""
    with contextlib.suppress(OSError):
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text()
    for child in map(int, children.split()):
        yield child
        yield from descendants(child)


def find_drive_users(machines: Mapping[str, int]) -> dict[Path, list[str]]:
    """Return, for each drive, the machine of every process that has the drive's index open.

    `machines` has the pid of each machine's main process, by the machine's name.
    """
    users: dict[Path, list[str]] = {}
    for name, main_pid in machines.items():
        for pid in (main_pid, *descendants(main_pid)):
            for path in map(Path, set(files_of_process(pid))):
                if path.name == INDEX_NAME:
                    users.setdefault(path.parent, []).append(name)
    return users


def assert_shards_cross_the_network(drive_users: Mapping[Path, Sequence[str]]) -> None:
    """Assert that no drive is open on two machines, given the result of `find_drive_users`.

    All machines of a test share one filesystem. A client that bypassed the network would keep the
    index of the other machine's drive open, and the test would prove nothing about real clusters.
    """
    shared = {str(drive): users for drive, users in drive_users.items() if len(set(users)) > 1}
    assert not shared, f"drives were used without crossing the network: {shared}"


def runs_another_checkout(environment: Mapping[str, str]) -> bool:
    """Return whether a process runs an earlier release, which uses all drives of its host."""
    return environment.get("PYTHONPATH") not in (None, os.environ.get("PYTHONPATH"))


def accepted_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment, without what an earlier release rejects if it runs one."""
    rejected = NODE_PROCESSES if runs_another_checkout(environment) else None
    return {name: value for name, value in environment.items() if name != rejected}


@dataclass
class Member:
    """One process of the cluster."""

    name: str
    kind: str
    command: tuple[str, ...]
    log: Path
    environment: dict[str, str]
    process: subprocess.Popen[bytes] | warm_start.WarmProcess | None = None
    constants: Mapping[str, float] = field(default_factory=dict)
    _read_from: int = field(default=0, repr=False)

    def start(self) -> None:
        """Start or restart the process.

        An etcd version that can lose writes when killed is made to replay its log first, because
        such a loss would look like a fault of Ostraka.
        """
        if self.kind == "etcd" and loses_writes_when_killed(etcd_version(self.command[0])):
            force_log_replay(Path(self.command[self.command.index("--data-dir") + 1]))
        self._read_from = self.log.stat().st_size if self.log.exists() else 0
        with self.log.open("ab") as log:
            if self.command[: len(OSTRAKA)] == OSTRAKA:
                words = self.command[len(OSTRAKA) :]
                self.process = warm_start.start(
                    words, self.environment, log.fileno(), log.fileno(), self.constants
                )
                return
            self.process = subprocess.Popen(
                with_matching_python(self.command, self.environment),
                stdout=log,
                stderr=log,
                env=accepted_variables(self.environment),
                # A separate session lets a gateway be killed together with its workers.
                start_new_session=True,
            )

    @property
    def output(self) -> str:
        """The output of the process since its last start."""
        with self.log.open("rb") as log:
            log.seek(self._read_from)
            return log.read().decode(errors="replace")

    def describe(self) -> str:
        """Describe the state of the process, with the end of its output."""
        code = None if self.process is None else self.process.poll()
        state = "runs" if code is None else f"ended with {code}"
        return f"-- {self.name} {state}:\n{self.output[-1000:]}"

    def await_output(self, words: str, seconds: float = START_SECONDS) -> None:
        """Wait for a line of output that starts with `words`, or raise ClusterFailed."""
        end = time.monotonic() + seconds
        while f"\n{words}" not in f"\n{self.output}":
            ended = self.process is None or self.process.poll() is not None
            if ended or time.monotonic() > end:
                raise ClusterFailed(f"{self.name} is not ready:\n{self.output[-3000:]}")
            time.sleep(0.02)

    def signal(self, number: int) -> None:
        """Send a signal to the process group."""
        if self.process is not None and self.process.poll() is None:
            signal_group(self.process.pid, number)

    def kill(self) -> None:
        """Kill the process group with SIGKILL."""
        if self.process is not None:
            kill_group(self.process)
            self.process = None

    def stop(self) -> None:
        """Send SIGTERM to the main process and wait for it to exit."""
        if self.process is None:
            return
        self.process.terminate()
        try:
            self.process.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self.kill()
        self.process = None

    def to_json(self) -> dict[str, Any]:
        """Return the entry of this process in cluster.json."""
        return {
            "name": self.name,
            "kind": self.kind,
            "pid": self.process.pid if self.process else None,
            "command": list(self.command),
            "environment": {
                name: value
                for name, value in self.environment.items()
                if name.startswith("OSTRAKA_")
            },
            "log": str(self.log),
        }


class LocalCluster:
    """A cluster whose files are all in one directory. The directory can be reused for a restart."""

    def __init__(
        self,
        directory: Path,
        *,
        etcd_members: int = 3,
        nodes: int = 6,
        drives_per_node: int = 1,
        gateways: int = 2,
        workers: int = 1,
        port: int = 0,
        scheme: str = "",
        grace_seconds: float = 600.0,
        etcd_options: Sequence[str] = (),
        node_options: Sequence[str] = (),
        gateway_options: Sequence[str] = (),
        environment: Mapping[str, str] | None = None,
        database: str = "",
        keepers: int = 1,
        keeper_options: Sequence[str] = (),
    ) -> None:
        """`environment` is added to that of Ostraka's processes.

        `database` is the URL of a PostgreSQL database for the records, with its password.
        """
        self.directory = directory.absolute()
        self._size = (etcd_members, nodes, drives_per_node, gateways)
        self._workers = workers
        self._scheme = scheme
        self._grace_seconds = grace_seconds
        self._etcd_options = tuple(etcd_options)
        self._node_options = tuple(node_options)
        self._gateway_options = tuple(gateway_options)
        self._environment = dict(environment or {})
        self.database = database
        self.constants: dict[str, float] = {}
        """Module constants to override in Ostraka's processes, as for `warm_start.start`."""
        self._keeper_count = keepers
        self._keeper_options = tuple(keeper_options)
        self.key_file = self.directory / "cluster.key"
        self.credentials_file = self.directory / "credentials.json"
        self.balancer: Balancer | None = None
        self.members: dict[str, Member] = {}
        self.etcd_urls: list[str] = []
        self.endpoints: list[str] = []
        self.admin_urls: list[str] = []
        self.keeper_url = ""
        self.node_urls: list[str] = []
        self._port = port

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    # -- startup

    def start(self) -> LocalCluster:
        """Start all processes, initialize the cluster if it is new, and wait until it is ready."""
        (self.directory / "log").mkdir(parents=True, exist_ok=True)
        etcd_members, nodes, drives, gateways = self._size
        try:
            self._start_etcd(etcd_members)
            if not self.key_file.exists():
                self.admin("key", str(self.key_file), with_json=False)
            # Nodes read the records through a keeper's writer once they are in the database.
            keepers = [self.add_keeper(1)] if self.database else []
            added = [self.add_node(number, drives) for number in range(1, nodes + 1)]
            for node in added:
                node.await_output("ready ")
            if not self.credentials_file.exists():
                self._init(nodes * drives)
            self._start_gateways(gateways)
            if not self.database:
                self._start_keeper()
            keepers += [self.add_keeper(number) for number in range(2, self._keeper_count + 1)]
            for keeper in keepers:
                keeper.await_output("ready ")
            for url in self.admin_urls:
                self._await_ready(url)
        except ClusterFailed as error:
            output = "\n".join(member.describe() for member in self.members.values())
            self.stop()
            raise ClusterFailed(f"{error}\n{output}") from error
        except BaseException:
            self.stop()
            raise
        self.write()
        return self

    def _environment_of(self, kind: str) -> dict[str, str]:
        clean = {
            k: v
            for k, v in os.environ.items()
            if not k.startswith("OSTRAKA_") or k == NODE_PROCESSES
        }
        if kind == "etcd":
            return clean
        own = {
            "OSTRAKA_ETCD": " ".join(self.etcd_urls),
            "OSTRAKA_CLUSTER_KEY_FILE": str(self.key_file),
        }
        if self.database and kind in ("gateway", "keeper"):
            own["OSTRAKA_METADATA"] = self.database
        return clean | own | self._environment

    def _member(self, name: str, kind: str, command: Sequence[str]) -> Member:
        environment = self._environment_of(kind)
        log = self.directory / "log" / f"{name}.log"
        member = Member(name, kind, tuple(command), log, environment, constants=self.constants)
        self.members[name] = member
        return member

    def _start_etcd(self, count: int) -> None:
        binary = etcd_binary()
        ports = free_ports(2 * count)
        names = [f"etcd{number}" for number in range(1, count + 1)]
        peers = [f"http://127.0.0.1:{port}" for port in ports[count:]]
        self.etcd_urls = [f"http://127.0.0.1:{port}" for port in ports[:count]]
        everyone = ",".join(f"{name}={peer}" for name, peer in zip(names, peers, strict=True))
        for name, url, peer in zip(names, self.etcd_urls, peers, strict=True):
            command = [binary, "--name", name, "--data-dir", str(self.directory / name)]
            command += ["--listen-client-urls", url, "--advertise-client-urls", url]
            command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            command += ["--initial-cluster", everyone, "--log-level", "warn"]
            self._member(name, "etcd", [*command, *self._etcd_options]).start()
        for url in self.etcd_urls:
            self._await_response(f"{url}/health", b'"true"')

    def add_node(self, number: int, drives: int = 1) -> Member:
        """Start an additional node with its own host label."""
        name = f"node{number}"
        port, admin = free_ports(2)
        command = [*OSTRAKA, "node", "--listen", f"127.0.0.1:{port}"]
        command += ["--admin-port", str(admin), "--host-label", f"host{number}"]
        self.node_urls.append(f"http://127.0.0.1:{admin}")
        for drive in range(1, drives + 1):
            path = self.directory / name / f"drive{drive}"
            path.mkdir(parents=True, exist_ok=True)
            command += ["--drive", str(path)]
        command += self._node_options
        node = self._member(name, "node", command)
        node.start()
        return node

    def _init(self, drives: int) -> None:
        options = ["--drives", str(drives), "--wait", f"{START_SECONDS:g}"]
        options += ["--credentials-file", str(self.credentials_file)]
        if self._scheme:
            options += ["--scheme", self._scheme]
        self.admin("init", *options)

    def _start_gateways(self, count: int) -> None:
        ports = free_ports(2 * count)
        for number in range(count):
            port, admin = ports[2 * number : 2 * number + 2]
            if self._port:
                port, admin = self._port + 10 * number, self._port + 10 * number + 1
            self.endpoints.append(f"http://127.0.0.1:{port}")
            self.admin_urls.append(f"http://127.0.0.1:{admin}")
            command = [*OSTRAKA, "gateway", "--port", str(port), "--admin-port", str(admin)]
            command += ["--workers", str(self._workers), "--trusted-proxy", "127.0.0.1"]
            command += self._gateway_options
            self._member(f"gateway{number + 1}", "gateway", command).start()

    def _start_keeper(self) -> None:
        self.add_keeper(1).await_output("ready ")

    def add_keeper(self, number: int) -> Member:
        """Start a keeper without waiting for it. They are named keeper, keeper2, keeper3…"""
        port, writer_port = free_ports(2)
        if self._port:
            port = self._port + 10 * (number - 1) + 2
        if number == 1:
            self.keeper_url = f"http://127.0.0.1:{port}"
        command = [*OSTRAKA, "keeper", "--admin-port", str(port)]
        command += ["--grace", str(self._grace_seconds), *self._keeper_options]
        if self.database:
            command += ["--writer-listen", f"127.0.0.1:{writer_port}"]
        keeper = self._member(f"keeper{number}" if number > 1 else "keeper", "keeper", command)
        keeper.start()
        return keeper

    def start_balancer(self) -> None:
        """Start HAProxy or nginx in front of the gateways, if one is installed."""
        (port,) = free_ports(1)
        self.balancer = balancer_of(self.directory, port, self.endpoints, self.admin_urls)
        if self.balancer is not None:
            self._member(self.balancer.name, "balancer", self.balancer.command).start()
            self._await_response(f"{self.balancer.url}/", b"")

    # -- operation

    def admin(self, *arguments: str, with_json: bool = True) -> Any:
        """Run `ostraka admin` and return its decoded output. Raise ClusterFailed if it fails."""
        done = warm_start.run(
            ["admin", *arguments, *(["--json"] if with_json else [])],
            self._environment_of("admin") | self._root(),
            timeout_seconds=120,
        )
        if done.returncode:
            raise ClusterFailed(done.stderr.strip() or done.stdout.strip())
        return json.loads(done.stdout) if with_json else done.stdout

    def _root(self) -> dict[str, str]:
        """Return the environment variables with root's credentials, once the root account
        exists.
        """
        if not self.credentials_file.exists():
            return {}
        access_key, secret_key = self.credentials
        return {"OSTRAKA_ROOT_ACCESS_KEY": access_key, "OSTRAKA_ROOT_SECRET_KEY": secret_key}

    @property
    def credentials(self) -> tuple[str, str]:
        """Root's access key and secret key."""
        content = json.loads(self.credentials_file.read_text())
        return content["access_key"], content["secret_key"]

    def write(self) -> None:
        """Write DIR/cluster.json."""
        document = {
            "endpoints": self.endpoints,
            "load_balancer": self.balancer.url if self.balancer else None,
            "admin": self.admin_urls,
            "keeper": self.keeper_url,
            "nodes": self.node_urls,
            "etcd": self.etcd_urls,
            "cluster_key_file": str(self.key_file),
            "credentials_file": str(self.credentials_file),
            "processes": [member.to_json() for member in self.members.values()],
        }
        path = self.directory / "cluster.json"
        path.with_suffix(".new").write_text(json.dumps(document, indent=2) + "\n")
        path.with_suffix(".new").rename(path)

    def stop(self, *, is_graceful: bool = True) -> None:
        """Stop or kill all processes, dependents first, and assert that they used the network."""
        drive_users = find_drive_users(
            {
                name: member.process.pid
                for name, member in self.members.items()
                if member.process is not None and not runs_another_checkout(member.environment)
            }
        )
        for kind in ("balancer", "gateway", "keeper", "node", "etcd"):
            group = [member for member in self.members.values() if member.kind == kind]
            for member in group:
                if not is_graceful:
                    member.kill()
                member.signal(signal.SIGCONT)
                if member.process is not None and member.process.poll() is None:
                    member.process.terminate()
            for member in group:
                member.stop()
        assert_shards_cross_the_network(drive_users)

    def _await_ready(self, admin_url: str) -> None:
        self._await_response(f"{admin_url}/health/ready", b"ready")

    def _await_response(self, url: str, words: bytes) -> None:
        end = time.monotonic() + START_SECONDS
        while True:
            try:
                with urllib.request.urlopen(url, timeout=2) as response:
                    if words in response.read():
                        return
            except urllib.error.HTTPError:
                if not words:
                    return
            except OSError:
                pass
            if time.monotonic() > end:
                raise ClusterFailed(f"no response from {url}\n{self._recent_output()}")
            time.sleep(0.05)

    def _recent_output(self) -> str:
        return "\n".join(
            f"{member.name}: {member.output[-500:]}"
            for member in self.members.values()
            if member.log.exists()
        )


def main() -> int:
    """Run a cluster in the foreground and return the exit status."""
    parser = argparse.ArgumentParser(prog="make cluster", description="A cluster on loopback.")
    parser.add_argument("directory", type=Path)
    parser.add_argument("--nodes", type=int, default=6)
    parser.add_argument("--drives", type=int, default=1, help="drives per node")
    parser.add_argument("--gateways", type=int, default=2)
    parser.add_argument("--workers", type=int, default=1, help="worker processes per gateway")
    parser.add_argument("--etcd", type=int, default=3, help="number of etcd members")
    parser.add_argument(
        "--port", type=int, default=9000, help="S3 port of the first gateway; 0 picks free ports"
    )
    parser.add_argument(
        "--grace", type=float, default=600.0, help="seconds until an offline drive is marked out"
    )
    parser.add_argument("--keepers", type=int, default=1)
    parser.add_argument(
        "--postgres", action="store_true", help="keep the records in a local PostgreSQL"
    )
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.ExitStack() as stack:
        try:
            cluster = _build_cluster(given, stack)
            stack.callback(cluster.stop)
            cluster.start()
            cluster.start_balancer()
            cluster.write()
            print(_welcome(cluster), flush=True)
            signal.pause()
        except ClusterFailed as error:
            print(f"cluster: {error}", file=sys.stderr)
            return 1
        except KeyboardInterrupt:
            print("stopping", flush=True)
    return 0


def _build_cluster(given: argparse.Namespace, stack: contextlib.ExitStack) -> LocalCluster:
    folder = given.directory.absolute() / "postgres"
    database: dict[str, Any] = {}
    if given.postgres or folder.exists():
        password_file = folder.with_suffix(".password")
        database = {
            "database": stack.enter_context(_running_postgres(folder, password_file)),
            "environment": {"OSTRAKA_METADATA_PASSWORD_FILE": str(password_file)},
            "keeper_options": ["--metadata-single-server"],
        }
    return LocalCluster(
        given.directory,
        etcd_members=given.etcd,
        nodes=given.nodes,
        drives_per_node=given.drives,
        gateways=given.gateways,
        workers=given.workers,
        port=given.port,
        grace_seconds=given.grace,
        keepers=given.keepers,
        **database,
    )


@contextlib.contextmanager
def _running_postgres(folder: Path, password_file: Path) -> Iterator[str]:
    """Run a server whose data stays in `folder`, and yield its database's URL."""
    from tests.support import postgres_process as postgres  # it imports this module

    initdb = postgres.postgres_programs() / "initdb"
    server = postgres.PostgresServer("data", folder, {"listen_addresses": "127.0.0.1"})
    if not server.data.exists():
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        postgres.hand_over(folder)
        options = ["--data-checksums", "--no-locale", "--username=postgres"]
        options += ["--auth-local=trust", "--auth-host=scram-sha-256"]
        command = postgres.unprivileged([initdb, *options, server.data])
        done = subprocess.run(command, capture_output=True, text=True, cwd="/", check=False)
        if done.returncode:
            folder.rmdir()
            raise ClusterFailed(f"initdb failed:\n{done.stderr}")
    server.start()
    try:
        if not password_file.exists():
            password = SystemRandomness().token(12).hex()
            server.sql(f"CREATE ROLE ostraka LOGIN PASSWORD '{password}'")
            server.sql("CREATE DATABASE ostraka OWNER ostraka")
            password_file.touch(0o600)
            password_file.write_text(password)
        yield f"postgresql://ostraka@127.0.0.1:{server.port}/ostraka"
    finally:
        server.stop()


def _welcome(cluster: LocalCluster) -> str:
    access_key, _ = cluster.credentials
    lines = [f"ready {url}" for url in cluster.endpoints]
    if cluster.balancer is not None:
        lines.append(f"load balancer {cluster.balancer.url} ({cluster.balancer.name})")
    lines += [
        f"keeper {cluster.keeper_url}",
        *([f"records in {cluster.database}"] if cluster.database else []),
        f"processes and endpoints: {cluster.directory / 'cluster.json'}",
        "operate it:",
        f"  export OSTRAKA_ETCD='{' '.join(cluster.etcd_urls)}'",
        f"  export OSTRAKA_CLUSTER_KEY_FILE={cluster.key_file}",
        "  ostraka admin drive list",
        "use it with the aws CLI:",
        f"  export AWS_ACCESS_KEY_ID={access_key} AWS_DEFAULT_REGION=us-east-1",
        f"  export AWS_SECRET_ACCESS_KEY=…   (in {cluster.credentials_file})",
        f"  aws --endpoint-url {cluster.endpoints[0]} s3 mb s3://my-bucket",
    ]
    version = etcd_version(etcd_binary())
    if loses_writes_when_killed(version):
        lines.append(
            f"etcd {version} can lose writes when it is killed and restarted. For anything but a "
            "quick trial, run `make tools`, which builds a supported version."
        )
    return "\n".join(lines)


if __name__ == "__main__":
    # Use the module that postgres_process imports, so that both share errors and reserved ports.
    from tests.support import local_cluster

    sys.exit(local_cluster.main())
