"""The folder of `ostraka up`: what it was told, what it has learned, keys and certificates.

DIR/machine.json       what `up` was told (its options)
DIR/machine.moving.json  the same, while the store of `serve` in DIR is made a machine
DIR/state.json         what the machine has learned since, written by its agent
DIR/etcd.members       the members of etcd, a URL a line
DIR/etcd.members.json  a copy of that list, with a checksum
DIR/spare.json         copies of the settings, the state and the keys, to repair them from
DIR/cluster.key        the key that all processes of the cluster share
DIR/credentials.json   root's keys, on the first machine
DIR/tls/               the authority with its key, this machine's certificate with its own
DIR/tls/etcd.crt       the certificate of etcd's client port (etcd_gate.py)
DIR/etcd/              the data of this machine's member of etcd; may be a disk of its own
DIR/invitations/       which tokens let a machine in, and until when
DIR/log                what the processes report, when `up` runs in a terminal
DIR/left               the machine has left its cluster
"""

import contextlib
import fcntl
import os
import shutil
from pathlib import Path
from typing import Final

import msgspec

from ops.config.cluster_ports import PORTS
from ops.config.errors import ConfigError
from ops.config.mistyped_paths import FILESYSTEMS, missing_mount
from ops.config.port_options import S3Options
from ops.config.process_settings import ClusterSettings
from ops.machine.checked_json import decode_checked, encode_checked
from ops.store.directory import MACHINE_MOVING_NAME, MACHINE_NAME, flush_directory, write_durably
from placement.rpc.handshake import format_address

DIRECTORY_DEFAULT: Final = Path("/var/lib/ostraka")
CLUSTER_PORT_DEFAULT: Final = 9100
ETCD_QUOTA_DEFAULT: Final = 8 << 30


class MachineSettings(msgspec.Struct, frozen=True, kw_only=True):
    """What `ostraka up` was told."""

    name: str
    address: str
    former_addresses: list[str] = []
    """Addresses under which the cluster may still know this machine. Empty unless an address change is unfinished."""
    drives: list[str]
    zone: str = "default"
    bind: str = "0.0.0.0"  # noqa: S104 - clients come from other machines
    port: int = 9000
    admin_port: int = 9001
    cluster_port: int = CLUSTER_PORT_DEFAULT
    machines: int = 0
    """On the first machine: how many there shall be before the first map is made."""
    scheme: str = ""
    etcd_members: int = 3
    grace: float = 600.0
    """Seconds after which a machine that is away counts as lost."""
    etcd_program: str = ""
    etcd_quota: int = ETCD_QUOTA_DEFAULT
    """Maximum size of etcd's database, in bytes."""
    s3: S3Options = S3Options()
    """What the gateway is told beyond its ports."""

    def s3_url(self, host: str) -> str:
        """Return the URL of this machine's gateway at one of its addresses."""
        scheme = "https" if self.s3.tls_cert else "http"
        return f"{scheme}://{format_address(host, self.port)}"

    def inner_port(self, purpose: str) -> int:
        """One of the ports between the machines."""
        return self.cluster_port + PORTS.index(purpose)

    def etcd_url(self, purpose: str = "etcd") -> str:
        """Where clients, or other members, reach this machine's member."""
        return f"https://{format_address(self.address, self.inner_port(purpose))}"


class EtcdStart(msgspec.Struct, frozen=True, kw_only=True):
    """What a member of etcd is told of its cluster when it starts for the first time."""

    state: str
    members: str
    has_run: bool = False
    """Its data were there since."""


class MachineState(msgspec.Struct, frozen=True, kw_only=True):
    """What this machine has learned. `etcd` None: it has no member of etcd."""

    etcd: EtcdStart | None = None
    mapped: bool = False
    """There is a cluster map: gateway and keeper have something to do."""
    placed: list[str] = []
    """Drives that were put into the map once: an operator may have taken them out since."""
    others: dict[str, str] = {}
    """The other machines: their addresses by name."""
    goes_on_alone: bool = False
    """`up --alone` has begun: whichever start comes next ends it."""
    key_hash: str = ""
    """SHA-256 of the cluster key, recorded once the cluster has accepted the key."""


