"""The settings that the supervisor passes to each process."""

from collections.abc import Iterable

import msgspec

from gateway.kms.settings import VaultSettings
from ops.config.gateway import GatewayConfig, is_webhook
from ops.config.serve import DriveSetting
from ops.config.sign_in_settings import SignInSettings

NODE = "local"
"""The name of the one node of `serve`."""
BUSY = b"busy "
"""So begins what a process says that has more to do before it is ready: it is given as long again."""


class DriveEntry(msgspec.Struct, frozen=True):
    """A drive in slot order: see `ops.config.serve.DriveSetting`."""

    path: str
    may_adopt: bool
    slot: int
    is_gone: bool = False
    is_withheld: bool = False
    """The start must not read this drive: it hangs, or belongs to another history. See `ops.store.survey`."""


def drive_entries(drives: Iterable[DriveSetting]) -> list[DriveEntry]:
    """Of a store's drives."""
    return [DriveEntry(d.path, d.may_adopt, d.slot, d.is_gone) for d in drives]


class ClusterSettings(msgspec.Struct, frozen=True, kw_only=True):
    """What the options of a cluster's commands say. Certificates are paths of PEM files."""

    etcd: list[str]
    cluster_key: bytes
    etcd_file: str = ""
    """Lists the members anew when they are replaced."""
    etcd_ca: str = ""
    etcd_cert: str = ""
    etcd_key: str = ""
    node_ca: str = ""
    """Who signs the certificates of nodes that speak TLS; empty: the system's authorities."""


class EncryptionSettings(msgspec.Struct, frozen=True, kw_only=True):
    """How a process that writes objects encrypts them. `vault` is the key service of SSE-KMS; None: the
    local key ring."""

    at_rest: bool = False
    customer_keys_over_http: bool = False
    vault: VaultSettings | None = None


NO_ENCRYPTION = EncryptionSettings()
"""But for what requests and buckets ask for."""


class ProcessSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of one process; what its role does not need is left out."""

    role: str  # storage, worker, keeper, admin, console
    number: int = 0  # of a worker
    directory: str = ""
    run: str = ""
    cluster_id: bytes = b""
    cluster_key: bytes
    is_new: bool = False
    drives: list[DriveEntry] = []
    scheme: tuple[int, int] | None = None
    """Of a new store; told to the keeper, of one that is there."""
    less_redundancy: bool = False
    region: str = ""
    domains: list[str] = []
    trusted_proxies: list[str] = []
    bind: str = ""
    root_access_key: str = ""
    root_secret_key: str = ""
    workers: int = 0
    listen_fd: int = -1
    listen_fds: list[int] = []
    """The sockets of all workers of the port, by number."""
    admin_fd: int = -1
    website_fd: int = -1
    console_fd: int = -1
    endpoint: str = ""
    """Of S3; told to the console, as are the next three."""
    admin_url: str = ""
    public_endpoint: str = ""
    sign_in: SignInSettings | None = None
    counts_fd: int = -1
    """Where workers tell each other how many connections they hold."""
    status_fd: int = -1
    tls_cert: str = ""
    tls_key: str = ""
    access_log: str = ""
    audit_log: str = ""
    audit_authorization: str = ""
    encryption: EncryptionSettings = NO_ENCRYPTION
    cluster: ClusterSettings | None = None
    """Of a gateway of a cluster; None inside `serve`."""

    @property
    def log_files(self) -> list[str]:
        """Those of requests, which a process opens again when it is asked to."""
        logs = (self.access_log, self.audit_log)
        return [log for log in logs if log not in ("", "-") and not is_webhook(log)]

    @property
    def storage_socket(self) -> str:
        """Where the storage process answers."""
        return self.run + "/storage.sock"

    def worker_socket(self, number: int) -> str:
        """Where a worker answers the keeper's questions (metrics)."""
        return f"{self.run}/worker-{number}.sock"

    def door_socket(self, number: int) -> str:
        """Where a worker is given connections by others."""
        return f"{self.run}/worker-{number}.door"


def process_settings(config: GatewayConfig, role: str, cluster_key: bytes) -> ProcessSettings:
    """What the options of `serve` and `gateway` say to all their processes."""
    return ProcessSettings(
        role=role,
        cluster_key=cluster_key,
        region=config.region,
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
