"""The recent revisions of a metastore, and the watches that follow them.

They are kept in memory and bounded by count and size. Evicted revisions count as compacted.
"""

import asyncio
from bisect import bisect_left, insort
from collections import deque
from collections.abc import AsyncIterator, Iterable
from typing import NamedTuple

from placement.errors import MetastoreUnavailable, RevisionCompacted
from placement.metastore.interface import Event, KeyValue, WatchBatch

CHANGES_MAX = 100_000
SIZE_BYTES_MAX = 32 << 20
WATCHES_MAX = 32_768
RANGES_MAX = 4096
"""The most different key ranges that are watched. Every commit visits each of them."""
RESERVED_WATCHES = 1024
"""The room beyond both limits for ranges that span several kinds of keys.

Only background jobs watch those, for example to copy the metadata to the drives.
"""
_BATCH_EVENTS_MAX = 1000
_BATCH_SIZE_BYTES_MAX = 4 << 20
_CHANGE_OVERHEAD_BYTES = 300
_INSERTED_KEYS_MAX = 200
_PAST_READERS_MAX = 4


class KeyChangeStates(NamedTuple):
    """A key's state before and after one operation. None means that the key is absent."""

    key: bytes
    before: KeyValue | None
    after: KeyValue | None


class _Entry(NamedTuple):
    revision: int
    changes: tuple[KeyChangeStates, ...]
    size_bytes: int


class PastKeys:
    """The state at `revision` of the keys that changed between then and `present`."""

    def __init__(self, revision: int) -> None:
        self.revision = self.present = revision
        self.states: dict[bytes, KeyValue | None] = {}
        self._existing: list[bytes] = []
        """Those of the keys that existed at `revision`, in order."""

    def extend(self, later: dict[bytes, KeyValue | None], present: int) -> None:
        """Add the keys that changed up to the new `present`, given their states at the old one."""
        new = {key: kv for key, kv in later.items() if key not in self.states}
        self.states |= new
        self.present = present
        existing = [key for key, kv in new.items() if kv is not None]
        if len(existing) > _INSERTED_KEYS_MAX:
            self._existing = sorted(self._existing + existing)
        else:
            for key in existing:
                insort(self._existing, key)

    def first_from(self, start: bytes, count: int) -> list[KeyValue]:
        """Return the first `count` of these keys from `start` on that existed at `revision`."""
        at = bisect_left(self._existing, start)
        return [kv for key in self._existing[at : at + count] if (kv := self.states[key])]


class RecentRevisions:
    """Stores the changes of each recent revision. `floor` is the oldest readable revision."""

    def __init__(
        self, floor: int, *, changes_max: int = CHANGES_MAX, size_bytes_max: int = SIZE_BYTES_MAX
    ) -> None:
        self.floor = floor
        self._entries: deque[_Entry] = deque()
        self._changes = 0
        self._size_bytes = 0
        self._changes_max = changes_max
        self._size_bytes_max = size_bytes_max
        self._past: dict[int, PastKeys] = {}

    def append(self, revision: int, changes: Iterable[KeyChangeStates]) -> None:
        """Record a revision's changes, evicting the oldest revisions to stay within limits."""
        recorded = tuple(changes)
        size = 0
        for key, before, after in recorded:
            size += _CHANGE_OVERHEAD_BYTES + len(key)
            size += len(before.value) if before is not None else 0
            size += len(after.value) if after is not None else 0
        self._entries.append(_Entry(revision, recorded, size))
        self._changes += len(recorded)
        self._size_bytes += size
        while self._changes > self._changes_max or self._size_bytes > self._size_bytes_max:
            self._evict_oldest()

    def compact(self, revision: int) -> None:
        """Discard the changes that are needed only to read revisions below `revision`."""
        while self._entries and self._entries[0].revision <= revision:
            self._evict_oldest()
        self.floor = max(self.floor, revision)

    def drop_after(self, revision: int) -> None:
        """Discard the revisions after `revision`, whose commit failed."""
        while self._entries and self._entries[-1].revision > revision:
            entry = self._entries.pop()
            self._changes -= len(entry.changes)
            self._size_bytes -= entry.size_bytes
        self.floor = min(self.floor, revision)
        self._past.clear()

    def undo(self, revision: int, present: int) -> dict[bytes, KeyValue | None]:
        """Return the state at `revision` of every key that changed between then and `present`.
        Raise RevisionCompacted if `revision` is too old."""
        if revision < self.floor:
            raise RevisionCompacted(self.floor)
        past: dict[bytes, KeyValue | None] = {}
        for entry in reversed(self._entries):
            if entry.revision <= revision:
                break
            if entry.revision <= present:
                for change in reversed(entry.changes):
                    past[change.key] = change.before
        return past

    def past_keys(self, revision: int, present: int) -> PastKeys:
        """Return what `undo` does, but reuse recent results for further reads at their revisions."""
        if revision < self.floor:
            raise RevisionCompacted(self.floor)
        past = self._past.pop(revision, None)
        if past is None or past.present > present:
            past = PastKeys(revision)
        if len(self._past) >= _PAST_READERS_MAX:
            del self._past[next(iter(self._past))]
        self._past[revision] = past
        past.extend(self.undo(past.present, present), present)
        return past

    def since(self, revision: int, present: int) -> list[tuple[int, tuple[KeyChangeStates, ...]]]:
        """Return the changes of each revision from `revision` to `present`, oldest first. Raise
        RevisionCompacted if `revision` is too old.
        """
        if revision <= self.floor:
            raise RevisionCompacted(self.floor)
        revisions: list[tuple[int, tuple[KeyChangeStates, ...]]] = []
        for entry in reversed(self._entries):
            if entry.revision < revision:
                break
            if entry.revision <= present:
                revisions.append((entry.revision, entry.changes))
        revisions.reverse()
        return revisions

    def _evict_oldest(self) -> None:
        entry = self._entries.popleft()
        self.floor = entry.revision
        if self._past and (oldest := min(self._past)) < self.floor:
            del self._past[oldest]
        self._changes -= len(entry.changes)
        self._size_bytes -= entry.size_bytes


