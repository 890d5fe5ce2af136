"""Advances the checkpoint, and adds the blobs that may have missed a drive to the backlog.

While all drives stay open and no write skips one, a new checkpoint costs one request per node, and
no record is read. Otherwise the metadata's changes since the last checkpoint are read.
"""

import asyncio
import math
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from msgspec.structs import replace

from gateway.blobs.store import ObjectStore
from gateway.metadata.records import BlobRef, encode
from ops.keeper.repair import damage_marks
from ops.keeper.repair.blob_repair import BlobRepairs
from ops.keeper.repair.catch_up import records, rules
from ops.keeper.repair.catch_up.backlog import BacklogCheck, BacklogStuck
from ops.keeper.repair.catch_up.changed_blobs import BlobsUnknown, iter_changed_blobs
from ops.keeper.repair.catch_up.records import BacklogPage, ChangedBlob, Checkpoint, ScanSummary
from ops.keeper.repair.node_runs import NodeProcessIds
from ops.keeper.repair.placement_view import PlacementView, encode_slots
from ops.keeper.tolerant_reads import try_decode
from ops.store.metadata_age import STATE_KEYS, decode_metadata_state
from placement.errors import MetastoreUnavailable, PeerUnavailable, RevisionCompacted
from placement.ids import DriveId
from placement.metastore.interface import (
    Compare,
    DeleteRange,
    KeyValue,
    Metastore,
    Operation,
    Put,
    Range,
    Txn,
    key_unchanged_since_read_condition,
    prefix_end,
)
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import gather_all
from storage_node.index.write_history import decode_write_history
from storage_node.interface import READABLE, NodeInterface

INTERVAL_SECONDS = 2.0
"""The interval between checkpoints. The metadata store must keep the changes of at least one."""
REVISIONS_PER_CHECKPOINT_MIN = 16
"""A store with fewer changes than this is left alone, so that checkpoints keep no drive awake."""
REPORT_TIMEOUT_SECONDS = 3.0
BACKLOG_PAGE_BLOBS = 500
BACKLOG_PAGE_KEY_BYTES = 256 << 10
BACKLOG_PAGES_MAX = 2048
"""The most pages in the backlog, which hold up to a million blobs in about 100 MB."""
SUSPECTED_BLOBS_MAX = 10_000


class CheckpointLost(Exception):
    """The checkpoint proves nothing any more, so all blobs have to be scanned."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CatchUpContext:
    """The catch-up's dependencies. The metadata store keeps its changes for `history_seconds`."""

    metastore: Metastore
    objects: ObjectStore
    nodes: Mapping[str, NodeInterface]
    clock: Clock
    repairs: BlobRepairs
    on_request: Callable[[], None]
    led: Callable[[], Sequence[Compare]]
    node_runs: Callable[[], NodeProcessIds]
    history_seconds: float = math.inf


@dataclass(frozen=True, slots=True)
class _StoredState:
    """The metadata's revision and incarnation, and the checkpoint that it held then."""

    revision: int
    incarnation: int
    kv: KeyValue | None

    @property
    def checkpoint(self) -> Checkpoint | None:
        """The checkpoint, unless it is damaged or the metadata has been restored since."""
        found = try_decode(Checkpoint, self.kv)
        return found if found is not None and found.incarnation == self.incarnation else None


