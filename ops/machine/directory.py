"""The directory in which `ostraka up` keeps a machine's settings, state, keys and certificates.

DIR/machine.json         the stored options of `up`
DIR/machine.moving.json  the options, while a `serve` store in DIR is being converted
DIR/state.json           the state that the agent maintains
DIR/etcd.members         the client URLs of etcd's members, one per line
DIR/etcd.members.json    a copy of that list, with a checksum
DIR/spare.json           copies of the settings, the state and the keys, for repairs
DIR/cluster.key          the key that all processes of the cluster share
DIR/credentials.json     root's keys, on the first machine
DIR/tls/                 the cluster's CA and this machine's certificate, with their keys
DIR/tls/metadata-ca.crt  the CA of the database, copied from machine.json for the processes
DIR/tls/etcd.crt         the certificate of etcd's client port (etcd/gate.py)
DIR/tls/etcd-ca.crt      the CA file as the running etcd member has read it
DIR/tls/pending.json     certificates and keys that are being replaced together
DIR/etcd/                the data of this machine's etcd member; may be a separate disk
DIR/invitations/         the hashes and expiry times of join tokens
DIR/log                  the children's log, when `up` runs in a terminal
DIR/left                 exists once the machine has left its cluster
"""

import contextlib
import os
import shutil
from pathlib import Path
from typing import Final

import msgspec

from ops.config.cluster_ports import PORTS
from ops.config.database import database_address
from ops.config.errors import ConfigError
from ops.config.mistyped_paths import FSTAB, find_missing_mount
from ops.config.port_options import S3Options
from ops.config.process_settings import ClusterSettings
from ops.machine.checked_json import decode_checksummed_json, encode_checksummed_json
from ops.store.directory import MACHINE_MOVING_NAME, MACHINE_NAME, flush_directory, write_durably
from placement.metastore.postgres.address import DatabaseAddress
from placement.rpc.handshake import format_address
from placement.runtime.descriptors import open_locked
from placement.runtime.paths import path_exists

DIRECTORY_DEFAULT: Final = Path("/var/lib/ostraka")
CLUSTER_PORT_DEFAULT: Final = 9100
ETCD_QUOTA_DEFAULT: Final = 8 << 30


