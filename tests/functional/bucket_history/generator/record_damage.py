"""The step that damages object records. Each must be restored exactly, or be reported."""

import asyncio
import random

from gateway.metadata import keys
from gateway.metadata.records import ObjectRecord, RecordError, decode
from ops.keeper.repair.damaged_records import KEYS_SHOWN_MAX, format_record_key
from placement.metastore.interface import Put, Txn
from tests.functional.bucket_history.generator.bucket import Bucket
from tests.functional.bucket_history.generator.stores import read_records
from tests.support.store_metadata import metadata_of

FAMILIES = (keys.OBJECTS, keys.VERSIONS, *keys.HISTORY_RECORD_PREFIXES)


def _is_readable(value: bytes) -> bool:
    try:
        decode(ObjectRecord, value)
    except RecordError:
        return False
    return True


def _flip_bit(value: bytes, chooser: random.Random) -> bytes:
    """Flip a bit that decoding notices, because a write gives the value a valid checksum."""
    while True:
        damaged = bytearray(value)
        damaged[chooser.randrange(1, len(value))] ^= 1 << chooser.randrange(8)
        if not _is_readable(bytes(damaged)):
            return bytes(damaged)


async def _write(bucket: Bucket, records: dict[bytes, bytes]) -> None:
    async with metadata_of(bucket.store) as metastore:
        await metastore.txn(Txn((), tuple(Put(key, value) for key, value in records.items())))


def _read_reported_names(bucket: Bucket) -> list[str]:
    return sorted(bucket.store.admin("status")["duties"]["repair"]["damaged_records"]["keys"])


def damage_records(bucket: Bucket) -> None:
    """Damage the records of the current objects, and some of versions and history."""
    # Records have random ids, which must not influence the later steps.
    chooser = random.Random(bucket.random.random())
    intact = {
        key: value
        for key, value in read_records(bucket.store, *FAMILIES).items()
        if _is_readable(value)
    }
    ranked = sorted(intact, key=lambda key: (not key.startswith(keys.OBJECTS), chooser.random()))
    damaged = {key: _flip_bit(intact[key], chooser) for key in ranked[:KEYS_SHOWN_MAX]}
    asyncio.run(_write(bucket, damaged))
    found: dict[bytes, bytes] = {}

    def find_violation() -> str | None:
        found.update(read_records(bucket.store, *FAMILIES))
        left = [format_record_key(key) for key in damaged if found[key] == damaged[key]]
        reported = _read_reported_names(bucket)
        return (
            None if sorted(left) == reported else f"{left} are damaged, but status has {reported}"
        )

    bucket.await_rule("record reports", find_violation)
    wrong = [key for key in damaged if found[key] != intact[key]]
    for key in wrong:
        if found[key] != damaged[key]:
            old, new = decode(ObjectRecord, intact[key]), decode(ObjectRecord, found[key])
            fields = [
                name for name in old.__struct_fields__ if getattr(old, name) != getattr(new, name)
            ]
            bucket.report("record repair", f"{format_record_key(key)} has other {fields}")
    asyncio.run(_write(bucket, {key: intact[key] for key in wrong}))
    bucket.await_rule("record reports", find_violation)
    bucket.check_versions()