class _Watch:
    """The state of one watch.

    `position` is the next revision to deliver. It is brought up to date when the watch is woken.
    """

    __slots__ = ("key", "pending", "position", "previous", "range_end", "waiter")

    def __init__(
        self, key: bytes, range_end: bytes | None, position: int, *, previous: bool
    ) -> None:
        self.key = key
        self.range_end = key + b"\x00" if range_end is None else range_end
        self.position = position
        self.previous = previous
        self.pending = False
        self.waiter: asyncio.Future[None] | None = None

    def covers(self, key: bytes) -> bool:
        return self.key <= key and (key < self.range_end or self.range_end == b"\x00")

    def wake(self, position: int) -> None:
        """Wake the watch. If it was waiting, it has no changes before `position`."""
        if not self.pending:
            self.position = max(self.position, position)
        self.pending = True
        if self.waiter is not None and not self.waiter.done():
            self.waiter.set_result(None)


class WatchDispatcher:
    """Delivers changes from a `RecentRevisions` to the active watches.

    Watches have no buffer of their own, so one that falls too far behind gets RevisionCompacted.
    """

    def __init__(self, recent: RecentRevisions, revision: int) -> None:
        self.revision = revision
        """The newest durable revision. Later revisions are not delivered yet."""
        self._recent = recent
        self._watches: dict[tuple[bytes, bytes], dict[_Watch, None]] = {}
        """The watches by their key range."""
        self._count = 0
        self._error: MetastoreUnavailable | None = None

    def advance(self, revision: int) -> None:
        """Mark revisions up to `revision` as durable and wake the watches that they affect."""
        if not self._watches or revision == self.revision:
            self.revision = revision
            return
        keys = [
            change.key
            for _, changes in self._recent.since(
                max(self.revision, self._recent.floor) + 1, revision
            )
            for change in changes
        ]
        keys.sort()
        # If some of the new revisions were already evicted, wake every watch so that it detects the
        # gap.
        is_lost = self._recent.floor > self.revision
        first, self.revision = self.revision + 1, revision
        for (start, end), watches in self._watches.items():
            # Only the first key at or after the range's start needs checking.
            at = bisect_left(keys, start)
            if is_lost or (at < len(keys) and (keys[at] < end or end == b"\x00")):
                for watch in watches:
                    watch.wake(first)

    def fail(self, error: MetastoreUnavailable) -> None:
        self._error = error
        for watches in self._watches.values():
            for watch in watches:
                watch.wake(self.revision + 1)

    async def watch(
        self,
        key: bytes,
        range_end: bytes | None,
        start_revision: int,
        *,
        previous: bool = False,
    ) -> AsyncIterator[WatchBatch]:
        """Yield a range's changes in batches. The first batch is immediate and may be empty."""
        watch = _Watch(key, range_end, start_revision or self.revision + 1, previous=previous)
        if watch.position <= self._recent.floor:
            raise RevisionCompacted(self._recent.floor)
        watch.pending = True
        self._register(watch)
        first = True
        try:
            while True:
                while watch.pending:
                    if self._error is not None:
                        raise self._error
                    batch = self._next_batch(watch)
                    if batch.events or first:
                        first = False
                        yield batch
                watch.waiter = asyncio.get_running_loop().create_future()
                await watch.waiter
        finally:
            self._unregister(watch)

    def _register(self, watch: _Watch) -> None:
        span = watch.key, watch.range_end
        is_wide = watch.range_end == b"\x00" or watch.key[:1] != watch.range_end[:1]
        reserve = RESERVED_WATCHES if is_wide else 0
        is_range_allowed = span in self._watches or len(self._watches) < RANGES_MAX + reserve
        if self._count >= WATCHES_MAX + reserve or not is_range_allowed:
            raise MetastoreUnavailable("too many watches")
        self._watches.setdefault(span, {})[watch] = None
        self._count += 1

    def _unregister(self, watch: _Watch) -> None:
        span = watch.key, watch.range_end
        del self._watches[span][watch]
        if not self._watches[span]:
            del self._watches[span]
        self._count -= 1

    def _next_batch(self, watch: _Watch) -> WatchBatch:
        events: list[Event] = []
        size = 0
        covers = watch.covers
        watch.pending = False
        if watch.position <= self.revision:
            for revision, changes in self._recent.since(watch.position, self.revision):
                for change in changes:
                    if covers(change.key):
                        events.append(event_of(change, revision, previous=watch.previous))
                        size += len(change.key) + len(events[-1].kv.value)
                        if events[-1].previous is not None:
                            size += len(events[-1].previous.value)
                if len(events) >= _BATCH_EVENTS_MAX or size >= _BATCH_SIZE_BYTES_MAX:
                    watch.pending = True
                    watch.position = revision + 1
                    return WatchBatch(revision, tuple(events))
            watch.position = self.revision + 1
        return WatchBatch(watch.position - 1, tuple(events))


def event_of(change: KeyChangeStates, revision: int, *, previous: bool = False) -> Event:
    before = change.before if previous else None
    if change.after is not None:
        return Event(change.after, deleted=False, previous=before)
    return Event(KeyValue(change.key, b"", 0, revision, 0), deleted=True, previous=before)
