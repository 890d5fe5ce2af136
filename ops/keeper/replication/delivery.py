"""Decides which requests a replication task needs, given the kind of its destination."""

from enum import Enum, auto
from typing import Final

from gateway.domain.replication import Attribute, ReplicationRule, ReplicationStatus, ResyncScope
from gateway.metadata import keys
from gateway.metadata.buckets.replica_state import is_replica, read_replica_state
from gateway.metadata.buckets.replication import ReplicationTask
from gateway.metadata.entries import ObjectEntry
from ops.keeper.replication.queues import QueuedTask
from ops.keeper.replication.requests import has_long_tags
from ops.keeper.replication.sender import OnUploadStarted, ReplicaSender

PROMOTION_DELAY_SECONDS: Final = 2.0
"""How long a version must stay current again before it is sent.

A client that deletes all versions of a key, newest first, makes each of them current for a moment.
"""


class Outcome(Enum):
    """The result of a task that the destination did not reject."""

    SENT = auto()
    SKIPPED = auto()
    DISPLACED_CURRENT = auto()
    """An old version became current, because the bucket turned out to have no versioning."""


def seconds_until_due(task: ReplicationTask, now_ms: int) -> float:
    age_seconds = max(now_ms - task.queued_ms, 0) / 1000
    return max(PROMOTION_DELAY_SECONDS - age_seconds, 0) if task.is_promotion else 0


async def deliver(
    sender: ReplicaSender,
    waiting: QueuedTask,
    version: ObjectEntry,
    rule: ReplicationRule,
    on_upload: OnUploadStarted,
    *,
    status: str,
    has_object_lock: bool,
) -> Outcome:
    """Bring a version up to date at its destination. Raises the errors of `ReplicaSender.send`.

    `status` is the version's status for this destination.
    """
    task, remote, record = waiting.task, sender.remote, version.record
    is_current = not version.record_key.startswith(keys.VERSIONS)
    is_retry = keys.is_failed_replication(waiting.kv.key)
    is_scanned = task.scan is not None
    is_late = not is_current and (is_retry or (is_scanned and status != ReplicationStatus.PENDING))
    if is_late and not await remote.preserves_version_ids():
        return Outcome.SKIPPED  # Newer versions were sent since, and this one would supersede them.
    if is_replica(record) and not task.is_new and not await _shares_replica(sender, version):
        return Outcome.SKIPPED
    is_made = (
        task.is_new
        and not await _is_present(sender, version, task.scan)
        and await sender.send(version, rule, on_upload)
    )
    state = read_replica_state(record)
    # A retry stands in for the tasks that were dropped while the version was FAILED.
    if is_current and state.promoted_order and (task.is_promotion or task.is_new or is_retry):
        is_strict = task.is_promotion and (not is_made or await remote.preserves_version_ids())
        await sender.make_current(version, rule, on_upload, is_strict=is_strict)
    if is_made:  # A new replica has its attributes, except tags that are too long for a header.
        attributes = frozenset({Attribute.TAGS} if has_long_tags(record) else ())
    elif task.is_new and (await remote.describe()).orders_changes:
        attributes = frozenset(state.changed_ms)
    elif task.is_new or task.queued_ms:
        attributes = state.unsent.union(task.changed)
    else:  # Earlier releases did not record what had changed.
        attributes = frozenset(Attribute)
    adds_missing = task.is_new and not is_made
    if (attributes or adds_missing) and not record.delete_marker:
        await sender.update_attributes(
            version,
            attributes,
            is_current=is_current or task.is_new,
            may_end_retention=has_object_lock,
            adds_missing=adds_missing,
        )
    if is_late and not await remote.preserves_version_ids():
        return Outcome.DISPLACED_CURRENT
    return Outcome.SENT


async def _shares_replica(sender: ReplicaSender, version: ObjectEntry) -> bool:
    """Return whether changes to a replica go to this destination.

    A store that does not order changes would take them for a client's, and return them forever.
    """
    if not (await sender.remote.describe()).orders_changes:
        return False
    return bool(await sender.remote.find_version(version.key, version.record))


async def _is_present(
    sender: ReplicaSender, version: ObjectEntry, scan: ResyncScope | None
) -> bool:
    """Return whether the destination is known to have a version that a scan has found."""
    if scan is None:
        return False
    if not await sender.remote.preserves_version_ids():
        return await sender.is_current_at_remote(version)
    # Such a bucket stores no version twice, so asking pays only if the version is probably there.
    return bool(scan and await sender.remote.find_version(version.key, version.record))
