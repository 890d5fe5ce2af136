"""Reads records for jobs that must continue when one is damaged, or is from a later release."""

from collections.abc import AsyncIterator, Callable

from gateway.metadata.records import Record, RecordError, decode
from placement.metastore.interface import KeyValue, Metastore
from placement.metastore.pages import iter_keys_with_prefix


def try_decode[R: Record](
    kind: type[R], found: KeyValue | None, on_damage: Callable[[RecordError], None] | None = None
) -> R | None:
    """Decode a record, or return None if it is missing or unreadable."""
    try:
        return None if found is None else decode(kind, found.value)
    except RecordError as error:
        if on_damage is not None:
            on_damage(error)
        return None


async def iter_readable[R: Record](
    metastore: Metastore, kind: type[R], prefix: bytes, page_keys: int
) -> AsyncIterator[tuple[KeyValue, R]]:
    """Yield the records under a prefix in order, skipping those that are unreadable."""
    async for kv in iter_keys_with_prefix(metastore, prefix, page_keys=page_keys):
        if (record := try_decode(kind, kv)) is not None:
            yield kv, record
