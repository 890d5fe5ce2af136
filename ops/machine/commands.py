"""Builds the command line of a machine's etcd member."""

import contextlib
from ipaddress import ip_address
from pathlib import Path

from ops.machine.directory import MachineDirectory, MachineSettings, MachineState
from placement.rpc.handshake import format_address


def etcd_command(
    directory: MachineDirectory,
    settings: MachineSettings,
    state: MachineState,
    *,
    client_port_certificate: Path | None = None,
) -> list[str]:
    """Return etcd's command line. Clients and peers need a certificate from the cluster's CA."""
    assert state.etcd is not None
    options = {
        "name": settings.name,
        "data-dir": directory.etcd_data,
        "advertise-client-urls": settings.etcd_url(),
        "initial-advertise-peer-urls": settings.etcd_url("etcd peers"),
        "listen-client-urls": _listen_url(settings, "etcd"),
        "listen-peer-urls": _listen_url(settings, "etcd peers"),
        "initial-cluster": state.etcd.members,
        # A member whose data is moved aside while it restarts must not found another cluster.
        "initial-cluster-state": "existing" if state.etcd.has_run else state.etcd.state,
        "quota-backend-bytes": settings.etcd_quota,
        "log-level": "error",
        # The default of etcd 3.6. Earlier versions keep ten times as many Raft entries in memory.
        "snapshot-count": 10_000,
        # Heartbeats are a quarter of an idle member's work. This is the longest interval that etcd
        # accepts with its election timeout of one second, which decides how fast it fails over.
        "heartbeat-interval": 200,
    }
    for prefix in ("", "peer-"):
        options |= {
            f"{prefix}client-cert-auth": "true",
            f"{prefix}trusted-ca-file": directory.ca_certificate,
            f"{prefix}cert-file": directory.certificate,
            f"{prefix}key-file": directory.key,
        }
    options["cert-file"] = client_port_certificate or directory.certificate
    return [settings.etcd_program, *(f"--{name}={value}" for name, value in options.items())]


def _listen_url(settings: MachineSettings, purpose: str) -> str:
    return f"https://{format_address(etcd_host(settings), settings.internal_port(purpose))}"


def etcd_host(settings: MachineSettings) -> str:
    """Return the host for etcd to listen on: `address` if it is an IP address, else `bind`."""
    host = settings.bind
    with contextlib.suppress(ValueError):
        host = str(ip_address(settings.address))
    return host
