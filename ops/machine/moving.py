"""Changes the address of a machine.

`up --address NEW` stores the new address together with the former one, in one write. The agent does
the rest once it reaches a quorum: it updates etcd's peer URL and the machine record, and then
clears the former addresses. Every step can be repeated, so any later start finishes a move that was
interrupted.
"""

import contextlib
import errno
import socket
from collections.abc import Sequence
from typing import Final, NamedTuple
from urllib.parse import urlsplit

import msgspec

from ops.config.errors import ConfigError
from ops.errors import OperationFailed
from ops.machine.commands import etcd_host
from ops.machine.directory import MachineDirectory, MachineSettings
from ops.machine.etcd.peer_port import accepts_connections, identify_machine
from placement.metastore.etcd import EtcdMember
from placement.rpc.handshake import parse_address

_UNUSED_HOST: Final = "moved.invalid"


class PeerUrlChange(NamedTuple):
    """A new peer URL for an etcd member. An empty URL means that the member is to be removed."""

    member_id: int
    peer_url: str


def plan_member_changes(
    settings: MachineSettings, members: Sequence[EtcdMember]
) -> list[PeerUrlChange]:
    """Return the changes that make etcd's member list match this machine's new address."""
    url = settings.etcd_url("etcd peers")
    former = {
        _with_address(settings, old).etcd_url("etcd peers") for old in settings.former_addresses
    }
    changes = []
    for member in members:
        is_own = member.name == settings.name if member.name else bool(former & {*member.peer_urls})
        if is_own and url not in member.peer_urls:
            changes.append(_build_member_change(member, url))
        elif not is_own and member.name and url in member.peer_urls:
            # This machine took over that member's address, and etcd rejects duplicate URLs. The member gets its
            # real URL when its own machine starts at a new address.
            changes.insert(
                0, _build_member_change(member, f"https://{member.id:x}.{_UNUSED_HOST}:1")
            )
    return changes


def _build_member_change(member: EtcdMember, peer_url: str) -> PeerUrlChange:
    # Some etcd releases promote a learner whose URL is updated. A removed learner is simply added again.
    return PeerUrlChange(member.id, "" if member.learner else peer_url)


def _with_address(settings: MachineSettings, address: str) -> MachineSettings:
    return msgspec.structs.replace(settings, address=address)


def parse_peers(settings: MachineSettings, peers: Sequence[str]) -> list[str]:
    """Convert the values of `--peer` to etcd client URLs. Raises ConfigError."""
    urls = []
    for peer in peers:
        try:
            host, port = parse_address(peer)
        except ValueError:
            host, port = peer.strip("[]"), settings.cluster_port
        try:
            socket.getaddrinfo(host, None)
        except OSError, UnicodeError:
            raise ConfigError(
                f"--peer {peer} cannot be resolved. Give the other machine's --address, followed by :PORT if its"
                " --cluster-port differs from this machine's"
            ) from None
        urls.append(msgspec.structs.replace(settings, address=host, cluster_port=port).etcd_url())
    return urls


def find_unassigned_listen_address(settings: MachineSettings) -> str:
    """Return a configured listening address that this machine lacks, or "" if there is none."""
    for host in (etcd_host(settings), settings.bind):
        try:
            with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
                probe.bind((host, 0))
        except OSError as error:
            if error.errno == errno.EADDRNOTAVAIL:
                return host
    return ""


def require_own_address(settings: MachineSettings) -> None:
    """Raise OperationFailed if the machine no longer has the address that its settings name."""
    if missing := find_unassigned_listen_address(settings):
        option = "--address" if missing == settings.address else "--bind"
        raise OperationFailed(
            f"this machine does not have the address {missing}. If its address has changed, run `ostraka up {option}"
            " NEW_ADDRESS` (`ip address` lists its addresses). Otherwise bring the network interface up"
        )


def require_not_cloned(directory: MachineDirectory, known: MachineSettings) -> None:
    """Raise OperationFailed if this directory is a copy of a machine that is still running."""
    with contextlib.suppress(OSError, ValueError):  # nothing of this cluster listens there
        if identify_machine(directory, known.address, known.internal_port("join")) == known.name:
            raise OperationFailed(
                f"machine {known.name} is still running at {known.address}, so {directory.path} is a copy of its"
                " directory. Stop it there first. To add a machine, use an empty directory and `ostraka up --join`"
            )


def require_quorum(directory: MachineDirectory, known: MachineSettings) -> None:
    """Raise OperationFailed unless a quorum of etcd members accepts connections."""
    endpoints = directory.endpoints.read_text().split()
    own = {
        _with_address(known, address).etcd_url()
        for address in (known.address, *known.former_addresses)
    }
    others = [url for url in endpoints if url not in own]
    silent = [url for url in others if not accepts_connections(url)]
    member_count = len(others) + (directory.state().etcd is not None)
    if member_count - len(silent) <= member_count // 2:
        hosts = ", ".join(urlsplit(url).netloc for url in silent)
        raise OperationFailed(
            f"the address was not changed, because etcd has no quorum: no member responds at {hosts}. Start the"
            " other machines first. If their addresses have changed too, add `--peer NEW_ADDRESS` for each of them"
        )


def prepare_address_change(directory: MachineDirectory, settings: MachineSettings) -> None:
    """Configure the local etcd member to start, and be found, at the machine's new address."""
    state = directory.state()
    if state.etcd is None:
        return
    directory.add_endpoints([settings.etcd_url()])
    if state.etcd.has_run or directory.has_etcd_data():
        return  # etcd reads the member list from its data
    # A member that never started was announced at the former address.
    members = f"{settings.name}={settings.etcd_url('etcd peers')}"
    first = msgspec.structs.replace(state.etcd, members=members)
    directory.write_state(msgspec.structs.replace(state, etcd=first))
