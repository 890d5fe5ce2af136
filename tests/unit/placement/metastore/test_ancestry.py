"""A drive's lineage reveals lost commits, and nothing else."""

from hypothesis import given
from hypothesis import strategies as st

from placement.metastore.ancestry import (
    REMEMBERED_NODE_STARTS_MAX,
    DriveLineage,
    add_rollback_stamp,
    find_divergence_ms,
    history_has_commit,
    is_rolled_back,
)

RUNS = st.lists(st.integers(1, 3), max_size=3 * REMEMBERED_NODE_STARTS_MAX)
"""The number of stamps in each run."""


def advance(lineage, name, runs, as_of_ms):
    for number, stamps in enumerate(runs):
        for _ in range(stamps):
            lineage = add_rollback_stamp(lineage, lineage, b"%s%d" % (name, number), 1, as_of_ms)
    return lineage


def test_an_unlisted_run_is_trusted_only_up_to_the_given_position():
    assert history_has_commit({"a": 5}, "a", 5)
    assert not history_has_commit({"a": 5}, "a", 6, trusted_until=9)
    assert not history_has_commit({"a": 5}, "b", 1)
    assert history_has_commit({"a": 5}, "b", 1, trusted_until=1)
    assert not history_has_commit({"a": 5}, "b", 2, trusted_until=1)


@given(RUNS, RUNS.filter(bool), RUNS)
def test_a_fork_is_found_however_far_either_side_has_advanced(before, lost, other):
    shared = advance((), b"shared", before, 10)
    on_drive, recorded = advance(shared, b"lost", lost, 20), advance(shared, b"other", other, 30)
    assert is_rolled_back(recorded, on_drive, 1)
    is_remembered = before and max(len(lost), len(other)) < REMEMBERED_NODE_STARTS_MAX
    assert find_divergence_ms(recorded, on_drive) == (10 if is_remembered else 0)
    assert not is_rolled_back(add_rollback_stamp(recorded, on_drive, b"next", 2, 40), on_drive, 2)


@given(st.lists(st.integers(0, 2 * REMEMBERED_NODE_STARTS_MAX), max_size=20))
def test_crashes_before_a_stamp_reaches_the_drive_raise_no_alarm(crash_loops):
    recorded: DriveLineage = ()
    on_drive: DriveLineage = ()
    for loop, crashes in enumerate(crash_loops):
        for crash in range(crashes + 1):
            recorded = add_rollback_stamp(recorded, on_drive, bytes([loop, crash]), 1, 0)
            assert not is_rolled_back(recorded, on_drive, 1)
            assert len(recorded) <= REMEMBERED_NODE_STARTS_MAX
        on_drive = recorded


def test_a_restored_drive_is_no_fork():
    snapshot = advance((), b"before", [2], 0)
    assert not is_rolled_back(advance(snapshot, b"after", [3, 3], 0), snapshot, 1)