class CatchUp:
    """Follows the writes since one shard scan began, for one term of the repair's leader."""

    def __init__(self, context: CatchUpContext, checkpoint: Checkpoint) -> None:
        self._context = context
        self._metastore = context.metastore
        self._led = tuple(context.led())
        self.checkpoint = checkpoint
        self.backlog = BacklogCheck(
            context.metastore, context.nodes, context.clock, context.repairs, context.on_request
        )
        self.node_runs = context.node_runs().by_node
        """The process of each node, just before the last checkpoint's positions were read."""
        self.checkpoints = 0
        self.reopenings = 0
        """How often a drive was found reopened. Each may have lost its shards since the checkpoint."""
        self._suspects: set[DriveId] = set()
        """The drives whose blobs have to be added to the backlog, as of the stored checkpoint."""
        self._suspected_blobs: list[BlobRef] = []
        self.absent: frozenset[DriveId] = frozenset()
        """The drives that gave no position for the last checkpoint."""
        self._unchecked: set[DriveId] = set()
        """The drives that are back, or were never away, but may lack shards of the backlog."""
        self._check_until = records.BACKLOG_PREFIX
        self._saved_at = self._polled_at = context.clock.monotonic()
        self._saved_revision = 0
        self._is_store_busy = False

    @classmethod
    async def begin(cls, context: CatchUpContext, view: PlacementView) -> CatchUp | None:
        """Take a shard scan's first checkpoint, or return None if the drives do not allow one.

        Call this after the damage marks were deleted, and before the first record is read.
        """
        if view.absent or rules.why_checkpoint_is_unusable(view, view.live):
            return None
        runs, state = context.node_runs().by_node, await _read_state(context.metastore)
        positions = rules.current_positions(await _read_histories(context.nodes, view))
        if view.live - positions.keys():
            return None
        revision = state.revision
        first = Checkpoint(
            since=revision, incarnation=state.incarnation, revision=revision, drives=positions
        )
        catch_up = cls(context, first)
        catch_up.node_runs = runs
        put = Put(records.CHECKPOINT_KEY, encode(first))
        catch_up._saved_revision = await catch_up._write(state, put)
        return catch_up

    @classmethod
    async def resume(cls, context: CatchUpContext) -> CatchUp | None:
        """Continue from an earlier leader's checkpoint, or return None if there is none."""
        if (checkpoint := (await _read_state(context.metastore)).checkpoint) is None:
            return None
        catch_up = cls(context, checkpoint)
        # That leader may have deleted damage marks, and only it knew for which drives.
        catch_up._suspects = set(checkpoint.drives)
        return catch_up

    @property
    def is_settled(self) -> bool:
        """Whether nothing is left to check, now or when a drive returns."""
        return not (self._suspects or self._unchecked or self.absent)

    @property
    def has_unverified_present_drives(self) -> bool:
        """Whether a drive that is not absent may lack shards."""
        return bool(self._unchecked or self._suspects - self.absent)

    def verified_drives(self, view: PlacementView) -> frozenset[DriveId]:
        """Return the drives that are known to hold all their shards."""
        return view.live - self._suspects - self._unchecked - self.absent

    def verified_runs(self, view: PlacementView, before: Mapping[str, bytes]) -> dict[str, bytes]:
        """Update `before` with the processes of the nodes whose drives are all verified."""
        unverified = view.drives_in_use - self.verified_drives(view)
        waiting = {view.drives_by_id[drive].node for drive in unverified}
        return {**before, **{n: run for n, run in self.node_runs.items() if n not in waiting}}

    def has_work(self) -> bool:
        return self._is_store_busy or not self.is_settled or bool(self._suspected_blobs)

    def suspect(self, refs: Sequence[BlobRef]) -> bool:
        """Have these blobs checked and repaired. Return False if too many are waiting."""
        if has_room := len(self._suspected_blobs) < SUSPECTED_BLOBS_MAX:
            self._suspected_blobs += refs
        return has_room

    async def work(
        self, view: PlacementView, summary: ScanSummary | None, *, may_repair: bool = True
    ) -> bool:
        """Run one step, and return whether more is due at once. Raises CheckpointLost.

        Without `may_repair` the backlog is not checked, because the range leaders are busy.
        """
        if summary != self.checkpoint.summary or await self._is_checkpoint_due(view):
            await self.advance(view, summary)
        # A drive that nobody waits for yet would have its shards rebuilt on spares.
        is_absence_known = view.absent == self.absent <= view.awaited
        if not (self._unchecked and may_repair and is_absence_known):
            return False
        if self.backlog.position < self._check_until:
            try:
                await self.backlog.step(view, self._check_until)
            except BacklogStuck as error:
                raise CheckpointLost(str(error)) from error
        if self.backlog.position >= self._check_until:
            await self.advance(view, summary)
        return True

    async def _is_checkpoint_due(self, view: PlacementView) -> bool:
        context, now = self._context, self._context.clock.monotonic()
        # A drive may go away and return between two steps, but then a write marks it.
        has_changed = view.absent != self.absent or context.node_runs().by_node != self.node_runs
        if has_changed or self._suspects or self._suspected_blobs:
            return True
        if now - self._polled_at >= INTERVAL_SECONDS:
            (found,) = await self._metastore.read([Range(records.CHECKPOINT_KEY, keys_only=True)])
            changes = found.revision - self._saved_revision
            self._polled_at, self._is_store_busy = now, changes >= REVISIONS_PER_CHECKPOINT_MIN
            is_old = now - self._saved_at >= context.history_seconds / 5
            if self._is_store_busy or (changes and is_old):
                return True
        # A running check ends with a checkpoint, which takes the new marks.
        return not self._unchecked and await damage_marks.has_marks(
            self._metastore, encode_slots(view, view.absent)
        )

    async def advance(self, view: PlacementView, summary: ScanSummary | None) -> None:
        """Store a new checkpoint, which vouches for all repairs so far. Raises CheckpointLost.

        The order matters. Marks are deleted before the revision is read, so that a later write which
        skips a drive leaves a new one. The positions are read last, so that they include the shards
        of every blob up to the revision.
        """
        runs = self._context.node_runs().by_node
        await self._take_damage_marks(view)
        state = await _read_state(self._metastore)
        # After a write with an unknown outcome, the stored checkpoint may be the newer one.
        before = state.checkpoint
        if before is None or before.since != self.checkpoint.since:
            raise CheckpointLost("the metadata has been restored or rebuilt")
        self._suspect_slots(view, (await damage_marks.read_marks(self._metastore, ()))[1])
        histories = await _read_histories(self._context.nodes, view)
        histories = {d: histories[d] for d in view.drives_in_use if d in histories}
        absent = view.drives_in_use.difference(histories)
        self._compare_drives(before, histories, absent)
        has_finished_check = self.backlog.position >= self._check_until
        suspected = self._suspected_blobs[:]
        is_longer = await self._extend_backlog(view, state, before.revision, suspected)
        # A suspected blob makes all drives doubtful, because its record is unknown.
        present = set(histories) if suspected else self._suspects - absent
        positions = before.drives | rules.current_positions(histories)
        after = replace(before, revision=state.revision, drives=positions, summary=summary)
        writes: list[Operation] = [Put(records.CHECKPOINT_KEY, encode(after))]
        if not absent and self.backlog.position > records.BACKLOG_PREFIX:
            writes.append(DeleteRange(records.BACKLOG_PREFIX, self.backlog.position))
        is_unchecked = not has_finished_check or bool(present and is_longer)
        if not is_unchecked and (self._suspects or self._unchecked):
            writes.append(DeleteRange(records.MARKS_TAKEN_KEY))
        if present and is_unchecked:
            self._unchecked |= present
            self._check_until = records.backlog_key(state.revision + 1)
        self._saved_revision = await self._write(state, *writes)
        if not is_unchecked:
            self._unchecked.clear()
        self._suspects.clear()
        del self._suspected_blobs[: len(suspected)]
        self.checkpoint, self.node_runs = after, runs
        self.checkpoints += 1
        self._saved_at = self._polled_at = self._context.clock.monotonic()

    def _compare_drives(
        self, before: Checkpoint, histories: rules.Histories, absent: frozenset[DriveId]
    ) -> None:
        """Note the drives whose blobs since `before` must be checked. Raises CheckpointLost."""
        if histories.keys() - before.drives.keys():
            raise CheckpointLost("a drive has been added")
        if lost := rules.drives_that_lost_writes(before.drives, histories):
            raise CheckpointLost(
                f"drive {min(lost).hex()} was restored to an earlier state, or its index was rebuilt"
            )
        reopened = rules.reopened_drives(before.drives, histories)
        self._suspects |= reopened | absent | self.absent
        self.reopenings += bool(reopened or absent - self.absent)
        if reopened or absent != self.absent or not self.checkpoints:
            # The repairs since the last checkpoint may be lost, or may have waited for a drive.
            self.backlog.start_over()
            if self._suspects - absent:
                self._check_until = records.backlog_key(before.revision + 1)
        self.absent = absent

    def _suspect_slots(self, view: PlacementView, slots: Collection[int]) -> None:
        self._suspects.update(d.drive_id for d in view.placement.map.drives if d.slot in slots)

    async def _take_damage_marks(self, view: PlacementView) -> None:
        """Delete the marks of the drives that are not absent, and suspect those drives."""
        _, slots = await damage_marks.read_marks(self._metastore, encode_slots(view, view.absent))
        if slots:
            self._suspect_slots(view, slots)
            if self._suspects:
                await self._txn((), Put(records.MARKS_TAKEN_KEY, b"\x01"))
            others = [d.drive_id for d in view.placement.map.drives if d.slot not in slots]
            await damage_marks.delete_marks_except(
                self._metastore, encode_slots(view, others), self._led
            )

    async def _extend_backlog(
        self, view: PlacementView, state: _StoredState, after: int, suspected: Sequence[BlobRef]
    ) -> bool:
        """Add the new blobs of suspected drives to the backlog, and return whether there were any."""
        if not (self._suspects or suspected):
            return False
        prefix = records.BACKLOG_PREFIX
        stored = await self._metastore.range(Range(prefix, prefix_end(prefix), count_only=True))
        page: list[ChangedBlob] = []
        pages = key_bytes = 0

        async def add(blob: ChangedBlob | None) -> None:
            nonlocal pages, key_bytes
            if blob is not None:
                page.append(blob)
                key_bytes += len(blob.key)
                if len(page) < BACKLOG_PAGE_BLOBS and key_bytes < BACKLOG_PAGE_KEY_BYTES:
                    return
            if page:
                if stored.count + pages >= BACKLOG_PAGES_MAX:
                    raise CheckpointLost("too many blobs were written while a drive was offline")
                value = encode(BacklogPage(blobs=tuple(page)))
                await self._write(state, Put(records.backlog_key(state.revision, pages), value))
                pages, key_bytes = pages + 1, 0
                page.clear()

        for ref in suspected:
            await add(ChangedBlob(ref=ref))
        until = state.revision if self._suspects else after
        changes = iter_changed_blobs(self._metastore, self._context.objects, after, until)
        try:
            async with aclosing(changes):
                async for blob in changes:
                    if rules.belongs_on_any(view, blob.ref, self._suspects):
                        await add(blob)
        except RevisionCompacted as error:
            raise CheckpointLost("the metadata store no longer has the latest changes") from error
        except BlobsUnknown as error:
            raise CheckpointLost(str(error)) from error
        await add(None)
        return bool(pages)

    async def store(self, key: bytes, value: bytes | None) -> None:
        """Write or delete a key that depends on the checkpoint, unless another keeper leads."""
        await self._txn((), DeleteRange(key) if value is None else Put(key, value))

    async def _write(self, state: _StoredState, *writes: Operation) -> int:
        """Write unless the checkpoint has changed since `state`, and return the new revision."""
        unchanged = key_unchanged_since_read_condition(records.CHECKPOINT_KEY, state.kv)
        return await self._txn((unchanged,), *writes)

    async def _txn(self, compares: Collection[Compare], *writes: Operation) -> int:
        result = await self._metastore.txn(Txn((*self._led, *compares), writes))
        if not result.succeeded:
            raise MetastoreUnavailable("another keeper has taken over the shard scan")
        return result.revision


