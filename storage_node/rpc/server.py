"""The RPC handlers of a storage node."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import wraps

from placement.buffer import Buffer
from placement.errors import ProtocolError
from placement.ids import BlobId, DriveId
from placement.rpc.server import Connection, Handler, Request
from storage_node.background import BackgroundRequests
from storage_node.drive.committer import NodeBusy
from storage_node.fencing import StaleLeader
from storage_node.interface import (
    ALL_BLOB_ID_FIRST_BYTES,
    CommitShardRequest,
    GetShardRequest,
    ShardId,
    ShardOutcome,
    ShardSearch,
    StagedShard,
)
from storage_node.managed_node import ManagedNode
from storage_node.node import Node
from storage_node.rpc import wire
from storage_node.rpc.wire import MessageDecoder, NodeErrorCode, NodeVerb
from storage_node.scrub_step import ScrubRequest
from storage_node.scrubber import DriveScrubber
from storage_node.shard_search import search_shards

_decode_put_request: MessageDecoder[wire.PutMessage] = MessageDecoder(wire.PutMessage)
_decode_open_request: MessageDecoder[wire.OpenMessage] = MessageDecoder(wire.OpenMessage)
_decode_append_request: MessageDecoder[wire.AppendMessage] = MessageDecoder(wire.AppendMessage)
_decode_commit_request: MessageDecoder[wire.CommitMessage] = MessageDecoder(wire.CommitMessage)
_decode_abort_request: MessageDecoder[wire.AbortMessage] = MessageDecoder(wire.AbortMessage)
_decode_get_request: MessageDecoder[wire.GetMessage] = MessageDecoder(wire.GetMessage)
_decode_locate_request: MessageDecoder[wire.LocateMessage] = MessageDecoder(wire.LocateMessage)
_decode_holders_on_request: MessageDecoder[wire.HoldersOnMessage] = MessageDecoder(
    wire.HoldersOnMessage
)
_decode_arrivals_request: MessageDecoder[wire.ArrivalsMessage] = MessageDecoder(
    wire.ArrivalsMessage
)
_decode_shard_keys_request: MessageDecoder[wire.ShardKeysMessage] = MessageDecoder(
    wire.ShardKeysMessage
)
_decode_range_term_request: MessageDecoder[wire.RangeTermMessage] = MessageDecoder(
    wire.RangeTermMessage
)
_decode_stat_request: MessageDecoder[wire.StatMessage] = MessageDecoder(wire.StatMessage)
_decode_delete_request: MessageDecoder[wire.DeleteMessage] = MessageDecoder(wire.DeleteMessage)
_decode_term: MessageDecoder[int] = MessageDecoder(int)
_decode_delete_surplus_request: MessageDecoder[wire.DeleteSurplusMessage] = MessageDecoder(
    wire.DeleteSurplusMessage
)
_decode_list_request: MessageDecoder[wire.ListMessage] = MessageDecoder(wire.ListMessage)
_decode_search_request: MessageDecoder[ShardSearch] = MessageDecoder(ShardSearch)
_decode_shard_id: MessageDecoder[wire.ShardTuple] = MessageDecoder(wire.ShardTuple)
_decode_drive_ids: MessageDecoder[list[DriveId]] = MessageDecoder(list[DriveId])
_decode_drive_id: MessageDecoder[DriveId] = MessageDecoder(DriveId)
_decode_scrub_request: MessageDecoder[tuple[bytes, ScrubRequest]] = MessageDecoder(
    tuple[bytes, ScrubRequest]
)
_decode_limit: MessageDecoder[int] = MessageDecoder(int)
_decode_reports_request: MessageDecoder[wire.ReportsMessage] = MessageDecoder(wire.ReportsMessage)

_STAGED_TOKENS_KEY = "storage_node.staged"
SENDFILE_SIZE_BYTES_MIN = 128 << 10
"""Copying less than this is cheaper than asking the kernel whether it is cached."""


def build_node_rpc_handlers(node: Node) -> Mapping[int, Handler]:
    handlers = _NodeHandlers(node)
    return {
        NodeVerb.PUT: handlers.put,
        NodeVerb.OPEN: _with_error_frames(handlers.open),
        NodeVerb.APPEND: _with_error_frames(handlers.append),
        NodeVerb.COMMIT: _with_error_frames(handlers.commit),
        NodeVerb.ABORT: _with_error_frames(handlers.abort),
        NodeVerb.GET: handlers.get,
        NodeVerb.CLIENT_READS: _with_error_frames(handlers.record_client_reads),
        NodeVerb.LOCATE: _with_error_frames(handlers.locate),
        NodeVerb.HOLDERS: _with_error_frames(handlers.holders),
        NodeVerb.HOLDERS_ON: _with_error_frames(handlers.holders_on),
        NodeVerb.SHARD_KEYS: _with_error_frames(handlers.shard_keys),
        NodeVerb.ARRIVALS: _with_error_frames(handlers.arrivals),
        NodeVerb.STAT: _with_error_frames(handlers.stat),
        NodeVerb.DELETE: _with_error_frames(handlers.delete),
        NodeVerb.BEGIN_TERM: _with_error_frames(handlers.begin_term),
        NodeVerb.BEGIN_RANGE_TERM: _with_error_frames(handlers.begin_range_term),
        NodeVerb.DELETE_SURPLUS: _with_error_frames(handlers.delete_surplus),
        NodeVerb.LIST: _with_error_frames(handlers.list),
        NodeVerb.SEARCH: _with_error_frames(handlers.search),
        NodeVerb.SCRUB: _with_error_frames(handlers.scrub),
        NodeVerb.REPORT_DAMAGE: _with_error_frames(handlers.report_damage),
        NodeVerb.DAMAGED: _with_error_frames(handlers.damaged),
        NodeVerb.TIME_FLUSH: _with_error_frames(handlers.time_flush),
        **build_status_handlers(node),
    }


def build_status_handlers(
    node: ManagedNode, describe_layout: Callable[[], wire.ProcessLayout] | None = None
) -> Mapping[int, Handler]:
    """Return the handlers of the requests that concern a whole node, and touch no drive."""

    async def reports(request: Request) -> None:
        added = _decode_reports_request(request.header) or 0
        await node.refresh()
        reports = [wire.report_to_wire(report, added=added) for report in node.reports()]
        layout = () if describe_layout is None else [wire.encode(describe_layout())]
        request.reply(wire.encode(reports), layout)

    async def wait_for_drive_problem(request: Request) -> None:
        await node.trouble.wait()
        request.end()

    async def stats(request: Request) -> None:
        await node.refresh()
        request.reply(wire.encode(node.stats()))

    async def echo(request: Request) -> None:
        await request.connection.wait_until_writable()
        request.reply(wire.encode(None), [request.payload])

    return {
        NodeVerb.REPORTS: _with_error_frames(reports),
        NodeVerb.STATS: _with_error_frames(stats),
        NodeVerb.ECHO: _with_error_frames(echo),
        NodeVerb.WAIT_FOR_TROUBLE: _with_error_frames(wait_for_drive_problem),
    }


def _with_error_frames(handle: Callable[[Request], Awaitable[None]]) -> Handler:
    @wraps(handle)
    async def handler(request: Request) -> None:
        try:
            await handle(request)
        except NodeBusy as error:
            request.fail(NodeErrorCode.BUSY, str(error))
        except StaleLeader as error:
            request.fail(NodeErrorCode.TERM_IS_OVER, str(error))
        except (ProtocolError, ValueError) as error:
            request.fail(NodeErrorCode.BAD_REQUEST, str(error))
        except KeyError:
            request.fail(NodeErrorCode.NO_SUCH_DRIVE, "the drive is not in use")

    return handler


class _NodeHandlers:
    """Decodes each RPC request, calls the node and encodes the response."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._put_in_background = _with_error_frames(self._queue_put)

    def _choose_executor(
        self, request: Request, drives: Iterable[DriveId]
    ) -> Node | BackgroundRequests:
        """Return what executes a request: the node itself, or its queues for background work."""
        if request.priority is not None:
            return BackgroundRequests(self._node, request.priority)
        if request.is_from_client:
            self._node.record_client_access(drives)
        return self._node

    def put(self, request: Request) -> Awaitable[None] | None:
        """Handle PUT. For a client, the committer replies from a callback, without a task."""
        if request.priority is not None:
            return self._put_in_background(request)

        def done(outcomes: list[ShardOutcome]) -> None:
            request.reply(wire.encode_outcomes(outcomes))

        try:
            shards = wire.require_batch_size(_decode_put_request(request.header))
            if request.is_from_client:
                self._node.record_client_access([shard.drive for shard in shards])
            self._node.put(shards, request.payload, done)
        except NodeBusy as error:
            request.fail(NodeErrorCode.BUSY, str(error))
        except (ProtocolError, ValueError) as error:
            request.fail(NodeErrorCode.BAD_REQUEST, str(error))
        return None

    async def _queue_put(self, request: Request) -> None:
        assert request.priority is not None
        shards = wire.require_batch_size(_decode_put_request(request.header))
        queues = BackgroundRequests(self._node, request.priority)
        request.reply(wire.encode_outcomes(await queues.put(shards, request.payload)))

    async def open(self, request: Request) -> None:
        """Handle OPEN. It skips the background queues, because creating a file flushes nothing."""
        shards = _parse_shards(_decode_open_request(request.header))
        if request.is_from_client:
            self._node.record_client_access([drive for drive, _ in shards])
        opened = await self._node.open_shards(shards)
        tokens = self._staged_tokens(request.connection)
        tokens.update(staged.token for staged in opened if isinstance(staged, StagedShard))
        request.reply(wire.encode([wire.staged_to_wire(staged) for staged in opened]))

    async def append(self, request: Request) -> None:
        drive, token = _decode_append_request(request.header)
        server = self._choose_executor(request, [DriveId(drive)])
        if isinstance(server, BackgroundRequests):
            outcome = await server.append(DriveId(drive), token, request.payload)
        else:
            outcome = await server.append(token, request.payload)
        request.reply(wire.encode_outcomes([outcome]))

    async def commit(self, request: Request) -> None:
        message = wire.require_batch_size(_decode_commit_request(request.header))
        commits = [
            CommitShardRequest(DriveId(drive), token, envelope, length)
            for drive, token, envelope, length in message
        ]
        self._staged_tokens(request.connection).difference_update(c.token for c in commits)
        server = self._choose_executor(request, [commit.drive for commit in commits])
        request.reply(wire.encode_outcomes(await server.commit(commits)))

    async def abort(self, request: Request) -> None:
        tokens = [
            token for _, token in wire.require_batch_size(_decode_abort_request(request.header))
        ]
        self._staged_tokens(request.connection).difference_update(tokens)
        self._node.abort(tokens)
        request.reply(wire.encode_outcomes([]))

    def get(self, request: Request) -> Awaitable[None] | None:
        """Handle GET. A client's reads from the page cache are answered without a task."""
        try:
            reads = _parse_reads(request.header)
        except (ProtocolError, ValueError) as error:
            request.fail(NodeErrorCode.BAD_REQUEST, str(error))
            return None
        server = self._choose_executor(request, [read.drive for read in reads])
        results: list[Buffer | ShardOutcome] = []
        if server is self._node and request.connection.is_writable:
            if self._try_send_file(request, reads):
                return None
            for read in reads:
                if (data := self._node.try_get_cached(read)) is None:
                    break
                results.append(data)
            else:
                _reply_with_shards(request, results)
                return None

        async def read_rest(request: Request) -> None:
            results.extend(await server.get(reads[len(results) :]))
            if request.priority is not None or not request.connection.is_writable:
                await request.connection.wait_until_writable()
            _reply_with_shards(request, results)

        return _with_error_frames(read_rest)(request)

    def _try_send_file(self, request: Request, reads: Sequence[GetShardRequest]) -> bool:
        """Answer one large read with `sendfile`, if it is cached and the connection allows that."""
        if len(reads) != 1 or reads[0].length < SENDFILE_SIZE_BYTES_MIN:
            return False
        if not request.connection.can_send_file:
            return False
        part = self._node.try_find_cached(reads[0])
        if part is not None:
            request.reply_with_file(wire.encode([part.length]), part)
        return part is not None

    async def record_client_reads(self, request: Request) -> None:
        self._node.record_client_access(wire.require_batch_size(_decode_drive_ids(request.header)))
        request.reply(wire.encode_outcomes([]))

    async def locate(self, request: Request) -> None:
        blobs = [
            BlobId(blob) for blob in wire.require_batch_size(_decode_locate_request(request.header))
        ]
        results = await self._node.locate(blobs)
        request.reply(
            wire.encode([[wire.info_to_wire(info) for info in infos] for infos in results])
        )

    async def holders(self, request: Request) -> None:
        blobs = [
            BlobId(blob) for blob in wire.require_batch_size(_decode_locate_request(request.header))
        ]
        request.reply(wire.encode(await self._node.holders(blobs)))

    async def holders_on(self, request: Request) -> None:
        blobs = _decode_holders_on_request(request.header)
        wire.require_batch_size([blob for wanted in blobs.values() for blob in wanted])
        request.reply(wire.encode(await self._node.holders_on(blobs)))

    async def shard_keys(self, request: Request) -> None:
        # The keys are the payload, because those of many drives can exceed the size of a header.
        listed = await self._node.shard_keys(*_decode_shard_keys_request(request.header))
        request.reply(wire.encode(None), [wire.encode(listed)])

    async def arrivals(self, request: Request) -> None:
        arrived = self._node.arrivals(*_decode_arrivals_request(request.header))
        request.reply(wire.encode(None), [wire.encode(arrived)])

    async def stat(self, request: Request) -> None:
        message, verify = _decode_stat_request(request.header)
        shards = _parse_shards(message)
        server = self._choose_executor(request, [drive for drive, _ in shards])
        results = await server.stat(shards, verify=verify)
        request.reply(wire.encode([wire.info_or_outcome_to_wire(value) for value in results]))

    async def delete(self, request: Request) -> None:
        outcomes = await self._node.delete(_parse_shards(_decode_delete_request(request.header)))
        request.reply(wire.encode_outcomes(outcomes))

    async def begin_term(self, request: Request) -> None:
        await self._node.begin_term(_decode_term(request.header))
        request.reply(wire.encode_outcomes([]))

    async def begin_range_term(self, request: Request) -> None:
        term, start, end = _decode_range_term_request(request.header)
        if not 0 <= start <= end <= len(ALL_BLOB_ID_FIRST_BYTES):
            raise ValueError("invalid range of blob ids")
        await self._node.begin_term(term, range(start, end))
        request.reply(wire.encode_outcomes([]))

    async def delete_surplus(self, request: Request) -> None:
        term, message = _decode_delete_surplus_request(request.header)
        outcomes = await self._node.delete_surplus(term, _parse_shards(message))
        request.reply(wire.encode_outcomes(outcomes))

    async def list(self, request: Request) -> None:
        drive, blob, index, limit = _decode_list_request(request.header)
        after = ShardId(BlobId(blob), index) if blob else None
        infos = await self._node.list(DriveId(drive), after, limit)
        request.reply(wire.encode([wire.info_to_wire(info) for info in infos]))

    async def search(self, request: Request) -> None:
        found = await search_shards(self._node, _decode_search_request(request.header))
        shards = [wire.info_to_wire(info) for info in found.shards]
        response = shards, found.after, found.passed, found.is_index_complete
        request.reply(wire.encode(None), [wire.encode(response)])

    async def scrub(self, request: Request) -> None:
        drive, step = _decode_scrub_request(request.header)
        request.reply(wire.encode(await DriveScrubber(self._node, DriveId(drive), step).run()))

    async def report_damage(self, request: Request) -> None:
        ((drive, shard),) = _parse_shards([_decode_shard_id(request.header)])
        await self._node.report_damage(drive, shard)
        request.reply(wire.encode_outcomes([]))

    async def damaged(self, request: Request) -> None:
        results = await self._node.damaged(min(_decode_limit(request.header), wire.BATCH_COUNT_MAX))
        request.reply(wire.encode([(drive, s.blob, s.index) for drive, s in results]))

    async def time_flush(self, request: Request) -> None:
        drive = self._node.drives[_decode_drive_id(request.header)]
        if (seconds := await self._node.stager.time_flush(drive)) is None:
            request.fail(NodeErrorCode.NO_SUCH_DRIVE, "the drive does not accept writes")
        else:
            request.reply(wire.encode(seconds))

    def _staged_tokens(self, connection: Connection) -> set[int]:
        """Return the tokens of a connection's staged shards, which are aborted when it closes."""
        tokens = connection.state.get(_STAGED_TOKENS_KEY)
        if tokens is None:
            tokens = connection.state[_STAGED_TOKENS_KEY] = set()
            connection.on_close.append(
                lambda: self._node.abort(list(self._staged_tokens(connection)))
            )
        assert isinstance(tokens, set)
        return tokens


