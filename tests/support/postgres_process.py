"""Runs a real PostgreSQL for tests, optionally with a synchronous standby and TLS.

    require_postgres()
    with PostgresCluster() as cluster:
        url = cluster.create_database()

PostgreSQL refuses to run as root, so root runs it as the user `nobody`.
"""

import contextlib
import functools
import os
import pwd
import secrets
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Self

import pytest

from tests.support import local_cluster
from tests.support.signals import signal_all, suspend

START_SECONDS = 60.0
USER = "ostraka"
"""The role that owns the test databases. It is not a superuser, as in production."""
_SETTINGS = {
    "listen_addresses": "127.0.0.1",
    "shared_buffers": "32MB",
    # The default leaves files in /dev/shm when the server is killed.
    "dynamic_shared_memory_type": "mmap",
    "wal_keep_size": "64MB",
    "wal_retrieve_retry_interval": "100ms",
}
_ACCESS_RULES = """\
local all all trust
local replication all trust
{kind} all all 127.0.0.1/32 scram-sha-256
"""
_SPAWNER = ThreadPoolExecutor(1, "spawner")
"""The parent-death signal is sent when the parent *thread* exits. This thread never does."""


def postgres_programs() -> Path:
    """Return the directory of the server's programs.

    It is `$POSTGRES_BIN`, the directory of `initdb` on the PATH, or that of Debian's newest package.
    """
    if given := os.environ.get("POSTGRES_BIN"):
        return Path(given)
    if found := shutil.which("initdb"):
        return Path(found).resolve().parent
    if packaged := list(Path("/usr/lib/postgresql").glob("*/bin/initdb")):
        return max(packaged, key=lambda path: float(path.parts[-3])).parent
    raise local_cluster.ClusterFailed(
        "PostgreSQL was not found. Install it with `apt-get install postgresql` or"
        " `micromamba install -c conda-forge postgresql`, or set POSTGRES_BIN to its directory."
    )


def require_postgres() -> None:
    """Skip the current test if PostgreSQL is not installed."""
    try:
        postgres_programs()
    except local_cluster.ClusterFailed as error:
        pytest.skip(str(error))


