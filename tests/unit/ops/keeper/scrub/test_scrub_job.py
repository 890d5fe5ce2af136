"""The scrub job, tested in virtual time on in-memory nodes."""

import asyncio
import hashlib
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence

import pytest

from gateway.metadata import keys
from gateway.metadata.records import BlobRef, ObjectRecord, encode
from ops.admin.status_details import scrub_text
from ops.config.environment import SCRUB_PASS_SECONDS
from ops.keeper.framework.job import Job
from ops.keeper.framework.runner import Keeper
from ops.keeper.job_status import ScrubStatus
from ops.keeper.scrub.scrub import Scrub, scrub_pass_seconds
from ops.keeper.scrub.scrub_plan import PASS_SECONDS, LegacyScrubRecord
from placement.cluster_map import ClusterMap, DriveState, MapDrive
from placement.codec import checksum_bytes, codec_for
from placement.errors import PeerUnavailable
from placement.hashing import Placement
from placement.ids import BlobId, DriveId, Epoch, Slot
from placement.metastore.interface import Put, Range, Txn
from placement.runtime.supervised_tasks import cancel_and_wait
from placement.schemes import Scheme
from storage_node.drive.shard_verification import make_range_reader
from storage_node.formats.segment_record import shard_key
from storage_node.formats.shard import (
    ShardEnvelope,
    decode_envelope,
    encode_envelope,
    is_shard_intact,
)
from storage_node.interface import NodeTooOld, PutShardRequest, ShardId
from storage_node.scrub_step import ScrubPosition, ScrubRequest, ScrubResult
from tests.sim.loop import Process, VirtualLoop
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.memory_node import MemoryNode

DRIVES = [DriveId(bytes([n * 40]) * 16) for n in range(1, 7)]
STRIPE = 4096


class VerifyingNode(MemoryNode):
    """A node that scrubs its shards in key order. `errors` and `step_seconds` are by drive."""

    def __init__(self, drives: Sequence[DriveId]) -> None:
        super().__init__(drives)
        self.errors: dict[DriveId, Exception] = {}
        self.step_seconds: dict[DriveId, float] = {}
        self.verified: Counter[ShardId] = Counter()
        self.reached: dict[DriveId, float] = {}

    async def scrub(self, drive: DriveId, request: ScrubRequest) -> ScrubResult:
        self._called("scrub")
        if drive in self.errors:
            raise self.errors[drive]
        await asyncio.sleep(self.step_seconds.get(drive, 0))
        self.reached[drive] = request.until
        result = ScrubResult(request.position, request.until)
        shards = {shard_key(shard.blob, shard.index): shard for shard in self.drives[drive].shards}
        for key, shard in sorted(shards.items()):
            if key <= request.position.after or key[0] / 256 >= request.until:
                continue
            body, envelope = self.drives[drive].shards[shard]
            self.verified[shard] += 1
            result.position = ScrubPosition(after=key)
            result.shards += 1
            result.size_bytes += len(body)
            if not is_shard_intact(decode_envelope(envelope), len(body), make_range_reader(body)):
                result.damaged.append(key)
            elif shard.index == 0:
                result.samples.append(envelope)
        return result


