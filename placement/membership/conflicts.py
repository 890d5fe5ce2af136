"""Decides whether a process may register under a node's name, and records those that may not."""

import logging
from collections.abc import Collection
from typing import Final

import msgspec

from placement.membership.records import PROGRESS, MachineRecord, MembershipError, NodeRecord
from placement.metastore.interface import Metastore, Range, prefix_end

_CONFLICT_KEY_PREFIX: Final = PROGRESS + b"conflict/"
_REPORTED_CONFLICTS_MAX: Final = 32
_log = logging.getLogger("ostraka.membership")


class NameConflict(msgspec.Struct, frozen=True):
    """The addresses of the owner of a node's name, and of a newcomer that wants the same name.

    It is stored as JSON, which earlier releases expect of every key under `PROGRESS`.
    """

    node: str
    owner: str
    newcomer: str


class NameTaken(MembershipError):
    """A node's name belongs to another process or machine."""

    def __init__(self, conflict: NameConflict) -> None:
        super().__init__(
            f"another process has registered as node {conflict.node}, at {conflict.owner}"
        )
        self.conflict = conflict


def find_registration_conflict(
    own: NodeRecord, registered: NodeRecord, *, is_starting: bool
) -> NameConflict | None:
    """Return the conflict that keeps `own` from replacing a registration, if there is one.

    A starting node that listens on the same port of the same kernel proves that its predecessor has
    exited. Otherwise, only the end of the lease proves that.
    """
    is_same_place = (own.address, own.ip, own.boot_id) == (
        registered.address,
        registered.ip,
        registered.boot_id,
    )
    if registered.run == own.run or (is_starting and is_same_place):
        return None
    return NameConflict(own.name, _format_node_address(registered), _format_node_address(own))


def find_machine_conflict(
    own: NodeRecord, machine: MachineRecord, own_addresses: Collection[str]
) -> NameConflict | None:
    """Return a conflict if the cluster knows the node's machine at another machine's address."""
    if machine.address in own_addresses:
        return None
    return NameConflict(own.name, machine.address, _format_node_address(own))


def conflict_key(newcomer: NodeRecord) -> bytes:
    return _CONFLICT_KEY_PREFIX + f"{newcomer.name}/{_format_node_address(newcomer)}".encode()


async def read_name_conflicts(membership: Metastore) -> list[NameConflict]:
    """Return the conflicts that waiting nodes have published. Raises MetastoreUnavailable."""
    page = await membership.range(
        Range(_CONFLICT_KEY_PREFIX, prefix_end(_CONFLICT_KEY_PREFIX), limit=_REPORTED_CONFLICTS_MAX)
    )
    conflicts = []
    for stored in page.kvs:
        try:
            conflicts.append(msgspec.json.decode(stored.value, type=NameConflict))
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            _log.warning("ignoring the report of a waiting node: %s", error)
    return conflicts


def _format_node_address(node: NodeRecord) -> str:
    return node.address if node.ip in node.address else f"{node.address} ({node.ip})"
