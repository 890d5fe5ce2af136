"""The RPC client for a storage node."""

import contextlib
import copy
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import Self

from placement.buffer import Buffer
from placement.errors import OperatorError, PeerUnavailable, ProtocolError
from placement.ids import BlobId, DriveId
from placement.rpc.client import Reply, RpcClient
from placement.rpc.frames import ErrorCode, RemoteError
from storage_node.interface import (
    ALL_BLOB_ID_FIRST_BYTES,
    ROUTINE_PRIORITY,
    SNAPSHOT_ID_SUFFIX,
    CommitShardRequest,
    DriveArrivals,
    DriveKeys,
    DriveReport,
    FoundShards,
    GetShardRequest,
    LocalNodeReader,
    NodeStats,
    NodeTooOld,
    PutShardRequest,
    ShardHolder,
    ShardId,
    ShardInfo,
    ShardOutcome,
    ShardSearch,
    StagedShard,
    Superseded,
)
from storage_node.rpc import wire
from storage_node.rpc.bulk_connection import BULK_SIZE_BYTES_MIN, BulkConnection
from storage_node.rpc.direct_connections import DirectConnections, SplitCall
from storage_node.rpc.send_window import SendWindow
from storage_node.rpc.splitting import RequestPart
from storage_node.rpc.wire import MessageDecoder, NodeVerb
from storage_node.scrub_step import ScrubRequest, ScrubResult

_decode_staged_shards: MessageDecoder[list[tuple[int, str] | int]] = MessageDecoder(
    list[tuple[int, str] | int]
)
_decode_sizes: MessageDecoder[list[int]] = MessageDecoder(list[int])
_decode_shard_infos: MessageDecoder[list[wire.InfoTuple]] = MessageDecoder(list[wire.InfoTuple])
_decode_located_shards: MessageDecoder[list[list[wire.InfoTuple]]] = MessageDecoder(
    list[list[wire.InfoTuple]]
)
_decode_found_shards: MessageDecoder[wire.SearchResponse] = MessageDecoder(wire.SearchResponse)
_decode_holders: MessageDecoder[wire.HoldersResponse] = MessageDecoder(wire.HoldersResponse)
_decode_arrivals: MessageDecoder[list[DriveArrivals]] = MessageDecoder(list[DriveArrivals])
_decode_drive_keys: MessageDecoder[list[DriveKeys]] = MessageDecoder(list[DriveKeys])
_decode_shard_stats: MessageDecoder[list[wire.InfoTuple | int]] = MessageDecoder(
    list[wire.InfoTuple | int]
)
_decode_shards: MessageDecoder[list[wire.ShardTuple]] = MessageDecoder(list[wire.ShardTuple])
_decode_reports: MessageDecoder[list[wire.DriveReportMessage]] = MessageDecoder(
    list[wire.DriveReportMessage]
)
_decode_scrub_result: MessageDecoder[ScrubResult] = MessageDecoder(ScrubResult)
_decode_seconds: MessageDecoder[float] = MessageDecoder(float)
_decode_reason: MessageDecoder[str] = MessageDecoder(str)
_read_error_code = MessageDecoder[tuple[str, dict[str, int | str]]](
    tuple[str, dict[str, int | str]]
)
_decode_counters: MessageDecoder[NodeStats] = MessageDecoder(dict)  # keeps unknown keys

TIMEOUT_SECONDS = 30.0
SLOW_TIMEOUT_SECONDS = 120.0
"""The timeout for requests that may have to read or flush a lot of data."""
BACKGROUND_TIMEOUT_SECONDS = 900.0
"""The timeout for background requests, which may wait long for their turn on a drive. A dead node
or a stalled drive is detected much sooner, by pings and by the node's own timeouts.
"""


_NEVER_BACKGROUND_VERBS = frozenset(
    {
        NodeVerb.REPORTS,
        NodeVerb.STATS,
        NodeVerb.ABORT,
        NodeVerb.BEGIN_TERM,
        NodeVerb.BEGIN_RANGE_TERM,
    }
)
"""The requests that always have normal priority, because other work waits for them."""


_ERROR_TYPE_BY_CODE: dict[int, type[PeerUnavailable]] = {
    ErrorCode.UNKNOWN_VERB: NodeTooOld,
    wire.NodeErrorCode.TERM_IS_OVER: Superseded,
}


