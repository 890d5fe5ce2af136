"""Deletes many versions of one key in few transactions, for DeleteObjects.

Deletes of different versions do not affect each other's results, so their order is free. Noncurrent
versions go first, in batches. The current version then goes alone, so only the version that remains
is ever promoted.
"""

from collections.abc import Sequence
from typing import NamedTuple

from gateway.domain.conditions import DeleteConditions
from gateway.domain.notifications import EventCause
from gateway.domain.versions import RANDOM_SIZE_BYTES, order_from_version_id
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import Buckets
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import MetadataError
from gateway.metadata.objects import version_txns
from gateway.metadata.objects.version_store import VersionStore
from gateway.metadata.objects.versions import pick_version
from gateway.metadata.transactions import blob_groups
from gateway.metadata.transactions.retry import Transactions
from placement.errors import PlacementError, RequestTooLarge
from placement.metastore.interface import Metastore
from placement.runtime.clock import Clock

VersionDeleteResult = ObjectEntry | MetadataError | PlacementError | None
"""The deleted version, the error that prevented its delete, or None if it did not exist."""


class VersionDelete(NamedTuple):
    """One version to delete. The id b"" means the null version."""

    version_id: bytes
    conditions: DeleteConditions | None = None
    bypass_governance: bool = False


class BatchVersionDeleter:
    """Deletes versions in batches, with the same results as deleting them one at a time."""

    def __init__(
        self,
        metastore: Metastore,
        transactions: Transactions,
        buckets: Buckets,
        versions: VersionStore,
        clock: Clock,
    ) -> None:
        self._metastore = metastore
        self._transactions = transactions
        self._buckets = buckets
        self._versions = versions
        self._clock = clock

    async def delete(
        self,
        entry: BucketEntry,
        key: str,
        deletes: Sequence[VersionDelete],
        cause: EventCause | None = None,
    ) -> list[VersionDeleteResult]:
        """Delete versions of a key in a versioned bucket, and return one result for each."""
        object_key = entry.object_key(key)
        results: dict[int, VersionDeleteResult] = {}
        batchable = _select_batchable(deletes) if len(deletes) > 1 else []
        for start in range(0, len(batchable), blob_groups.DELETES_PER_TXN_MAX):
            batch = dict(batchable[start : start + blob_groups.DELETES_PER_TXN_MAX])
            try:
                await self._delete_noncurrent(entry, object_key, batch, cause, results)
            except RequestTooLarge:
                continue  # with history, the transaction holds all the deleted records
            except (MetadataError, PlacementError) as error:
                results |= {position: error for position in batch if position not in results}
        for position, each in enumerate(deletes):
            if position not in results:
                results[position] = await self._delete_unbatched(entry, key, each, cause)
        return [results[position] for position in range(len(deletes))]

    async def _delete_unbatched(
        self, entry: BucketEntry, key: str, delete: VersionDelete, cause: EventCause | None
    ) -> VersionDeleteResult:
        try:
            return await self._versions.delete_version(
                entry,
                key,
                delete.version_id,
                conditions=delete.conditions,
                bypass_governance=delete.bypass_governance,
                cause=cause,
            )
        except (MetadataError, PlacementError) as error:
            return error

    async def _delete_noncurrent(
        self,
        entry: BucketEntry,
        object_key: bytes,
        batch: dict[int, VersionDelete],
        cause: EventCause | None,
        results: dict[int, VersionDeleteResult],
    ) -> None:
        """Delete noncurrent versions in one transaction, filling `results` by request position.

        A version that must be deleted alone gets no result.
        """
        maybe_deleted: dict[int, ObjectEntry] = {}
        conditional = any(each.conditions is not None for each in batch.values())
        attempts = self._transactions.commit_attempts("delete", conditional=conditional)
        while await attempts.next():
            entry, found = await self._find(entry, object_key, batch)
            targets: dict[int, ObjectEntry] = {}
            commit_ids: set[bytes] = set()
            for position, version in found.items():
                if version is None:
                    results[position] = maybe_deleted.get(position)
                # An event's key contains the commit id, which damaged records lack.
                elif (
                    version.record_key.startswith(keys.VERSIONS)
                    and version.record.commit_id not in commit_ids
                ):
                    _, conditions, bypass = batch[position]
                    try:
                        self._versions.require_deletable(entry, version, conditions, bypass=bypass)
                    except MetadataError as error:
                        results[position] = error
                    else:
                        targets[position] = version
                        commit_ids.add(version.record.commit_id)
            if not targets:
                return
            txn = version_txns.delete_txn(
                entry, list(targets.values()), cause, self._clock.now_ms()
            )
            applied = await self._transactions.run(txn, None, targets.values())
            if applied.succeeded:
                results.update(targets)
                return
            if not applied.certain:
                maybe_deleted |= targets
            batch = {position: batch[position] for position in targets}

    async def _find(
        self, entry: BucketEntry, object_key: bytes, batch: dict[int, VersionDelete]
    ) -> tuple[BucketEntry, dict[int, ObjectEntry | None]]:
        """Look up the versions of a batch, atomically with their bucket."""
        current_keys = [object_key, keys.delete_marker_key(object_key)]
        version_keys = [
            keys.version(object_key, order_from_version_id(each.version_id))
            for each in batch.values()
        ]
        bucket, on_object, on_marker, *noncurrent = await self._metastore.get_many(
            [entry.key, *current_keys, *version_keys]
        )
        return self._buckets.require_same_bucket(entry, bucket), {
            position: pick_version(
                [*current_keys, key], [on_object, on_marker, kv], each.version_id
            )
            for (position, each), key, kv in zip(
                batch.items(), version_keys, noncurrent, strict=True
            )
        }


def _select_batchable(deletes: Sequence[VersionDelete]) -> list[tuple[int, VersionDelete]]:
    """Return the deletes that may be batched, with their positions.

    The null version's id and MinIO's ids do not give the key of their record. A repeated id must see
    the result of its first delete.
    """
    first: dict[bytes, tuple[int, VersionDelete]] = {}
    for position, each in enumerate(deletes):
        if len(each.version_id) > RANDOM_SIZE_BYTES:
            first.setdefault(each.version_id, (position, each))
    return list(first.values())