class EndpointsCopy(msgspec.Struct, frozen=True, kw_only=True):
    """The copy of etcd.members. It is written first, so etcd.members may still hold the `previous` list."""

    urls: list[str]
    previous: list[str] = []


class MachineFolder:
    """Paths and contents of one such folder."""

    def __init__(self, path: Path) -> None:
        self.path = path.absolute()
        self.authority = self.path / "tls" / "ca.crt"
        self.authority_key = self.path / "tls" / "ca.key"
        self.certificate = self.path / "tls" / "tls.crt"
        self.key = self.path / "tls" / "tls.key"
        self.cluster_key = self.path / "cluster.key"
        self.credentials = self.path / "credentials.json"
        self.endpoints = self.path / "etcd.members"
        self.endpoints_copy = self.path / "etcd.members.json"
        self.spare = self.path / "spare.json"
        self.etcd_data = self.path / "etcd"
        self._member_data = self.etcd_data / "member"  # as etcd names it
        self.invitations = self.path / "invitations"
        self.log = self.path / "log"
        self.settings_file = self.path / MACHINE_NAME
        self._planned = self.path / MACHINE_MOVING_NAME
        self.state_file = self.path / "state.json"
        self.left_mark = self.path / "left"

    def make(self) -> None:
        """Make it, open to nobody else. Raises ConfigError."""
        try:
            self.path.mkdir(parents=True, exist_ok=True)
            for folder in (self.authority.parent, self.etcd_data, self.invitations):
                folder.mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise ConfigError(
                f"{self.path} cannot be used: {error.strerror}; --dir names another folder"
            ) from error

    def lock(self) -> int:
        """Held by whoever runs the machine, for as long as the descriptor is open. Raises ConfigError."""
        descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            os.close(descriptor)
            raise ConfigError(
                f"`ostraka up` runs already in {self.path}: stop it first, to change its settings"
            ) from None
        return descriptor

    def is_running(self) -> bool:
        """Return whether `ostraka up` runs in this directory."""
        try:
            os.close(self.lock())
        except ConfigError:
            return True
        return False

    def settings(self) -> MachineSettings | None:
        """None: no machine was set up here. Raises ConfigError."""
        return _read_settings(self.settings_file)

    def planned(self) -> MachineSettings | None:
        """Of the machine that the store in this folder is being made; None: of none. Raises ConfigError."""
        return _read_settings(self._planned)

    def write_settings(self, settings: MachineSettings) -> None:
        """Durably; with them the machine exists."""
        write_durably(self.settings_file, encode_checked(settings))

    def finish_move(self, address: str) -> None:
        """Record that the cluster knows this machine at `address`, unless the address has changed again."""
        settings = self.settings()
        if settings is not None and settings.address == address:
            self.write_settings(msgspec.structs.replace(settings, former_addresses=[]))

    def plan(self, settings: MachineSettings) -> None:
        """Durably: the store in this folder shall be this machine."""
        write_durably(self._planned, encode_checked(settings))

    def carry_out(self) -> None:
        """The machine that was planned exists."""
        self._planned.rename(self.settings_file)
        flush_directory(self.path)

    def drop_plan(self) -> None:
        """The store in this folder stays one."""
        self._planned.unlink()
        flush_directory(self.path)

    def has_etcd_data(self) -> bool:
        """Whether a member of etcd has run here. What cannot be read may be whole: etcd says what it lacks."""
        try:
            return any(name.endswith(".wal") for name in os.listdir(self._member_data / "wal"))
        except (FileNotFoundError, NotADirectoryError):
            return False
        except OSError:
            return True

    def has_member(self, state: MachineState) -> bool:
        """Whether this machine's member of etcd can run. One whose data are gone may not: it would answer as a cluster
        in which nothing is stored, and break its promises to the others."""
        return state.etcd is not None and (not state.etcd.has_run or self.has_etcd_data())

    def put_etcd_aside(self, now_ns: int) -> None:
        """The next member of etcd begins with nothing. What was there is kept, for whoever loses everything else."""
        with contextlib.suppress(FileNotFoundError):
            self._member_data.rename(self.etcd_data / f"removed-{now_ns // 10**9}")

    def drop_former_etcd(self) -> None:
        """What was put aside."""
        beside = self.path.glob("etcd.removed-*")  # where it was put at first
        for former in (*self.etcd_data.glob("removed-*"), *beside):
            shutil.rmtree(former, ignore_errors=True)

    def unmounted_etcd(self) -> str:
        """What to do where the disk of etcd's data is not mounted; empty where it is."""
        point = missing_mount(self.etcd_data)
        if point is None:
            return ""
        return (
            f"{point} is not mounted, where etcd's data are: `mount {point}`, or take it out of {FILESYSTEMS} if"
            " that disk is gone for good"
        )

    def drop_etcd_data(self) -> None:
        """For good. Raises OSError."""
        if self._member_data.exists():
            shutil.rmtree(self._member_data)
        with contextlib.suppress(OSError):  # a disk of its own
            self.etcd_data.rmdir()

    def state(self) -> MachineState:
        """What was learned so far. Raises ConfigError."""
        try:
            return decode_checked(self.state_file.read_bytes(), MachineState)
        except FileNotFoundError:
            return MachineState()
        except (OSError, ValueError) as error:
            raise ConfigError(f"{self.state_file} cannot be read: {error}") from error

    def state_stamp(self) -> tuple[int, int] | None:
        """Changes when the state is written."""
        try:
            found = self.state_file.stat()
        except OSError:
            return None
        return found.st_ino, found.st_mtime_ns

    def has_left(self) -> bool:
        """Whether the machine has left its cluster: nothing runs here any more."""
        return self.left_mark.exists()

    def leave(self) -> None:
        """It has."""
        write_durably(self.left_mark, b"")

    def write_state(self, state: MachineState) -> None:
        """Durably."""
        write_durably(self.state_file, encode_checked(state))

    def write_endpoints(self, urls: list[str]) -> None:
        """Processes read them again when a member fails."""
        listed = urls
        with contextlib.suppress(OSError, ValueError):  # missing or damaged
            if (listed := self.endpoints.read_text().split()) == urls:
                return
        # Only a list that the copy vouches for may be accepted as the previous one.
        previous: list[str] = []
        with contextlib.suppress(OSError, ValueError):
            copy = decode_checked(self.endpoints_copy.read_bytes(), EndpointsCopy)
            previous = listed if listed in (copy.urls, copy.previous) else []
        write_durably(
            self.endpoints_copy, encode_checked(EndpointsCopy(urls=urls, previous=previous))
        )
        write_durably(self.endpoints, "".join(f"{url}\n" for url in urls).encode())

    def add_endpoints(self, urls: list[str]) -> None:
        """Add places to look for etcd. The agent drops the wrong ones once it has read the member list."""
        self.write_endpoints(list(dict.fromkeys([*urls, *self.endpoints.read_text().split()])))

    def cluster_settings(self) -> ClusterSettings:
        """How this machine's processes reach the cluster. Raises ConfigError."""
        from ops.store.cluster_settings import cluster_settings

        settings = cluster_settings(
            [f"@{self.endpoints}"], self.authority, self.certificate, self.key, self.cluster_key
        )
        return msgspec.structs.replace(settings, node_ca=str(self.authority))


def decode_settings(data: bytes) -> MachineSettings:
    """Raise ValueError if the data is damaged."""
    return decode_checked(data, MachineSettings)


def _read_settings(file: Path) -> MachineSettings | None:
    try:
        return decode_settings(file.read_bytes())
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise ConfigError(f"{file} cannot be read: {error.strerror}") from error
    except ValueError as error:
        raise ConfigError(f"{file} is damaged ({error}). Run `ostraka up` to repair it") from error
