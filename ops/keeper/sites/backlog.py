"""Tracks a standby's unfinished work, and derives how far it is complete. Pure.

Work is added in numbered rounds, and each round ends with a checkpoint. A checkpoint is reached
when no work of its round or an earlier one is left, so a slow key delays no other key.
"""

from collections.abc import Iterator
from enum import Enum, auto
from typing import Final

import msgspec

from gateway.metadata import keys
from gateway.metadata.sites.followed import OBJECT_FAMILIES
from gateway.metadata.sites.records import Checkpoint

RETRY_SECONDS_MAX = 30.0
ATTEMPTS_BEFORE_REPORT: Final = 3
"""After this many failures, work is reported as failed."""


class Stage(Enum):
    COPY = auto()
    DELETE = auto()


class Work(msgspec.Struct, eq=False):
    """The records of one object, or one other record, that may differ between the sites.

    `is_repair` means that no change explains the difference. `lost_groups` have unreadable data.
    """

    key: bytes
    round: int
    record_keys: set[bytes] = set()
    is_repair: bool = False
    lost_groups: set[bytes] = set()
    stage: Stage = Stage.COPY
    is_running: bool = False
    failures: int = 0
    error: str = ""
    retry_at: float = 0.0
    following: Work | None = None
    """The changes that arrived while this work was running."""

    @property
    def is_object(self) -> bool:
        return self.key.startswith(keys.OBJECTS)

    @property
    def has_failed(self) -> bool:
        return self.failures >= ATTEMPTS_BEFORE_REPORT


def work_key(record_key: bytes) -> bytes:
    is_version = record_key.startswith(OBJECT_FAMILIES)
    return keys.current_key_of_version(record_key) if is_version else record_key


class Backlog:
    """The unfinished work by key, and the checkpoints that wait for it.

    Failed copies hold back deletions only while at most `held_records_max` records wait.
    """

    def __init__(self, reached: Checkpoint, held_records_max: int = 0) -> None:
        self._held_records_max = held_records_max
        self.work: dict[bytes, Work] = {}
        self.reached = reached
        self._round = 0
        self._checkpoints: dict[int, Checkpoint] = {}

    def __iter__(self) -> Iterator[Work]:
        for work in self.work.values():
            yield work
            if work.following is not None:
                yield work.following

    def count_records(self) -> int:
        return sum(len(work.record_keys) for work in self)

    def add(self, record_key: bytes) -> Work:
        key = work_key(record_key)
        work = self.work.setdefault(key, Work(key, self._round))
        if work.is_running or work.stage is Stage.DELETE:
            work.following = work.following or Work(key, self._round)
            work = work.following
        work.record_keys.add(record_key)
        work.retry_at = 0.0
        return work

    def end_round(self, checkpoint: Checkpoint) -> None:
        self._checkpoints[self._round] = checkpoint
        self._round += 1

    def start_due(self, now: float) -> list[Work]:
        """Mark the work that may run now as running, and return it.

        A deletion waits for the copies of its own and earlier rounds. Otherwise the loss of the
        primary could leave neither the old nor the new name of a renamed object.
        """
        may_hold = self.count_records() <= self._held_records_max
        copying = [
            work.round
            for work in self
            if work.stage is Stage.COPY and (may_hold or not work.has_failed)
        ]
        first_copy = min(copying, default=self._round + 1)
        due = [
            work
            for work in self.work.values()
            if not work.is_running
            and work.retry_at <= now
            and (work.stage is Stage.COPY or work.round < first_copy)
        ]
        for work in due:
            work.is_running = True
        return due

    def finish(self, work: Work) -> None:
        del self.work[work.key]
        if work.following is not None:
            self.work[work.key] = work.following

    def postpone_deletions(self, work: Work) -> None:
        work.stage, work.is_running, work.failures = Stage.DELETE, False, 0

    def fail(self, work: Work, error: str, now: float) -> None:
        self._requeue(work, now + min(0.25 * 2 ** min(work.failures, 16), RETRY_SECONDS_MAX))
        work.error = error
        work.failures += 1

    def repeat(self, work: Work, at: float) -> None:
        """Run finished work again at a time, or at once if its key has changed."""
        self._requeue(work, 0.0 if work.following else at)
        work.stage, work.failures = Stage.COPY, 0

    def _requeue(self, work: Work, at: float) -> None:
        work.retry_at, work.is_running = at, False
        if (later := work.following) is not None:
            work.record_keys |= later.record_keys
            work.lost_groups |= later.lost_groups
            work.is_repair |= later.is_repair
            work.following, work.stage = None, Stage.COPY

    def advance(self) -> Checkpoint:
        """Return the last checkpoint that is reached, and forget those that never will be the last."""
        rounds = {work.round for work in self} | {self._round}
        self._checkpoints = {n: each for n, each in self._checkpoints.items() if n + 1 in rounds}
        self.reached = self._checkpoints.get(min(rounds) - 1, self.reached)
        return self.reached


class DelayedTime:
    """Releases a time once a position has passed the revision that belongs to it.

    It waits for one time at once, so it advances even if the position is always behind.
    """

    def __init__(self, time_ms: int) -> None:
        self.time_ms = time_ms
        self._awaited: tuple[int, int] | None = None

    def update(self, position: int, revision: int, time_ms: int) -> int:
        """Offer a time that holds from `revision` on, and return the last released one."""
        if position >= revision:
            self.time_ms, self._awaited = time_ms, None
        elif self._awaited is None:
            self._awaited = revision, time_ms
        elif position >= self._awaited[0]:
            self.time_ms, self._awaited = self._awaited[1], (revision, time_ms)
        return self.time_ms
