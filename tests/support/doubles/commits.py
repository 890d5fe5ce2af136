"""Commits object records to an in-memory metastore."""

from gateway.metadata import keys
from gateway.metadata.records import GarbageRecord, decode
from placement.metastore.interface import (
    Range,
    prefix_end,
)
from tests.support.doubles.metadata_doubles import Rig


async def garbage(rig: Rig) -> dict[bytes, GarbageRecord]:
    found = await rig.memory.range(Range(keys.GARBAGE, prefix_end(keys.GARBAGE)))
    return {kv.key[2:]: decode(GarbageRecord, kv.value) for kv in found.kvs}


async def references(rig: Rig) -> set[bytes]:
    found = await rig.memory.range(Range(b"r/", prefix_end(b"r/")))
    return {kv.key for kv in found.kvs}


async def reclaim_all(rig: Rig) -> set[bytes]:
    """Claim all garbage as the keeper would, and return the claimed groups."""
    claimed = set()
    for group, entry in (await garbage(rig)).items():
        txn = await rig.claim(group, entry.owner_key)
        if txn is not None and (await rig.memory.txn(txn)).succeeded:
            claimed.add(group)
    return claimed
