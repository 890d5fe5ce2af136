"""Listings on etcd: etcd's CPU time for a large bucket, against a small one in the same etcd.

`python tests/bench/listing.py [--keys N] [--shape NAME] [--json]`. Records are written straight into
etcd, and listed by the gateway's metadata layer. A cold gateway has never read the bucket. A warm
gateway has made the same request before.

The last rows delete 1,000 versions of one key, one by one and in batches as DeleteObjects does.
"""

import argparse
import asyncio
import json
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import msgspec
import uvloop

from gateway.domain.listing import ListingQuery, list_keys
from gateway.domain.version_listing import VersionQuery, list_versions
from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry
from gateway.metadata.objects.version_deletes import VersionDelete
from gateway.metadata.records import encode
from gateway.metadata.sealing import SealingKey
from gateway.metadata.store import Metadata
from placement.metastore.etcd import EtcdMetastore, EtcdOptions, open_etcd
from placement.metastore.interface import Put, Txn
from placement.runtime.clock import SystemClock, SystemRandomness
from tests.support.doubles.metadata_doubles import OWNER, Rig, stored
from tests.support.etcd_process import EtcdCluster
from tests.support.key_shapes import FOLDERS, SHAPES, make_keys

SMALL_BUCKET_KEYS = 10_000
VERSIONS = 1000
KEYS_PER_TXN = 64 * 64
Row = dict[str, object]
Listing = Callable[[Metadata, BucketEntry], Awaitable[int]]


async def _list_objects(query: ListingQuery, metadata: Metadata, entry: BucketEntry) -> int:
    listing = await list_keys(metadata.pages(entry), query)
    return len(listing.keys) + len(listing.prefixes)


async def _list_versions(query: VersionQuery, metadata: Metadata, entry: BucketEntry) -> int:
    listing = await list_versions(metadata.versions.pages(entry), query)
    return len(listing.items) + len(listing.prefixes)


CASES: dict[str, tuple[Listing, int, int]] = {
    "100 folders": (partial(_list_objects, ListingQuery(delimiter=b"/")), FOLDERS, 10),
    "100 folders, versions": (partial(_list_versions, VersionQuery(delimiter=b"/")), FOLDERS, 10),
    "first page": (partial(_list_objects, ListingQuery()), 1000, 30),
    "max-keys=1": (partial(_list_objects, ListingQuery(keys_max=1)), 1, 200),
}
"""For each case: the listing, the number of results, and the number of warm repetitions."""


@asynccontextmanager
async def _gateway(cluster: EtcdCluster) -> AsyncIterator[Metadata]:
    store = await open_etcd(EtcdOptions(cluster.endpoints, timeout_seconds=60))
    try:
        yield Metadata(
            store,
            clock=SystemClock(),
            randomness=SystemRandomness(),
            sealing_key=SealingKey(bytes(32)),
        )
    finally:
        await store.close()


async def _create_bucket(metadata: Metadata, name: str) -> BucketEntry:
    await metadata.create_bucket(name, OWNER, "us-east-1")
    return await metadata.change_bucket(
        name, OWNER, lambda record: msgspec.structs.replace(record, versioning="Enabled")
    )


async def _fill(metadata: Metadata, name: str, shape: str, count: int) -> BucketEntry:
    entry = await _create_bucket(metadata, name)
    value, names = encode(Rig().record()), make_keys(shape, count)
    per_txn = min(KEYS_PER_TXN, 1_000_000 // (len(value) + len(names[0]) + 40))
    for start in range(0, count, per_txn):
        puts = [
            Put(keys.current_object_key(entry.bucket_id, key), value)
            for key in names[start : start + per_txn]
        ]
        nested = [Txn(success=tuple(puts[at : at + 64])) for at in range(0, len(puts), 64)]
        await metadata.metastore.txn(Txn(success=tuple(nested)))
    return entry


def _cpu_ms(cluster: EtcdCluster) -> float:
    """Return etcd's CPU time from the scheduler's statistics, which are finer than clock ticks."""
    process = cluster.members[0].process
    assert process is not None
    threads = Path(f"/proc/{process.pid}/task").glob("*/schedstat")
    return sum(int(path.read_text().split()[0]) for path in threads) / 1e6


async def _measure(cluster: EtcdCluster, entry: BucketEntry, case: str) -> dict[str, float]:
    """Return the median of etcd's CPU milliseconds for a cold gateway and for a warm one."""
    listing, results, repetitions = CASES[case]
    samples: dict[str, list[float]] = {"cold": [], "warm": []}
    for _ in range(3):
        async with _gateway(cluster) as metadata:
            for state, times in (("cold", 1), ("warm", repetitions)):
                before = _cpu_ms(cluster)
                for _ in range(times):
                    assert await listing(metadata, entry) == results
                samples[state].append((_cpu_ms(cluster) - before) / times)
    return {state: sorted(values)[1] for state, values in samples.items()}


async def _listings(cluster: EtcdCluster, shape: str, count: int) -> list[Row]:
    async with _gateway(cluster) as metadata:
        await metadata.accounts.ensure_root("AKIAROOT", "root-secret")
        small = await _fill(metadata, "small", shape, SMALL_BUCKET_KEYS)
        large = await _fill(metadata, "large", shape, count)
    await asyncio.sleep(1)  # Let etcd finish writing its database.
    rows: list[Row] = []
    for case in CASES:
        few, many = await _measure(cluster, small, case), await _measure(cluster, large, case)
        rows += [
            {
                "case": case,
                "gateway": state,
                "shape": shape,
                "keys": count,
                "etcd_ms_at_10000_keys": round(few[state], 2),
                "etcd_ms": round(many[state], 2),
                "ratio": round(many[state] / few[state], 2),
            }
            for state in few
        ]
    return rows


async def _delete_versions(cluster: EtcdCluster, per_call: int) -> Row:
    rig = Rig(per_call)
    async with _gateway(cluster) as metadata:
        store = metadata.metastore
        assert isinstance(store, EtcdMetastore)
        entry = await _create_bucket(metadata, f"versions-{per_call}")
        deletes: list[VersionDelete] = []
        for record in [rig.record() for _ in range(VERSIONS)]:
            made = await metadata.commits.commit(
                entry, entry.object_key("key"), record, stored=stored(record)
            )
            deletes.insert(0, VersionDelete(made.version_id))  # Newest first, as they are listed.
        writes, cpu_ms, started = store.writes.members, _cpu_ms(cluster), time.perf_counter()
        for at in range(0, VERSIONS, per_call):
            await metadata.version_deletes.delete(entry, "key", deletes[at : at + per_call])
        row: Row = {
            "case": f"delete {VERSIONS} versions, {per_call} per call",
            "etcd_ms": round(_cpu_ms(cluster) - cpu_ms, 2),
            "transactions": store.writes.members - writes,
            "elapsed_ms": round((time.perf_counter() - started) * 1000),
        }
        assert await _list_versions(VersionQuery(), metadata, entry) == 0
        return row


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--shape", choices=SHAPES, default="numbered")
    options = parser.parse_args()
    cluster = EtcdCluster()
    try:
        rows = uvloop.run(_listings(cluster, options.shape, options.keys))
        rows += [uvloop.run(_delete_versions(cluster, per_call)) for per_call in (1, VERSIONS)]
    finally:
        cluster.close()
    sys.stdout.write(json.dumps(rows) + "\n")


if __name__ == "__main__":
    main()
