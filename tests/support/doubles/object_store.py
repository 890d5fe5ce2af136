"""An object store over in-memory nodes."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from gateway.blobs.errors import WriteQuorumMissed
from gateway.blobs.store import ObjectStore
from gateway.blobs.topology import Topology
from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord, encode
from gateway.metadata.transactions.stored_blob import StoredBlob
from gateway.s3.checksums import ChecksumAlgorithm, Digests
from placement.cluster_map import ClusterMap, MapDrive
from placement.ids import DriveId, Epoch, Slot
from placement.metastore.interface import (
    KeyValue,
    Put,
    Range,
    RangeResult,
    Txn,
    TxnResult,
    WatchBatch,
)
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.schemes import Scheme
from storage_node.interface import ShardOutcome
from tests.support.doubles.memory_node import MemoryNode, ReadyMemoryNode

STRIPE = 64 << 10
LARGE = 40 * STRIPE + 12345


class FewKeys:
    """The subset of the metastore interface that `Topology` uses."""

    def __init__(self) -> None:
        self.kvs: dict[bytes, KeyValue] = {}
        self.revision = 0

    def put(self, key: bytes, value: bytes) -> None:
        self.revision += 1
        self.kvs[key] = KeyValue(key, value, self.revision, self.revision, 1)

    async def get_many(self, wanted: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        return tuple(self.kvs.get(key) for key in wanted)

    async def read(self, requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        results = []
        for request in requests:
            end = request.range_end or request.key + b"\x00"
            kvs = tuple(kv for key, kv in sorted(self.kvs.items()) if request.key <= key < end)
            results.append(RangeResult(self.revision, kvs, more=False, count=len(kvs)))
        return tuple(results)

    async def txn(self, txn: Txn) -> TxnResult:
        succeeded = all(compare.key not in self.kvs for compare in txn.compares)
        if succeeded:
            for operation in txn.success:
                assert isinstance(operation, Put)
                self.put(operation.key, operation.value)
        return TxnResult(succeeded, self.revision, ())

    async def watch(
        self, key: bytes, range_end: bytes | None = None, *, start_revision: int = 0
    ) -> AsyncIterator[WatchBatch]:
        await asyncio.Event().wait()
        yield WatchBatch(0, ())


class BytesBody:
    """A request body that is already in memory."""

    is_paced = False

    def __init__(self, data: bytes) -> None:
        self.size_bytes = len(data)
        self.trailers: dict[str, str] = {}
        self._data = memoryview(data)

    async def read_into(self, buffer: memoryview) -> int:
        await asyncio.sleep(0)
        part = self._data[: len(buffer)]
        buffer[: len(part)] = part
        self._data = self._data[len(part) :]
        return len(part)

    async def read_all(self, limit_bytes: int) -> bytes:
        return bytes(self._data)


class Fixture:
    """An object store over the given in-memory nodes."""

    def __init__(self, scheme: Scheme, nodes: Sequence[MemoryNode], *, buffers: int = 2) -> None:
        self.nodes = {f"n{i}": node for i, node in enumerate(nodes)}
        drives = [
            MapDrive(Slot(0), drive, name, name, name if len(nodes) > 1 else "zone")
            for name, node in self.nodes.items()
            for drive in node.drives
        ]
        placed = [
            MapDrive(Slot(i), d.drive_id, d.node, f"h{i}", d.zone) for i, d in enumerate(drives)
        ]
        self.map = ClusterMap(Epoch(1), tuple(placed), scheme)
        self.metastore = FewKeys()
        self.metastore.put(keys.map_epoch_key(Epoch(1)), self.map.encode())
        self.metastore.put(keys.MAP_CURRENT, encode(CurrentMapEpochRecord(epoch=1)))
        clock = SystemClock()
        self.topology = Topology(self.nodes, self.metastore, clock)  # type: ignore[arg-type]
        self.store = ObjectStore(
            self.nodes,
            self.topology,
            clock,
            SystemRandomness(),
            buffers=buffers,
        )

    def drive(self, drive_id: DriveId) -> object:
        return next(n.drives[drive_id] for n in self.nodes.values() if drive_id in n.drives)

    def all_drives(self) -> list[DriveId]:
        return [drive.drive_id for drive in self.map.drives]

    def fail(self, *drives: DriveId, outcome: ShardOutcome = ShardOutcome.DRIVE_FAILED) -> None:
        for node in self.nodes.values():
            for drive in drives:
                if drive in node.drives:
                    node.drives[drive].fails = outcome

    async def write(self, data: bytes) -> StoredBlob:
        digests = Digests(ChecksumAlgorithm.CRC64NVME)
        staged = await self.store.stage(BytesBody(data), len(data), digests)
        expected = Digests(ChecksumAlgorithm.CRC64NVME)
        expected.update(data)
        assert (digests.md5, digests.checksum) == (expected.md5, expected.checksum)
        for _ in range(3):
            try:
                return await self.store.commit(staged, b"o/owner", b"record")
            except WriteQuorumMissed:
                staged = await self.store.restage(staged)
        raise AssertionError("restaged too often")

    async def read(self, stored: StoredBlob, offset: int = 0, length: int | None = None) -> bytes:
        ref = stored.ref
        length = ref.size_bytes - offset if length is None else length
        stream = await self.store.read([(ref, offset, length)])
        assert stream.size_bytes == length
        parts = [bytes(part) async for group in stream.chunks() for part in group]
        return b"".join(parts)


def ids(count: int, start: int = 0) -> list[DriveId]:
    return [DriveId(bytes([start + i]) * 16) for i in range(count)]


@asynccontextmanager
async def running(fixture: Fixture) -> AsyncIterator[Fixture]:
    await fixture.topology.start()
    try:
        yield fixture
    finally:
        await fixture.store.close()
        await fixture.topology.close()


def one_node(tmp_path: Path, *, scheme: Scheme | None = None, drives: int = 6) -> Fixture:
    node = ReadyMemoryNode(ids(drives), tmp_path)
    return Fixture(scheme or Scheme(4, 2, STRIPE), [node])


def three_nodes() -> Fixture:
    return Fixture(Scheme(4, 2, STRIPE), [MemoryNode(ids(2, 2 * i)) for i in range(3)])
