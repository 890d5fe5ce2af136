"""The scrub finds corrupt shards before a reader does, and decodes a sample of blobs.

Each node verifies its own shards and quarantines those that fail, and repair then rebuilds them. A
sample of blobs is decoded from k random shards and compared with the client's MD5. Work is done in
bounded units. The position is saved in the metadata by compare-and-swap, so that another keeper can
resume the pass.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from gateway.metadata import keys
from gateway.metadata.records import RecordError, decode, encode
from ops.config.environment import SCRUB_PASS_SECONDS
from ops.keeper.blob_usage import blob_ref_from_envelope
from ops.keeper.intervals import seconds_from_environment
from ops.keeper.repair.shard_rebuild import (
    STRIPES_PER_STEP,
    RebuildSource,
    geometry_of,
    verified_fragments,
)
from ops.keeper.repair.shard_scan import locate_blobs
from ops.keeper.scrub import scrub_plan
from ops.keeper.scrub.decode_check import DecodeResult, decode_and_compare, expected_md5
from ops.keeper.scrub.scrub_plan import PASS_SECONDS, ScrubRecord, ScrubThrottle
from placement.errors import PeerUnavailable
from placement.ids import DriveId
from placement.metastore.interface import Metastore, Put, Range, Txn, key_unchanged_condition
from placement.runtime.clock import Clock, Randomness
from storage_node.formats.shard import ShardEnvelope, decode_envelope
from storage_node.interface import (
    READABLE,
    DriveCondition,
    GetShardRequest,
    NodeInterface,
    ShardId,
    ShardInfo,
    ShardOutcome,
)

UNIT_SIZE_BYTES = 32 << 20
UNIT_SHARDS = 512
"""The most shards in one unit of work, which is what a restart has to repeat."""
PAGE_SHARDS = 128
CALL_SIZE_BYTES = 4 << 20
"""The most bytes that one call verifies. This bounds how long clients wait for the drive."""
IN_PLACE_SIZE_BYTES_MAX = 64 << 20
"""The keeper reads larger shards itself, in steps, so that no call takes long."""
_EVERY_SECONDS_MAX = 60.0

log = logging.getLogger("ostraka.keeper.scrub")


def scrub_pass_seconds() -> float:
    """Return the duration of a scrub pass: 14 days, unless the environment overrides it."""
    return seconds_from_environment(SCRUB_PASS_SECONDS, PASS_SECONDS, 1.0, 366 * 24 * 60 * 60)


@dataclass(slots=True)
class ScrubProgress:
    """The scrub's counters since the process started, and its position in the current pass.

    `damaged` counts shards that failed their checksums or were missing, and `skipped` those that
    were unreadable for another reason. `different` counts blobs that decoded to bytes the client
    did not send.
    """

    bytes: int = 0
    shards: int = 0
    damaged: int = 0
    decoded: int = 0
    different: int = 0
    skipped: int = 0
    number: int = 0
    partition: int = 0
    partitions: int = 0


class Scrub:
    """The background job that verifies all shards. `partitions` returns the partition count."""

    def __init__(
        self,
        metastore: Metastore,
        nodes: Mapping[str, NodeInterface],
        partitions: Callable[[], int],
        clock: Clock,
        randomness: Randomness,
        *,
        decode_every: int = scrub_plan.DECODE_EVERY,
    ) -> None:
        self._metastore = metastore
        self._nodes = nodes
        self._partitions = partitions
        self._clock = clock
        self._randomness = randomness
        self._decode_every = decode_every
        self._pass_seconds = scrub_pass_seconds()
        self._pace = ScrubThrottle()
        self._rate_bytes = float(scrub_plan.RATE_MIN_BYTES)
        self._state: ScrubRecord | None = None
        self.every_seconds = min(self._pass_seconds / 50, _EVERY_SECONDS_MAX)
        self.progress = ScrubProgress()

    @property
    def oldest_age_seconds(self) -> float:
        """The time since the least recently scrubbed partitions were verified, or 0 if unknown."""
        if self._state is None:
            return 0.0
        return scrub_plan.oldest_age_seconds(self._state, self._clock.now_ms())

    @property
    def eta_seconds(self) -> float | None:
        """The scheduled time until the current pass ends, or None if unknown."""
        progress = self.progress
        if not progress.partitions:
            return None
        return self._pass_seconds * (1 - progress.partition / progress.partitions)

    def status(self) -> dict[str, float]:
        counted = {name: getattr(self.progress, name) for name in ScrubProgress.__slots__}
        return {**counted, "oldest_age_seconds": round(self.oldest_age_seconds, 1)}

    async def work(self) -> bool:
        """Do one unit of work. Return True if more is due immediately."""
        state, revision, is_stored = await self._load_state()
        planned = scrub_plan.next_batch(state, self._clock.now_ms(), self._pass_seconds)
        if planned.until > planned.partition:
            planned = await self._scrub_unit(planned)
        if planned == state and is_stored:
            return False
        if not await self._save_state(planned, revision):
            log.info("another keeper is also scrubbing: using its progress")
            return False
        self._publish_progress(planned)
        return True

    async def _load_state(self) -> tuple[ScrubRecord, int, bool]:
        """Return the scrub's state, the revision of its key, and whether that state is stored.

        If no usable state is stored, a first pass begins.
        """
        found = await self._metastore.range(Range(keys.SCRUB))
        revision = found.kvs[0].mod_revision if found.kvs else 0
        count = self._partitions()
        state: ScrubRecord | None = None
        if found.kvs:
            try:
                state = decode(ScrubRecord, found.kvs[0].value)
            except RecordError as error:
                log.warning("the scrub's progress cannot be read, starting a new pass: %s", error)
        is_stored = state is not None and state.partitions == count
        if state is None or not is_stored:
            state = scrub_plan.first_pass_state(self._clock.now_ms(), count)
        self._publish_progress(state)
        return state, revision, is_stored

    async def _save_state(self, state: ScrubRecord, revision: int) -> bool:
        done = await self._metastore.txn(
            Txn((key_unchanged_condition(keys.SCRUB, revision),), (Put(keys.SCRUB, encode(state)),))
        )
        return done.succeeded

    def _publish_progress(self, state: ScrubRecord) -> None:
        self._state = state
        self.progress.number = state.number
        self.progress.partition = state.partition
        self.progress.partitions = state.partitions

    # -- one unit -------------------------------------------------------------------------------

    async def _scrub_unit(self, state: ScrubRecord) -> ScrubRecord:
        """Verify up to one unit of the current batch, and return the new state."""
        drives = await self._refresh_drives_and_rate()
        if not drives:
            return state
        size_bytes = shards = 0
        while size_bytes < UNIT_SIZE_BYTES and shards < UNIT_SHARDS:
            position = scrub_plan.next_position(state, list(drives))
            if position is None:
                return scrub_plan.finish_batch(state, self._clock.now_ms())
            node = drives[position.drive]
            page = await node.list(position.drive, position.after, PAGE_SHARDS)
            within = [info for info in page if scrub_plan.in_batch(state, info.shard.blob)]
            for call in _verification_batches(within):
                await self._verify(node, call)
                await self._decode_sample(call, state.number)
                state = scrub_plan.mark_verified(state, position.drive, call[-1].shard)
                size_bytes += sum(info.length for info in call)
                shards += len(call)
                if size_bytes >= UNIT_SIZE_BYTES:
                    return state
            if len(within) < len(page) or len(page) < PAGE_SHARDS:
                state = scrub_plan.finish_drive(state, position.drive)
        return state

    async def _refresh_drives_and_rate(self) -> dict[DriveId, NodeInterface]:
        """Return the readable drives with their nodes, and update the scrub rate from their usage.

        Return no drives while one is rebuilding its index, because its unlisted shards would count
        as verified.
        """
        drives: dict[DriveId, NodeInterface] = {}
        used_bytes = 0
        for node in self._nodes.values():
            for report in await node.reports():
                if report.condition is DriveCondition.RECOVERING:
                    return {}
                if report.condition in READABLE:
                    drives[report.drive] = node
                    used_bytes += report.capacity_bytes - report.free_bytes
        self._rate_bytes = scrub_plan.scrub_bytes_per_second(used_bytes, self._pass_seconds)
        return drives

    async def _throttle(self, size_bytes: int, began: float) -> None:
        took = self._clock.monotonic() - began
        await self._clock.sleep(self._pace.pause_seconds(size_bytes, took, self._rate_bytes))

    async def _verify(self, node: NodeInterface, call: Sequence[ShardInfo]) -> None:
        try:
            if call[0].length > IN_PLACE_SIZE_BYTES_MAX:
                await self._verify_in_steps(node, call[0])
            else:
                await self._verify_in_place(node, call)
        except PeerUnavailable:
            if len(call) > 1:
                for info in call:
                    await self._verify(node, [info])
                return
            await node.reports()  # raises if the node is offline, so that the unit is retried
            log.warning("shard %s cannot be verified and is skipped", _format_shard(call[0].shard))
            self.progress.skipped += 1

    async def _verify_in_place(self, node: NodeInterface, call: Sequence[ShardInfo]) -> None:
        began = self._clock.monotonic()
        results = await node.stat([(info.drive, info.shard) for info in call], verify=True)
        for info, result in zip(call, results, strict=True):
            await self._record_result(node, info, result)
        await self._throttle(sum(info.length for info in call), began)

    async def _record_result(
        self, node: NodeInterface, info: ShardInfo, result: ShardInfo | ShardOutcome
    ) -> None:
        if result is ShardOutcome.DRIVE_FAILED:
            self.progress.skipped += 1  # repair handles failed drives
            return
        self.progress.shards += 1
        self.progress.bytes += info.length
        if not isinstance(result, ShardOutcome):
            return
        (held,) = await node.locate([info.shard.blob])
        if any(one.drive == info.drive and one.shard == info.shard for one in held):
            # The drive still lists the shard, so it was not deleted concurrently.
            self.progress.damaged += 1
            log.warning("the scrub found shard %s damaged", _format_shard(info.shard))
            await node.report_damage(info.drive, info.shard)

    async def _verify_in_steps(self, node: NodeInterface, info: ShardInfo) -> None:
        """Verify a large shard a few stripes at a time, throttling between the steps."""
        try:
            geometry = geometry_of(blob_ref_from_envelope(decode_envelope(info.envelope)))
        except ValueError:
            await self._record_result(node, info, ShardOutcome.DAMAGED)
            return
        for first in range(0, geometry.stripes, STRIPES_PER_STEP):
            last = min(first + STRIPES_PER_STEP, geometry.stripes)
            began = self._clock.monotonic()
            start = geometry.shard_offset(first)
            length = geometry.shard_offset(last) - start
            (body,) = await node.get([GetShardRequest(info.drive, info.shard, start, length)])
            if isinstance(body, ShardOutcome):
                await self._record_result(node, info, body)
                return
            if verified_fragments(geometry, body, first, last, info.shard) is None:
                await self._record_result(node, info, ShardOutcome.DAMAGED)
                return
            await self._throttle(length, began)
        # This verifies the envelope and the footer.
        (result,) = await node.stat([(info.drive, info.shard)])
        await self._record_result(node, info, result)

    # -- decoding -------------------------------------------------------------------------------

    async def _decode_sample(self, call: Sequence[ShardInfo], number: int) -> None:
        """Decode the blobs in this pass's sample, once each: only shard 0 triggers it."""
        for info in call:
            drawn = scrub_plan.is_sampled(info.shard.blob, number, self._decode_every)
            if info.shard.index == 0 and drawn:
                try:
                    envelope = decode_envelope(info.envelope)
                except ValueError:
                    continue  # verification reports the damage
                if not envelope.size_bytes:
                    continue
                try:
                    await self._decode(envelope)
                except PeerUnavailable as error:
                    # This is only a sample, and a later pass can pick the blob again.
                    log.info("blob %s was not decoded: %s", info.shard.blob.hex(), error)

    async def _decode(self, envelope: ShardEnvelope) -> None:
        ref = blob_ref_from_envelope(envelope)
        (blob,) = await locate_blobs([ref], self._nodes)
        sources = {
            index: RebuildSource(self._nodes[held[0].node], held[0].drive, index)
            for index, held in blob.shards.items()
            if held
        }
        outcome = DecodeResult.UNDECIDED
        began = self._clock.monotonic()
        md5 = expected_md5(envelope)
        async for size_bytes, step_result in decode_and_compare(
            ref, sources, md5, self._randomness
        ):
            outcome = step_result
            await self._throttle(size_bytes, began)
            began = self._clock.monotonic()
        if outcome is DecodeResult.UNDECIDED:
            return
        self.progress.decoded += 1
        if outcome is DecodeResult.DIFFERENT:
            self.progress.different += 1
            log.error(
                "blob %s (record %r) decodes to different bytes than were stored, although its "
                "shards pass their checksums",
                ref.blob.hex(),
                envelope.owner_key,
            )


def _verification_batches(infos: Sequence[ShardInfo]) -> list[list[ShardInfo]]:
    """Split shards into batches for one verification call each. Large shards go alone."""
    calls: list[list[ShardInfo]] = []
    size_bytes = 0
    for info in infos:
        if not calls or size_bytes + info.length > CALL_SIZE_BYTES:
            calls.append([])
            size_bytes = 0
        calls[-1].append(info)
        size_bytes += info.length
    return calls


def _format_shard(shard: ShardId) -> str:
    return f"{shard.blob.hex()}.{shard.index}"
