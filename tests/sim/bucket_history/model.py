"""The past states of a bucket, taken from the metadata store after every transaction.

The states come from the objects' records, not from the bucket's history. Only the time of a change
comes from its record, because the writer's clock decides it.
"""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry, etag_text
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import (
    BucketSnapshotRecord,
    Change,
    ChangeKind,
    PendingChanges,
)
from gateway.metadata.history_format.instants import Instant
from gateway.metadata.history_format.rewind_records import (
    DONE,
    RewindRecord,
    ended_rewind_key,
    running_rewind_key,
)
from gateway.metadata.records import ObjectRecord, decode
from placement.metastore.interface import DeleteRange, KeyValue, Put, Txn, prefix_end
from tests.sim.etcd import writes_of
from tests.sim.model import KeyOperation

if TYPE_CHECKING:
    from tests.sim.world import World

State = dict[str, str]
"""The ETag of each object, by key."""


class PastObject(NamedTuple):
    """The ETag that a key had from an instant on, or None if it had no object."""

    instant: Instant
    etag: str | None


@dataclass
class RunningRewind:
    """A rewind, the state that it must restore, and the keys that clients have written since."""

    record: RewindRecord
    wanted: State
    written: set[str] = field(default_factory=set)


class BucketModel:
    """Follows one bucket, which is empty at first, and checks what its transactions record."""

    def __init__(self, world: World, entry: BucketEntry, *, is_linearized: bool) -> None:
        """With `is_linearized`, the writes of rewinds are added to the clients' operations."""
        assert entry.record.history is not None
        self._world = world
        self._is_linearized = is_linearized
        self.name, self.bucket_id = entry.name, entry.bucket_id
        self._objects = keys.current_objects_prefix(entry.bucket_id)
        self._commit_ids: dict[str, bytes] = {}
        self.current: State = {}
        self._past: dict[str, list[PastObject]] = {}
        self.changes: list[Change] = []
        """The recorded changes, in the order of their commits."""
        self._generation = entry.record.history.generation
        self._generation_ends: list[tuple[int, int]] = []
        self.snapshots: dict[str, State] = {}
        """The state when each snapshot was committed. Deleted snapshots stay."""
        self.rewind: RunningRewind | None = None
        self.verified_by_rewinds = 0
        """The number of keys that finished rewinds were seen to restore."""

    def _report(self, problem: str) -> None:
        self._world.problems.append(f"history of {self.name}: {problem}")

    def _stored(self, key: bytes) -> KeyValue | None:
        return self._world.etcd.store._space.get(key)

    def count_keys(self, family: bytes) -> int:
        prefix = family + self.bucket_id
        return self._world.etcd.store._space.count(prefix, prefix_end(prefix))

    def state_at(self, time_us: int) -> State:
        """Return the state at a time, as far as the changes up to then have been committed."""
        ends = (generation for end_us, generation in self._generation_ends if end_us > time_us)
        instant = Instant(next(ends, self._generation), time_us)
        state = {}
        for key, past in self._past.items():
            earlier = [each.etag for each in past if each.instant <= instant]
            if earlier and earlier[-1] is not None:
                state[key] = earlier[-1]
        return state

    def observe(self, txn: Txn) -> None:
        """Follow a transaction that has just succeeded."""
        recorded: list[Change] = []
        changed: list[str] = []
        for write in writes_of(txn):
            if not isinstance(write, Put | DeleteRange) or write.key[2:10] != self.bucket_id:
                continue
            if write.key.startswith(self._objects):
                changed += self._follow_object(write.key)
            elif isinstance(write, Put) and self._stored(write.key) is not None:
                if write.key.startswith(keys.PENDING_CHANGES):
                    recorded += decode(PendingChanges, write.value).changes
                elif write.key.startswith(history_keys.snapshots_prefix(self.bucket_id)):
                    self._follow_snapshot(decode(BucketSnapshotRecord, write.value))
        self._check_recorded(changed, recorded)
        running = running_rewind_key(self.bucket_id)
        self._follow_rewind(changed, is_own=any(each.key == running for each in txn.compares))

    def _follow_object(self, record_key: bytes) -> list[str]:
        """Update an object, and return its key if it has changed. Re-encoding does not count."""
        key, found = keys.s3_key_of_record_key(record_key).decode(), self._stored(record_key)
        if found is None:
            self.current.pop(key, None)
            return [] if self._commit_ids.pop(key, None) is None else [key]
        record = decode(ObjectRecord, found.value)
        if self._commit_ids.get(key) == record.commit_id:
            return []
        self._commit_ids[key], self.current[key] = record.commit_id, etag_text(record)
        return [key]

    def _follow_snapshot(self, snapshot: BucketSnapshotRecord) -> None:
        self.snapshots[snapshot.name] = dict(self.current)
        self._generation_ends.append((snapshot.created_us, self._generation))
        self._generation = snapshot.generation

    def _check_recorded(self, changed: list[str], recorded: list[Change]) -> None:
        self.changes += recorded
        of_objects = {each.key.decode(): each for each in recorded if each.changes_current_object}
        if unrecorded := set(changed) - of_objects.keys():
            self._report(f"the change of {sorted(unrecorded)} was not recorded")
        for key, change in of_objects.items():
            etag = None if change.kind is ChangeKind.DELETE else change.etag
            if etag != self.current.get(key) or (
                key not in changed and not change.is_delete_marker
            ):
                self._report(f"{change} was recorded, but did not happen")
            past = self._past.setdefault(key, [])
            if past and change.instant <= past[-1].instant and self._is_retained(key, past[-1]):
                self._report(f"{change} is recorded as older than the change before it")
            if change.generation != self._generation:
                self._report(f"{change} is recorded as older than a snapshot that preceded it")
            past.append(PastObject(change.instant, etag))

    def _is_retained(self, key: str, past: PastObject) -> bool:
        """Return whether a change has not expired yet. Only then must later ones sort after it."""
        object_key = keys.current_object_key(self.bucket_id, key.encode())
        return self._stored(history_keys.past_object_key(object_key, past.instant)) is not None

    def _follow_rewind(self, changed: list[str], *, is_own: bool) -> None:
        running, rewind = self._stored(running_rewind_key(self.bucket_id)), self.rewind
        if rewind is None:
            if running is not None:
                record = decode(RewindRecord, running.value)
                scope = record.scope
                wanted = (
                    self.snapshots[scope.snapshot]
                    if scope.snapshot
                    else self.state_at(scope.time_us)
                )
                self.rewind = RunningRewind(record, wanted)
                self._world.log_event(f"rewind of {self.name} to {scope.snapshot or scope.time_us}")
            return
        if is_own:
            for key in changed:
                self._check_restore(rewind, key)
        else:
            rewind.written.update(changed)
        if running is None:
            self.rewind = None
            self._check_ended(rewind)

    def _check_restore(self, rewind: RunningRewind, key: str) -> None:
        etag, now = self.current.get(key), self._world.loop.time()
        if key in rewind.written:
            self._report(f"a rewind replaced {key}, which was written after the rewind began")
        if etag != rewind.wanted.get(key) or not key.encode().startswith(
            rewind.record.scope.prefix
        ):
            self._report(f"a rewind set {key} to {etag}, not {rewind.wanted.get(key)}")
        if self._is_linearized and key in self._world.keys:
            kind = "delete" if etag is None else "write"
            self._world.history.operations.append(
                KeyOperation(key, kind, now, etag, now + 1e-9, label="rewind")
            )

    def _check_ended(self, rewind: RunningRewind) -> None:
        ended = self._stored(ended_rewind_key(self.bucket_id, rewind.record.created_us))
        assert ended is not None
        record = decode(RewindRecord, ended.value)
        self._world.log_event(f"rewind of {self.name} {record.state} {record.error}")
        if record.state != DONE:
            if not record.scope.snapshot:  # a snapshot may have been deleted since
                self._report(f"a rewind failed: {record.error}")
            return
        for key in sorted((self.current.keys() | rewind.wanted.keys()) - rewind.written):
            if key.encode().startswith(record.scope.prefix):
                self.verified_by_rewinds += 1
                if self.current.get(key) != rewind.wanted.get(key):
                    self._report(
                        f"after a rewind, {key} is {self.current.get(key)},"
                        f" not {rewind.wanted.get(key)}"
                    )
