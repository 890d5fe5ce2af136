"""The rules by which a standby orders its work and reports its time."""

import random

import pytest

from gateway.metadata import keys
from gateway.metadata.sites.records import Checkpoint
from ops.keeper.sites.backlog import ATTEMPTS_BEFORE_REPORT, Backlog, DelayedTime, Stage, Work
from placement.ids import BucketId

KEYS = [keys.current_object_key(BucketId(b"bucket-1"), b"%d" % number) for number in range(5)]


@pytest.mark.parametrize("seed", range(20))
def test_a_checkpoint_is_reached_only_after_all_its_changes(seed: int) -> None:
    choice, backlog = random.Random(seed), Backlog(Checkpoint())
    uncopied: set[tuple[bytes, int]] = set()
    running: dict[Work, int] = {}
    for now in range(1, 300):
        for key in choice.sample(KEYS, choice.randrange(3) if now < 150 else 0):
            backlog.add(key)
            uncopied.add((key, now))
        backlog.end_round(Checkpoint(time_ms=now))
        running |= dict.fromkeys(backlog.start_due(now * 100), now)
        assert len({work.key for work in running}) == len(running)
        for work in [each for each in running if choice.random() < 0.5]:
            began, outcome = running.pop(work), choice.random()
            if outcome < 0.2:
                backlog.fail(work, "failed", now * 100)
            elif outcome < 0.4 and work.stage is Stage.COPY:
                backlog.postpone_deletions(work)
            else:
                backlog.finish(work)
                uncopied -= {(work.key, at) for at in range(began + 1)}
        assert backlog.advance().time_ms < min((at for _, at in uncopied), default=now + 1)
    assert backlog.advance().time_ms == now


def test_the_old_name_of_a_rename_stays_until_the_new_one_is_copied_or_reported() -> None:
    backlog = Backlog(Checkpoint())
    old, new = backlog.add(KEYS[0]), backlog.add(KEYS[1])
    backlog.end_round(Checkpoint())
    backlog.start_due(0)
    backlog.postpone_deletions(old)
    for attempt in range(ATTEMPTS_BEFORE_REPORT):
        assert old not in backlog.start_due(attempt * 100)
        backlog.fail(new, "full", attempt * 100)
    assert old in backlog.start_due(1000)


def test_the_time_of_a_lagging_standby_advances_but_is_never_early() -> None:
    delayed = DelayedTime(0)
    for position in range(100):
        assert position - 10 <= delayed.update(position, position + 10, position + 10) <= position


def test_a_deletion_waits_for_a_copy_that_is_queued_behind_its_keys_earlier_work() -> None:
    backlog, old, new = Backlog(Checkpoint()), b"o/bucket00old", b"o/bucket00new"
    earlier = backlog.add(new)
    backlog.end_round(Checkpoint())
    backlog.postpone_deletions(earlier)
    backlog.add(new)
    backlog.postpone_deletions(backlog.add(old))
    backlog.end_round(Checkpoint())
    assert backlog.start_due(0) == [earlier]
