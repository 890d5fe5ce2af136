"""Makes a machine the first of a new cluster, or one more of a cluster that is there."""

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
    """The first machine: authority, keys, and etcd's first member."""
    randomness = SystemRandomness()
    credentials = credentials or new_credentials(randomness)
    shown = {"access_key": credentials.access_key, "secret_key": str(credentials.secret_key)}
    write_durably(folder.cluster_key, randomness.token(32))
    write_durably(folder.credentials, encode_checked(shown))
    begin_cluster(folder, settings)
    folder.write_settings(settings)


def begin_cluster(folder: MachineFolder, settings: MachineSettings) -> None:
    """What the first machine has alone: a new authority, and the first member of etcd. That has nothing of an
    earlier attempt, which may have been broken off at any point."""
    folder.put_etcd_aside(SystemClock().now_ns())
    alone = f"{settings.name}={settings.etcd_url('etcd peers')}"
    folder.write_state(MachineState(etcd=EtcdStart(state="new", members=alone)))
    cut_off(folder, settings)


def cut_off(folder: MachineFolder, settings: MachineSettings) -> None:
    """Give this machine an authority of its own: it and whoever knew it before trust each other no longer, so no
    process on either side speaks to one on the other."""
    key = certificates.new_key()
    write_durably(folder.authority_key, key)
    write_durably(folder.authority, certificates.new_authority(key))
    folder.certificate.unlink(missing_ok=True)  # of an earlier authority
    folder.write_endpoints([settings.etcd_url()])
    renew_certificate(folder, settings, SystemClock().now_ns())


def join_cluster(
    folder: MachineFolder, settings: MachineSettings, token: Token, say: Callable[[str], None]
) -> MachineSettings:
    """One more machine: what it needs is told by the one that made the token, which is waited for. Raises
    TokenRefused."""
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
    """For a machine that was away while others took the places of all members of etcd that it knows: the token's
    machine tells of the new ones. Without an answer the machine goes on with what it knows."""
    try:
        token = Token.parse(word)
        if token.fingerprint != certificates.fingerprint(folder.authority.read_bytes()):
            raise TokenRefused(
                f"the token is of another cluster, or of one that began anew: to join that, move {folder.path} away"
            )
        ask = Ask(
            name=settings.name,
            address=settings.address,
            cluster_id=asyncio.run(cluster_of(settings.drives)),
            former_addresses=settings.former_addresses,
        )
        answer = ask_to_join(token, ask)
    except (TokenRefused, NotYet, OSError) as error:
        say(f"this machine was set up before, and goes on with what it knows: {error}")
        return
    folder.write_endpoints(answer.endpoints)
    say("this machine was set up before; it has learned which members etcd has now")


def new_token(folder: MachineFolder, settings: MachineSettings) -> Token:
    """Lets one more machine in. Raises OSError."""
    return invite(
        folder.invitations,
        settings.address,
        settings.inner_port("join"),
        certificates.fingerprint(folder.authority.read_bytes()),
        SystemClock().now_ns(),
        SystemRandomness(),
    )


def own_address() -> str:
    """The address of the interface that leads out, else of the only one that is not loopback. Raises
    ConfigError."""
    routes = [line.split() for line in Path("/proc/net/route").read_text().splitlines()[1:]]
    leading = [fields[0] for fields in routes if fields[1] == "00000000"]
    addresses = [found for name in leading if (found := _address_of(name))]
    if not addresses:
        others = [name for _, name in socket.if_nameindex() if name != "lo"]
        addresses = [found for name in others if (found := _address_of(name))]
        if len(addresses) != 1:
            raise ConfigError("--address must say how the other machines reach this one")
    return addresses[0]


def _address_of(interface: str) -> str:
    """Its IPv4 address; empty without one."""
    request = struct.pack("256s", os.fsencode(interface)[:15])
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        try:
            answer = fcntl.ioctl(any_socket.fileno(), _SIOCGIFADDR, request)
        except OSError:
            return ""
    return socket.inet_ntoa(answer[20:24])
