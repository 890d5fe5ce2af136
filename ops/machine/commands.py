"""The command lines and the environment of a machine's processes."""

import contextlib
import os
from ipaddress import ip_address
from pathlib import Path

from ops.config.environment import (
    CLUSTER_KEY_FILE,
    ETCD,
    ETCD_CA,
    ETCD_CERT,
    ETCD_KEY,
    NODE_CA,
    NODE_CERT,
    NODE_KEY,
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
)
from ops.config.port_options import S3Options
from ops.machine.directory import MachineFolder, MachineSettings, MachineState
from placement.rpc.handshake import format_address


def environment_of(folder: MachineFolder) -> dict[str, str]:
    """What the cluster's commands are told. Root's keys are for none of them."""
    hidden = (ROOT_ACCESS_KEY, ROOT_SECRET_KEY, "NOTIFY_SOCKET")
    inherited = {name: value for name, value in os.environ.items() if name not in hidden}
    return inherited | {
        ETCD: f"@{folder.endpoints}",
        CLUSTER_KEY_FILE: str(folder.cluster_key),
        ETCD_CA: str(folder.authority),
        ETCD_CERT: str(folder.certificate),
        ETCD_KEY: str(folder.key),
        NODE_CA: str(folder.authority),
        NODE_CERT: str(folder.certificate),
        NODE_KEY: str(folder.key),
    }


def node_command(settings: MachineSettings) -> list[str]:
    """`ostraka node …`."""
    listen = format_address(settings.bind, settings.inner_port("node"))
    words = ["node", "--listen", listen, "--advertise", settings.address]
    words += ["--host-label", settings.name, "--zone", settings.zone, "--bind", settings.bind]
    words += ["--admin-port", str(settings.inner_port("node health"))]
    return words + [word for drive in settings.drives for word in ("--drive", drive)]


def gateway_command(settings: MachineSettings) -> list[str]:
    """`ostraka gateway …`."""
    words = ["gateway", "--bind", settings.bind, "--port", str(settings.port)]
    words += ["--admin-port", str(settings.admin_port)]
    return words + settings.s3.words()


def keeper_command(settings: MachineSettings) -> list[str]:
    """`ostraka keeper …`."""
    port = str(settings.inner_port("keeper"))
    words = ["keeper", "--bind", settings.bind, "--admin-port", port]
    words += ["--grace", f"{settings.grace:g}"]
    s3 = settings.s3
    shared = S3Options(
        tls_cert=s3.tls_cert,
        tls_key=s3.tls_key,
        audit_log=s3.audit_log,
        audit_authorization_file=s3.audit_authorization_file,
        encrypt_at_rest=s3.encrypt_at_rest,
        vault=s3.vault,
    )
    return words + shared.words()


def etcd_command(
    folder: MachineFolder,
    settings: MachineSettings,
    state: MachineState,
    *,
    client_port_certificate: Path | None = None,
) -> list[str]:
    """Return etcd's command line. etcd accepts clients and peers with a certificate of the cluster's authority."""
    assert state.etcd is not None
    options = {
        "name": settings.name,
        "data-dir": folder.etcd_data,
        "advertise-client-urls": settings.etcd_url(),
        "initial-advertise-peer-urls": settings.etcd_url("etcd peers"),
        "listen-client-urls": _listen_url(settings, "etcd"),
        "listen-peer-urls": _listen_url(settings, "etcd peers"),
        "initial-cluster": state.etcd.members,
        "initial-cluster-state": state.etcd.state,
        "quota-backend-bytes": settings.etcd_quota,
        "log-level": "error",
    }
    for prefix in ("", "peer-"):
        options |= {
            f"{prefix}client-cert-auth": "true",
            f"{prefix}trusted-ca-file": folder.authority,
            f"{prefix}cert-file": folder.certificate,
            f"{prefix}key-file": folder.key,
        }
    options["cert-file"] = client_port_certificate or folder.certificate
    return [settings.etcd_program, *(f"--{name}={value}" for name, value in options.items())]


def _listen_url(settings: MachineSettings, purpose: str) -> str:
    return f"https://{format_address(etcd_host(settings), settings.inner_port(purpose))}"


def etcd_host(settings: MachineSettings) -> str:
    """Where etcd listens: on an address, not a name."""
    host = settings.bind
    with contextlib.suppress(ValueError):
        host = str(ip_address(settings.address))
    return host
