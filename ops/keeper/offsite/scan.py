"""Lists the keys to compare without the journal: first the provider's, and then this store's."""

from typing import Final, NamedTuple

from gateway.metadata import keys
from gateway.metadata.sites.followed import OBJECT_FAMILIES, next_family
from ops.keeper.offsite.layout import RECORDS, CopyDamaged, SavedVersion
from ops.keeper.offsite.provider import Provider
from ops.keeper.sites.primary import Primary
from placement.runtime.supervised_tasks import gather_all

SCAN_START: Final = RECORDS.encode()


class ScanPage(NamedTuple):
    record_keys: list[bytes]
    next_key: bytes | None
    unreadable: int = 0


async def scan_page(source: Primary, provider: Provider, start: bytes) -> ScanPage:
    """Return a page of this store's versions, or of those that only the provider has."""
    if not start.startswith(SCAN_START):
        page = await source.scan(start)
        return ScanPage(list(page.records), page.next_key or next_family(start))
    names = await provider.list_names(RECORDS, "" if start == SCAN_START else start.decode())
    surplus, unreadable = [], []

    async def check(name: str) -> None:
        try:
            saved = await provider.read_record(name, SavedVersion)
        except CopyDamaged:
            # The rest of the scan writes the record again if its version exists.
            unreadable.append(name)
            await provider.send("DELETE", name)
            return
        if saved is not None:
            markers = [keys.delete_marker_key(saved.key)] * saved.key.startswith(keys.OBJECTS)
            if not await source.read([saved.key, *markers]):
                surplus.append(saved.key)

    await gather_all(map(check, names))
    return ScanPage(surplus, names[-1].encode() if names else OBJECT_FAMILIES[0], len(unreadable))
