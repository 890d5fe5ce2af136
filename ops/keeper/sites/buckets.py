"""Creates, changes and deletes a standby's buckets. Their history stays the standby's own."""

from collections import defaultdict
from typing import Final

from msgspec.structs import replace

from gateway.domain import requesters
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import bucket_record_writes
from gateway.metadata.buckets.default_history import (
    history_of_new_bucket,
    rename_history_head_txn,
    with_history_settings,
)
from gateway.metadata.entries import BucketEntry
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import GenerationEnd, decode_head
from gateway.metadata.history_format.setting_changes import record_setting_change
from gateway.metadata.records import BucketRecord, decode, encode
from gateway.metadata.sites.records import KEPT_BUCKET_ID
from ops.keeper.sites.backlog import work_key
from ops.keeper.sites.local import LocalSite
from ops.keeper.sites.objects import ObjectCopier
from ops.keeper.sites.primary import Primary
from ops.keeper.tolerant_reads import iter_readable
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Operation,
    Put,
    Range,
    Txn,
    key_unchanged_condition,
    key_unchanged_since_read_condition,
)
from placement.metastore.pages import has_keys, iter_pages_with_prefix
from placement.runtime.supervised_tasks import gather_all

_DELETES_AT_ONCE: Final = 256
_CURRENT_FAMILIES: Final = (keys.OBJECTS, keys.DELETE_MARKERS)