class NodeClient:
    """Implements `NodeInterface` over RPC. Failures raise PeerUnavailable.

    With a `bulk` connection, large and background transfers of shard data use that connection.
    Staged shards still belong to the main connection, which opens and commits them. With a `plain`
    connection, those of them that reveal only the data of objects use that one, without TLS.
    """

    shares_files = True
    """Whether this process can write directly to the node's temporary shard files."""

    background = False
    """Whether reads, writes and lookups get background priority and yield to S3 clients."""

    priority = ROUTINE_PRIORITY
    """The priority of background requests."""

    is_probe = False
    """Whether this client sends test requests, to which background work does not yield."""

    def __init__(
        self,
        rpc: RpcClient,
        bulk: BulkConnection | None = None,
        plain: BulkConnection | None = None,
    ) -> None:
        self._bulk = bulk
        self._plain = plain
        self._rpc = rpc
        self._window = SendWindow()
        self._direct = DirectConnections()

    def has_drive_processes(self) -> bool:
        return self._direct.layout is not None

    @property
    def local_reader(self) -> LocalNodeReader | None:
        return None

    def at_priority(self, priority: int) -> Self:
        view = copy.copy(self)
        view.background, view.priority = True, priority
        return view

    def as_probe(self) -> Self:
        view = copy.copy(self)
        view.background, view.is_probe = False, True
        return view

    async def _call(
        self,
        verb: NodeVerb,
        header: bytes,
        payload: Sequence[Buffer] = (),
        *,
        background: bool = False,
        timeout_seconds: float = TIMEOUT_SECONDS,
        over: BulkConnection | None = None,
    ) -> Reply:
        priority = None
        if background or (self.background and verb not in _NEVER_BACKGROUND_VERBS):
            priority, timeout_seconds = self.priority, BACKGROUND_TIMEOUT_SECONDS
        rpc = self._rpc if over is None else await over.choose(self._rpc)
        try:
            direct = self._direct
            split = await direct.plan(rpc, verb, header, payload) if direct.layout else None
            if split is None and verb is NodeVerb.OPEN:  # for the cleanup after a cancellation
                split = SplitCall(verb, [RequestPart(0, header)], [rpc])
            if split is not None:
                return await split.send(timeout_seconds, priority, self.is_probe)
            return await rpc.call(
                verb,
                header,
                payload,
                timeout_seconds=timeout_seconds,
                priority=priority,
                is_job=self.is_probe,
            )
        except RemoteError as error:
            kind = _ERROR_TYPE_BY_CODE.get(error.code, PeerUnavailable)
            raise kind(f"the node rejected {verb.name}: {error.message}") from error

    def _connection_for(self, shards: Iterable[ShardId]) -> BulkConnection | None:
        """Return the connection for a large GET or APPEND. Metadata snapshots always use TLS."""
        if self._plain is None or any(s.blob.endswith(SNAPSHOT_ID_SUFFIX) for s in shards):
            return self._bulk
        return self._plain

    async def _write_in_background(
        self,
        verb: NodeVerb,
        header: bytes,
        payload: Sequence[Buffer],
        drive: DriveId,
        over: BulkConnection | None,
    ) -> Reply:
        async with self._window.reserve(drive, len(header) + sum(map(len, payload))):
            return await self._call(verb, header, payload, background=True, over=over)

    async def put(
        self,
        shards: Sequence[PutShardRequest],
        payload: Sequence[Buffer],
        *,
        background: bool = False,
    ) -> tuple[ShardOutcome, ...]:
        message = wire.encode(shards)
        if shards and (background or self.background):
            reply = await self._write_in_background(
                NodeVerb.PUT, message, payload, shards[0].drive, self._bulk
            )
        else:
            over = self._bulk if sum(map(len, payload)) >= BULK_SIZE_BYTES_MIN else None
            reply = await self._call(NodeVerb.PUT, message, payload, over=over)
        return wire.decode_outcomes(reply.header, len(shards))

    async def open(
        self, shards: Sequence[tuple[DriveId, ShardId]], *, background: bool = False
    ) -> tuple[StagedShard | ShardOutcome, ...]:
        reply = await self._call(
            NodeVerb.OPEN, wire.encode(_shard_tuples(shards)), background=background
        )
        # Background writes must pass through the node, which schedules them.
        is_direct = self.shares_files and not self.background
        results: list[StagedShard | ShardOutcome] = []
        for (drive, shard), value in zip(shards, _decode_staged_shards(reply.header), strict=True):
            if isinstance(value, int):
                results.append(wire.outcome_from_wire(value))
            else:
                token, path = value
                results.append(StagedShard(drive, shard, token, path if is_direct else ""))
        return tuple(results)

    async def append(self, staged: StagedShard, payload: Sequence[Buffer]) -> ShardOutcome:
        if sum(map(len, payload)) <= wire.READ_SIZE_BYTES_MAX:
            return await self._append(staged, payload)
        outcome = ShardOutcome.DONE
        data = memoryview(b"".join(payload))
        for start in range(0, len(data), wire.READ_SIZE_BYTES_MAX):
            piece = data[start : start + wire.READ_SIZE_BYTES_MAX]
            outcome = await self._append(staged, [piece])
            if outcome is not ShardOutcome.DONE:
                break
        return outcome

    async def _append(self, staged: StagedShard, payload: Sequence[Buffer]) -> ShardOutcome:
        header = wire.encode((staged.drive, staged.token))
        over = self._connection_for([staged.shard])
        if self.background:
            reply = await self._write_in_background(
                NodeVerb.APPEND, header, payload, staged.drive, over
            )
        else:
            reply = await self._call(NodeVerb.APPEND, header, payload, over=over)
        return wire.decode_outcomes(reply.header, 1)[0]

    async def commit(self, shards: Sequence[CommitShardRequest]) -> tuple[ShardOutcome, ...]:
        message = [(s.drive, s.token, s.envelope, s.length) for s in shards]
        reply = await self._call(
            NodeVerb.COMMIT, wire.encode(message), timeout_seconds=SLOW_TIMEOUT_SECONDS
        )
        return wire.decode_outcomes(reply.header, len(shards))

    async def abort(self, shards: Sequence[tuple[DriveId, int]]) -> None:
        await self._call(NodeVerb.ABORT, wire.encode(list(shards)))

    async def get(self, reads: Sequence[GetShardRequest]) -> tuple[Buffer | ShardOutcome, ...]:
        """Read byte ranges of shards, in several requests if they do not fit into one response."""
        results: list[Buffer | ShardOutcome] = []
        batch: list[GetShardRequest] = []
        size = 0
        for read in reads:
            if batch and size + read.length > wire.READ_SIZE_BYTES_MAX:
                results += await self._get_batch(batch)
                batch, size = [], 0
            if read.length > wire.READ_SIZE_BYTES_MAX:
                results.append(await self._get_large_range(read))
            else:
                batch.append(read)
                size += read.length
        if batch:
            results += await self._get_batch(batch)
        return tuple(results)

    async def _get_large_range(self, read: GetShardRequest) -> Buffer | ShardOutcome:
        pieces: list[Buffer] = []
        position, end = read.offset, read.offset + read.length
        while position < end:
            length = min(wire.READ_SIZE_BYTES_MAX, end - position)
            (piece,) = await self._get_batch(
                [GetShardRequest(read.drive, read.shard, position, length)]
            )
            if isinstance(piece, ShardOutcome):
                return piece
            pieces.append(piece)
            if len(piece) < length:
                break
            position += length
        return b"".join(pieces)

    async def _get_batch(self, reads: Sequence[GetShardRequest]) -> list[Buffer | ShardOutcome]:
        message = [(r.drive, r.shard.blob, r.shard.index, r.offset, r.length) for r in reads]
        is_bulk = self.background or sum([read.length for read in reads]) >= BULK_SIZE_BYTES_MIN
        over = self._connection_for([read.shard for read in reads]) if is_bulk else None
        reply = await self._call(NodeVerb.GET, wire.encode(message), over=over)
        sizes = _decode_sizes(reply.header)
        if len(sizes) != len(reads):
            raise ProtocolError("the node returned the wrong number of read results")
        results: list[Buffer | ShardOutcome] = []
        position = 0
        for size in sizes:
            if size < 0:
                results.append(wire.outcome_from_wire(-1 - size))
                continue
            results.append(reply.payload[position : position + size])
            position += size
        if position != len(reply.payload):
            raise ProtocolError("the response payload does not have the declared length")
        return results

    async def locate(self, blobs: Sequence[BlobId]) -> tuple[tuple[ShardInfo, ...], ...]:
        reply = await self._call(NodeVerb.LOCATE, wire.encode(list(blobs)))
        return tuple(
            tuple([wire.info_from_wire(info) for info in infos])
            for infos in _decode_located_shards(reply.header)
        )

    async def holders(self, blobs: Sequence[BlobId]) -> Sequence[Sequence[ShardHolder]]:
        """Return the drive and index of each blob's shards, using `locate` on older nodes."""
        try:
            reply = await self._call(NodeVerb.HOLDERS, wire.encode(list(blobs)))
        except NodeTooOld:
            located = await self.locate(blobs)
            return [[(info.drive, info.shard.index) for info in infos] for infos in located]
        return wire.holders_from_wire(_decode_holders(reply.header), blobs)

    async def holders_on(
        self, blobs: Mapping[DriveId, Sequence[BlobId]]
    ) -> Mapping[BlobId, Sequence[ShardHolder]]:
        wanted = sorted({blob for some in blobs.values() for blob in some})
        try:
            reply = await self._call(NodeVerb.HOLDERS_ON, wire.encode(blobs))
        except NodeTooOld:
            return dict(zip(wanted, await self.holders(wanted), strict=True))
        holders = wire.holders_from_wire(_decode_holders(reply.header), wanted)
        return dict(zip(wanted, holders, strict=True))

    async def shard_keys(self, start: bytes, end: bytes, limit: int) -> Sequence[DriveKeys]:
        reply = await self._call(NodeVerb.SHARD_KEYS, wire.encode((start, end, limit)))
        return _decode_drive_keys(reply.payload)

    async def arrivals(self, marks: Mapping[DriveId, bytes], limit: int) -> Sequence[DriveArrivals]:
        reply = await self._call(NodeVerb.ARRIVALS, wire.encode((dict(marks), limit)))
        return _decode_arrivals(reply.payload)

    async def stat(
        self, shards: Sequence[tuple[DriveId, ShardId]], *, verify: bool = False
    ) -> tuple[ShardInfo | ShardOutcome, ...]:
        reply = await self._call(
            NodeVerb.STAT,
            wire.encode((_shard_tuples(shards), verify)),
            timeout_seconds=SLOW_TIMEOUT_SECONDS,
        )
        return tuple([wire.info_or_outcome_from_wire(v) for v in _decode_shard_stats(reply.header)])

    async def delete(self, shards: Sequence[tuple[DriveId, ShardId]]) -> tuple[ShardOutcome, ...]:
        outcomes: list[ShardOutcome] = []
        for start in range(0, len(shards), wire.BATCH_COUNT_MAX):
            batch = shards[start : start + wire.BATCH_COUNT_MAX]
            reply = await self._call(NodeVerb.DELETE, wire.encode(_shard_tuples(batch)))
            outcomes += wire.decode_outcomes(reply.header, len(batch))
        return tuple(outcomes)

    async def begin_term(self, term: int, first_bytes: range = ALL_BLOB_ID_FIRST_BYTES) -> None:
        """Announce a new leader's fencing token (`term`), with fallbacks for older nodes.

        A node without BEGIN_RANGE_TERM applies the term to all blobs, so it may reject other
        keepers' deletes. An even older node supports neither terms nor `delete_surplus`. Both keep
        extra copies of shards until they are upgraded.
        """
        try:
            message = wire.encode((term, first_bytes.start, first_bytes.stop))
            await self._call(NodeVerb.BEGIN_RANGE_TERM, message)
        except NodeTooOld:
            with contextlib.suppress(NodeTooOld):
                await self._call(NodeVerb.BEGIN_TERM, wire.encode(term))

    async def delete_surplus(
        self, term: int, shards: Sequence[tuple[DriveId, ShardId]]
    ) -> tuple[ShardOutcome, ...]:
        """Delete up to `BATCH_COUNT_MAX` extra shard copies, under the fencing token `term`."""
        message = wire.encode((term, _shard_tuples(shards)))
        reply = await self._call(NodeVerb.DELETE_SURPLUS, message)
        return wire.decode_outcomes(reply.header, len(shards))

    async def adopt(self, dead: DriveId, *, no_mount: bool) -> OperatorError | None:
        """Ask the node to use the new drive at a dead drive's path. Return the error, if any.

        `no_mount` states that the path never was a mount point. Raises PeerUnavailable.
        """
        message = wire.encode((dead, no_mount))
        reply = await self._call(NodeVerb.ADOPT, message, timeout_seconds=SLOW_TIMEOUT_SECONDS)
        if not (reason := _decode_reason(reply.header)):
            return None
        # Nodes of earlier releases send no code.
        code, values = _read_error_code(reply.payload) if reply.payload else ("", {})
        return OperatorError(reason, code, **values)

    async def list(
        self, drive: DriveId, after: ShardId | None, limit: int
    ) -> tuple[ShardInfo, ...]:
        blob, index = (b"", 0) if after is None else (after.blob, after.index)
        reply = await self._call(
            NodeVerb.LIST,
            wire.encode((drive, blob, index, limit)),
            background=True,
            timeout_seconds=SLOW_TIMEOUT_SECONDS,
        )
        return tuple([wire.info_from_wire(info) for info in _decode_shard_infos(reply.header)])

    async def search(self, search: ShardSearch) -> FoundShards:
        reply = await self._call(NodeVerb.SEARCH, wire.encode(search), background=True)
        shards, after, passed, is_complete = _decode_found_shards(reply.payload)
        return FoundShards(
            tuple([wire.info_from_wire(info) for info in shards]), after, passed, is_complete
        )

    async def scrub(self, drive: DriveId, request: ScrubRequest) -> ScrubResult:
        reply = await self._call(NodeVerb.SCRUB, wire.encode((drive, request)), background=True)
        return _decode_scrub_result(reply.header)

    async def report_damage(self, drive: DriveId, shard: ShardId) -> None:
        await self._call(
            NodeVerb.REPORT_DAMAGE,
            wire.encode((drive, shard.blob, shard.index)),
            background=True,
            timeout_seconds=SLOW_TIMEOUT_SECONDS,
        )

    async def damaged(self, limit: int) -> tuple[tuple[DriveId, ShardId], ...]:
        reply = await self._call(NodeVerb.DAMAGED, wire.encode(limit), background=True)
        return tuple(
            [
                (DriveId(d), ShardId(BlobId(blob), index))
                for d, blob, index in _decode_shards(reply.header)
            ]
        )

    async def reports(self) -> tuple[DriveReport, ...]:
        reply = await self._call(NodeVerb.REPORTS, wire.encode(wire.REPORT_FIELDS_ADDED))
        self._direct.update(self._rpc, reply.payload)
        return tuple([wire.report_from_wire(report) for report in _decode_reports(reply.header)])

    async def watch_health(self) -> AsyncIterator[None]:
        async for _ in self._rpc.stream(NodeVerb.WAIT_FOR_TROUBLE, wire.encode(None)):
            yield

    def close_deleted_files(self) -> None:
        """Do nothing, because this client opens no files."""

    async def stats(self) -> NodeStats:
        return _decode_counters((await self._call(NodeVerb.STATS, wire.encode(None))).header)

    async def echo(self, size_bytes: int) -> None:
        """Send this many bytes to the node and receive them back. Raises NodeTooOld.

        They use the main connection, so that they do not wait for this process's bulk data.
        """
        await self._call(NodeVerb.ECHO, wire.encode(None), [bytes(size_bytes)])

    async def time_flush(self, drive: DriveId) -> float:
        """Return the seconds that a drive takes to flush one block. Raises NodeTooOld."""
        return _decode_seconds((await self._call(NodeVerb.TIME_FLUSH, wire.encode(drive))).header)

    def redial(self) -> None:
        self._rpc.redial()

    async def close(self) -> None:
        await self._rpc.close()
        await self._direct.close()
        for connection in (self._bulk, self._plain):
            if connection is not None:
                await connection.close()


class RemoteNodeClient(NodeClient):
    """A client for a node on another host. Large shards are sent over the TCP connection."""

    shares_files = False


def _shard_tuples(shards: Sequence[tuple[DriveId, ShardId]]) -> list[wire.ShardTuple]:
    return [(drive, shard.blob, shard.index) for drive, shard in shards]
