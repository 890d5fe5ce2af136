"""The scrub finds corrupt shards before a reader does, and decodes a sample of blobs.

The keeper only keeps the schedule. It asks each drive's node for the steps that are due, and the
node reads, verifies and quarantines. Every drive has its own task, so no drive waits for another.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Mapping
from copy import copy

import msgspec

from gateway.metadata import keys
from gateway.metadata.records import RecordError, decode
from ops.config.environment import SCRUB_PASS_SECONDS
from ops.config.intervals import seconds_from_environment
from ops.keeper.framework.position import SavedPosition
from ops.keeper.job_status import ScrubStatus
from ops.keeper.scrub import scrub_plan
from ops.keeper.scrub.decode_check import DecodeResult, check_blob
from ops.keeper.scrub.scrub_plan import PASS_SECONDS, DrivePass, LegacyScrubRecord, ScrubRecord
from placement.cluster_map import DriveState
from placement.errors import PeerUnavailable
from placement.hashing import Placement
from placement.ids import DriveId
from placement.metastore.interface import Metastore, Range
from placement.runtime.clock import Clock, Randomness
from placement.runtime.progress import note_progress
from placement.runtime.supervised_tasks import cancel_all
from storage_node.formats.shard import decode_envelope
from storage_node.interface import NodeInterface
from storage_node.scrub_step import ScrubRequest, ScrubResult

DECODE_ONE_BLOB_IN = 100
"""Each pass decodes one in this many blobs, and picks a different sample."""
QUEUED_SAMPLES_MAX = 256
"""The most blobs that wait to be decoded. Further ones are left out of the sample."""
STEP_INTERVAL_SECONDS_MAX = 20.0
"""How often an on-schedule drive scrubs its next batch, and how often progress is saved."""

log = logging.getLogger("ostraka.keeper.scrub")


def scrub_pass_seconds() -> float:
    """Return the duration of a scrub pass: 14 days, unless the environment overrides it."""
    return seconds_from_environment(SCRUB_PASS_SECONDS, PASS_SECONDS, 1.0, 366 * 24 * 60 * 60)


class Scrub:
    """The background job that verifies all shards on the drives of the cluster map."""

    def __init__(
        self,
        metastore: Metastore,
        nodes: Mapping[str, NodeInterface],
        placement: Callable[[], Placement],
        clock: Clock,
        randomness: Randomness,
    ) -> None:
        self._metastore = metastore
        self._nodes = nodes
        self._placement = placement
        self._clock = clock
        self._randomness = randomness
        self._pass_seconds = scrub_pass_seconds()
        self._passes: dict[DriveId, DrivePass] = {}
        self.position = SavedPosition(metastore, keys.SCRUB_PASSES, ScrubRecord)
        self._has_resumed = False
        self._waiting: set[DriveId] = set()
        """The drives whose last step failed."""
        self._samples: deque[bytes] = deque()
        self._tasks: dict[DriveId | None, asyncio.Task[None]] = {}
        """The task of each drive that is being scrubbed, and under None the task that decodes."""
        self.every_seconds = min(self._pass_seconds / 25, STEP_INTERVAL_SECONDS_MAX)
        self.progress = ScrubStatus()

    def status(self) -> ScrubStatus:
        passes = self._passes.values()
        if not passes:
            return copy(self.progress)
        partitions, done = self._placement().map.partition_count, scrub_plan.pass_fraction(passes)
        age_seconds = scrub_plan.oldest_age_seconds(passes, self._clock.now_ms())
        return msgspec.structs.replace(
            self.progress,
            eta_seconds=self._pass_seconds * (1 - done),
            number=scrub_plan.pass_number(passes),
            partition=int(done * partitions),
            partitions=partitions,
            oldest_age_seconds=round(age_seconds, 1),
            waiting_drives=len(self._waiting & self._passes.keys()),
        )

    async def work(self) -> None:
        """Update the position to save, and start the scrubs that are due in the background."""
        drives = {
            drive.drive_id: drive.node
            for drive in self._placement().map.drives
            if drive.state is not DriveState.OUT
        }
        if not self._has_resumed:
            self._passes, self._has_resumed = await self._saved_passes(list(drives)), True
        self._passes = scrub_plan.passes_for_drives(self._passes, drives, self._clock.now_ms())
        self.position.value = ScrubRecord(drives=dict(self._passes))
        ended = [self._tasks.pop(name) for name, task in list(self._tasks.items()) if task.done()]
        for drive, node in drives.items():
            if drive not in self._tasks:
                self._tasks[drive] = asyncio.create_task(self._scrub_until_on_schedule(drive, node))
        if self._samples and None not in self._tasks:
            self._tasks[None] = asyncio.create_task(self._check_sampled_blobs())
        for error in [task.exception() for task in ended]:
            if error is not None:
                raise error

    async def close(self) -> None:
        """Cancel the running scrubs. The next call of `work` resumes from the saved positions."""
        tasks, self._tasks, self._has_resumed = self._tasks.values(), {}, False
        await cancel_all(tasks)

    async def _saved_passes(self, drives: list[DriveId]) -> dict[DriveId, DrivePass]:
        """Return each drive's saved position, or else the shared position of an earlier release."""
        if self.position.value is not None:
            return self.position.value.drives
        try:
            if earlier := (await self._metastore.range(Range(keys.SCRUB))).kvs:
                shared = decode(LegacyScrubRecord, earlier[0].value)
                converted = scrub_plan.pass_from_shared_position(shared, self._pass_seconds)
                return dict.fromkeys(drives, converted)
        except RecordError as error:
            log.warning("the scrub's progress cannot be read, starting a new pass: %s", error)
        return {}

    # -- One drive --

    async def _scrub_until_on_schedule(self, drive: DriveId, node: str) -> None:
        """Scrub a drive until it has caught up with its schedule."""
        # Spread the steps over the interval, so that the drives are not all busy at once.
        await self._clock.sleep(self.every_seconds * drive[-1] / 256)
        while (current := self._passes.get(drive)) is not None:
            due = scrub_plan.due_fraction(current, self._clock.now_ms(), self._pass_seconds)
            if due <= current.done:
                note_progress()
                return
            request = ScrubRequest(current.position, due, current.began_ms, DECODE_ONE_BLOB_IN)
            try:
                result = await self._nodes[node].scrub(drive, request)
            except PeerUnavailable as error:
                if drive not in self._waiting:
                    log.info("the scrub waits for drive %s: %s", drive.hex(), error)
                self._waiting.add(drive)
                return
            self._waiting.discard(drive)
            note_progress()
            self._record_step(drive, current, result)
            if result.done >= due:
                return

    def _record_step(self, drive: DriveId, current: DrivePass, result: ScrubResult) -> None:
        progress = self.progress
        progress.bytes += result.size_bytes
        progress.shards += result.shards
        progress.damaged += len(result.damaged)
        progress.skipped += result.skipped
        for key in result.damaged:
            log.warning("the scrub found shard %s.%d damaged", key[:-1].hex(), key[-1])
        self._samples += result.samples[: QUEUED_SAMPLES_MAX - len(self._samples)]
        # Only the last step of a pass needs the number, which takes a look at every drive.
        number = scrub_plan.pass_number(self._passes.values()) if result.done >= 1 else 0
        self._passes[drive] = scrub_plan.progress_after_step(
            current, result, number, self._clock.now_ms(), self._pass_seconds
        )

    # -- Decoding --

    async def _check_sampled_blobs(self) -> None:
        while self._samples:
            envelope = decode_envelope(self._samples.popleft())
            try:
                outcome = await check_blob(
                    envelope, self._nodes, self._placement(), self._clock, self._randomness
                )
            except PeerUnavailable as error:
                # This is only a sample, and a later pass can pick the blob again.
                log.info("blob %s was not decoded: %s", envelope.blob.hex(), error)
                continue
            self.progress.decoded += outcome is not DecodeResult.UNDECIDED
            if outcome is DecodeResult.DIFFERENT:
                self.progress.different += 1
                log.error(
                    "blob %s (record %r) decodes to different bytes than were stored, although its "
                    "shards pass their checksums",
                    envelope.blob.hex(),
                    envelope.owner_key,
                )
