"""Compares without the journal: the provider's records, its data, and then this store's versions."""

from typing import Final, NamedTuple

from gateway.metadata import keys
from gateway.metadata.records import ObjectRecord
from gateway.metadata.sites.followed import OBJECT_FAMILIES, next_family
from ops.keeper.offsite.data_objects import DataObjects
from ops.keeper.offsite.layout import OWN_FOLDER, RECORDS, CopyDamaged, SavedVersion, is_data_name
from ops.keeper.offsite.provider import Provider
from ops.keeper.sites.local import LocalSite
from ops.keeper.sites.primary import Primary
from ops.keeper.tolerant_reads import try_decode
from placement.ids import BucketId
from placement.runtime.supervised_tasks import gather_all

SCAN_START: Final = b"records:"
_DATA_START: Final = b"data:"


class ScanPage(NamedTuple):
    """The keys that may differ, and where the next page starts."""

    record_keys: list[bytes]
    next_key: bytes | None
    unreadable: int = 0


class Scanner(NamedTuple):
    site: LocalSite
    source: Primary
    provider: Provider
    data: DataObjects

    async def scan_page(self, start: bytes) -> ScanPage:
        if start.startswith(SCAN_START):
            return await self._scan_records(start.removeprefix(SCAN_START).decode())
        if start.startswith(_DATA_START):
            return await self._scan_data(start.removeprefix(_DATA_START).decode())
        page = await self.source.scan(start)
        return ScanPage(list(page.records), page.next_key or next_family(start))

    async def _scan_records(self, after: str) -> ScanPage:
        names = await self.provider.list_names(RECORDS, after)
        surplus, unreadable = [], []

        async def check(name: str) -> None:
            try:
                saved = await self.provider.read_record(name, SavedVersion)
            except CopyDamaged:
                # The rest of the scan writes the record again if its version exists.
                unreadable.append(name)
                await self.provider.send("DELETE", name)
                return
            if saved is not None:
                markers = [keys.delete_marker_key(saved.key)] * saved.key.startswith(keys.OBJECTS)
                if not await self.source.read([saved.key, *markers]):
                    surplus.append(saved.key)

        await gather_all(map(check, names))
        return ScanPage(
            surplus, SCAN_START + names[-1].encode() if names else _DATA_START, len(unreadable)
        )

    async def _scan_data(self, after: str) -> ScanPage:
        if not (names := await self.provider.list_names("", after)):
            return ScanPage([], OBJECT_FAMILIES[0])
        bucket_ids = {name: BucketId(each) for each, name in self.site.bucket_names.items()}

        async def check(name: str) -> None:
            bucket, _, key = name.partition("/")
            if bucket in bucket_ids:
                object_key = keys.current_object_key(bucket_ids[bucket], key.encode())
                (found,) = await self.site.metastore.get_many([object_key])
                if (record := try_decode(ObjectRecord, found)) and not record.encryption:
                    return  # the rest of the scan checks it
            await self.data.delete_if_unrecorded(name)

        await gather_all(map(check, filter(is_data_name, names)))
        last = names[-1] if is_data_name(names[-1]) else max(names[-1], f"{OWN_FOLDER}~")
        return ScanPage([], _DATA_START + last.encode())