def _parse_reads(header: Buffer) -> list[GetShardRequest]:
    reads = [
        GetShardRequest(DriveId(drive), ShardId(BlobId(blob), index), offset, length)
        for drive, blob, index, offset, length in wire.require_batch_size(
            _decode_get_request(header)
        )
    ]
    if any(not 0 <= read.shard.index < 256 or read.offset < 0 or read.length < 0 for read in reads):
        raise ValueError("invalid shard index or byte range")
    if sum(read.length for read in reads) > wire.READ_SIZE_BYTES_MAX:
        raise ValueError("the requested reads exceed the maximum response size")
    return reads


def _reply_with_shards(request: Request, results: Sequence[Buffer | ShardOutcome]) -> None:
    sizes: list[int] = []
    payload = []
    for part in results:
        if isinstance(part, ShardOutcome):
            sizes.append(-1 - part.value)
        else:
            sizes.append(len(part))
            payload.append(part)
    request.reply(wire.encode(sizes), payload)


def _parse_shards(message: list[wire.ShardTuple]) -> list[tuple[DriveId, ShardId]]:
    if any(
        len(blob) != 16 or not 0 <= index < 256
        for _, blob, index in wire.require_batch_size(message)
    ):
        raise ValueError("invalid shard id")
    return [(DriveId(drive), ShardId(BlobId(blob), index)) for drive, blob, index in message]
