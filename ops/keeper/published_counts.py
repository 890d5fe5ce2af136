"""Publishes the keeper's counts by compare-and-swap, so an old leader cannot overwrite them."""

from collections.abc import Iterable
from typing import NamedTuple

from gateway.metadata.limit_records import GarbageCountRecord, UsageRecord
from gateway.metadata.records import encode
from ops.keeper.tolerant_reads import try_decode
from placement.metastore.interface import (
    KeyValue,
    Metastore,
    Put,
    Txn,
    key_unchanged_since_read_condition,
)

Count = UsageRecord | GarbageCountRecord


class CountUpdate(NamedTuple):
    """A usage or garbage count to store at `key`, if that key still holds the entry `found`."""

    key: bytes
    found: KeyValue | None
    counted: Count


async def publish_counts(metastore: Metastore, publications: Iterable[CountUpdate]) -> bool:
    """Publish all counts atomically, or return False if a key has changed since it was read."""
    compares, puts = [], []
    for key, found, counted in publications:
        assert published_revision(type(counted), found) <= counted.revision
        compares.append(key_unchanged_since_read_condition(key, found))
        puts.append(Put(key, encode(counted)))
    return (await metastore.txn(Txn(tuple(compares), tuple(puts)))).succeeded


def published_revision(kind: type[Count], found: KeyValue | None) -> int:
    """Return the revision up to which a published count is current.

    Return 0 if the count is missing, damaged, or from before a rebuild or migration, which restart
    revisions.
    """
    counted = try_decode(kind, found)
    if found is None or counted is None:
        return 0
    return counted.revision if counted.revision < found.mod_revision else 0
