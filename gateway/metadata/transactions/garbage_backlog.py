"""Slows and then rejects writes that add garbage while too much is uncollected.

The keeper publishes the number of garbage entries and the revision up to which it counted. Each
process adds the entries that it has queued since or is about to queue, so it stops even when no
keeper runs. It cannot see what other processes have queued since, but the keeper publishes again
before that grows large (`ops.keeper.gc.garbage_counts`).
"""

from collections import deque

from gateway.domain.storage import garbage_backlog
from gateway.metadata import keys
from gateway.metadata.errors import GarbageBacklogged
from gateway.metadata.limit_records import GarbageCountRecord
from placement.metastore.interface import Operation, Put, Txn
from placement.runtime.clock import Clock

UNCOUNTED_TRANSACTIONS_MAX = 4096
"""Maximum number of transactions tracked individually until the keeper counts their garbage.

Older ones are merged, which only keeps them in the backlog estimate for longer.
"""


def count_garbage_entries(operations: tuple[Operation, ...]) -> int:
    """Count the garbage entries that the operations queue, not including tombstones."""
    queued = 0
    for operation in operations:
        if isinstance(operation, Put):
            key = operation.key
            queued += key.startswith(keys.GARBAGE) and not key.startswith(keys.TOMBSTONES)
        elif isinstance(operation, Txn):
            queued += count_garbage_entries(operation.success)
    return queued


class GarbageBacklog:
    """One process's estimate of uncollected garbage, used to slow or reject its commits.

    `slowed` and `rejected` count those commits.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._published = GarbageCountRecord(entries=0, revision=0)
        self._unpublished: deque[tuple[int, int]] = deque()
        self._own = 0
        self._in_flight = 0
        self.slowed = 0
        self.rejected = 0

    @property
    def waiting(self) -> int:
        """The estimated number of uncollected garbage entries."""
        return self._published.entries + self._own + self._in_flight

    def publish(self, count: GarbageCountRecord) -> None:
        """Adopt the keeper's new garbage count, and stop counting local entries it covers."""
        self._published = count
        while self._unpublished and self._unpublished[0][0] <= count.revision:
            self._own -= self._unpublished.popleft()[1]

    def copy_from_published_count(self) -> GarbageBacklog:
        """Return a separate backlog estimate that starts from the keeper's last garbage count."""
        backlog = GarbageBacklog(self._clock)
        backlog.publish(self._published)
        return backlog

    async def begin(self, entries: int) -> None:
        """Delay a commit that queues `entries` garbage entries, as far as the backlog requires.

        Call `end` afterwards. Raises GarbageBacklogged if the backlog is full.
        """
        delay = garbage_backlog.commit_delay_seconds(
            self.waiting + entries,
            garbage_backlog.ENTRIES_BEFORE_SLOWDOWN,
            garbage_backlog.ENTRIES_MAX,
        )
        if delay is None:
            self.rejected += 1
            raise GarbageBacklogged(
                f"garbage collection is too far behind ({self.waiting} entries are waiting);"
                " try again later"
            )
        self._in_flight += entries
        if not delay:
            return
        self.slowed += 1
        try:
            await self._clock.sleep(delay)
        except BaseException:
            self._in_flight -= entries
            raise

    def end(self, entries: int, revision: int) -> None:
        """Record that a commit admitted by `begin` ended. `revision` is 0 unless it succeeded."""
        self._in_flight -= entries
        if revision <= self._published.revision:
            return
        self._own += entries
        self._unpublished.append((revision, entries))
        if len(self._unpublished) > UNCOUNTED_TRANSACTIONS_MAX:
            _, oldest = self._unpublished.popleft()
            later, next_one = self._unpublished.popleft()
            self._unpublished.appendleft((later, oldest + next_one))
