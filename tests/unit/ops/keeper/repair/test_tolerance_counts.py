"""Counts of blobs by remaining tolerance."""

import asyncio
from collections.abc import Sequence

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client.parser import text_string_to_metric_families

from gateway.metadata.records import BlobRef
from gateway.metrics import RequestCounts
from ops.admin.status_details import redundancy_text
from ops.keeper.job_status import JobStatuses, RedundancyCount, RepairStatus
from ops.keeper.repair.shard_scan import LocatedBlob, ShardLocation
from ops.keeper.repair.tolerance_counts import (
    DRIVE_SETS_MAX,
    EMPTY_TOTAL,
    LOST,
    RECOUNT_INTERVAL_SECONDS,
    BlobTotal,
    RedundancyCounter,
)
from ops.monitoring.metrics import StoreCounts, render_store_metrics
from placement.ids import BlobId, DriveId
from storage_node.interface import ShardInfo
from tests.support.doubles.repair_cluster import DRIVES, Cluster, create_filled_cluster

_drives = st.sampled_from(DRIVES)


def located_blob(k: int, m: int, size_bytes: int, places: list[list[DriveId]]) -> LocatedBlob:
    ref = BlobRef(blob=bytes(16), k=k, m=m, stripe_size_bytes=4096, size_bytes=size_bytes)
    held = {
        index: [ShardLocation("local", d) for d in drives] for index, drives in enumerate(places)
    }
    return LocatedBlob(ref, held)


@st.composite
def _located_blobs(draw: st.DrawFn) -> LocatedBlob:
    """Draw a blob whose shards are missing, duplicated or share drives at random."""
    k, m = draw(st.integers(1, 4)), draw(st.integers(0, 2))
    index = st.lists(_drives, max_size=2, unique=True)
    places = draw(st.lists(index, min_size=k + m, max_size=k + m))
    return located_blob(k, m, draw(st.integers(0, 9000)), places)


def reference_totals(blobs: list[LocatedBlob], live: frozenset[DriveId]) -> dict[int, BlobTotal]:
    """Compute the reference totals by evaluating each blob with only the `live` drives."""
    totals = dict.fromkeys(range(LOST, max((b.ref.m for b in blobs), default=0) + 1), EMPTY_TOTAL)
    for blob in blobs:
        left = {i: [h for h in held if h.drive in live] for i, held in blob.shards.items()}
        tolerance = max(LocatedBlob(blob.ref, left).tolerance, LOST)
        totals[tolerance] = totals[tolerance].plus(BlobTotal(1, blob.ref.size_bytes))
    return totals


@given(
    st.lists(_located_blobs(), max_size=12),
    st.frozensets(_drives),
    st.sampled_from([0, 1, DRIVE_SETS_MAX]),
)
def test_totals_by_tolerance_match_a_full_recount(
    blobs: list[LocatedBlob], live: frozenset[DriveId], sets_max: int
) -> None:
    """Aggregated drive sets never overstate tolerance, and are exact when all drives are online."""
    counting = RedundancyCounter(sets_max)
    for blob in blobs:
        counting.add(blob)
    assert len(counting.held) <= sets_max
    assert counting.totals_by_tolerance(frozenset(DRIVES)) == reference_totals(
        blobs, frozenset(DRIVES)
    )
    totals, truth = counting.totals_by_tolerance(live), reference_totals(blobs, live)
    assert totals.keys() == truth.keys()
    if sets_max == DRIVE_SETS_MAX:
        assert totals == truth
    for most in truth:  # compare the blobs that tolerate at most this many losses
        assert sum(totals[left].blobs for left in totals if left <= most) >= sum(
            truth[left].blobs for left in truth if left <= most
        )
    assert sum(amount.size_bytes for amount in totals.values()) == sum(
        blob.ref.size_bytes for blob in blobs
    )