class StoredDatabase(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of the PostgreSQL metadata database, as a joining machine needs them."""

    url: str
    password: str = ""
    ca: str = ""
    """The certificates of `--metadata-ca`, in PEM format."""
    allow_single_server: bool = False

    def __repr__(self) -> str:
        return f"StoredDatabase({self.url!r})"


class MachineSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The stored options of `ostraka up`, in DIR/machine.json."""

    name: str
    address: str
    former_addresses: list[str] = []
    """The machine's earlier addresses, while an address change is unfinished."""
    drives: list[str]
    zone: str = "default"
    bind: str = "0.0.0.0"  # noqa: S104 - clients connect from other machines
    port: int = 9000
    admin_port: int = 9001
    cluster_port: int = CLUSTER_PORT_DEFAULT
    machines: int = 0
    """How many machines must join before the cluster is created. 0 except on the first machine."""
    scheme: str = ""
    etcd_members: int = 3
    grace: float = 600.0
    """The seconds after which an offline machine counts as lost."""
    etcd_program: str = ""
    etcd_quota: int = ETCD_QUOTA_DEFAULT
    """Maximum size of etcd's database, in bytes."""
    s3: S3Options = S3Options()
    """The gateway's options, other than its address and its S3 and admin ports."""
    database: StoredDatabase | None = None
    plain_shard_transfers: bool = False

    @property
    def writer_port(self) -> int:
        """The metadata writer's port, which follows that of etcd's metrics."""
        return self.cluster_port + len(PORTS) + 1

    def s3_url(self, host: str) -> str:
        scheme = "https" if self.s3.tls_cert else "http"
        return f"{scheme}://{format_address(host, self.port)}"

    def internal_port(self, purpose: str) -> int:
        """Return the number of the cluster-internal port for `purpose`, which is one of `PORTS`."""
        return self.cluster_port + PORTS.index(purpose)

    def etcd_url(self, purpose: str = "etcd") -> str:
        """Return the client URL of this machine's etcd member, or its peer URL for "etcd peers"."""
        return f"https://{format_address(self.address, self.internal_port(purpose))}"


class EtcdBootstrap(msgspec.Struct, frozen=True, kw_only=True):
    """The `--initial-cluster-state` and `--initial-cluster` of an etcd member's first start."""

    state: str
    members: str
    has_run: bool = False
    """Whether the member has ever had data on this machine."""


class MachineState(msgspec.Struct, frozen=True, kw_only=True):
    """The agent's state, in DIR/state.json. `etcd` is None without a local etcd member."""

    etcd: EtcdBootstrap | None = None
    mapped: bool = False
    """Whether the cluster has a map, which the gateway and the keeper need."""
    is_name_taken: bool = False
    """Whether another machine has taken this one's name, and with it the name of its keeper."""
    placed: list[str] = []
    """The drives that were ever added to the map. A removed drive is not added again."""
    others: dict[str, str] = {}
    """The addresses of the other machines, by name."""
    goes_on_alone: bool = False
    """Whether `up --alone` has yet to make this the only etcd member. The next start does so."""
    key_hash: str = ""
    """SHA-256 of the first cluster key, recorded once the cluster has accepted the key."""


class EtcdEndpointsBackup(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of etcd.members.json, a checksummed backup of the list of etcd URLs.

    The backup is written first, so etcd.members may still hold the `previous` list.
    """

    urls: list[str]
    previous: list[str] = []


class MachineDirectory:
    """Reads and writes the files in the `--dir` directory of `ostraka up`."""

    def __init__(self, path: Path) -> None:
        self.path = path.absolute()
        self.ca_certificate = self.path / "tls" / "ca.crt"
        self.ca_key = self.path / "tls" / "ca.key"
        self.certificate = self.path / "tls" / "tls.crt"
        self.key = self.path / "tls" / "tls.key"
        self.loaded_ca = self.path / "tls" / "etcd-ca.crt"
        self.database_ca = self.path / "tls" / "metadata-ca.crt"
        self.cluster_key = self.path / "cluster.key"
        self.credentials = self.path / "credentials.json"
        self.endpoints = self.path / "etcd.members"
        self.endpoints_copy = self.path / "etcd.members.json"
        self.spare = self.path / "spare.json"
        self.etcd_data = self.path / "etcd"
        self._member_data = self.etcd_data / "member"  # etcd chooses this name
        self.invitations = self.path / "invitations"
        self.log = self.path / "log"
        self.settings_file = self.path / MACHINE_NAME
        self._planned = self.path / MACHINE_MOVING_NAME
        self.state_file = self.path / "state.json"
        self.left_mark = self.path / "left"

    def create(self) -> None:
        """Create the directory and its private subdirectories. Raises ConfigError."""
        try:
            self.path.mkdir(parents=True, exist_ok=True)
            for subdirectory in (self.ca_certificate.parent, self.etcd_data, self.invitations):
                subdirectory.mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise ConfigError(
                f"{self.path} cannot be used: {error.strerror}. Choose another directory with --dir"
            ) from error

    def lock(self) -> int:
        """Lock the directory until the returned descriptor is closed. Raises ConfigError."""
        try:
            return open_locked(self.path, os.O_DIRECTORY)
        except BlockingIOError:
            raise ConfigError(
                f"`ostraka up` is already running in {self.path}. Stop it first if you want to "
                "change its settings"
            ) from None

    def is_running(self) -> bool:
        try:
            os.close(self.lock())
        except ConfigError:
            return True
        return False

    def settings(self) -> MachineSettings | None:
        """Read the machine's settings, or return None if no machine is set up here."""
        return _read_settings(self.settings_file)

    def read_conversion_settings(self) -> MachineSettings | None:
        """Read the settings of an unfinished conversion from `serve`, or return None."""
        return _read_settings(self._planned)

    def write_settings(self, settings: MachineSettings) -> None:
        """Write the settings durably. The machine counts as set up once they exist."""
        write_durably(self.settings_file, encode_checksummed_json(settings))

    def finish_address_change(self, address: str) -> None:
        """Record that the change to `address` is complete, unless the address has changed again."""
        settings = self.settings()
        if settings is not None and settings.address == address:
            self.write_settings(msgspec.structs.replace(settings, former_addresses=[]))

    def plan_conversion(self, settings: MachineSettings) -> None:
        """Store the settings for converting this directory's `serve` store into a cluster
        machine.
        """
        write_durably(self._planned, encode_checksummed_json(settings))

    def activate_cluster_settings(self) -> None:
        """Activate the planned settings, which turns this `serve` store into a cluster machine."""
        self._planned.rename(self.settings_file)
        flush_directory(self.path)

    def cancel_conversion(self) -> None:
        """Delete the planned settings, so that the directory remains a `serve` store."""
        self._planned.unlink()
        flush_directory(self.path)

    def measure_etcd_database(self) -> int:
        """Return the size of the etcd member's database in bytes, or 0 if there is none."""
        database = self._member_data / "snap" / "db"
        return database.stat().st_size if path_exists(database) else 0

    def has_etcd_data(self) -> bool:
        """Return whether an etcd member has data here. Unreadable data counts as present."""
        try:
            return any(name.endswith(".wal") for name in os.listdir(self._member_data / "wal"))
        except FileNotFoundError, NotADirectoryError:
            return False
        except OSError:
            return True

    def has_startable_etcd_member(self, state: MachineState) -> bool:
        """Return whether this machine has an etcd member that may be started.

        A member that has lost its data must not start. It would act as an empty cluster, and forget
        the votes and writes that it had acknowledged.
        """
        return state.etcd is not None and (not state.etcd.has_run or self.has_etcd_data())

    def archive_etcd_data(self, now_ns: int) -> None:
        """Move etcd's data aside for emergency recovery, so that the next member starts empty."""
        with contextlib.suppress(FileNotFoundError):
            self._member_data.rename(self.etcd_data / f"removed-{now_ns // 10**9}")

    def delete_archived_etcd_data(self) -> None:
        """Delete the etcd data that `archive_etcd_data` moved aside."""
        beside = self.path.glob("etcd.removed-*")  # the location in earlier releases
        for former in (*self.etcd_data.glob("removed-*"), *beside):
            shutil.rmtree(former, ignore_errors=True)

    def etcd_mount_error(self) -> str:
        """Return an error message if the disk for etcd's data is not mounted, or "" if it is."""
        point = find_missing_mount(self.etcd_data)
        if point is None:
            return ""
        return (
            f"{point} is not mounted, but it holds etcd's data. Run `mount {point}`, or remove it "
            f"from {FSTAB} if that disk is permanently lost"
        )

    def delete_etcd_data(self) -> None:
        """Delete the etcd member's data permanently. Raises OSError."""
        if path_exists(self._member_data):
            shutil.rmtree(self._member_data)
        with contextlib.suppress(OSError):  # the directory may be a mount point
            self.etcd_data.rmdir()

    def state(self) -> MachineState:
        """Read state.json, or return an empty state if the file is missing. Raises ConfigError."""
        try:
            return decode_checksummed_json(self.state_file.read_bytes(), MachineState)
        except FileNotFoundError:
            return MachineState()
        except (OSError, ValueError) as error:
            raise ConfigError(f"{self.state_file} cannot be read: {error}") from error

    def state_file_change_stamp(self) -> tuple[int, int] | None:
        """Return a value that changes whenever state.json is written."""
        try:
            stat = self.state_file.stat()
        except OSError:
            return None
        return stat.st_ino, stat.st_mtime_ns

    def has_left(self) -> bool:
        """Return whether the machine has left its cluster, after which it never starts again."""
        return path_exists(self.left_mark)

    def mark_left(self) -> None:
        write_durably(self.left_mark, b"")

    def write_state(self, state: MachineState) -> None:
        write_durably(self.state_file, encode_checksummed_json(state))

    def write_endpoints(self, urls: list[str]) -> None:
        """Store the URLs of etcd's members, which processes reread when a member fails."""
        listed = urls
        with contextlib.suppress(OSError, ValueError):  # missing or damaged
            if (listed := self.endpoints.read_text().split()) == urls:
                return
        # Accept the current list as the previous one only if the checksummed copy confirms it.
        previous: list[str] = []
        with contextlib.suppress(OSError, ValueError):
            copy = decode_checksummed_json(self.endpoints_copy.read_bytes(), EtcdEndpointsBackup)
            previous = listed if listed in (copy.urls, copy.previous) else []
        write_durably(
            self.endpoints_copy,
            encode_checksummed_json(EtcdEndpointsBackup(urls=urls, previous=previous)),
        )
        write_durably(self.endpoints, "".join(f"{url}\n" for url in urls).encode())

    def add_endpoints(self, urls: list[str]) -> None:
        """Add URLs at which to look for etcd. The agent later removes the wrong ones."""
        self.write_endpoints(list(dict.fromkeys([*urls, *self.endpoints.read_text().split()])))

    def cluster_settings(self) -> ClusterSettings:
        from ops.store.cluster_settings import cluster_settings

        settings = cluster_settings(
            [f"@{self.endpoints}"],
            self.ca_certificate,
            self.certificate,
            self.key,
            self.cluster_key,
        )
        return msgspec.structs.replace(
            settings, node_ca=str(self.ca_certificate), machine_directory=str(self.path)
        )

    def cluster_settings_with_database(self, database: StoredDatabase | None) -> ClusterSettings:
        """Return the settings for connecting to etcd and to `database`. Raises ConfigError."""
        settings = self.cluster_settings()
        address = None if database is None else self.resolve_database_address(database)
        return msgspec.structs.replace(settings, database=address)

    def resolve_database_address(self, database: StoredDatabase) -> DatabaseAddress:
        ca_file = str(self.database_ca) if database.ca else ""
        return database_address(database.url, database.password, ca_file)


def decode_settings(data: bytes) -> MachineSettings:
    """Decode the contents of machine.json. Raises ValueError if they are damaged."""
    return decode_checksummed_json(data, MachineSettings)


def _read_settings(file: Path) -> MachineSettings | None:
    try:
        return decode_settings(file.read_bytes())
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        raise ConfigError(f"{file} cannot be read: {error.strerror}") from error
    except ValueError as error:
        raise ConfigError(f"{file} is damaged ({error}). Run `ostraka up` to repair it") from error


class StateFile:
    """The machine's state in the agent's process, which is the only one that changes it."""

    def __init__(self, directory: MachineDirectory) -> None:
        self._directory = directory
        self.current = directory.state()

    def update(self, **changes: object) -> None:
        """Change fields of the state. The supervisor then acts on them. Raises OSError."""
        state = msgspec.structs.replace(self.current, **changes)
        if state != self.current:
            self._directory.write_state(state)
            self.current = state
