"""Detects metadata that is older than the revision recorded on the drives, and pauses deletion.

One transaction gives the outdated metadata a new generation number, which the drives remember from
then on, and writes `keys.METADATA_REBUILT`, which stops garbage collection and the sweep until an
operator confirms.
"""

import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

import msgspec

from gateway.metadata import keys
from gateway.metadata.records import RecordError, decode, encode
from gateway.metadata.snapshots import MetadataRebuiltRecord, SnapshotState
from placement.errors import MetastoreUnavailable
from placement.membership.records import CLUSTER, ClusterRecord
from placement.membership.records import decode as decode_membership
from placement.membership.records import encode as encode_membership
from placement.metastore.interface import (
    Compare,
    KeyValue,
    Metastore,
    Put,
    Range,
    Txn,
    key_unchanged_condition,
)
from placement.runtime.attempts import ATTEMPTS_MAX, Attempts
from storage_node.formats.metadata_mark import (
    MetadataMark,
)

STATE_KEYS = (CLUSTER, keys.SNAPSHOT, keys.METADATA_REBUILT)

log = logging.getLogger("ostraka.metadata")


class MetadataState(NamedTuple):
    """The metadata's revision and whether deletion is paused, read at or after `as_of_ms`."""

    mark: MetadataMark
    record: ClusterRecord
    cluster_revision: int
    rebuilt: MetadataRebuiltRecord | None
    rebuilt_revision: int
    as_of_ms: int

    @property
    def unchanged(self) -> tuple[Compare, ...]:
        """Transaction conditions that the metadata generation and deletion pause are unchanged."""
        return (
            key_unchanged_condition(CLUSTER, self.cluster_revision),
            key_unchanged_condition(keys.METADATA_REBUILT, self.rebuilt_revision),
        )


async def read_metadata_state(metastore: Metastore) -> MetadataState | None:
    """Read the metadata's state linearizably. Return None if there is no cluster record.

    Raises MembershipError and MetastoreUnavailable.
    """
    results = await metastore.read([Range(key) for key in STATE_KEYS])
    stored = [result.kvs[0] if result.kvs else None for result in results]
    return decode_metadata_state(stored, results[0].revision)


def decode_metadata_state(stored: Sequence[KeyValue | None], revision: int) -> MetadataState | None:
    cluster, snapshot_state, rebuilt = stored
    if cluster is None:
        return None
    record = decode_membership(ClusterRecord, cluster.value)
    snapshot = part = as_of_ms = 0
    if snapshot_state is not None:
        try:
            state = decode(SnapshotState, snapshot_state.value)
            snapshot, part, as_of_ms = state.number, state.parts, state.logged_ms
        except RecordError as error:
            log.warning("the state of the metadata snapshots cannot be read: %s", error)
    mark = MetadataMark(record.cluster_id, record.incarnation, revision, snapshot, part)
    held, held_revision = None, 0
    if rebuilt is not None:
        held_revision = rebuilt.mod_revision
        try:
            held = decode(MetadataRebuiltRecord, rebuilt.value)
        except RecordError as error:
            log.warning(
                "deletion stays paused, because the record of the last metadata rebuild cannot be "
                "read: %s",
                error,
            )
            held = MetadataRebuiltRecord(running=False, incarnation=record.incarnation)
    return MetadataState(mark, record, cluster.mod_revision, held, held_revision, as_of_ms)


async def hold_deletion_if_rolled_back(
    metastore: Metastore, remembered: MetadataMark | None, *, is_cut: bool = False
) -> bool:
    """Pause all deletion if the metadata is older than the revision `remembered` by the drives.

    With `is_cut`, which means that the metadata's log has lost commits, pause it in any case.
    Return True if deletion was paused.
    """
    for _ in range(ATTEMPTS_MAX):
        current = await read_metadata_state(metastore)
        if current is None:
            return False
        if remembered is None or remembered.cluster_id != current.mark.cluster_id:
            remembered = current.mark
        if not is_cut and not remembered.is_newer_than(current.mark):
            return False
        if await _begin_incarnation(
            metastore, current, max(current.record.incarnation, remembered.incarnation) + 1
        ):
            log.error(
                "the metadata is older than the drives (it is at revision %d, they have seen %d)%s:"
                " nothing is deleted until you run `ostraka admin rebuild confirm`",
                current.mark.revision,
                remembered.revision,
                ", and its log is damaged" if is_cut else "",
            )
            return True
    return False


async def hold_deletion(metastore: Metastore) -> None:
    """Pause all deletion of data unconditionally, and start a new metadata generation.

    Use this when offline drives may remember newer metadata. Raises MetastoreUnavailable.
    """
    attempts = Attempts(
        MetastoreUnavailable(
            "cannot pause deletion: other processes keep changing the cluster record in the metadata"
        )
    )
    while await attempts.next():
        current = await read_metadata_state(metastore)
        if current is None or await _begin_incarnation(
            metastore, current, current.record.incarnation + 1
        ):
            return


