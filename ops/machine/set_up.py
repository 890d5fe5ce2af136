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
from ops.machine.checked_json import encode_checked
from ops.machine.directory import (
    ETCD_QUOTA_DEFAULT,
    EtcdStart,
    MachineFolder,
    MachineSettings,
    MachineState,
)
from ops.machine.etcd.program import version_of
from ops.machine.joining import Ask, NotYet, ask_to_join, own_address_towards
from ops.machine.tokens import Token, TokenRefused, invite
from ops.processes.node.drives import cluster_of
from ops.store.directory import write_durably
from ops.store.root_credentials import new_credentials
from placement.runtime.clock import SystemClock, SystemRandomness

_SIOCGIFADDR: Final = 0x8915
_RETRY_SECONDS: Final = 1.0


def found_cluster(
    folder: MachineFolder, settings: MachineSettings, credentials: Credentials | None
) -> None:
    """Set up the first machine of a new cluster: its keys, its CA and the first etcd member."""
    randomness = SystemRandomness()
    credentials = credentials or new_credentials(randomness)
    shown = {"access_key": credentials.access_key, "secret_key": str(credentials.secret_key)}
    write_durably(folder.cluster_key, randomness.token(32))
    write_durably(folder.credentials, encode_checked(shown))
    begin_cluster(folder, settings)
    folder.write_settings(settings)


def begin_cluster(folder: MachineFolder, settings: MachineSettings) -> None:
    """Create a new CA and prepare the first etcd member. Data from an interrupted attempt is moved
    aside.
    """
    folder.put_etcd_aside(SystemClock().now_ns())
    alone = f"{settings.name}={settings.etcd_url('etcd peers')}"
    folder.write_state(MachineState(etcd=EtcdStart(state="new", members=alone)))
    cut_off(folder, settings)


def cut_off(folder: MachineFolder, settings: MachineSettings) -> None:
    """Replace this machine's CA, so that it and its former peers can no longer connect to each
    other.
    """
    key = certificates.new_key()
    write_durably(folder.authority_key, key)
    write_durably(folder.authority, certificates.new_authority(key))
    folder.certificate.unlink(missing_ok=True)  # issued by the previous CA
    folder.write_endpoints([settings.etcd_url()])
    renew_certificate(folder, settings, SystemClock().now_ns())


def join_cluster(
    folder: MachineFolder, settings: MachineSettings, token: Token, say: Callable[[str], None]
) -> MachineSettings:
    """Join the token's cluster, retrying until its machine responds, and return the stored
    settings.

    Raises TokenRefused.
    """
    said, cluster_id = "", asyncio.run(cluster_of(settings.drives))
    version = version_of(settings.etcd_program)
    while True:
        try:
            if not settings.address:
                address = own_address_towards(token)
                settings = msgspec.structs.replace(settings, address=address)
            answer = ask_to_join(
                token,
                Ask(
                    name=settings.name,
                    address=settings.address,
                    cluster_id=cluster_id,
                    etcd_version=version,
                ),
            )
            break
        except (OSError, NotYet) as error:
            why = getattr(error, "strerror", None) or str(error)
            if why != said:
                said = why
                say(f"waiting for {token.host}:{token.port} ({why})")
            time.sleep(_RETRY_SECONDS)
    settings = msgspec.structs.replace(
        settings, etcd_members=answer.etcd_members, grace=answer.grace
    )
    if answer.etcd_quota and settings.etcd_quota == ETCD_QUOTA_DEFAULT:
        settings = msgspec.structs.replace(settings, etcd_quota=answer.etcd_quota)
    write_durably(folder.authority, answer.authority)
    write_durably(folder.authority_key, answer.authority_key)
    write_durably(folder.cluster_key, answer.cluster_key)
    folder.write_state(MachineState())
    folder.write_endpoints(answer.endpoints)
    renew_certificate(folder, settings, SystemClock().now_ns())
    folder.write_settings(settings)
    return settings


def ask_for_members(
    folder: MachineFolder, settings: MachineSettings, word: str, say: Callable[[str], None]
) -> None:
    """Fetch etcd's current members from the token's machine. On failure, keep the stored list.

    A machine needs this if all members that it knew were replaced while it was offline.
    """
    try:
        token = Token.parse(word)
        if token.fingerprint != certificates.fingerprint(folder.authority.read_bytes()):
            raise TokenRefused(
                "the token belongs to another cluster, or to one that was restored. To join that "
                f"cluster, move {folder.path} away first"
            )
        ask = Ask(
            name=settings.name,
            address=settings.address,
            cluster_id=asyncio.run(cluster_of(settings.drives)),
            former_addresses=settings.former_addresses,
        )
        answer = ask_to_join(token, ask)
    except (TokenRefused, NotYet, OSError) as error:
        say(f"this machine is already set up, and keeps its list of etcd members: {error}")
        return
    folder.write_endpoints(answer.endpoints)
    say("this machine is already set up; its list of etcd members was updated")


def new_token(folder: MachineFolder, settings: MachineSettings) -> Token:
    """Create a token that lets one machine join. Raises OSError."""
    return invite(
        folder.invitations,
        settings.address,
        settings.inner_port("join"),
        certificates.fingerprint(folder.authority.read_bytes()),
        SystemClock().now_ns(),
        SystemRandomness(),
    )


def own_address() -> str:
    """Return the IPv4 address of the interface with the default route, or of the only non-loopback
    interface.

    Raises ConfigError if there is no clear choice.
    """
    routes = [line.split() for line in Path("/proc/net/route").read_text().splitlines()[1:]]
    leading = [fields[0] for fields in routes if fields[1] == "00000000"]
    addresses = [found for name in leading if (found := _address_of(name))]
    if not addresses:
        others = [name for _, name in socket.if_nameindex() if name != "lo"]
        addresses = [found for name in others if (found := _address_of(name))]
        if len(addresses) != 1:
            raise ConfigError(
                "cannot detect this machine's address. Set --address to the one at which the "
                "other machines reach it"
            )
    return addresses[0]


def _address_of(interface: str) -> str:
    """Return an interface's IPv4 address, or "" if it has none."""
    request = struct.pack("256s", os.fsencode(interface)[:15])
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        try:
            answer = fcntl.ioctl(any_socket.fileno(), _SIOCGIFADDR, request)
        except OSError:
            return ""
    return socket.inet_ntoa(answer[20:24])
