"""Writes large blobs, encoding each stripe and writing it to the drives while more arrives.

A request uses two receive buffers if available: one fills from the body while the other is hashed
and encoded. MD5, the slowest step, runs in another thread. Encoding lays out each shard's part
contiguously in a region. While the next batch is encoded into another region, disk threads write
the parts for this machine, and a task sends the others to their nodes. Bytes that do not fill a
block are carried over to the next part, so that files can be written with direct I/O.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Executor, Future

import msgspec

from gateway.blobs.errors import DriveClassFull, NotEnoughDrives, StoreFull
from gateway.blobs.write.buffers import BatchLayout, WriteBuffers
from gateway.blobs.write.hashing import Hashing, Md5Queue
from gateway.blobs.write.staging import StagedFiles, geometry_of
from gateway.domain.storage.ranges import CHECKSUM_SIZE_BYTES
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import DecodedBody
from placement.buffer import Buffer
from placement.codec import Codec, checksum_bytes, codec_for
from placement.errors import NO_SPACE_ERRNOS
from placement.fragment_binding import shard_checksum_seed, stripe_checksum_seed
from storage_node.interface import ShardOutcome, StagedShard
from storage_node.io.shard_file import BLOCK_SIZE_BYTES, ShardFile

AppendToShard = Callable[[int, Sequence[Buffer]], Awaitable[bool]]
"""A function that sends data for one shard index to its node, and returns False on failure."""

LAGGING_DRIVE_TIMEOUT_SECONDS = 20.0
"""A drive counts as failed if its write takes this long and at least half of the other writes have
finished.
"""
WRITE_TIMEOUT_SECONDS = 60.0
"""The write timeout when most writes are still running, as when drives share a busy disk."""
RELEASE_BUFFERS_AFTER_SECONDS = 0.05
"""If a client takes this long to fill one buffer, its upload releases its other pooled buffers."""
SLOW_CLIENT_THRESHOLD_SECONDS = 1.0
"""If a client takes this long to fill a buffer, the pool may allocate an extra one for others."""
BUFFER_FILL_TIMEOUT_SECONDS = 60.0
"""An upload fails if it takes this long to fill a buffer (under 35 kB/s) while others wait."""
CONCURRENT_BATCHES_MAX = 2
"""Maximum number of batches of one body that are being encoded or written at once."""


class WriterThreads(msgspec.Struct, frozen=True):
    """The thread pools that the large writes of a process share."""

    coding: Executor
    disks: Executor
    """Threads that only wait for disk I/O."""


class _StripeBatch(msgspec.Struct):
    """Consecutive stripes of a body that are received into one buffer and encoded together."""

    buffer: memoryview
    first: int
    sizes: list[int]
    ended: bool = False
    """Whether the body ended in this batch, before its maximum size."""


class _ShardPiece(msgspec.Struct, frozen=True):
    """The part of a batch to write to one shard's file."""

    index: int
    file: ShardFile
    part: memoryview
    offset: int


class _BatchWrite(msgspec.Struct):
    """A batch that is being encoded, written to disk or sent to nodes."""

    region: memoryview | None
    """The buffer that holds the encoded shards, or None when writing their final partial blocks."""
    writes: dict[Future[None], list[_ShardPiece]] = msgspec.field(default_factory=dict)
    remote: dict[int, memoryview] = msgspec.field(default_factory=dict)
    """The encoded data of the shards that must be sent to their nodes, by index."""
    sending: asyncio.Task[None] | None = None


