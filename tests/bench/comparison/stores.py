"""Starts Ostraka, MinIO and Garage on six drive directories, as one machine or as three.

The machines of a cluster are groups of processes, each with its own address in a private network.
Each has its own mount namespace, in which the other machines' directories are empty. Every store
flushes before it acknowledges a write. Clients talk to the first machine.
"""

import os
import re
import secrets
import shlex
import shutil
import signal
import ssl
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Literal, NamedTuple
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from tests.bench._load import REGION, Target
from tests.bench._watch import tree
from tests.support.aws_session import SESSION
from tests.support.doubles.certificates import certificate_for_loopback
from tests.support.local_cluster import awaiting_descendants, etcd_binary
from tests.support.store_process import CLEAN_ENVIRONMENT
from tests.support.waiting import eventually

BUCKET = "compare"
DRIVES = 6
START_SECONDS = 60
ADDRESSES = ("192.0.2.1", "192.0.2.2", "192.0.2.3")
"""MinIO does not form a cluster on loopback addresses if it runs in a container."""
PORT = 9000
_IS_PRIVATE = "BENCHMARK_HAS_PRIVATE_NETWORK"


class Layout(NamedTuple):
    machines: int
    encryption: Literal["default", "plain", "TLS"] = "default"
    """With "plain" no object data is encrypted. "TLS" is for clients and between machines."""


LAYOUTS = {
    "three": Layout(3),
    "three-plain": Layout(3, "plain"),
    "three-tls": Layout(3, "TLS"),
    "one": Layout(1),
}


def enter_private_network() -> None:
    """Continue in a new network namespace that has only `ADDRESSES`, by restarting this program."""
    if _IS_PRIVATE not in os.environ:
        command = ["unshare", "--map-root-user", "--net", sys.executable, *sys.orig_argv[1:]]
        os.execvpe(command[0], command, {**os.environ, _IS_PRIVATE: "1"})
    commands = ["link set lo up", *(f"address add {address}/32 dev lo" for address in ADDRESSES)]
    program = shutil.which("ip") or "/sbin/ip"
    subprocess.run([program, "-batch", "-"], input="\n".join(commands), text=True, check=True)


