"""Renames an object in one transaction, without moving its data.

In an unversioned bucket the record itself moves. In a versioned bucket the object becomes a new
version of the destination key and the source key gets a delete marker, like an atomic copy and
delete.
"""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import msgspec

from gateway.domain.notifications import EventCause
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.objects import versions
from gateway.metadata.objects.event_queue import DELETE_EVENT, queue_event
from gateway.metadata.objects.version_store import VersionStore
from gateway.metadata.objects.version_txns import add_version
from gateway.metadata.objects.versions import KeyState
from gateway.metadata.records import ObjectRecord
from gateway.metadata.settings.quotas import Quotas, usage_growth_of_object
from gateway.metadata.transactions.retry import (
    Transactions,
    TxnOutcome,
    UnknownOutcomeGuard,
)
from gateway.metadata.unreadable import require_readable
from placement.errors import OutcomeUnknown
from placement.metastore.interface import (
    Txn,
    key_unchanged_condition,
)
from placement.runtime.clock import Clock

RenameCheck = Callable[[BucketEntry, ObjectEntry | None, ObjectEntry | None], None]
"""A callback that raises to reject a rename, given the bucket, source and destination.

It is called on every attempt.
"""


class RenameRequest(NamedTuple):
    """A request to move an object from one record key to another.

    `commit_id` is stored in the renamed record, and is the same when a request is repeated.
    `authorize` checks permissions. `validate` checks the preconditions and that the source exists.
    Notifications report a copy and a removal with `cause`.
    """

    source: bytes
    destination: bytes
    commit_id: bytes
    authorize: RenameCheck
    validate: RenameCheck
    cause: EventCause | None = None


class Renames:
    """Renames objects. Available as `Metadata.renames`."""

    def __init__(
        self,
        transactions: Transactions,
        versions: VersionStore,
        quotas: Quotas,
        clock: Clock,
    ) -> None:
        self._transactions = transactions
        self._versions = versions
        self._quotas = quotas
        self._clock = clock

    async def run(self, entry: BucketEntry, rename: RenameRequest) -> ObjectRecord:
        """Rename an object and return its new record.

        If the destination already has this commit id, the rename is not repeated. Raises
        NoSuchBucket, ObjectLocked, TooMuchContention, OutcomeUnknown, or whatever `authorize` and
        `validate` raise.
        """
        assert rename.source != rename.destination
        unknown_at_revision: int | None = None
        attempts = self._transactions.commit_attempts("rename")
        with UnknownOutcomeGuard() as guard:
            while await attempts.next():
                entry, source, others = await self._versions.read_key_state(
                    entry, rename.source, *versions.state_keys(rename.destination)
                )
                destination = await self._versions.complete_key_state(
                    entry, rename.destination, others
                )
                found, existing = source.object, destination.object
                rename.authorize(entry, found, existing)
                if existing is not None and existing.record.commit_id == rename.commit_id:
                    return existing.record
                if unknown_at_revision is not None and (
                    found is None or found.mod_revision != unknown_at_revision
                ):
                    raise OutcomeUnknown("it is unknown whether the rename was committed")
                rename.validate(entry, found, existing)
                assert found is not None
                require_readable(found)
                record = _renamed_record(rename, found.record)
                if entry.record.versioning:
                    record = self._versions.as_newest_version(entry, destination, record)
                    applied = await self._copy_and_add_delete_marker(
                        entry, source, destination, record, rename.cause
                    )
                else:
                    applied = await self._move(entry, source, destination, record, rename.cause)
                if applied.succeeded:
                    return record
                unknown_at_revision = None if applied.certain else found.mod_revision
                guard.is_unknown = guard.is_unknown or not applied.certain

    async def _move(
        self,
        entry: BucketEntry,
        source: KeyState,
        destination: KeyState,
        record: ObjectRecord,
        cause: EventCause | None,
    ) -> TxnOutcome:
        """Move the record itself, in an unversioned bucket."""
        now_ms = self._clock.now_ms()
        writes = versions.rename(source, destination, record, now_ms)
        assert source.object is not None
        left = source.object.record
        events = (
            *queue_event(
                entry,
                _removal_event_cause(cause),
                source.object_key,
                left,
                now_ms,
                kind=DELETE_EVENT,
            ),
            *queue_event(entry, cause, destination.object_key, record, now_ms),
        )
        compares = (
            entry.unchanged_condition_for(cause),
            key_unchanged_condition(source.object_key, source.object_revision),
            key_unchanged_condition(destination.object_key, destination.object_revision),
        )
        return await self._transactions.run(Txn(compares, writes.operations(events)))

    async def _copy_and_add_delete_marker(
        self,
        entry: BucketEntry,
        source: KeyState,
        destination: KeyState,
        record: ObjectRecord,
        cause: EventCause | None,
    ) -> TxnOutcome:
        """Add the record as a version of the destination, and a delete marker to the source."""
        now_ms = self._clock.now_ms()
        marker = self._versions.as_newest_version(
            entry, source, self._versions.new_delete_marker(entry)
        )
        marked = add_version(entry, source, marker, _removal_event_cause(cause), now_ms)
        copied = add_version(
            entry, destination, record, cause, now_ms, reduced_width=source.reduced_width
        )
        self._versions.require_unlocked(marked.replaced)
        self._versions.require_unlocked(copied.replaced)
        txn = Txn(
            (entry.unchanged_condition_for(cause), *marked.compares, *copied.compares),
            (*marked.operations, *copied.operations),
        )
        # The source's version is kept, so the object counts twice.
        growth = partial(usage_growth_of_object, record, copied.replaced)
        return await self._quotas.run(entry, growth, txn)


def _renamed_record(rename: RenameRequest, found: ObjectRecord) -> ObjectRecord:
    """Build the renamed object's record, keeping all metadata and the modification time."""
    owner = found.group_owner or rename.source
    return msgspec.structs.replace(
        found,
        commit_id=rename.commit_id,
        group_owner=b"" if owner == rename.destination else owner,
        imported=None,
    )


def _removal_event_cause(cause: EventCause | None) -> EventCause | None:
    return None if cause is None else cause._replace(event="ObjectRemoved")