def unprivileged(command: Sequence[str | Path]) -> list[str]:
    """Wrap a command so that it does not run as root and is killed when its parent exits."""
    wrapper = ["setpriv", "--pdeathsig=KILL"]
    if os.geteuid() == 0:
        user = pwd.getpwnam("nobody")
        wrapper += [f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
    return [*wrapper, *map(str, command)]


def hand_over(path: Path) -> None:
    """Give a file or a directory tree to the user who runs the server."""
    if os.geteuid() == 0:
        subprocess.run(["chown", "-R", "nobody:", path], check=True)


def spawn(
    command: Sequence[str | Path], log: Path, environment: Mapping[str, str] | None = None
) -> subprocess.Popen[bytes]:
    """Start a process that appends its output to `log`."""
    with log.open("ab") as output:
        return _SPAWNER.submit(
            lambda: subprocess.Popen(
                list(map(str, command)),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd="/",
                env=environment,
                start_new_session=True,
            )
        ).result()


def _run(command: Sequence[str | Path], text: str = "") -> str:
    result = subprocess.run(command, input=text, capture_output=True, text=True, cwd="/")
    if result.returncode:
        raise local_cluster.ClusterFailed(f"{command[0]} failed:\n{result.stderr[-3000:]}")
    return result.stdout


def _copy_tree(source: Path, target: Path) -> None:
    _run(["cp", "-a", source, target])


@functools.cache
def _empty_data_directory() -> Path:
    """Return a data directory to copy. It is kept between runs, because initdb takes a second."""
    initdb = postgres_programs() / "initdb"
    cache = Path(tempfile.gettempdir(), f"ostraka-initdb-{os.getuid()}")
    cache.mkdir(mode=0o700, exist_ok=True)
    if cache.lstat().st_uid != os.getuid():
        raise local_cluster.ClusterFailed(f"{cache} belongs to another user. Delete it.")
    kept = cache / f"{initdb.stat().st_ino}-{initdb.stat().st_mtime_ns}"
    if not kept.exists():
        with tempfile.TemporaryDirectory(prefix="initdb") as name:
            hand_over(Path(name))
            data = Path(name, "data")
            options = ["--data-checksums", "--no-sync", "--no-locale", "--encoding=UTF8"]
            _run(unprivileged([str(initdb), *options, "--username=postgres", str(data)]))
            try:
                data.rename(kept)
            except OSError:
                if not kept.exists():  # Otherwise, another test process was faster.
                    raise
    return kept


class PostgresServer:
    """One server. Its data directory and port survive restarts.

    Changes to `settings` take effect at the next `start` or `configure`.
    """

    def __init__(self, name: str, folder: Path, settings: Mapping[str, str]) -> None:
        self.data = folder / name
        self.log = folder / f"{name}.log"
        (self.port,) = local_cluster.free_ports(1)
        self.settings = {
            **settings,
            "port": str(self.port),
            "cluster_name": name,
            "unix_socket_directories": str(folder),
        }
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the server and wait until it accepts connections."""
        self._write_settings()
        pid_file = self.data / "postmaster.pid"
        pid_file.unlink(missing_ok=True)
        command = unprivileged([postgres_programs() / "postgres", "-D", self.data])
        self.process = spawn(command, self.log)
        until = time.monotonic() + START_SECONDS
        while not (pid_file.exists() and pid_file.read_text().split()[-1:] == ["ready"]):
            if self.process.poll() is not None or time.monotonic() > until:
                raise local_cluster.ClusterFailed(
                    f"PostgreSQL did not start:\n{self.log.read_text()[-3000:]}"
                )
            time.sleep(0.01)

    def stop(self, number: signal.Signals = signal.SIGINT) -> None:
        """Shut the server down cleanly, or without a checkpoint if the signal is SIGQUIT."""
        if self.process is not None:
            self.resume()
            self.process.send_signal(number)
            self.process.wait(START_SECONDS)
            self.process = None

    def kill(self) -> None:
        """Kill all of the server's processes with SIGKILL."""
        if self.process is not None:
            self.pause()
            with local_cluster.awaiting_descendants(self.process.pid):
                signal_all(self.pids(), signal.SIGKILL)
                self.process.wait()
            self.process = None

    def restart(self) -> None:
        self.stop()
        self.start()

    def pause(self) -> None:
        """Suspend all of the server's processes with SIGSTOP."""
        assert self.process is not None
        if self.process.poll() is None:
            suspend(self.process.pid)  # first, so that it forks no more
        signal_all(self.pids(), signal.SIGSTOP)

    def resume(self) -> None:
        signal_all(self.pids(), signal.SIGCONT)

    def pids(self) -> list[int]:
        """Return the ids of the postmaster and its children."""
        assert self.process is not None
        return [self.process.pid, *local_cluster.descendants(self.process.pid)]

    def sql(self, statements: str, database: str = "postgres") -> str:
        """Run SQL as the superuser. Return a line for each row, with `|` between the columns."""
        command = [str(postgres_programs() / "psql"), "-XqAt", "--set=ON_ERROR_STOP=1"]
        target = f"host={self.data.parent} port={self.port} user=postgres dbname={database}"
        return _run([*command, target], statements).strip()

    def configure(self, **settings: str) -> None:
        """Change settings and tell the server to reload them, which it does asynchronously."""
        self.settings.update(settings)
        self._write_settings()
        self.sql("SELECT pg_reload_conf()")

    def promote(self) -> None:
        """Turn a standby into a primary on a new timeline."""
        assert self.sql("SELECT pg_promote()") == "t"

    def copy_data(self) -> Path:
        """Stop the server, copy its data directory, and start it again. Return the copy."""
        copy = self.data.with_name(f"copy-{secrets.token_hex(4)}")
        self.stop()
        _copy_tree(self.data, copy)
        self.start()
        return copy

    def restore_data(self, copy: Path) -> None:
        """Restart the server on the result of an earlier `copy_data`."""
        self.stop(signal.SIGQUIT)
        shutil.rmtree(self.data)
        _copy_tree(copy, self.data)
        self.start()

    def cpu_seconds(self) -> float:
        """Return the CPU time of all of the server's processes, including those that have exited."""
        ticks = 0
        for pid in self.pids():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
                ticks += sum(map(int, fields[11:15]))
        return ticks / os.sysconf("SC_CLK_TCK")

    def _write_settings(self) -> None:
        lines = (f"{name} = '{value}'\n" for name, value in self.settings.items())
        (self.data / "postgresql.conf").write_text("".join(lines))


class PostgresCluster:
    """A running primary with data checksums, and optionally its synchronous standby.

    `tls` is a directory with ca.pem, server.pem and server.key. With it, the servers refuse
    unencrypted connections. `settings` are added to postgresql.conf. With `folder`, the primary's
    data is kept there for later runs.
    """

    def __init__(
        self,
        *,
        standby: bool = False,
        tls: Path | None = None,
        settings: Mapping[str, str] | None = None,
        folder: Path | None = None,
    ) -> None:
        self._is_temporary = folder is None
        self.folder = folder or Path(tempfile.mkdtemp(prefix="postgres"))
        self.password = secrets.token_hex(12)
        self._tls = tls
        self._databases = 0
        self.primary = PostgresServer("primary", self.folder, {**_SETTINGS, **(settings or {})})
        self.standby: PostgresServer | None = None
        try:
            self._start_primary()
            if standby:
                self.standby = PostgresServer("standby", self.folder, self.primary.settings)
                self._start_standby()
        except BaseException:
            self.close()
            raise

    def _start_primary(self) -> None:
        primary = self.primary
        is_new = not primary.data.exists()
        if is_new:
            self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            hand_over(self.folder)
            _copy_tree(_empty_data_directory(), primary.data)
        rules = _ACCESS_RULES.format(kind="hostssl" if self._tls else "host")
        (primary.data / "pg_hba.conf").write_text(rules)
        if self._tls:
            files = {"ca": "ca.pem", "cert": "server.pem", "key": "server.key"}
            for kind, name in files.items():
                copy = Path(shutil.copy(self._tls / name, self.folder))
                copy.chmod(0o600)
                hand_over(copy)
                primary.settings[f"ssl_{kind}_file"] = str(copy)
            primary.settings["ssl"] = "on"
        primary.start()
        primary.sql(
            f"{'CREATE' if is_new else 'ALTER'} ROLE {USER} LOGIN PASSWORD '{self.password}'"
        )

    def _start_standby(self) -> None:
        primary = self.primary
        assert self.standby is not None
        source = f"host={self.folder} port={primary.port} user=postgres"
        self.standby.settings["primary_conninfo"] = source
        backup = [str(postgres_programs() / "pg_basebackup"), "--checkpoint=fast", "--no-sync"]
        _run(unprivileged([*backup, "--no-manifest", "-d", source, "-D", self.standby.data]))
        (self.standby.data / "standby.signal").touch()
        primary.configure(synchronous_standby_names=self.standby.data.name)
        self.standby.start()
        until = time.monotonic() + START_SECONDS
        while primary.sql("SELECT sync_state FROM pg_stat_replication") != "sync":
            if time.monotonic() > until:
                raise local_cluster.ClusterFailed("The standby did not become synchronous.")
            time.sleep(0.02)

    def fail_over(self) -> None:
        """Promote the standby after the primary was killed, and rebuild the latter as its standby."""
        assert self.standby is not None
        self.primary, self.standby = self.standby, self.primary
        self.primary.configure(synchronous_standby_names=self.standby.data.name)
        self.primary.promote()
        shutil.rmtree(self.standby.data)
        self._start_standby()

    @property
    def servers(self) -> list[PostgresServer]:
        return [self.primary, self.standby] if self.standby else [self.primary]

    def create_database(self, *, with_password: bool = True) -> str:
        """Create an empty database and return its URL, whose last path segment is its name."""
        self._databases += 1
        name = f"records{self._databases}"
        self.primary.sql(f"CREATE DATABASE {name} OWNER {USER}")
        return self.url(name, with_password=with_password)

    def url(self, database: str, *, with_password: bool = True) -> str:
        """Return the URL of a database, which names the primary and the standby."""
        user = f"{USER}:{self.password}" if with_password else USER
        hosts = ",".join(f"127.0.0.1:{server.port}" for server in self.servers)
        query = f"?sslmode=verify-full&sslrootcert={self._tls / 'ca.pem'}" if self._tls else ""
        return f"postgresql://{user}@{hosts}/{database}{query}"

    def close(self) -> None:
        """Stop the servers and delete their data, unless it is kept in a given folder."""
        for server in self.servers:
            server.stop(signal.SIGQUIT if self._is_temporary else signal.SIGINT)
        if self._is_temporary:
            shutil.rmtree(self.folder, ignore_errors=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