async def build_deletion_hold(
    get_many: Callable[[Sequence[bytes]], Awaitable[Sequence[KeyValue | None]]],
) -> Txn:
    """Return a transaction that pauses deletion, for a writer whose database has lost commits."""
    current = decode_metadata_state(await get_many(STATE_KEYS), revision=0)
    if current is None:
        return Txn()
    return _build_incarnation_txn(current, current.record.incarnation + 1)


def build_divergence_hold(current: MetadataState, diverged_ms: int) -> Txn | None:
    """Return a transaction that pauses deletion because changes after `diverged_ms` are lost.

    Return None if deletion is already paused for that reason.
    """
    held, incarnation = current.rebuilt, current.record.incarnation
    if held is None or not held.behind:
        held, incarnation = _build_deletion_hold_record(current), incarnation + 1
    if held.diverged_ms is None or diverged_ms < held.diverged_ms:
        held = msgspec.structs.replace(held, diverged_ms=diverged_ms)
    return None if held == current.rebuilt else _build_incarnation_txn(current, incarnation, held)


async def supersede_incarnations(metastore: Metastore, seen: int) -> int:
    """Begin and return an incarnation above `seen` for `serve`, and put deletion on hold.

    An incarnation is a generation of the metadata. The log, the revisions and the snapshots that
    the drives store for lower incarnations are ignored from now on. Raises MetastoreUnavailable.
    """
    current = await read_metadata_state(metastore)
    assert current is not None
    incarnation = max(seen, current.record.incarnation) + 1
    held = current.rebuilt or msgspec.structs.replace(
        _build_deletion_hold_record(current), behind=False
    )
    is_done = await _begin_incarnation(metastore, current, incarnation, held)
    assert is_done, "no other process writes before the storage process is ready"
    return incarnation


def _build_deletion_hold_record(current: MetadataState) -> MetadataRebuiltRecord:
    held = current.rebuilt
    diverged_ms = held.complete_until_ms if held else None
    if held and held.running and not current.as_of_ms:
        diverged_ms = held.diverged_ms  # an empty store has no time yet, and so has not diverged
    return MetadataRebuiltRecord(
        running=False,
        incarnation=current.record.incarnation,
        number=current.mark.snapshot,
        revision=current.mark.revision,
        as_of_ms=current.as_of_ms,
        behind=True,
        diverged_ms=diverged_ms,
    )


async def _begin_incarnation(
    metastore: Metastore,
    current: MetadataState,
    incarnation: int,
    held: MetadataRebuiltRecord | None = None,
) -> bool:
    """Start a new metadata generation with deletion paused. Return False on a conflict."""
    return (await metastore.txn(_build_incarnation_txn(current, incarnation, held))).succeeded


def _build_incarnation_txn(
    current: MetadataState, incarnation: int, held: MetadataRebuiltRecord | None = None
) -> Txn:
    held = msgspec.structs.replace(
        held or _build_deletion_hold_record(current), incarnation=incarnation
    )
    raised = msgspec.structs.replace(current.record, incarnation=incarnation)
    return Txn(
        current.unchanged,
        (Put(CLUSTER, encode_membership(raised)), Put(keys.METADATA_REBUILT, encode(held))),
    )


class DeletionGuard:
    """Decides whether the keeper may delete data, based on the age of the metadata.

    The guard remembers the newest revision that it has seen, as drives do, because etcd may be
    replaced by an older copy while the keeper runs.
    """

    def __init__(self, metastore: Metastore) -> None:
        self._metastore = metastore
        self._newest: MetadataMark | None = None
        self.may_delete = False
        self.is_held = False
        """True while deletion is on hold until an operator confirms."""
        self.is_behind = False
        """True if, in addition, the changes that the metadata lacks have not been recovered."""

    async def refresh(self) -> None:
        """Determine again whether deletion is allowed or on hold.

        Call this before each job that deletes. Raises MetastoreUnavailable.
        """
        self.may_delete = False
        newest, current = self._newest, await read_metadata_state(self._metastore)
        if newest is not None and (current is None or current.mark.cluster_id != newest.cluster_id):
            if not self.is_held:
                log.error("the metadata belongs to another cluster: nothing is deleted")
            self.is_held = self.is_behind = True
            return
        if current is not None and newest is not None and newest.is_newer_than(current.mark):
            await hold_deletion_if_rolled_back(self._metastore, newest)
            current = await read_metadata_state(self._metastore)
        self._newest = None if current is None else current.mark
        held = None if current is None else current.rebuilt
        self.is_held, self.is_behind = held is not None, held is not None and held.behind
        self.may_delete = not self.is_held