class Store:
    """The processes of one store. Subclasses say how to start them."""

    def __init__(self, program: str, directory: Path, layout: Layout) -> None:
        self.program, self.directory = program, directory
        self.machines, self.encryption = layout
        self.certificate: Path | None = None
        self._private_key: Path | None = None
        if self.encryption == "TLS":
            self.certificate, self._private_key = certificate_for_loopback(directory, ADDRESSES)
        self._scheme = "https" if self.certificate else "http"
        # Garage accepts only keys of this form.
        self.access_key, self.secret_key = f"GK{secrets.token_hex(12)}", secrets.token_hex(32)
        self.endpoint = f"{self._scheme}://{ADDRESSES[0]}:{PORT}"
        self._processes: list[subprocess.Popen[bytes]] = []

    @classmethod
    def version(cls, program: str) -> str:
        """Return the first line that the program prints for `--version`, without remarks."""
        printed = subprocess.check_output([program, "--version"], text=True)
        return re.split(r" [(\[]|\n", printed)[0]

    @classmethod
    def supports(cls, program: str, layout: Layout) -> bool:
        return True

    @property
    def target(self) -> Target:
        return Target(self.endpoint, self.access_key, self.secret_key)

    @property
    def roots(self) -> list[int]:
        """The process ids of the machines' main processes."""
        return [process.pid for process in self._processes]

    def client(self) -> Any:
        return SESSION.client(
            "s3",
            endpoint_url=self.endpoint,
            aws_access_key_id=self.access_key,
            aws_secret_access_key=self.secret_key,
            region_name=REGION,
            verify=str(self.certificate) if self.certificate else None,
            config=Config(s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}),
        )

    @contextmanager
    def running(self) -> Iterator[Store]:
        """Start the store, create the bucket, and kill all processes when the block ends."""
        try:
            self._start()
            end = time.monotonic() + START_SECONDS
            while not self._accepts_writes():
                assert time.monotonic() < end, f"not ready:\n{self._log(0).read_text()[-2000:]}"
                time.sleep(0.3)
            yield self
        finally:
            for process in self._processes:
                with awaiting_descendants(process.pid):
                    for pid in tree(process.pid):
                        with suppress(ProcessLookupError):
                            os.kill(pid, signal.SIGKILL)
                    process.wait()

    def evict_from_page_cache(self) -> None:
        os.sync()  # The kernel evicts only clean pages.
        for directory, _, names in os.walk(self.directory):
            for path in (Path(directory, name) for name in names):
                with suppress(FileNotFoundError):
                    if path.is_file():
                        with path.open("rb") as file:
                            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def _start(self) -> None:
        raise NotImplementedError

    def _accepts_writes(self) -> bool:
        self._check_processes()
        s3 = self.client()
        try:
            with suppress(s3.exceptions.BucketAlreadyOwnedByYou):
                s3.create_bucket(Bucket=BUCKET)
            # MinIO creates buckets before all its machines and drives are connected.
            for number in range(30):
                s3.put_object(Bucket=BUCKET, Key=f"ready{number}", Body=b"ready")
        except BotoCoreError, ClientError:
            return False
        return True

    def _check_processes(self) -> None:
        for machine, process in enumerate(self._processes):
            assert process.poll() is None, self._log(machine).read_text()

    def _log(self, machine: int) -> Path:
        return self.directory / f"machine{machine}.log"

    def _drives(self, machine: int) -> list[Path]:
        count = DRIVES // self.machines
        drives = [self.directory / f"drive{machine * count + number}" for number in range(count)]
        for drive in drives:
            drive.mkdir(exist_ok=True)
        return drives

    def _state_directory(self, machine: int) -> Path:
        directory = self.directory / f"m{machine}"
        directory.mkdir(mode=0o700, exist_ok=True)
        return directory

    def _isolation_command(self, machine: int) -> list[str]:
        """Return a command prefix that hides the other machines' files and sets a new boot id.

        Without it, earlier releases would find all drives on their host and bypass the network.
        """
        boot_id = self.directory / f"boot_id{machine}"
        boot_id.write_text(f"{uuid.uuid4()}\n")
        mounts = [["--bind", str(boot_id), "/proc/sys/kernel/random/boot_id"]]
        mounts += [
            ["-t", "tmpfs", "-o", "ro", "hidden", str(directory)]
            for other in range(self.machines)
            if other != machine
            for directory in (self._state_directory(other), *self._drives(other))
        ]
        script = "".join(f"mount {shlex.join(words)} && " for words in mounts) + 'exec "$@"'
        return ["unshare", "--mount", "sh", "-c", script, "sh"]

    def _spawn(self, words: Sequence[object], environment: Mapping[str, str]) -> None:
        machine = len(self._processes)
        with self._log(machine).open("w") as log:
            self._processes.append(
                subprocess.Popen(
                    [*self._isolation_command(machine), self.program, *map(str, words)],
                    # A store that is killed leaves its temporary files behind.
                    env={**CLEAN_ENVIRONMENT, "TMPDIR": str(self.directory), **environment},
                    cwd=self.directory,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                )
            )

    def _command_output(self, *words: object) -> str:
        """Run one of the program's other commands, repeating it until the store is ready for it."""
        end = time.monotonic() + START_SECONDS
        while True:
            done = subprocess.run(
                [self.program, *map(str, words)], capture_output=True, text=True, check=False
            )
            if done.returncode == 0:
                return done.stdout
            self._check_processes()
            assert time.monotonic() < end, done.stderr
            time.sleep(0.3)


class Ostraka(Store):
    """`serve`, or three machines of `up` with TLS between them by default. Both use 4+2."""

    @classmethod
    def supports(cls, program: str, layout: Layout) -> bool:
        """Return False for a release without plain transfers, which rejects their variable."""
        if layout.encryption != "plain":
            return True
        return b"--plain-shard-transfers" in subprocess.check_output([program, "up", "--help"])

    def _start(self) -> None:
        root = {
            "OSTRAKA_ROOT_ACCESS_KEY": self.access_key,
            "OSTRAKA_ROOT_SECRET_KEY": self.secret_key,
        }
        plain = {"OSTRAKA_PLAIN_SHARD_TRANSFERS": "true"} if self.encryption == "plain" else {}
        if self.machines == 1:
            self._spawn(["serve", "store", "--bind", ADDRESSES[0]], root)
        else:
            for machine in range(self.machines):
                self._spawn(self._up_command(machine), plain if machine else plain | root)
        eventually(self._are_all_ready, START_SECONDS)

    def _up_command(self, machine: int) -> list[object]:
        first, address = self._state_directory(0), ADDRESSES[machine]
        words: list[object] = ["up", "--foreground", "--dir", self._state_directory(machine)]
        words += ["--name", f"m{machine}", "--address", address, "--bind", address]
        words += ["--etcd-program", etcd_binary(), "--accept-faulty-etcd"]
        words += [word for drive in self._drives(machine) for word in ("--drive", drive)]
        if self.certificate:
            words += ["--tls-cert", self.certificate, "--tls-key", self._private_key]
        if machine:
            invitation = self._command_output("invite", "--dir", first).split()
            words += ["--join", invitation[invitation.index("--join") + 1]]
        return words

    def _are_all_ready(self) -> bool:
        self._check_processes()
        return all("ready http" in self._log(n).read_text() for n in range(self.machines))