class LargeWriter:
    """Encodes one large body and writes it into its staged shard files."""

    def __init__(
        self,
        staged: StagedFiles,
        digests: Hashing,
        memory: WriteBuffers,
        threads: WriterThreads,
        *,
        may_end_early: bool = False,
        count_received: Callable[[], int] | None = None,
        bind_checksums: bool = True,
    ) -> None:
        """Prepare a write. Set `bind_checksums` only if all readers support it.

        It binds each fragment's checksum to the fragment's position.
        """
        self._staged = staged
        self._may_end_early = may_end_early
        self._count_received = count_received or (lambda: 0)
        self._digests = digests
        self._md5 = Md5Queue(digests, threads.coding)
        self._last_md5: list[Future[None]] = []
        """The MD5 work of the batch that was received last."""
        self._memory = memory
        self._threads = threads
        self._geometry = geometry_of(staged.ref)
        self._codec: Codec = codec_for(staged.ref.k, staged.ref.m)
        self._layout: BatchLayout = memory.layout(self._geometry, staged.ref.m)
        self._is_long = self._geometry.stripes > self._layout.stripes
        """Whether the blob exceeds one buffer. Its files are then written with direct I/O."""
        bind_checksums = bind_checksums and self._geometry.stripes > 1
        self._places = [
            shard_checksum_seed(staged.ref.blob, index, staged.ref.k) if bind_checksums else None
            for index in range(self._layout.regions)
        ]
        self._block = BLOCK_SIZE_BYTES if self._is_long else 1
        self._files: dict[int, ShardFile] = {}
        self._carried: dict[int, bytes] = {}
        """For each shard, the trailing bytes that do not fill a block yet."""
        self._coding: list[Future[None]] = []
        self._lanes: deque[_BatchWrite] = deque()
        self._abandoned: list[Future[None]] = []
        """Disk operations that the request has given up on but that may still be running."""
        self._cleanup_task: asyncio.Task[None] | None = None
        self.full: set[int] = set()
        """The failed shard indices whose drives were full."""

    async def receive(self, body: DecodedBody, append: AppendToShard) -> None:
        """Read the body to its end and write its shards.

        If the body may end early and does, the blob shrinks to its size. Raises the body's errors,
        and NotEnoughDrives if fewer than k shards are left.
        """
        pool = self._memory.buffers
        buffers = [await pool.acquire()]
        try:
            await self._open_files()
            stripe = 0
            encoding: memoryview | None = None
            received_bytes = 0
            while stripe < self._geometry.stripes:
                buffer = next((one for one in buffers if one is not encoding), None)
                if buffer is None:
                    buffer = pool.try_acquire()
                    if buffer is None:
                        await self._finish_encoding()
                        buffer = buffers[0]
                    else:
                        buffers.append(buffer)
                batch = await self._fill_batch_releasing_if_slow(body, buffer, stripe, buffers)
                stripe += len(batch.sizes)
                encoding = buffer
                received_bytes += sum(batch.sizes)
                self._last_md5 = [self._md5.submit(view) for view in self._received_views(batch)]
                await self._finish_encoding()
                if batch.ended:
                    self._set_final_blob_size(received_bytes)
                await self._start_batch(batch, append)
            await self._finish_encoding()
            await self._finish_all_writes()
            await self._write_final_partial_blocks()
            # Reading past the end processes the trailers and runs the body's final checks.
            extra = await body.read_into(buffers[0][:1])
            assert extra == 0, "the body is longer than its declared size"
        finally:
            for lane in self._lanes:
                if lane.sending is not None:
                    lane.sending.cancel()
            self._release_when_idle(buffers)

    async def _open_files(self) -> None:
        """Open the shard files in a disk thread, because opening can hang on a stuck drive."""
        shards = [shard for shard in self._staged.shards if shard.path]
        while shards:
            opening = self._threads.disks.submit(self._open_files_blocking, shards)
            self._abandoned.append(opening)
            _, late = await asyncio.wait(
                (asyncio.wrap_future(opening),), timeout=LAGGING_DRIVE_TIMEOUT_SECONDS
            )
            if not late:
                opening.result()
                break
            known = self._files.keys() | self._staged.failed
            left = [shard for shard in shards if shard.shard.index not in known]
            self._staged.failed.update(shard.shard.index for shard in left[:1])
            shards = left[1:]
        self._require_quorum()

    async def _fill_batch_releasing_if_slow(
        self, body: DecodedBody, buffer: memoryview, first: int, buffers: list[memoryview]
    ) -> _StripeBatch:
        """Fill the buffer from the body, releasing other pooled memory if the client is slow.

        Raises RequestTimeout after `BUFFER_FILL_TIMEOUT_SECONDS` if other requests need a buffer.
        """
        loop = asyncio.get_running_loop()
        filled = asyncio.Event()
        idling: asyncio.Task[None] | None = None
        try:
            async with asyncio.timeout(None) as limit:

                def idle() -> None:
                    nonlocal idling
                    idling = loop.create_task(
                        self._release_buffers_of_slow_client(buffer, buffers, filled, limit)
                    )

                timer = loop.call_later(RELEASE_BUFFERS_AFTER_SECONDS, idle)
                try:
                    batch = await self._fill_batch_from_body(body, buffer, first)
                    filled.set()
                    if idling is not None:
                        await idling
                finally:
                    timer.cancel()
                    if idling is not None:
                        idling.cancel()
                        await asyncio.gather(idling, return_exceptions=True)
        except TimeoutError as error:
            if not limit.expired():
                raise
            raise S3Error(ErrorCode.REQUEST_TIMEOUT) from error
        return batch

    async def _release_buffers_of_slow_client(
        self,
        buffer: memoryview,
        buffers: list[memoryview],
        filled: asyncio.Event,
        limit: asyncio.Timeout,
    ) -> None:
        """Release a slow request's other pooled memory while it fills `buffer`.

        If filling takes much longer, `buffer` stops counting toward the pool's limit until it is
        full.
        """
        await self._finish_encoding()
        await self._finish_all_writes()
        pool = self._memory.buffers
        others = [one for one in buffers if one is not buffer]
        buffers[:] = [buffer]
        for one in others:
            pool.release(one)
        loop = asyncio.get_running_loop()
        end = loop.time() + BUFFER_FILL_TIMEOUT_SECONDS
        received_bytes = self._count_received()
        is_late = False
        try:
            while not await _wait_for_event(filled, SLOW_CLIENT_THRESHOLD_SECONDS):
                is_late = is_late or pool.exempt_slow_buffer_from_limit()
                if self._count_received() - received_bytes >= len(buffer):  # before compression
                    end = loop.time() + BUFFER_FILL_TIMEOUT_SECONDS
                    received_bytes = self._count_received()
                if loop.time() >= end and pool.has_waiters:
                    limit.reschedule(loop.time())
        finally:
            if is_late:
                pool.end_slow_buffer_exemption()

    async def _start_batch(self, batch: _StripeBatch, append: AppendToShard) -> None:
        """Start to encode a batch of stripes and write its shards. The caller queues its MD5."""
        while len(self._lanes) >= CONCURRENT_BATCHES_MAX:
            await self._finish_oldest_write()
        regions = self._memory.regions
        region = regions.try_acquire()
        if region is None:
            # Release this request's regions before waiting, to avoid a deadlock.
            await self._finish_all_writes()
            region = await regions.acquire()
        previous = self._lanes[-1].sending if self._lanes else None
        lane = _BatchWrite(region)
        self._lanes.append(lane)
        encoding = self._threads.coding.submit(self._encode_and_submit_batch, batch, lane)
        # MD5 comes first because it usually finishes last, which saves a wake-up.
        self._coding += (*self._last_md5, encoding)
        if not all(shard.path for shard in self._staged.shards):
            lane.sending = asyncio.create_task(self._send_batch(lane, encoding, previous, append))

    async def _send_batch(
        self,
        lane: _BatchWrite,
        encoding: Future[None],
        previous: asyncio.Task[None] | None,
        append: AppendToShard,
    ) -> None:
        """Send the shard data of a batch of stripes to all remote nodes, once it is encoded.

        An append has no offset, so it must wait until the previous one has been acknowledged.
        """
        if previous is not None:
            await previous
        if not encoding.done():
            await asyncio.wrap_future(encoding)
        encoding.result()
        indices = [index for index in lane.remote if index not in self._staged.failed]
        sent = await asyncio.gather(*(append(index, [lane.remote[index]]) for index in indices))
        self._staged.failed.update(
            index for index, whole in zip(indices, sent, strict=True) if not whole
        )

    def _release_when_idle(self, buffers: list[memoryview]) -> None:
        """Close the files and release the buffers once no thread is using them.

        Threads can still be running if the request was canceled.
        """
        if self._defer_buffer_release([*self._coding, *self._last_md5], buffers):
            return
        while buffers:
            self._memory.buffers.release(buffers.pop())
        if self._lanes:
            self._cleanup_task = asyncio.get_running_loop().create_task(
                self._free_unfinished_batches()
            )
            return
        if self._defer_buffer_release(self._abandoned, buffers):
            return
        for file in self._files.values():
            file.close()
        self._files.clear()

    async def _free_unfinished_batches(self) -> None:
        """Free the encoding buffers that a failed request left in use.

        The wait for a stuck disk is limited, because failed requests would otherwise come to hold
        every buffer.
        """
        while self._lanes:
            await self._free_oldest_batch()
        self._release_when_idle([])

    def _defer_buffer_release(
        self, futures: Sequence[Future[None]], buffers: list[memoryview]
    ) -> bool:
        """If a future is still running, schedule the buffers' release for later and return True."""
        running = next((future for future in futures if not future.done()), None)
        if running is None:
            return False
        loop = asyncio.get_running_loop()
        running.add_done_callback(
            lambda _: loop.call_soon_threadsafe(self._release_when_idle, buffers)
        )
        return True

    def _release_encoding_buffer(self, lane: _BatchWrite) -> None:
        if lane.region is not None:
            self._memory.regions.release(lane.region)

    def failed_shard_outcome(self, index: int) -> ShardOutcome:
        """Return the outcome to report for a failed shard: drive full or drive failed."""
        return ShardOutcome.DRIVE_FULL if index in self.full else ShardOutcome.DRIVE_FAILED

    async def _fill_batch_from_body(
        self, body: DecodedBody, buffer: memoryview, first: int
    ) -> _StripeBatch:
        batch = _StripeBatch(buffer, first, [])
        last = min(first + self._layout.stripes, self._geometry.stripes)
        for position, stripe in enumerate(range(first, last)):
            size = self._geometry.stripe_bytes(stripe)
            start = position * self._layout.slot_size_bytes
            received = await body.read_into(buffer[start : start + size])
            if received < size:
                assert self._may_end_early, "a body shorter than its declared size must raise"
                batch.ended = True
                if received:
                    batch.sizes.append(received)
                break
            batch.sizes.append(size)
        return batch

    def _received_views(self, batch: _StripeBatch) -> list[memoryview]:
        """Return a batch's bytes without the padding between stripes, in one view if possible."""
        slot = self._layout.slot_size_bytes
        if all(size == slot for size in batch.sizes[:-1]):
            return [batch.buffer[: sum(batch.sizes)]]
        return [batch.buffer[i * slot : i * slot + size] for i, size in enumerate(batch.sizes)]

    def _set_final_blob_size(self, size_bytes: int) -> None:
        """Set the blob's final size after the body ended early. No batch may be in progress.

        Data already written stays valid, because only the last stripe's layout depends on the size.
        """
        self._staged.ref = msgspec.structs.replace(self._staged.ref, size_bytes=size_bytes)
        self._geometry = geometry_of(self._staged.ref)
        if self._geometry.stripes == 1:  # its checksums are not bound to a position
            self._places = [None] * len(self._places)

    async def _finish_encoding(self) -> None:
        """Wait until the current batch is hashed and encoded, so that its buffer can be reused."""
        for future in self._coding:
            if future.done():
                future.result()
            else:
                await asyncio.wrap_future(future)
        self._coding.clear()

    def _require_quorum(self) -> None:
        if len(self._staged.shards) - len(self._staged.failed) < self._geometry.k:
            wanted = self._staged.requested_scheme
            full = DriveClassFull if wanted and wanted.drive_class else StoreFull
            kind = full if self.full else NotEnoughDrives
            raise kind("too many drives failed while the body was written")

    async def _finish_all_writes(self) -> None:
        while self._lanes:
            await self._finish_oldest_write()

    async def _finish_oldest_write(self) -> None:
        """Wait until the oldest batch is on disk, and free its encoding buffer."""
        lane = self._lanes[0]
        await self._free_oldest_batch()
        for write in lane.writes:
            write.result()
        if lane.sending is not None:
            lane.sending.result()
        self._require_quorum()

    async def _free_oldest_batch(self) -> None:
        lane = self._lanes[0]
        if lane.sending is not None:
            await asyncio.gather(lane.sending, return_exceptions=True)
        whole = await self._wait_for_writes(lane.writes)
        self._lanes.popleft()
        if whole:
            self._release_encoding_buffer(lane)
        elif lane.region is not None:
            self._memory.regions.abandon()

    async def _wait_for_writes(self, writes: dict[Future[None], list[_ShardPiece]]) -> bool:
        """Wait for the writes, abandoning those on stuck disks. Return whether all finished."""
        count = sum(len(pieces) for pieces in writes.values())
        waiting = {asyncio.wrap_future(write): write for write in writes if not write.done()}
        left: set[asyncio.Future[None]] = set(waiting)
        for seconds in (
            LAGGING_DRIVE_TIMEOUT_SECONDS,
            WRITE_TIMEOUT_SECONDS - LAGGING_DRIVE_TIMEOUT_SECONDS,
        ):
            if left:
                _, left = await asyncio.wait(left, timeout=seconds)
            late = sum(len(writes[waiting[future]]) for future in left)
            if 2 * late <= count:
                break
        for future in left:
            self._abandon_write(waiting[future], writes.pop(waiting[future]))
        return not left

    def _abandon_write(self, write: Future[None], pieces: Sequence[_ShardPiece]) -> None:
        """Mark the drives of a hung write as failed.

        The kernel may still read the write's buffer, so the buffer is not reused.
        """
        self._staged.failed.update(piece.index for piece in pieces)
        self._abandoned.append(write)

    async def _write_final_partial_blocks(self) -> None:
        """Write each shard's final partial block."""
        end = self._geometry.shard_size_bytes
        pieces = [
            _ShardPiece(index, self._files[index], memoryview(part), end - len(part))
            for index, part in self._carried.items()
            if part and index not in self._staged.failed
        ]
        lane = _BatchWrite(None)
        self._lanes.append(lane)
        self._submit_disk_writes(lane, pieces, ends=True)
        await self._finish_oldest_write()

    # These run in threads

    def _open_files_blocking(self, shards: Sequence[StagedShard]) -> None:
        for shard in shards:
            index = shard.shard.index
            try:
                file = ShardFile(shard.path, direct=self._is_long)
            except OSError as error:
                self._record_failure(index, error)
                continue
            if self._files.setdefault(index, file) is not file:
                file.close()  # this thread was slow, and another has opened the file

    def _encode_and_submit_batch(self, batch: _StripeBatch, lane: _BatchWrite) -> None:
        """Update the digests other than MD5, encode the batch and submit its disk writes."""
        region = lane.region
        assert region is not None
        offset = self._geometry.shard_offset(batch.first)
        ahead = offset % self._block
        end = self._encode_batch_into_region(batch, region, ahead)
        whole = end - end % self._block
        pieces = []
        for index, shard in enumerate(self._staged.shards):
            if index in self._staged.failed:
                continue
            start = self._layout.shard_start(index)
            if not shard.path:
                lane.remote[index] = region[start + ahead : start + end]
                continue
            region[start : start + ahead] = self._carried.get(index, b"")
            self._carried[index] = bytes(region[start + whole : start + end])
            part = region[start : start + whole]
            pieces.append(_ShardPiece(index, self._files[index], part, offset - ahead))
        self._submit_disk_writes(lane, pieces)

    def _encode_batch_into_region(self, batch: _StripeBatch, region: memoryview, at: int) -> int:
        """Encode a batch of stripes into `region`, which has one section for each shard.

        Writing starts `at` bytes into each section. Return the offset in a section at which it ends.
        """
        k, width = self._codec.k, self._layout.regions
        starts = [self._layout.shard_start(index) for index in range(width)]
        slot = self._layout.slot_size_bytes
        for position, size in enumerate(batch.sizes):
            stripe = batch.buffer[position * slot : (position + 1) * slot]
            self._digests.update_other_digests(stripe[:size])
            length = -(-size // k)
            begins = [start + at + CHECKSUM_SIZE_BYTES for start in starts]
            fragments = [region[begin : begin + length] for begin in begins]
            if k > 1:
                self._codec.encode_into(stripe, size, fragments[k:])
            for index in range(k):
                fragments[index][:] = stripe[index * length : (index + 1) * length]
            for begin, fragment, place in zip(begins, fragments, self._places, strict=True):
                seed = stripe_checksum_seed(place, batch.first + position)
                region[begin - CHECKSUM_SIZE_BYTES : begin] = checksum_bytes(fragment, seed)
            at += CHECKSUM_SIZE_BYTES + length
        return at

    def _submit_disk_writes(
        self, lane: _BatchWrite, pieces: Sequence[_ShardPiece], *, ends: bool = False
    ) -> None:
        """Submit the pieces for writing, with one thread per device."""
        by_device: dict[int, list[_ShardPiece]] = {}
        for piece in pieces:
            by_device.setdefault(piece.file.device, []).append(piece)
        for one in by_device.values():
            lane.writes[self._threads.disks.submit(self._write_shard_pieces, one, ends)] = one

    def _write_shard_pieces(self, pieces: Sequence[_ShardPiece], ends: bool) -> None:
        for piece in pieces:
            if piece.index in self._staged.failed:
                continue
            write = piece.file.write_end if ends else piece.file.write
            try:
                write(piece.part, piece.offset)
            except OSError as error:
                self._record_failure(piece.index, error)

    def _record_failure(self, index: int, error: OSError) -> None:
        self._staged.failed.add(index)
        if error.errno in NO_SPACE_ERRNOS:
            self.full.add(index)


async def _wait_for_event(event: asyncio.Event, seconds: float) -> bool:
    try:
        async with asyncio.timeout(seconds):
            await event.wait()
    except TimeoutError:
        return False
    return True
