"""The read plan and byte ranges, against simple models."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.domain.storage.ranges import StripeGeometry, overlapping_parts, split_into_read_steps
from gateway.domain.storage.read_plan import ReadPlan, ShardSource
from placement.cluster_map import MapDrive
from placement.ids import DriveId, Slot


def drives(count: int) -> tuple[MapDrive, ...]:
    return tuple(
        MapDrive(Slot(i), DriveId(bytes([i]) * 16), "node", "host", "zone") for i in range(count)
    )


def test_data_shards_are_read_first() -> None:
    plan = ReadPlan(4, 2, [drives(6)])
    plan.begin(range(4))
    assert [read.index for read in plan.next_reads()] == [0, 1, 2, 3]
    assert plan.next_reads() == ()


def test_unhealthy_drive_is_replaced_by_a_spare_from_the_start() -> None:
    plan = ReadPlan(4, 2, [drives(6)], avoid={Slot(1)})
    plan.begin(range(4))
    assert [read.index for read in plan.next_reads()] == [0, 2, 3, 4]


def test_read_order_is_healthy_then_loaded_then_unhealthy() -> None:
    loaded = [DriveId(bytes([i]) * 16) for i in (1, 2)]
    plan = ReadPlan(4, 2, [drives(6)], avoid={Slot(0)}, loaded=loaded)
    plan.begin(range(4))
    reads = plan.next_reads()
    assert [read.index for read in reads] == [3, 4, 5, 1]
    plan.record_failure(reads[0])
    plan.record_failure(reads[1])
    assert {read.index for read in plan.next_reads()} == {0, 2}


def test_chosen_copy_is_read_before_the_others() -> None:
    plan = ReadPlan(1, 2, [drives(3)], first=1)
    plan.begin([0])
    (read,) = plan.next_reads()
    assert read.index == 1
    plan.record_failure(read)
    (read,) = plan.next_reads()
    assert read.index == 0


def test_range_in_one_fragment_reads_one_shard_then_k_on_failure() -> None:
    plan = ReadPlan(4, 2, [drives(6)])
    plan.begin([2])
    (read,) = plan.next_reads()
    assert read.index == 2
    plan.record_failure(read)
    assert [read.index for read in plan.next_reads()] == [0, 1, 3, 4]


def test_slow_shards_trigger_hedged_reads_and_first_k_win() -> None:
    plan = ReadPlan(4, 2, [drives(6)])
    plan.begin(range(4))
    reads = plan.next_reads()
    for read in reads[:3]:
        plan.record_success(read)
    plan.record_slow_read(reads[3])
    (spare,) = plan.next_reads()
    assert spare.index == 4
    plan.record_success(spare)
    assert plan.done
    plan.abandon()
    plan.begin(range(4))
    assert 3 in [read.index for read in plan.next_reads()]


@given(
    st.sampled_from([(4, 2), (1, 2), (2, 1), (8, 3), (1, 0)]),
    st.data(),
)
def test_any_failures_end_with_k_good_shards_or_a_search(
    shape: tuple[int, int], data: st.DataObject
) -> None:
    k, m = shape
    order = drives(k + m + 2)
    avoid = data.draw(st.sets(st.sampled_from([d.slot for d in order])))
    dead = data.draw(st.sets(st.integers(0, k + m - 1)))
    elsewhere = data.draw(st.sets(st.sampled_from(sorted(dead)))) if dead else set()
    plan = ReadPlan(k, m, [order], avoid)
    failed: set[ShardSource] = set()
    for _ in range(2):  # two steps of one blob
        plan.begin(range(k))
        good: set[int] = set()
        for _ in range(100):
            reads = plan.next_reads()
            if plan.done:
                break
            for read in reads:
                if read.index in dead and read.drive[0] < 100:
                    failed.add(read)
                    plan.record_failure(read)
                else:
                    good.add(read.index)
                    plan.record_success(read)
            if not reads:
                if not plan.needs_search_of_all_nodes:
                    break
                found = [ShardSource(i, DriveId(bytes([100 + i]) * 16), "node") for i in elsewhere]
                plan.add_search_results(found, failed)
        reachable = k + m - len(dead) + len(elsewhere)
        assert plan.done == (reachable >= k)
        if plan.done:
            assert len(good) >= k


@given(
    st.sampled_from([(1, 1000), (4, 1000), (3, 1000), (4, 64), (7, 100)]),
    st.integers(1, 5000),
    st.data(),
)
def test_steps_cover_a_range_exactly_with_the_right_fragments(
    shape: tuple[int, int], size: int, data: st.DataObject
) -> None:
    k, stripe = shape
    geometry = StripeGeometry(k, stripe, size)
    offset = data.draw(st.integers(0, size - 1))
    length = data.draw(st.integers(1, size - offset))
    at = offset
    for step in split_into_read_steps(geometry, offset, length, 3 * stripe):
        assert step.first * stripe + step.skip == at
        assert step.last * stripe >= at + step.take
        if step.last - step.first == 1:
            fragment = geometry.fragment_bytes(step.first)
            expected = {b // fragment for b in range(step.skip, step.skip + step.take)}
            assert set(step.indices) == expected
        else:
            assert step.indices == tuple(range(k))
        at += step.take
    assert at == offset + length


@given(st.sampled_from([1, 2, 3, 4, 7]), st.integers(1, 300), st.integers(0, 2000))
def test_shard_offsets_are_the_sum_of_checksums_and_fragments(
    k: int, stripe: int, size: int
) -> None:
    geometry = StripeGeometry(k, stripe, size)
    at = 0
    for index in range(geometry.stripes):
        assert geometry.shard_offset(index) == at
        at += 8 + geometry.fragment_bytes(index)
    assert geometry.shard_size_bytes == at


@pytest.mark.parametrize(
    ("offset", "length", "expected"),
    [
        (0, 6, [(0, 0, 3), (2, 0, 3)]),
        (2, 2, [(0, 2, 1), (2, 0, 1)]),
        (3, 1, [(2, 0, 1)]),
        (0, 0, []),
    ],
)
def test_pieces_skip_empty_parts(
    offset: int, length: int, expected: list[tuple[int, int, int]]
) -> None:
    assert list(overlapping_parts([3, 0, 4], offset, length)) == expected