class MinIO(Store):
    """4+2. The machines talk to each other as they do to clients, by default with plain HTTP."""

    def _start(self) -> None:
        # All addresses are local, so MinIO tells the machines apart by their ports.
        hosts = [f"{ADDRESSES[machine]}:{PORT + machine}" for machine in range(self.machines)]
        drives = [
            f"{self._scheme}://{host}{drive}" if self.machines > 1 else drive
            for machine, host in enumerate(hosts)
            for drive in self._drives(machine)
        ]
        environment = {
            "MINIO_ROOT_USER": self.access_key,
            "MINIO_ROOT_PASSWORD": self.secret_key,
            "MINIO_STORAGE_CLASS_STANDARD": "EC:2",
            "MINIO_ROOTDISK_THRESHOLD_SIZE": "1",  # accepts drives on the root filesystem
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
            "HOME": str(self.directory),
        }
        certificates = self.directory / "certs"
        (certificates / "CAs").mkdir(parents=True)
        if self.certificate and self._private_key:
            shutil.copy(self.certificate, certificates / "CAs")
            shutil.copy(self.certificate, certificates / "public.crt")
            shutil.copy(self._private_key, certificates / "private.key")
        for host in hosts:
            words = ["server", "--address", host, "--certs-dir", certificates, *drives]
            self._spawn(words, environment)
        eventually(lambda: all(map(self._is_healthy, hosts)), START_SECONDS)

    def _is_healthy(self, host: str) -> bool:
        self._check_processes()
        tls = HTTPSHandler(context=ssl.create_default_context(cafile=self.certificate))
        url = f"{self._scheme}://{host}/minio/health/cluster"
        with suppress(OSError), build_opener(ProxyHandler({}), tls).open(url, timeout=10):
            return True
        return False


class Garage(Store):
    """One copy on each machine, with flushes turned on."""

    @classmethod
    def supports(cls, program: str, layout: Layout) -> bool:
        """Garage always encrypts between machines, and never for clients."""
        return layout.encryption == "default"

    def _start(self) -> None:
        rpc_secret = secrets.token_hex(32)
        files = [self.directory / f"garage{machine}.toml" for machine in range(self.machines)]
        for machine, file in enumerate(files):
            file.write_text(self._settings(machine, rpc_secret))
            self._spawn(["-c", file, "server"], {"RUST_LOG": "warn"})
        nodes = [self._command_output("-c", file, "node", "id", "-q").strip() for file in files]
        commands: list[Sequence[str]] = [["node", "connect", node] for node in nodes[1:]]
        commands += [
            ["layout", "assign", "-z", f"zone{machine}", "-c", "100G", node.partition("@")[0]]
            for machine, node in enumerate(nodes)
        ]
        commands += [
            ["layout", "apply", "--version", "1"],
            ["key", "import", "--yes", self.access_key, self.secret_key],
            ["key", "allow", "--create-bucket", self.access_key],
        ]
        for command in commands:
            self._command_output("-c", files[0], *command)

    def _settings(self, machine: int, rpc_secret: str) -> str:
        drives = [f'{{ path = "{drive}", capacity = "50G" }}' for drive in self._drives(machine)]
        return f"""
            metadata_dir = "{self._state_directory(machine)}"
            data_dir = [{", ".join(drives)}]
            replication_factor = {self.machines}
            metadata_fsync = true
            data_fsync = true
            rpc_bind_addr = "{ADDRESSES[machine]}:3901"
            rpc_public_addr = "{ADDRESSES[machine]}:3901"
            rpc_secret = "{rpc_secret}"
            [s3_api]
            s3_region = "{REGION}"
            api_bind_addr = "{ADDRESSES[machine]}:{PORT}"
        """