class BucketCopier:
    """Applies the primary's bucket records. New buckets get no history during the first copy."""

    def __init__(
        self, site: LocalSite, primary: Primary, objects: ObjectCopier, *, is_first_copy: bool
    ) -> None:
        self._site = site
        self._primary = primary
        self._objects = objects
        self._is_first_copy = is_first_copy

    async def apply(self, name: str, portable: bytes | None, *, is_repair: bool) -> None:
        site, key = self._site, keys.bucket(name)
        wanted = None if portable is None else decode(BucketRecord, portable)
        (stored,) = await site.metastore.get_many([key])
        value = await site.context.metadata.portable.to_stored(
            key, portable, stored.value if stored else None
        )
        if stored is not None:
            old = site.buckets.cache_entry(name, stored)
            if value and wanted and wanted.bucket_id == old.bucket_id:
                return await self._write(name, stored, decode(BucketRecord, value), old)
            await self._vacate(old, is_repair=is_repair)
            return await self.apply(name, portable, is_repair=is_repair)
        if wanted is None:
            return None
        old_or_none = await site.find_bucket(wanted.bucket_id) or await self._find_deleted(wanted)
        before = old_or_none and encode(old_or_none.record)
        value = await site.context.metadata.portable.to_stored(key, portable, before)
        assert value is not None
        return await self._write(name, None, decode(BucketRecord, value), old_or_none)

    async def start_histories(self) -> None:
        """Give the buckets of the first copy this site's default history, once."""
        if not self._is_first_copy:
            return
        for bucket_id in self._site.bucket_names.keys() - {KEPT_BUCKET_ID}:
            entry = await self._site.find_bucket(bucket_id)
            if entry is not None and entry.record.history is None:
                (stored,) = await self._site.metastore.get_many([entry.key])
                record = await self._with_default_history(entry.record)
                await self._write(entry.name, stored, record, entry)
        self._is_first_copy = False

    async def find_without_history(self) -> str:
        """Return the name of a bucket that cannot be rewound, unless the operator has chosen that."""
        if self._site.context.metadata.quotas.settings.default_keep_seconds == 0:
            return ""
        async for kv, record in iter_readable(
            self._site.metastore, BucketRecord, keys.BUCKETS, 200
        ):
            if record.history is None and record.bucket_id != KEPT_BUCKET_ID:
                return kv.key.removeprefix(keys.BUCKETS).decode()
        return ""

    async def _with_default_history(self, record: BucketRecord) -> BucketRecord:
        settings = await self._site.metastore.range(Range(keys.STORE_SETTINGS))
        now_us = self._site.context.clock.now_ns() // 1000
        return replace(record, history=history_of_new_bucket(settings, now_us))

    async def _find_deleted(self, wanted: BucketRecord) -> BucketEntry | None:
        """Return the deleted bucket that the primary has brought back, if it is still kept here."""
        metastore = self._site.metastore
        (head,) = await metastore.get_many([history_keys.head_key(wanted.bucket_id)])
        name = decode_head(head).bucket
        (found,) = await metastore.get_many([keys.bucket(name)])
        entry = found and self._site.buckets.cache_entry(name, found)
        return entry if entry and entry.bucket_id == wanted.bucket_id else None

    async def _write(
        self, name: str, stored: KeyValue | None, record: BucketRecord, old: BucketEntry | None
    ) -> None:
        """Store a bucket under `name`. `old` is the same bucket, possibly under another name."""
        site, bucket_id = self._site, record.bucket_id
        now_us = site.context.clock.now_ns() // 1000
        compares = [key_unchanged_since_read_condition(keys.bucket(name), stored)]
        writes: list[Operation] = []
        record = replace(record, settings_revision=record.settings_revision + 1)
        if old is None and not self._is_first_copy:
            record = await self._with_default_history(record)
        if old is not None:
            compares.append(key_unchanged_condition(old.key, old.mod_revision))
            if (old.name, old.record.owner) != (name, record.owner):
                writes.append(DeleteRange(keys.owned_bucket_key(old.record.owner, old.name)))
            if old.name != name:
                record, ended = _start_generation(record, old.name, name, now_us)
                writes += (DeleteRange(old.key), *ended)
            record, recorded = record_setting_change(
                old.record, record, requesters.PRIMARY_SITE, now_us
            )
            writes += recorded
        if record.history and not (old and old.name == name and old.record.history):
            (head,) = await site.metastore.get_many([history_keys.head_key(bucket_id)])
            naming = rename_history_head_txn(bucket_id, head, name)
            compares += naming.compares
            writes += naming.success
        try:
            await site.commit(Txn(tuple(compares), (*writes, *bucket_record_writes(name, record))))
        except BaseException:
            site.are_names_stale = True  # it may have been committed
            raise
        site.bucket_names[bucket_id] = name

    async def _vacate(self, old: BucketEntry, *, is_repair: bool) -> None:
        """Free the name of a bucket that no longer has this name at the primary."""
        site = self._site
        has_objects = [await has_keys(site.metastore, f + old.bucket_id) for f in _CURRENT_FAMILIES]
        if any(has_objects) and await self._has_objects_at_primary(old):
            # It was undeleted under another name, whose own change moves it on from here.
            return await self._write(f"renamed-{old.bucket_id.hex()}", None, old.record, old)

        async def delete(record_keys: list[bytes]) -> None:
            for key in record_keys:
                await self._objects.delete_record(key, is_repair=is_repair)

        for family in (keys.VERSIONS, *_CURRENT_FAMILIES):
            async for page in iter_pages_with_prefix(
                site.metastore, family + old.bucket_id, page_keys=_DELETES_AT_ONCE, keys_only=True
            ):
                by_object = defaultdict(list)
                for kv in page.kvs:
                    by_object[work_key(kv.key)].append(kv.key)
                await gather_all(map(delete, by_object.values()))
        await site.buckets.delete_unchecked(old.name, requesters.PRIMARY_SITE)
        site.bucket_names.pop(old.bucket_id, None)
        return None

    async def _has_objects_at_primary(self, bucket: BucketEntry) -> bool:
        for family in _CURRENT_FAMILIES:
            page = await self._primary.scan(prefix := family + bucket.bucket_id)
            if any(key.startswith(prefix) for key in page.records):
                return True
        return False


def _start_generation(
    record: BucketRecord, old_name: str, name: str, now_us: int
) -> tuple[BucketRecord, tuple[Put, ...]]:
    """Return a bucket that is undeleted or renamed, and the write that its history needs."""
    if (history := record.history) is None:
        return record, ()
    if keys.is_deleted_bucket(old_name):
        old_name = keys.name_before_deletion(old_name)
    generation, started_us = history.generation + 1, max(now_us, history.generation_started_us + 1)
    record = with_history_settings(
        record,
        deleted_us=0,
        deleted_by="",
        generation=generation,
        generation_started_us=started_us,
        renamed_generation=history.renamed_generation if name == old_name else generation,
    )
    ended = encode(GenerationEnd(generation=history.generation))
    return record, (Put(history_keys.generation_end_key(record.bucket_id, started_us), ended),)
