"""Narrows the search for orphans by ruling out used and garbage blobs with batched reads.

Nearly every blob is ruled out by one envelope and one record. The rest are *candidates*, which
`OrphanSearch` examines with all their shards.
"""

from collections.abc import Collection, Sequence

from gateway.metadata import keys
from gateway.metadata.content import content_of, direct_blobs
from gateway.metadata.families import OBJECT_DATA, family_of
from gateway.metadata.multipart import uploads
from gateway.metadata.records import ObjectRecord, RecordError, decode
from gateway.metadata.snapshots import SnapshotPart
from placement.metastore.interface import KeyValue, Metastore, Range, prefix_end
from placement.metastore.pages import get_all
from storage_node.formats.shard import ShardEnvelope

KEYS_PER_READ = 120
"""The most blobs that `OrphanPrefilter.possible_orphans` checks in one call."""


class OrphanPrefilter:
    """Rules out blobs that are clearly not orphans, using one shard's header for each blob."""

    def __init__(
        self,
        metastore: Metastore,
        lists_blob: uploads.PartTableCheck | None,
        claimed: Collection[bytes],
    ) -> None:
        """`claimed` identifies the blobs that the orphan sweep itself has queued as garbage."""
        self._metastore = metastore
        self._lists_blob = lists_blob
        self._claimed = claimed

    async def possible_orphans(self, envelopes: Sequence[ShardEnvelope]) -> list[ShardEnvelope]:
        """Return the shard headers of blobs that are neither clearly used nor queued as garbage."""
        left = list(envelopes)
        for drop in (self._exclude_used_by_owner, self._exclude_referenced, self._exclude_garbage):
            if left:
                left = await drop(left)
        return [envelope for envelope in left if not await self._is_uploaded_part(envelope)]

    async def _exclude_used_by_owner(self, envelopes: list[ShardEnvelope]) -> list[ShardEnvelope]:
        owners = await self._metastore.get_many([_likely_owner_key(each) for each in envelopes])
        return [
            envelope
            for envelope, owner in zip(envelopes, owners, strict=True)
            if owner is None or not await self._refers_to_blob(owner, envelope)
        ]

    async def _exclude_referenced(self, envelopes: list[ShardEnvelope]) -> list[ShardEnvelope]:
        """Filter out the blobs used by a noncurrent version, copy, renamed object or history."""
        prefixes = [keys.group_references_prefix(envelope.group) for envelope in envelopes]
        references = await self._metastore.read(
            [Range(prefix, prefix_end(prefix), limit=1, keys_only=True) for prefix in prefixes]
        )
        user_keys = {
            envelope: found.kvs[0].key.removeprefix(prefix)
            for envelope, prefix, found in zip(envelopes, prefixes, references, strict=True)
            if found.kvs
        }
        users = await self._metastore.get_many(list(user_keys.values())) if user_keys else ()
        used = {
            envelope
            for envelope, user in zip(user_keys, users, strict=True)
            if user is not None and await self._refers_to_blob(user, envelope)
        }
        return [envelope for envelope in envelopes if envelope not in used]

    async def _exclude_garbage(self, envelopes: list[ShardEnvelope]) -> list[ShardEnvelope]:
        """Return `envelopes` without the blobs that are already queued for garbage collection."""
        names = sorted(
            {name for e in envelopes for name in (e.blob, e.group) if name not in self._claimed}
        )
        found = await get_all(self._metastore, [keys.garbage(name) for name in names])
        queued = {name for name, kv in zip(names, found, strict=True) if kv is not None}
        return [e for e in envelopes if queued.isdisjoint((e.blob, e.group))]

    async def _is_uploaded_part(self, envelope: ShardEnvelope) -> bool:
        """Return whether a multipart upload, which may be unfinished, uses the blob."""
        if not envelope.owner_key.startswith(keys.UPLOADS):
            return False
        try:
            return await uploads.blob_in_use(
                self._metastore,
                envelope.owner_key,
                envelope.blob,
                record=envelope.record,
                table_names=self._lists_blob,
            )
        except RecordError:
            return False

    async def _refers_to_blob(self, user: KeyValue, envelope: ShardEnvelope) -> bool:
        """Return whether the metadata record `user` matches the blob that `envelope` describes."""
        blob = envelope.blob
        try:
            if user.key.startswith(keys.SNAPSHOT_PARTS):
                return decode(SnapshotPart, user.value).data.blob == blob
            if family_of(user.key) != OBJECT_DATA:
                return False
            record = decode(ObjectRecord, user.value)
        except RecordError:
            return False
        if record.group != envelope.group or {user.key, record.group_owner}.isdisjoint(
            (envelope.owner_key, _likely_owner_key(envelope))
        ):
            return False
        content = content_of(record)
        if any(ref.blob == blob for ref in direct_blobs(content)):
            return True
        table, lists_blob = content.manifest, self._lists_blob
        return table is not None and lists_blob is not None and await lists_blob(table, blob)


def _likely_owner_key(envelope: ShardEnvelope) -> bytes:
    """Return the key of the record that most likely refers to the envelope's blob."""
    owner_key = envelope.owner_key
    return keys.object_key_of_upload(owner_key) if owner_key.startswith(keys.UPLOADS) else owner_key
