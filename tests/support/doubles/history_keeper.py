"""A bucket with history in an in-memory metastore, and the keeper's job for it."""

from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import Change, HistoryHead, decode_head
from gateway.metadata.history_format.instants import PointInTime
from gateway.metadata.store import Metadata
from ops.keeper.bucket_history.job import BucketHistoryJob
from ops.keeper.bucket_history.sequencer import PARTIAL_PAGE_WAIT_SECONDS
from ops.store.metadata_room import MetadataRoom
from placement.metastore.interface import KeyValue, Range
from tests.support.doubles import versioned_bucket
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.metadata_doubles import SEALING_KEY, Rig
from tests.support.doubles.versioned_bucket import past_object

KEEP_SECONDS = 600
HISTORY_FAMILIES = (
    *keys.HISTORY_RECORD_PREFIXES,
    keys.PAST_SETTINGS,
    keys.PENDING_CHANGES,
    keys.CHANGE_PAGES,
    keys.HISTORY_HEADS,
    keys.BUCKET_SNAPSHOTS,
    keys.GENERATION_ENDS,
)


def _skewed_clock(base: FakeClock, skew_seconds: float) -> FakeClock:
    """Return a clock whose time of day is `skew_seconds` ahead of another one's."""
    skew_ns = int(skew_seconds * 1e9)
    return FakeClock(0.0, on_sleep="yield", wall_ns=lambda: base.now_ns() + skew_ns, base=base)


class HistoryRig(Rig):
    """A rig whose bucket keeps its history for `KEEP_SECONDS`."""

    entry: BucketEntry

    def __init__(self, seed: int = 0) -> None:
        super().__init__(seed)
        self.may_delete = True
        self.room: MetadataRoom | None = None
        self.history = self.metadata.bucket_history
        self.job = self.new_job()

    def new_job(self, skew_seconds: float = 0.0) -> BucketHistoryJob:
        async def may_delete() -> bool:
            return self.may_delete

        return BucketHistoryJob(
            self.metadata, _skewed_clock(self.clock, skew_seconds), may_delete, self.measure_room
        )

    async def measure_room(self) -> MetadataRoom | None:
        return self.room

    def skewed_gateway(self, skew_seconds: float) -> Metadata:
        clock = _skewed_clock(self.clock, skew_seconds)
        return Metadata(
            self.faulty, clock=clock, randomness=self.randomness, sealing_key=SEALING_KEY
        )

    async def start(self, versioning: str = "") -> None:
        await versioned_bucket.ready(self, versioning)
        self.entry = await self.history.set_retention("bucket", KEEP_SECONDS)

    def advance(self, seconds: float) -> None:
        self.clock.wall_ms += int(seconds * 1000)
        self.clock.seconds += seconds

    async def settle(self, seconds: float = 0.0) -> None:
        """Let the job number everything, let `seconds` pass, and let it do what is due then."""
        for pause in (
            0.0,
            PARTIAL_PAGE_WAIT_SECONDS,
            PARTIAL_PAGE_WAIT_SECONDS,
            seconds,
            PARTIAL_PAGE_WAIT_SECONDS,
            PARTIAL_PAGE_WAIT_SECONDS,
        ):
            self.advance(pause)
            for _ in range(1000):
                if not await self.job.work():
                    break
            else:
                raise AssertionError("the job never rests")

    async def stored(self, *families: bytes) -> list[KeyValue]:
        found = await self.memory.range(Range(b"\x00", b"\xff"))
        return [kv for kv in found.kvs if kv.key.startswith(families or b"")]

    async def head(self) -> HistoryHead:
        (found,) = await self.memory.get_many([history_keys.head_key(self.entry.bucket_id)])
        return decode_head(found)

    async def feed(self, number: int = 0) -> list[Change]:
        changes: list[Change] = []
        while True:
            batch = await self.metadata.bucket_changes.after(self.entry, number, 1000)
            changes += batch.changes
            number = batch.next_number
            if not batch.more:
                return changes

    async def now(self) -> PointInTime:
        return await self.history.at_time(self.entry, self.clock.now_ns() // 1000)

    async def snapshot(self, name: str) -> PointInTime:
        await self.history.create_snapshot("bucket", name)
        return await self.history.at_snapshot(self.entry, name)

    async def group_at(self, point: PointInTime, key: str = "k") -> bytes | None:
        """Return the blob group of the object that a key had at a point."""
        found = await past_object(self.history, self.entry, point, key)
        return None if found is None else found.record.group
