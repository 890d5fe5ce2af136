"""Sets up a machine, either as the first one of a new cluster or by joining an existing cluster."""

import asyncio
import fcntl
import os
import socket
import struct
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from ops.config.credentials import Credentials
from ops.config.errors import ConfigError
from ops.machine import certificates
from ops.machine.agent import renew_certificate
from ops.machine.checked_json import encode_checksummed_json
from ops.machine.directory import (
    ETCD_QUOTA_DEFAULT,
    EtcdBootstrap,
    MachineDirectory,
    MachineSettings,
    MachineState,
)
from ops.machine.etcd.program import read_etcd_version
from ops.machine.joining import JoinDeferred, JoinRequest, detect_address_toward, request_join
from ops.machine.tokens import JoinToken, TokenRejected, issue_token
from ops.processes.node.drives import read_cluster_id
from ops.store.directory import write_durably
from ops.store.root_credentials import new_credentials
from placement.runtime.clock import SystemClock, SystemRandomness

_SIOCGIFADDR: Final = 0x8915
_RETRY_SECONDS: Final = 1.0


def create_cluster(
    directory: MachineDirectory, settings: MachineSettings, credentials: Credentials | None
) -> None:
    """Set up the first machine of a new cluster: its keys, its CA and the first etcd member."""
    randomness = SystemRandomness()
    credentials = credentials or new_credentials(randomness)
    root_keys = {"access_key": credentials.access_key, "secret_key": str(credentials.secret_key)}
    write_durably(directory.cluster_key, randomness.token(32))
    write_durably(directory.credentials, encode_checksummed_json(root_keys))
    bootstrap_etcd(directory, settings)
    directory.write_settings(settings)


def bootstrap_etcd(directory: MachineDirectory, settings: MachineSettings) -> None:
    """Create a new CA and prepare the first etcd member, moving any old etcd data aside."""
    directory.archive_etcd_data(SystemClock().now_ns())
    alone = f"{settings.name}={settings.etcd_url('etcd peers')}"
    directory.write_state(MachineState(etcd=EtcdBootstrap(state="new", members=alone)))
    replace_ca(directory, settings)


def replace_ca(directory: MachineDirectory, settings: MachineSettings) -> None:
    """Replace this machine's CA, so that its former peers can no longer connect to it."""
    key = certificates.new_key()
    write_durably(directory.ca_key, key)
    write_durably(directory.ca_certificate, certificates.new_ca(key))
    directory.certificate.unlink(missing_ok=True)  # issued by the previous CA
    directory.write_endpoints([settings.etcd_url()])
    renew_certificate(directory, settings, SystemClock().now_ns())


def join_cluster(
    directory: MachineDirectory,
    settings: MachineSettings,
    token: JoinToken,
    report: Callable[[str], None],
) -> MachineSettings:
    """Join the token's cluster, retrying until it responds, and return the stored settings."""
    last_reason, cluster_id = "", asyncio.run(read_cluster_id(settings.drives))
    version = read_etcd_version(settings.etcd_program)
    while True:
        try:
            if not settings.address:
                address = detect_address_toward(token)
                settings = msgspec.structs.replace(settings, address=address)
            response = request_join(
                token,
                JoinRequest(
                    name=settings.name,
                    address=settings.address,
                    cluster_id=cluster_id,
                    etcd_version=version,
                ),
            )
            break
        except (OSError, JoinDeferred) as error:
            reason = getattr(error, "strerror", None) or str(error)
            if reason != last_reason:
                last_reason = reason
                report(f"waiting for {token.host}:{token.port} ({reason})")
            time.sleep(_RETRY_SECONDS)
    settings = msgspec.structs.replace(
        settings,
        etcd_members=response.etcd_members,
        grace=response.grace,
        database=settings.database or response.database,
    )
    if response.etcd_quota and settings.etcd_quota == ETCD_QUOTA_DEFAULT:
        settings = msgspec.structs.replace(settings, etcd_quota=response.etcd_quota)
    write_durably(directory.ca_certificate, response.authority)
    write_durably(directory.ca_key, response.authority_key)
    write_durably(directory.cluster_key, response.cluster_key)
    directory.write_state(MachineState())
    directory.write_endpoints(response.endpoints)
    renew_certificate(directory, settings, SystemClock().now_ns())
    directory.write_settings(settings)
    return settings


def refresh_etcd_members(
    directory: MachineDirectory,
    settings: MachineSettings,
    token_text: str,
    report: Callable[[str], None],
) -> None:
    """Fetch etcd's current members from the token's machine. On failure, keep the stored list.

    A machine needs this if all members that it knew were replaced while it was offline.
    """
    try:
        token = JoinToken.parse(token_text)
        if token.fingerprint != certificates.fingerprint(directory.ca_certificate.read_bytes()):
            raise TokenRejected(
                "the token belongs to another cluster, or to one that was restored. To join that "
                f"cluster, move {directory.path} away first"
            )
        request = JoinRequest(
            name=settings.name,
            address=settings.address,
            cluster_id=asyncio.run(read_cluster_id(settings.drives)),
            former_addresses=settings.former_addresses,
        )
        response = request_join(token, request)
    except (TokenRejected, JoinDeferred, OSError) as error:
        report(f"this machine is already set up, and keeps its list of etcd members: {error}")
        return
    directory.write_endpoints(response.endpoints)
    report("this machine is already set up; its list of etcd members was updated")


def new_token(directory: MachineDirectory, settings: MachineSettings) -> JoinToken:
    """Create a token that lets one machine join. Raises OSError."""
    return issue_token(
        directory.invitations,
        settings.address,
        settings.internal_port("join"),
        certificates.fingerprint(directory.ca_certificate.read_bytes()),
        SystemClock().now_ns(),
        SystemRandomness(),
    )


def detect_own_address() -> str:
    """Return the IPv4 address of the interface with the default route, or of the only non-loopback
    interface.

    Raises ConfigError if there is no clear choice.
    """
    routes = [line.split() for line in Path("/proc/net/route").read_text().splitlines()[1:]]
    leading = [fields[0] for fields in routes if fields[1] == "00000000"]
    addresses = [address for name in leading if (address := _interface_address(name))]
    if not addresses:
        others = [name for _, name in socket.if_nameindex() if name != "lo"]
        addresses = [address for name in others if (address := _interface_address(name))]
        if len(addresses) != 1:
            raise ConfigError(
                "cannot detect this machine's address. Set --address to the one at which the "
                "other machines reach it"
            )
    return addresses[0]


def _interface_address(interface: str) -> str:
    """Return an interface's IPv4 address, or "" if it has none."""
    request = struct.pack("256s", os.fsencode(interface)[:15])
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        try:
            response = fcntl.ioctl(any_socket.fileno(), _SIOCGIFADDR, request)
        except OSError:
            return ""
    return socket.inet_ntoa(response[20:24])
