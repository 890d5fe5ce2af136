"""The settings that the supervisor passes to each process."""

from collections.abc import Iterable

import msgspec

from gateway.kms.settings import VaultSettings
from ops.config.gateway import GatewayConfig, is_webhook
from ops.config.initial_buckets import InitialBucket
from ops.config.serve import DriveSetting
from ops.config.sign_in_settings import SignInSettings
from placement.metastore.postgres.address import DatabaseAddress

NODE = "local"
"""The name of the only storage node in a single-machine store (`ostraka serve`)."""
STARTUP_PROGRESS_PREFIX = b"busy "
"""The prefix of a starting child's progress message, which extends the start timeout."""


class DriveEntry(msgspec.Struct, frozen=True):
    """A drive as the storage process gets it. `DriveSetting` describes the fields."""

    path: str
    may_adopt: bool
    slot: int
    is_gone: bool = False
    is_withheld: bool = False
    """Whether startup must skip this drive, because it hangs or comes from a different snapshot or
    clone of the store. See `ops.rebuild.embedded.survey`.
    """


def drive_entries(drives: Iterable[DriveSetting]) -> list[DriveEntry]:
    return [DriveEntry(d.path, d.may_adopt, d.slot, d.is_gone) for d in drives]


class ClusterSettings(msgspec.Struct, frozen=True, kw_only=True):
    """How a process reaches its cluster. Certificates and TLS keys are paths of PEM files."""

    etcd: list[str]
    cluster_key: bytes
    cluster_key_file: str = ""
    """The file that `cluster_key` came from. It is reread during a rotation."""
    etcd_file: str = ""
    """A file that lists etcd's members. It is reread when members are replaced."""
    etcd_local: str = ""
    """The URL of the etcd member on this machine, if there is one."""
    etcd_ca: str = ""
    etcd_cert: str = ""
    etcd_key: str = ""
    etcd_server_name: str = ""
    node_ca: str = ""
    """The CA of the nodes' TLS certificates. If empty, the system's CAs are used."""
    machine_directory: str = ""
    """The directory of `ostraka up`. Processes that share it reach their node without TLS."""
    own_node_address: str = ""
    """The address of the node that the same `ostraka up` runs. Only its drives are used directly.

    The name would not identify it, because a replacement can take a lost machine's name.
    """
    database: DatabaseAddress | None = None
    """The PostgreSQL address (`--metadata`). Without it, reads go through the metadata writer."""


class EncryptionSettings(msgspec.Struct, frozen=True, kw_only=True):
    """How a process encrypts new objects. Without `vault`, SSE-KMS uses the local key ring."""

    at_rest: bool = False
    customer_keys_over_http: bool = False
    vault: VaultSettings | None = None


NO_ENCRYPTION = EncryptionSettings()
"""The default: objects are encrypted only if the request or the bucket specifies it."""


class ProcessSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of one process. Fields that its role does not need keep their defaults."""

    role: str  # storage, worker, keeper, admin, console, relay
    number: int = 0  # the index of a worker or relay
    directory: str = ""
    run: str = ""
    cluster_id: bytes = b""
    cluster_key: bytes
    is_new: bool = False
    has_small_reserve: bool = False
    is_sandbox: bool = False
    drives: list[DriveEntry] = []
    scheme: tuple[int, int] | None = None
    """The (k, m) of `--scheme`. The storage process applies it to a new store, and the keeper to an
    existing one.
    """
    less_redundancy: bool = False
    default_keep_seconds: int | None = None
    minio_compatibility: bool = False
    initial_buckets: tuple[InitialBucket, ...] = ()
    """The buckets that a worker creates at its first start, if they are missing."""
    region: str = ""
    any_region: bool = False
    domains: list[str] = []
    trusted_proxies: list[str] = []
    bind: str = ""
    root_access_key: str = ""
    root_secret_key: str = ""
    workers: int = 0
    relays: int = 0
    listen_fd: int = -1
    listen_fds: list[int] = []
    """The S3 sockets of all workers, indexed by worker number."""
    admin_fd: int = -1
    website_fd: int = -1
    console_fd: int = -1
    endpoint: str = ""
    """The S3 URL. Only the console uses this and the next three fields."""
    admin_url: str = ""
    public_endpoint: str = ""
    sign_in: SignInSettings | None = None
    counts_fd: int = -1
    """Shared memory in which each worker publishes its number of connections."""
    status_fd: int = -1
    tls_cert: str = ""
    tls_key: str = ""
    access_log: str = ""
    audit_log: str = ""
    audit_authorization: str = ""
    encryption: EncryptionSettings = NO_ENCRYPTION
    cluster: ClusterSettings | None = None
    """The cluster that the process belongs to, or None under `serve`."""

    @property
    def log_files(self) -> list[str]:
        """The paths of the access and audit logs that are files, which SIGHUP reopens."""
        logs = (self.access_log, self.audit_log)
        return [log for log in logs if log not in ("", "-") and not is_webhook(log)]

    @property
    def cluster_key_file(self) -> str:
        return self.cluster.cluster_key_file if self.cluster else f"{self.directory}/cluster.key"

    @property
    def storage_socket(self) -> str:
        return self.run + "/storage.sock"

    def worker_socket(self, number: int) -> str:
        """Return the path of the RPC socket on which a worker reports its metrics."""
        return f"{self.run}/worker-{number}.sock"

    def relay_socket(self, number: int) -> str:
        return f"{self.run}/relay-{number}.sock"

    def handoff_socket(self, number: int) -> str:
        """Return the socket path at which a worker receives connections from other workers."""
        return f"{self.run}/worker-{number}.door"


def process_settings(config: GatewayConfig, role: str, cluster_key: bytes) -> ProcessSettings:
    """Return the settings that all processes of a `serve`, `gateway` or `keeper` command share."""
    return ProcessSettings(
        role=role,
        cluster_key=cluster_key,
        default_keep_seconds=config.default_keep_seconds,
        region=config.region,
        any_region=config.any_region,
        domains=list(config.domains),
        trusted_proxies=list(config.trusted_proxies),
        bind=config.bind,
        workers=config.workers,
        tls_cert=str(config.tls_cert.absolute()) if config.tls_cert else "",
        tls_key=str(config.tls_key.absolute()) if config.tls_key else "",
        access_log=config.access_log,
        audit_log=config.audit_log,
        audit_authorization=str(config.audit_authorization),
        encryption=EncryptionSettings(
            at_rest=config.encrypt_at_rest,
            customer_keys_over_http=config.customer_keys_over_http,
            vault=config.vault,
        ),
    )