def reported_totals(cluster: Cluster) -> dict[str, tuple[int, int]]:
    """Return the totals by tolerance that the gauges show for the online drives."""
    stored = cluster.repair.scan.redundancy.status(cluster.live)
    assert stored is not None
    return {left: (a.blobs, a.bytes) for left, a in stored.by_tolerance.items()}


async def test_counts_change_at_once_when_a_drive_goes_offline_or_returns() -> None:
    cluster = await create_filled_cluster()
    assert cluster.repair.scan.redundancy.status(cluster.live) is None  # not counted yet
    await cluster.repair.work()
    whole = (40, sum(ref.size_bytes for ref in cluster.refs))
    assert reported_totals(cluster) == {"lost": (0, 0), "0": (0, 0), "1": (0, 0), "2": whole}
    cluster.live -= {DRIVES[0]}
    # The 20 blobs with 4+2 use all six drives. Some replicated blobs use three other drives.
    copies = [
        sum(
            DRIVES[0] not in [d.drive_id for d in cluster.placement.write_order(ref.blob)[:3]]  # type: ignore[arg-type]
            for ref in cluster.refs
            if ref.k == 1
        )
    ]
    assert 0 < copies[0] < 20
    assert reported_totals(cluster)["1"][0] == 40 - copies[0]
    assert reported_totals(cluster)["2"][0] == copies[0]
    cluster.live -= set(DRIVES[1:3])
    assert reported_totals(cluster)["lost"][0] == 20 + sum(
        {d.drive_id for d in cluster.placement.write_order(ref.blob)[:3]} == set(DRIVES[:3])  # type: ignore[arg-type]
        for ref in cluster.refs
        if ref.k == 1
    )
    cluster.live = frozenset(DRIVES)
    assert reported_totals(cluster)["2"] == whole


async def test_scan_counts_the_shards_it_rebuilt() -> None:
    cluster = await create_filled_cluster()
    cluster.wipe(DRIVES[0])
    await cluster.repair.work()
    assert reported_totals(cluster)["1"][0] == 20  # 4+2 has no sixth drive
    assert reported_totals(cluster)["2"][0] == 20
    cluster.live = frozenset(DRIVES)
    await cluster.repair.work()
    assert reported_totals(cluster)["2"][0] == 40


async def test_shards_of_an_awaited_drive_do_not_count_as_lost_after_it_returns() -> None:
    """After a power failure, all drives rebuild their indexes during the first shard scan."""
    cluster = await create_filled_cluster()
    away, locate = frozenset(DRIVES[:3]), cluster.node.locate

    async def online_holders(blobs: Sequence[BlobId]) -> tuple[tuple[ShardInfo, ...], ...]:
        found = await locate(blobs)
        return tuple(tuple(i for i in infos if i.drive not in away) for infos in found)

    cluster.node.locate = online_holders  # type: ignore[method-assign]
    cluster.live, cluster.waits = frozenset(DRIVES) - away, away
    await cluster.repair.work()
    assert reported_totals(cluster)["lost"][0] >= 20  # the blobs with 4+2
    cluster.live, cluster.waits = frozenset(DRIVES), frozenset()
    assert reported_totals(cluster)["2"][0] == 40


async def test_new_writes_are_counted_between_scans_unless_a_drive_is_offline() -> None:
    cluster = await create_filled_cluster()
    counter = cluster.repair.scan.redundancy
    await counter.work()
    assert counter.status(cluster.live) is None  # a shard scan comes first
    await cluster.repair.work()
    await cluster.store(100, 4, 4096)
    await counter.work()
    assert reported_totals(cluster)["2"][0] == 40  # too early
    cluster.clock.seconds += RECOUNT_INTERVAL_SECONDS
    cluster.waits = frozenset({DRIVES[5]})
    await counter.work()
    assert reported_totals(cluster)["2"][0] == 40
    cluster.waits = frozenset()
    await counter.work()
    assert reported_totals(cluster)["2"][0] == 41
    # Counting repairs nothing and requests no repair.
    assert cluster.repair.progress.examined == 40
    assert cluster.repair.progress.pending_shard_count(cluster.live) == 0


