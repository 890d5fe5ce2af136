"""Makes an object's versions at the standby equal to those at the primary."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import xxhash
from msgspec.structs import replace

from gateway.context import Context
from gateway.domain.storage_classes import StorageClassHasNoScheme, choose_storage
from gateway.metadata import keys
from gateway.metadata.content import Appended, content_of
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import NoSuchBucket, SiteError
from gateway.metadata.records import ObjectRecord, UnreadableRecord, decode
from gateway.metadata.sites.followed import has_same_data, is_same_version, with_attributes_of
from gateway.metadata.sites.records import Divergence
from ops.keeper.batches import chunks
from ops.keeper.sites.backlog import Stage, Work
from ops.keeper.sites.data import DataCopier, PrimaryData
from ops.keeper.sites.kept import KeptWrites, breaks_compliance
from ops.keeper.sites.local import LocalSite
from ops.keeper.sites.primary import Primary
from ops.keeper.sites.versions import DataCommit, LocalVersions, VersionWriter
from placement.runtime.supervised_tasks import gather_all

_VERSIONS_PER_STEP: Final = 64
_READS_AT_ONCE: Final = 1024


class ObjectCopier:
    """Copies and deletes versions. While `divergence` is set, it keeps this site's own writes."""

    def __init__(
        self, site: LocalSite, primary: Primary, kept: KeptWrites, divergence: Divergence | None
    ) -> None:
        self._site = site
        self._context = site.context
        self._primary = primary
        self._kept = kept
        self._data = DataCopier(site.context)
        self._source = PrimaryData(site.context, primary)
        self._reads = asyncio.Semaphore(_READS_AT_ONCE)
        self.divergence = divergence
        self.copied = 0

    async def run(self, work: Work) -> bool:
        """Do the work's stage, and return whether versions are left to delete."""
        named = (key for key in work.record_keys if key.startswith(keys.VERSIONS))
        orders = sorted(map(keys.order_of_version, named))
        writer, has_deletions = VersionWriter(self._site, work.key), False
        for some in list(chunks(orders, _VERSIONS_PER_STEP)) or [()]:
            async with self._reads:
                local, wanted = await self._read_both(writer, some)
            if local is None:
                continue
            await self._keep_replaced(local, wanted, is_repair=work.is_repair)
            await self._copy_versions(work, writer, local, wanted)
            for order in _find_surplus(local, wanted):
                if work.stage is Stage.DELETE:
                    async with self._reads:
                        await writer.delete(order)
                else:
                    has_deletions = True
                    work.record_keys.add(keys.version(work.key, order))  # it may have moved there
        return has_deletions

    async def delete_record(self, record_key: bytes, *, is_repair: bool) -> None:
        """Delete one version of a bucket that the primary no longer has."""
        writer = VersionWriter(self._site, keys.current_key_of_version(record_key))
        is_noncurrent = record_key.startswith(keys.VERSIONS)
        local = await writer.read([keys.order_of_version(record_key)] if is_noncurrent else [])
        found = {n: each for n, each in local.by_order.items() if each.record_key == record_key}
        await self._keep_replaced(local._replace(by_order=found), {}, is_repair=is_repair)
        for order in found:
            await writer.delete(order)

    async def _read_both(
        self, writer: VersionWriter, orders: Sequence[int]
    ) -> tuple[LocalVersions | None, dict[int, ObjectEntry]]:
        """Read the versions with these orders, and those that are current at either site."""
        key, local = writer.object_key, None
        with suppress(NoSuchBucket):
            local = await writer.read(orders)
        known = {*orders, *(local.by_order if local else ())}
        record_keys = [
            key,
            keys.delete_marker_key(key),
            *(keys.version(key, each) for each in known),
        ]
        wanted = {}
        for record_key, found in (await self._primary.read(record_keys)).items():
            record = decode(ObjectRecord, found.value)
            wanted[record.order] = ObjectEntry(record_key, record, found.mod_revision)
        if local is None and wanted:
            raise SiteError("its bucket has not been copied")
        if local and any(order < local.state.order for order in wanted.keys() - known):
            local = await writer.read([*known, *wanted.keys() - known])
        return local, wanted

    async def _keep_replaced(
        self, local: LocalVersions, wanted: dict[int, ObjectEntry], *, is_repair: bool
    ) -> None:
        """Keep each version that is about to change, unless the primary is known to have had it."""
        for order, old in local.by_order.items():
            new = wanted[order].record if order in wanted else None
            if isinstance(old.record, UnreadableRecord) or (
                new and is_same_version(old.record, new)
            ):
                continue
            if (
                is_repair
                or self._is_own_write(old)
                or breaks_compliance(old.record, new, self._context.clock.confirmed_ms())
            ):
                await self._kept.keep_version(local.bucket.name, old)
        for order in wanted.keys() - local.by_order.keys():
            if self.divergence and wanted[order].mod_revision <= self.divergence.peer_revision:
                deleted = wanted[order]
                await self._kept.keep_deletion(
                    local.bucket.name, deleted.key, deleted.record.modified_ms
                )

    def _is_own_write(self, version: ObjectEntry) -> bool:
        object_key = keys.current_key_of_version(version.record_key)
        return (
            self.divergence is not None
            and version.mod_revision > self.divergence.own_revision
            and version.record.commit_id != self._commit_id(object_key, version.record)
        )

    def _commit_id(self, object_key: bytes, record: ObjectRecord) -> bytes:
        """Return a copy's commit id. During a divergence, it tells the copy from a client's write."""
        if self.divergence is None:
            return self._context.randomness.token(8)
        stamp = b"%d/%d" % (record.order, record.modified_ms)
        return xxhash.xxh3_64_digest(self.divergence.salt + object_key + record.etag + stamp)

    async def _copy_versions(
        self,
        work: Work,
        writer: VersionWriter,
        local: LocalVersions,
        wanted: dict[int, ObjectEntry],
    ) -> None:
        committing = asyncio.Lock()
        appended = {
            n for n, each in wanted.items() if isinstance(content_of(each.record), Appended)
        }

        async def publish(record: ObjectRecord, data: DataCommit) -> None:
            async with committing:
                await writer.put(record, data, local if len(wanted) == 1 else None)

        async def copy(order: int) -> None:
            new, old = wanted[order].record, local.by_order.get(order)
            commit_id = self._commit_id(work.key, new)
            if (
                old is None
                or old.record.group in work.lost_groups
                or not has_same_data(old.record, new)
            ):
                record = for_this_site(self._context, local.bucket, new, commit_id)
                # A repair must not build on the data that is lost.
                may_share = order in appended and not work.lost_groups
                earlier = await writer.find_earlier(order) if may_share else None
                await self._data.copy(self._source, work.key, record, publish, earlier)
            elif is_same_version(old.record, new):
                return
            else:
                async with committing, self._reads:
                    await writer.update(
                        order,
                        lambda own: replace(with_attributes_of(own, new), commit_id=commit_id),
                    )
            self.copied += 1

        if appended or len(wanted) == 1:
            for order in sorted(wanted):
                await copy(order)
        else:
            await gather_all(map(copy, sorted(wanted)))


def for_this_site(
    context: Context, bucket: BucketEntry, record: ObjectRecord, commit_id: bytes
) -> ObjectRecord:
    """Return another site's version with the scheme that it gets here, and without a blob group."""
    scheme, schemes = bucket.record.scheme, context.objects.schemes
    with suppress(StorageClassHasNoScheme):  # such a class is stored like STANDARD
        scheme = choose_storage(record.storage_class, scheme, schemes).recorded_scheme
    return replace(record, commit_id=commit_id, group=b"", group_owner=b"", scheme=scheme)


def _find_surplus(local: LocalVersions, wanted: dict[int, ObjectEntry]) -> list[int]:
    """Return the orders of the versions that the primary lacks, and that no copy has replaced."""
    has_null = any(not each.record.version_id for each in wanted.values())
    return [
        order
        for order, old in sorted(local.by_order.items())
        if order not in wanted and (old.record.version_id or not has_null)
    ]