class Store:
    """Drives in memory, and a keeper that runs only the scrub."""

    def __init__(self, loop: VirtualLoop, drives: Sequence[DriveId]) -> None:
        self.clock = Process(1, "keeper", loop)
        self.metastore = MemoryMetastore(self.clock)
        self.node = VerifyingNode(drives)
        self.set_drives(drives)
        self._keepers: list[tuple[Scrub, asyncio.Task[None]]] = []

    def set_drives(self, drives: Sequence[DriveId], out: DriveId | None = None) -> None:
        states = {out: DriveState.OUT}
        entries = [
            MapDrive(Slot(n), d, "local", "host", "zone", state=states.get(d, DriveState.UP))
            for n, d in enumerate(drives)
        ]
        self._placement = Placement(ClusterMap(Epoch(1), tuple(entries), Scheme(4, 2)))

    def start_keeper(self) -> Scrub:
        nodes = {"local": self.node}
        self.scrub = Scrub(self.metastore, nodes, lambda: self._placement, self.clock, self.clock)
        scrub = self.scrub
        job = Job(
            "scrub", scrub.work, scrub.every_seconds, position=scrub.position, drop=scrub.close
        )
        keeper = Keeper([job], self.clock)
        self._keepers.append((self.scrub, asyncio.create_task(keeper.run())))
        return self.scrub

    async def stop_keepers(self) -> None:
        while self._keepers:
            scrub, task = self._keepers.pop()
            await cancel_and_wait(task)
            await scrub.close()

    @property
    def status(self) -> ScrubStatus:
        return self.scrub.status()

    async def store(self, number: int, *, encrypted: bool = False, etag: bytes = b"") -> BlobRef:
        chance = random.Random(number)
        k, size = (1, 4)[number % 2], (900, 4096, 9001, 60_000)[number % 4]
        ref = BlobRef(
            blob=chance.randbytes(16), k=k, m=2, stripe_size_bytes=STRIPE, size_bytes=size
        )
        data = chance.randbytes(size)
        bodies = [bytearray() for _ in range(k + 2)]
        for start in range(0, size, STRIPE):
            for index, piece in enumerate(codec_for(k, 2).encode(data[start : start + STRIPE])):
                bodies[index] += checksum_bytes(piece) + bytes(piece)
        record = ObjectRecord(
            owner="1", group=ref.blob, size_bytes=size, modified_ms=0, commit_id=b"", data=ref,
            etag=etag or hashlib.md5(data).digest(), encryption=b"e" if encrypted else b"",
        )  # fmt: skip
        for index, body in enumerate(bodies):
            envelope = encode_envelope(
                ShardEnvelope(ref.blob, ref.blob, index, k, 2, STRIPE, size, b"o/1", encode(record))
            )
            shard = ShardId(BlobId(ref.blob), index)
            put = PutShardRequest(
                DRIVES[(number + index) % 6], shard.blob, shard.index, envelope, 0, len(body)
            )
            await self.node.put([put], [bytes(body)])
        return ref

    def where(self, ref: BlobRef, index: int) -> tuple[DriveId, ShardId]:
        shard = ShardId(BlobId(ref.blob), index)
        return next(d for d in DRIVES if shard in self.node.drives[d].shards), shard

    def falsify(self, ref: BlobRef, index: int) -> None:
        """Change a shard's data and give it a matching checksum."""
        drive, shard = self.where(ref, index)
        body, envelope = self.node.drives[drive].shards[shard]
        size = len(body) - 8 if ref.size_bytes <= STRIPE else -(-STRIPE // ref.k)
        piece = bytes(size)
        changed = checksum_bytes(piece) + piece + body[8 + size :]
        self.node.drives[drive].shards[shard] = (changed, envelope)

    @property
    def shards(self) -> int:
        return sum(len(drive.shards) for drive in self.node.drives.values())

    @property
    def verified_counts(self) -> set[int]:
        """The distinct numbers of times that the stored shards were verified."""
        drives = self.node.drives.values()
        return {self.node.verified[shard] for drive in drives for shard in drive.shards}


@pytest.fixture(autouse=True)
def _quick_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(SCRUB_PASS_SECONDS, "100")


def run(
    scenario: Callable[[Store, list[BlobRef]], Awaitable[None]],
    drives: Sequence[DriveId] = DRIVES,
) -> None:
    """Run a scenario on forty blobs. Its keeper starts when the scenario first waits."""
    loop = VirtualLoop()

    async def main() -> None:
        store = Store(loop, drives)
        refs = [await store.store(number) for number in range(40)]
        store.start_keeper()
        try:
            await scenario(store, refs)
        finally:
            await store.stop_keepers()

    try:
        loop.run_until_complete(main())
    finally:
        loop.close()


def test_pass_is_spread_over_its_duration_and_resumed_by_another_keeper() -> None:
    async def scenario(store: Store, refs: list[BlobRef]) -> None:
        await asyncio.sleep(50)
        assert 0.3 < store.status.shards / store.shards < 0.7
        await store.stop_keepers()
        first = store.status
        store.start_keeper()
        await asyncio.sleep(54)
        assert min(store.verified_counts) == 1
        assert store.node.verified.total() < 1.1 * store.shards
        await asyncio.sleep(1)
        status = store.status
        assert first.shards + status.shards == store.node.verified.total()
        assert (status.damaged, status.different, status.skipped) == (0, 0, 0)

    run(scenario)


def test_status_reports_scrub_progress() -> None:
    async def scenario(store: Store, refs: list[BlobRef]) -> None:
        await asyncio.sleep(0.1)
        assert scrub_text(store.status) == (
            "Verified 0 shards and found no damage. Pass 1 is 0% done."
        )
        await asyncio.sleep(104.1)
        assert store.verified_counts == {1}
        assert scrub_text(store.status).startswith(
            f"Verified {store.shards:,} shards and found no damage. Pass 2 is 0% done. All data was"
        )
        assert (store.status.different, store.status.decoded) == (0, len(refs))
        drives = store.node.drives.values()
        assert store.status.bytes == sum(len(b) for d in drives for b, _ in d.shards.values())
        for _ in range(30):
            await asyncio.sleep(7)
            assert 100 <= store.status.oldest_age_seconds < 110

    run(scenario)


def test_damaged_shards_are_counted() -> None:
    async def scenario(store: Store, refs: list[BlobRef]) -> None:
        for number, index in ((3, 4), (2, 0), (11, 5)):
            drive, shard = store.where(refs[number], index)
            store.node.drives[drive].flip(shard, 100)
        await asyncio.sleep(104)
        assert store.status.damaged == 3
        assert store.status.different == 0  # a damaged shard does not prove that the blob is wrong

    run(scenario)


@pytest.mark.parametrize(("number", "encrypted"), [(41, False), (40, False), (41, True)])
def test_blob_with_intact_shards_that_decodes_incorrectly_is_counted(
    number: int, encrypted: bool
) -> None:
    async def scenario(store: Store, _: list[BlobRef]) -> None:
        store.falsify(await store.store(number, encrypted=encrypted), 0)
        for _round in range(30):  # until the chosen shards include the false one
            await asyncio.sleep(100)
            if store.status.different:
                break
        assert (store.status.different, store.status.damaged) == (1, 0)

    run(scenario)


def test_encrypted_data_is_not_compared_with_the_plaintext_etag() -> None:
    async def scenario(store: Store, refs: list[BlobRef]) -> None:
        await store.store(41, encrypted=True, etag=bytes(16))
        await asyncio.sleep(104.2)
        assert (store.status.different, store.status.decoded) == (0, len(refs) + 1)

    run(scenario)


def test_two_keepers_that_both_scrub_miss_nothing() -> None:
    async def scenario(store: Store, _: list[BlobRef]) -> None:
        await asyncio.sleep(30)
        store.start_keeper()
        await asyncio.sleep(100)
        assert min(store.verified_counts) >= 1
        assert store.status.number == 2

    run(scenario)


@pytest.mark.parametrize("error", [PeerUnavailable("offline"), NodeTooOld("unknown verb")])
def test_drive_that_cannot_be_scrubbed_is_reported_and_holds_up_no_other(error: Exception) -> None:
    async def scenario(store: Store, _: list[BlobRef]) -> None:
        store.node.errors[DRIVES[0]] = error
        store.node.step_seconds[DRIVES[1]] = 10_000
        await asyncio.sleep(320)
        for drive in DRIVES[2:]:
            assert min(store.node.verified[s] for s in store.node.drives[drive].shards) == 3
        assert (store.status.number, store.status.oldest_age_seconds) == (1, 320)
        assert scrub_text(store.status).endswith(
            "Waiting for 1 drive (offline, recovering or not upgraded)."
        )
        store.node.errors.clear()
        store.set_drives(DRIVES, out=DRIVES[1])
        await asyncio.sleep(10)
        assert all(store.node.verified[s] for s in store.node.drives[DRIVES[0]].shards)
        assert (store.status.number, store.status.waiting_drives) == (2, 0)
        await asyncio.sleep(105)
        assert store.status.oldest_age_seconds < 115

    run(scenario)


def test_new_drive_joins_the_current_pass() -> None:
    async def scenario(store: Store, _: list[BlobRef]) -> None:
        store.set_drives(DRIVES[1:])
        await asyncio.sleep(150)
        store.set_drives(DRIVES)
        await asyncio.sleep(20)
        assert store.status.number == 2
        assert store.node.reached[DRIVES[0]] < 0.25 < 0.6 < store.node.reached[DRIVES[1]]

    run(scenario)


def test_thousand_drives_cost_few_calls_and_a_restart_repeats_less_than_a_minute(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delenv(SCRUB_PASS_SECONDS)
    drives = [*DRIVES, *(DriveId(random.Random(n).randbytes(16)) for n in range(994))]

    async def scenario(store: Store, _: list[BlobRef]) -> None:
        await asyncio.sleep(99)
        await store.stop_keepers()
        assert store.node.calls.count("scrub") <= 5 * len(drives)
        (stored,) = (await store.metastore.range(Range(keys.SCRUB, keys.SCRUB + b"\xff"))).kvs
        assert stored.version <= 5
        assert len(stored.value) < 100 * len(drives)
        store.start_keeper()
        await asyncio.sleep(0.001)
        assert (eta_seconds := store.scrub.status().eta_seconds) is not None
        assert 99 - 60 < PASS_SECONDS - eta_seconds < 99

    run(scenario, drives)


def test_scrub_continues_from_the_position_of_an_earlier_release() -> None:
    async def scenario(store: Store, _: list[BlobRef]) -> None:
        await store.stop_keepers()
        now_ms = store.clock.now_ms()
        times = (now_ms - 25_000, now_ms, now_ms - 75_000, now_ms - 50_000)
        shared = LegacyScrubRecord(
            number=7, began_ms=now_ms - 50_000, partitions=64, created_ms=0, partition=32,
            verified_ms=times,
        )  # fmt: skip
        await store.metastore.txn(Txn((), (Put(keys.SCRUB, encode(shared)),)))
        store.start_keeper()
        await asyncio.sleep(0.1)
        assert "Pass 7 is 50% done" in scrub_text(store.status)
        assert store.status.oldest_age_seconds == pytest.approx(100, abs=1)
        await asyncio.sleep(56)
        assert store.status.number == 8
        for drive in store.node.drives.values():
            assert all(store.node.verified[s] for s in drive.shards if s.blob[0] >= 128)
        assert store.node.verified.total() < 0.7 * store.shards

    run(scenario)


@pytest.mark.parametrize("key", [keys.SCRUB, keys.SCRUB_PASSES])
def test_scrub_restarts_if_its_progress_is_unreadable(key: bytes) -> None:
    async def scenario(store: Store, _: list[BlobRef]) -> None:
        await store.stop_keepers()
        await store.metastore.txn(Txn((), (Put(key, b"\xff??"),)))
        store.start_keeper()
        await asyncio.sleep(104)
        assert store.verified_counts == {1}

    run(scenario)


@pytest.mark.parametrize(
    ("value", "seconds"),
    [("5", 5.0), ("0.5", 1_209_600.0), ("soon", 1_209_600.0), ("nan", 1_209_600.0)],
)
def test_the_length_of_a_pass_comes_from_the_environment(
    value: str, seconds: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(SCRUB_PASS_SECONDS, value)
    assert scrub_pass_seconds() == seconds