def gauge_values(counts: StoreCounts) -> dict[tuple[str, str], float]:
    return {
        (sample.name, sample.labels.get("tolerance", "")): sample.value
        for family in text_string_to_metric_families(render_store_metrics(counts).decode())
        for sample in family.samples
    }


def test_gauges_show_counts_and_map_but_nothing_before_the_first_count() -> None:
    counting = RedundancyCounter(sets_max=1)
    counting.add(located_blob(1, 1, 10, [[DRIVES[0]], [DRIVES[1]]]))
    counting.add(located_blob(1, 1, 5, [[DRIVES[2]], [DRIVES[1]]]))

    async def scenario() -> RedundancyCount | None:
        cluster = Cluster()
        cluster.clock.seconds = 100.0
        cluster.repair.scan.redundancy.store_scan_result(counting, began=40.0, epoch=1)
        return cluster.repair.scan.redundancy.status(frozenset(DRIVES[1:]))

    stored = asyncio.run(scenario())
    repair = {"stored": msgspec.to_builtins(stored), "misplaced_shards": 3}
    counts = StoreCounts(
        RequestCounts(),
        map_epoch=7,
        map_open_epochs=2,
        jobs=msgspec.convert({"repair": repair}, JobStatuses),
    )
    gauges = gauge_values(counts)
    # The second blob's drives are unknown. One drive is offline, so it may have lost a shard.
    assert gauges["ostraka_stored_blobs", "0"] == 2
    assert gauges["ostraka_stored_blob_bytes", "0"] == 15
    assert gauges["ostraka_stored_blobs", "lost"] == gauges["ostraka_stored_blobs", "1"] == 0
    assert gauges["ostraka_coarse_blobs", ""] == 1
    assert gauges["ostraka_inventory_timestamp_seconds", ""] > 1e9
    assert gauges["ostraka_map_epoch", ""] == 7
    assert gauges["ostraka_map_open_epochs", ""] == 2
    assert gauges["ostraka_misplaced_shards", ""] == 3
    before = gauge_values(StoreCounts(RequestCounts(), jobs=JobStatuses(repair=RepairStatus())))
    assert not any(
        name.startswith(("ostraka_stored", "ostraka_inventory", "ostraka_misplaced"))
        for name, _ in before
    )


@pytest.mark.parametrize(
    ("by_tolerance", "line"),
    [
        (
            {"lost": (0, 0), "0": (0, 0), "1": (0, 0), "2": (4000, 5_000_000)},
            "All data (4.77 MiB) survives the loss of 2 drives. Counted 90 seconds ago.",
        ),
        (
            {"lost": (1, 10), "0": (0, 0), "1": (2, 2_000_000), "2": (0, 0)},
            "Some data (10 B) cannot be read. Some data (1.91 MiB) survives the loss of 1 drive. Counted 90 seconds ago.",
        ),
        ({"lost": (0, 0), "0": (0, 0)}, ""),
    ],
)
def test_status_line_shows_totals_by_tolerance(
    by_tolerance: dict[str, tuple[int, int]], line: str
) -> None:
    stored = {
        "began_at_seconds": 1000.0,
        "by_tolerance": {left: {"blobs": n, "bytes": b} for left, (n, b) in by_tolerance.items()},
    }
    assert redundancy_text(msgspec.convert(stored, RedundancyCount), now_seconds=1090.0) == line


def test_a_copy_of_one_shard_does_not_make_up_for_two_shards_on_one_drive():
    one, two, three = DRIVES[:3]
    blob, counter = located_blob(2, 1, 1, [[one], [one], [two, three]]), RedundancyCounter()
    counter.add(blob)
    assert (blob.tolerance, counter.totals()[0]) == (0, (1, 1))