async def discard_checkpoint(metastore: Metastore, led: Sequence[Compare]) -> None:
    """Delete the checkpoint and all that depends on it, so that a new leader scans too."""
    everything = DeleteRange(records.PREFIX, prefix_end(records.PREFIX))
    if not (await metastore.txn(Txn(tuple(led), (everything,)))).succeeded:
        raise MetastoreUnavailable("another keeper has taken over the shard scan")


async def _read_state(metastore: Metastore) -> _StoredState:
    results = await metastore.read([Range(key) for key in (records.CHECKPOINT_KEY, *STATE_KEYS)])
    checkpoint, *others = [result.kvs[0] if result.kvs else None for result in results]
    state = decode_metadata_state(others, results[0].revision)
    return _StoredState(results[0].revision, state.record.incarnation if state else 0, checkpoint)


async def _read_histories(
    nodes: Mapping[str, NodeInterface], view: PlacementView
) -> dict[DriveId, dict[bytes, int]]:
    """Return the write histories of the writable drives, without those whose node is silent."""
    histories: dict[DriveId, dict[bytes, int]] = {}

    async def read(name: str) -> None:
        try:
            async with asyncio.timeout(REPORT_TIMEOUT_SECONDS):
                reports = await nodes[name].reports() if name in nodes else ()
        except PeerUnavailable, TimeoutError:
            return  # its drives count as absent
        for report in reports:
            is_own = report.drive in view.live and view.drives_by_id[report.drive].node == name
            if is_own and report.condition in READABLE:
                histories[report.drive] = decode_write_history(report.history)

    await gather_all(map(read, sorted({view.drives_by_id[drive].node for drive in view.live})))
    return histories
