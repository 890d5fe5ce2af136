"""Load estimates of drives, and the choice of a copy to read."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from gateway.domain.storage.drive_load import DriveLoads
from gateway.domain.storage.read_plan import choose_copy_to_read
from placement.cluster_map import MapDrive
from placement.ids import DriveId, Slot

DRIVES = [DriveId(bytes([i]) * 16) for i in range(6)]
ORDER = [MapDrive(Slot(i), drive, "n", "h", "z") for i, drive in enumerate(DRIVES)]
SIZE = 10_000


def read(loads: DriveLoads, drive: DriveId, seconds: float, *, completed: bool = True) -> None:
    loads.record_read_start(drive, SIZE)
    loads.record_read_end(drive, SIZE, seconds, completed=completed)


def busy_minute(loads: DriveLoads, seconds: float) -> None:
    for _ in range(200):
        for drive in DRIVES:
            read(loads, drive, seconds)


def test_slow_drive_is_marked_loaded_with_hysteresis() -> None:
    loads = DriveLoads()
    busy_minute(loads, 0.002)
    assert not loads.loaded
    for _ in range(40):
        read(loads, DRIVES[2], 0.1)
    assert loads.loaded == {DRIVES[2]}
    for _ in range(100):  # below the upper threshold, but still above the lower one
        read(loads, DRIVES[2], 0.008)
    assert loads.loaded == {DRIVES[2]}
    for _ in range(100):
        read(loads, DRIVES[2], 0.002)
    assert not loads.loaded


def test_no_drive_is_loaded_when_all_are_equally_slow() -> None:
    loads = DriveLoads()
    busy_minute(loads, 0.004)
    for seconds in range(5, 100):
        for _ in range(20):
            for drive in DRIVES:
                read(loads, drive, seconds / 1000)
    assert not loads.loaded


def test_a_sudden_load_on_all_drives_leaves_only_a_slower_one_marked() -> None:
    loads = DriveLoads()
    for drive in DRIVES * 3:
        loads.record_read_start(drive, 1 << 20)
    busy_minute(loads, 0.03)
    assert not loads.loaded
    for drive in DRIVES * 200:
        read(loads, drive, 1.0 if drive == DRIVES[2] else 0.03)
    assert loads.loaded == {DRIVES[2]}


def test_avoided_drive_is_retried_after_a_while() -> None:
    loads = DriveLoads()
    busy_minute(loads, 0.002)
    for _ in range(40):
        read(loads, DRIVES[2], 0.5)
    seconds = 0
    while loads.loaded:
        seconds += 1
        loads.decay(DRIVES)
    assert 5 <= seconds <= 30


def test_load_reported_by_a_node_counts_like_local_load() -> None:
    loads = DriveLoads()
    busy_minute(loads, 0.005)
    loads.record_operations_in_flight(DRIVES[1], 40.0)
    loads.decay(DRIVES)
    assert loads.loaded == {DRIVES[1]}
    loads.record_operations_in_flight(DRIVES[1], 0.5)
    loads.decay(DRIVES)
    assert not loads.loaded


def test_reported_load_fades_while_the_node_is_not_polled() -> None:
    loads = DriveLoads()
    busy_minute(loads, 0.005)
    loads.record_operations_in_flight(DRIVES[1], 40.0)
    for _ in range(20):
        read(loads, DRIVES[1], 0.005)
        loads.decay(DRIVES)
    assert not loads.loaded


def test_abandoned_read_only_raises_the_latency_estimate() -> None:
    loads = DriveLoads()
    busy_minute(loads, 0.01)
    before = loads.expected_read_seconds(DRIVES[0])
    read(loads, DRIVES[0], 0.0001, completed=False)
    assert loads.expected_read_seconds(DRIVES[0]) == before
    read(loads, DRIVES[0], 1.0, completed=False)
    assert loads.expected_read_seconds(DRIVES[0]) > before


def test_a_drive_that_left_the_map_is_forgotten() -> None:
    loads = DriveLoads()
    for _ in range(100):
        read(loads, DRIVES[0], 1.0)
    loads.decay(DRIVES[1:])
    assert not loads.loaded
    assert loads.expected_read_seconds(DRIVES[0]) == 0.0


def test_first_copy_is_preferred_unless_it_is_slower() -> None:
    loads = DriveLoads()
    busy_minute(loads, 0.004)
    assert {choose_copy_to_read(ORDER[:3], (), loads) for _ in range(10)} == {0}


def test_copies_are_spread_when_the_first_is_busy() -> None:
    loads = DriveLoads()
    busy_minute(loads, 0.004)
    for _ in range(6):
        loads.record_read_start(DRIVES[0], SIZE)
    counts = Counter(choose_copy_to_read(ORDER[:3], (), loads) for _ in range(10))
    assert counts == {1: 5, 2: 5}


def test_choose_copy_skips_unhealthy_and_loaded_drives() -> None:
    loads = DriveLoads()
    busy_minute(loads, 0.002)
    for _ in range(40):
        read(loads, DRIVES[0], 0.5)
    assert choose_copy_to_read(ORDER[:1], (), loads) is None
    assert choose_copy_to_read(ORDER[:3], {Slot(1)}, loads) == 2


@given(st.lists(st.tuples(st.sampled_from(DRIVES), st.floats(0, 5)), max_size=200))
def test_finished_reads_leave_nothing_in_flight(
    reads: list[tuple[DriveId, float]],
) -> None:
    loads = DriveLoads()
    for drive, _ in reads:
        loads.record_read_start(drive, SIZE)
    for drive, seconds in reads:
        loads.record_read_end(drive, SIZE, seconds)
    for _ in range(200):
        loads.decay(DRIVES)
    assert not loads.loaded
    assert all(loads.expected_read_seconds(drive) < 1e-6 for drive in DRIVES)
