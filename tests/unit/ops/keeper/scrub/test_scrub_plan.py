"""The scrub's schedule and stored state."""

import pytest

from gateway.metadata.records import decode, encode
from ops.keeper.scrub import scrub_plan as plan
from placement.ids import DriveId
from storage_node.scrub_step import ScrubPosition, ScrubResult

DAY_MS = 24 * 60 * 60 * 1000
PASS = plan.PASS_SECONDS
A = DriveId(b"a" * 16)


@pytest.mark.parametrize(("days", "due"), [(0, 0), (3.5, 0.25), (14, 1), (400, 1), (-3, 0)])
def test_pass_falls_due_evenly(days: float, due: float) -> None:
    current = plan.passes_for_drives({}, [A], 1_000 * DAY_MS)[A]
    assert plan.due_fraction(current, int((1_000 + days) * DAY_MS), PASS) == due


def test_pass_with_a_start_time_in_the_future_starts_now() -> None:
    passes = plan.passes_for_drives({}, [A], 9_000 * DAY_MS)
    current = plan.passes_for_drives(passes, [A], 1_000 * DAY_MS)[A]
    assert plan.due_fraction(current, 1_007 * DAY_MS, PASS) == 0.5


def test_age_grows_while_a_drive_is_behind_and_falls_as_it_catches_up() -> None:
    def step(current: plan.DrivePass, done: float, day: int) -> plan.DrivePass:
        return plan.progress_after_step(
            current, ScrubResult(ScrubPosition(), done), 1, day * DAY_MS, PASS
        )

    def age_days(current: plan.DrivePass, day: int) -> float:
        return plan.oldest_age_seconds([current], day * DAY_MS) * 1000 / DAY_MS

    first = step(plan.passes_for_drives({}, [A], 0)[A], 0.5, 7)
    assert age_days(first, 7) == 7
    second = step(step(first, 1, 14), 0.25, 18)
    assert age_days(second, 18) == 14.5
    assert age_days(second, 25) == 21.5
    assert age_days(step(second, 0.75, 25), 25) == 14.5


def test_position_of_the_first_release_is_still_read() -> None:
    golden = bytes.fromhex("0199030504020102c41061616161616161616161616161616161c40178920900")
    converted = plan.pass_from_shared_position(decode(plan.LegacyScrubRecord, golden), PASS)
    assert converted == plan.DrivePass(
        number=3,
        began_ms=5,
        previous_began_ms=2,
        done=0.25,
        position=ScrubPosition(after=b"\x40\x00\x00\x00"),
    )


def test_stored_passes_keep_their_format() -> None:
    position = ScrubPosition(1, 2, ((3, 4),), True, b"x", b"y", 5)
    one = plan.DrivePass(
        number=3, began_ms=9, previous_began_ms=7, previous_length_ms=2, done=0.5, position=position
    )
    golden = bytes.fromhex(
        "019181c410" + A.hex() + "9603090702cb3fe0000000000000" + "97010291920304c3c40178c4017905"
    )
    assert encode(plan.ScrubRecord(drives={A: one})) == golden
    assert decode(plan.ScrubRecord, golden).drives == {A: one}
