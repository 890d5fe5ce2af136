"""Objects whose records vanish from a running store can be restored."""

import asyncio
import json
import os

import pytest

from gateway.metadata import keys
from ops.config.environment import CANARY_SECONDS
from placement.metastore.interface import DeleteRange, Put, Range, Txn, prefix_end
from tests.support.store_metadata import metadata_of
from tests.support.store_process import served
from tests.support.stored_shards import shard_keys
from tests.support.waiting import eventually

FAST_SWEEP = {
    "ops.keeper.gc.sweep.FIRST_PASS_DELAY_SECONDS": 0.2,
    "ops.keeper.gc.sweep.EVERY_SECONDS": 0.3,
    "ops.keeper.gc.sweep.GRACE_SECONDS": 0.0,
}


def lose_records(store, marker: bytes) -> Txn:
    """Delete the object records whose key contains `marker`, and return a transaction that restores
    them.
    """

    async def lose() -> Txn:
        async with metadata_of(store) as metastore:
            found = await metastore.range(Range(keys.OBJECTS, prefix_end(keys.OBJECTS)))
            lost = [kv for kv in found.kvs if marker in kv.key]
            await metastore.txn(Txn((), tuple(DeleteRange(kv.key) for kv in lost)))
            return Txn((), tuple(Put(kv.key, kv.value) for kv in lost))

    return asyncio.run(lose())


def apply(store, txn: Txn) -> None:
    async def commit():
        async with metadata_of(store) as metastore:
            await metastore.txn(txn)

    asyncio.run(commit())


def sweep_status(store):
    return store.admin("status")["duties"]["sweep"]


def problems(store) -> dict[str, list[str]]:
    """Return the recommended command of each problem, by its code."""
    return {one["code"]: one["command"] for one in store.admin("status")["health"]["problems"]}


def orphans(store, *arguments: str) -> list[dict[str, str]]:
    result = store.run_admin_offline("orphans", *arguments, "--dir", str(store.directory), "--json")
    assert result.exit_code == 0, result.output
    return [json.loads(line) for line in result.stdout.splitlines()]


def fill(store, count: int) -> dict[str, bytes]:
    bodies = {f"lost-{n}": os.urandom((100, 40_000, 700_000)[n % 3]) for n in range(count)}
    s3 = store.client()
    s3.create_bucket(Bucket="pots")
    for key, body in bodies.items():
        s3.put_object(Bucket="pots", Key=key, Body=body)
    return bodies


def read_all(store) -> dict[str, bytes]:
    s3 = store.client()
    listed = s3.list_objects_v2(Bucket="pots").get("Contents", [])
    return {o["Key"]: s3.get_object(Bucket="pots", Key=o["Key"])["Body"].read() for o in listed}


@pytest.mark.faults
def test_orphans_can_be_restored_until_their_retention_ends(tmp_path):
    with served(tmp_path / "store", (), {CANARY_SECONDS: "0"}, FAST_SWEEP) as store:
        bodies = fill(store, 3)
        records = lose_records(store, b"lost-")
        eventually(lambda: sweep_status(store)["set_aside_blobs"] == 3, 30)
        apply(store, records)
        assert read_all(store) == bodies
        eventually(lambda: sweep_status(store)["set_aside_blobs"] == 0, 30)

        lose_records(store, b"lost-")
        eventually(lambda: sweep_status(store)["set_aside_blobs"] == 3, 30)
        assert sorted(item["key"] for item in orphans(store, "list")) == sorted(bodies)
        orphans(store, "restore", "--only", "pots/lost-1", "--only", "pots/lost-2")
        del bodies["lost-0"]
        assert read_all(store) == bodies

        assert store.admin("settings", "show")["orphan_retention_hours"] == 72
        assert "between 0 and" in store.refused("settings", "set", "--orphan-retention-hours=-1")
        eventually(lambda: len(shard_keys(store)) == 3 + 6 + 6, 30)
        store.admin("settings", "set", "--orphan-retention-hours", "0")
        eventually(lambda: orphans(store, "list") == [], 30)
        eventually(lambda: len(shard_keys(store)) == 6 + 6, 30)  # lost-0 had three copies
        assert read_all(store) == bodies


def test_status_reports_a_halted_sweep_and_its_commands_work(tmp_path):
    # Any orphan halts the sweep, because a pass that is already running sees only some of them.
    constants = FAST_SWEEP | {"ops.keeper.gc.orphan_rules.RECENT_ORPHANS_PER_DRIVE_MAX": 0}
    with served(tmp_path / "store", constants=constants) as store:
        bodies = fill(store, 9)
        lose_records(store, b"lost-")
        eventually(lambda: "sweep_halted" in problems(store), 30)
        assert store.admin("status")["state"] == "degraded"
        listed = store.run_admin_offline(*problems(store)["sweep_halted"][2:])
        assert "pots/lost-8" in listed.stdout, listed.output

        orphans(store, "resume")
        eventually(lambda: "orphans_set_aside" in problems(store), 30)
        assert "sweep_halted" not in problems(store)
        assert store.metrics()["ostraka_set_aside_bytes"] > sum(map(len, bodies.values()))
        orphans(store, "restore")
        assert read_all(store) == bodies
