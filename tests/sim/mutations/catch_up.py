"""Mutations of the rules by which a checkpoint replaces a scan of all blobs."""

# Mutations replace attributes of modules and classes, which mypy rejects.
# mypy: disable-error-code="attr-defined,assignment,misc,method-assign,arg-type"

from dataclasses import replace

from ops.admin import observations
from ops.keeper.repair import scan_job
from ops.keeper.repair.catch_up import backlog, follower, rules
from ops.keeper.repair.catch_up.records import Checkpoint
from ops.keeper.repair.ranges import leader
from ops.keeper.tolerant_reads import try_decode
from placement.errors import RevisionCompacted
from tests.sim.mutations.registry import mutation


@mutation("a restart needs no scan of all blobs", "fair")
def checkpoints_are_never_used(world):
    rules.CHECKPOINT_FORMAT = 1000


@mutation("a short absence makes no range leader list its partitions", "fair")
def absences_change_signatures(world):
    signatures = leader.PartitionSignatures
    leader.PartitionSignatures = lambda view: signatures(
        replace(view, awaited=frozenset(), unreachable=frozenset())
    )


@mutation("the blobs that were written while a drive was away are checked", "fair")
def new_blobs_are_not_checked(world):
    rules.belongs_on_any = lambda view, ref, drives: False


@mutation("a drive that lacks its position at the checkpoint is scanned", "fair")
def any_position_is_trusted(world):
    rules.drives_that_lost_writes = lambda positions, histories: set()


@mutation("a position counts only in the opening in which it was reached", "fair")
def only_the_latest_position_is_compared(world):
    rules.history_has_commit = lambda ends, opening, position, **_: position <= max(ends.values())


@mutation("a reopened drive is checked for the blobs since the checkpoint", "fair")
def reopened_drives_are_not_suspected(world):
    rules.reopened_drives = lambda positions, histories: set()


@mutation("the new blobs of a drive with a damage mark are checked", "fair")
def marked_drives_are_not_suspected(world):
    follower.CatchUp._suspect_slots = lambda self, view, slots: None


@mutation("status knows of deleted damage marks until their blobs are checked", "fair")
def taken_marks_leave_no_trace(world):
    observations.MARKS_TAKEN_KEY = b"never written"


@mutation("a new leader checks all blobs since the checkpoint", "fair")
def a_new_leader_suspects_no_drive(world):
    resume = follower.CatchUp.resume

    async def resume_without_suspects(context):
        if (catch_up := await resume(context)) is not None:
            catch_up._suspects.clear()
        return catch_up

    follower.CatchUp.resume = resume_without_suspects


@mutation("the backlog is kept until a checkpoint covers its repairs", "fair")
def checked_blobs_are_never_checked_again(world):
    backlog.BacklogCheck.start_over = lambda self: None


@mutation("all blobs are scanned if the changes since the checkpoint are gone", "fair")
def compacted_changes_count_as_none(world):
    iter_changed_blobs = follower.iter_changed_blobs

    async def ignore_compaction(metastore, objects, after, until):
        try:
            async for blob in iter_changed_blobs(metastore, objects, after, until):
                yield blob
        except RevisionCompacted:
            return

    follower.iter_changed_blobs = ignore_compaction


@mutation("a checkpoint of restored metadata is void", "fair")
def checkpoints_outlive_a_restore(world):
    follower._StoredState.checkpoint = property(lambda self: try_decode(Checkpoint, self.kv))


@mutation("the paced count has incomplete blobs repaired", "fair")
def the_count_repairs_nothing(world):
    follower.CatchUp.suspect = lambda self, refs: True


@mutation("a long scan survives a restart", "fair")
def scans_do_not_wait_for_absent_drives(world):
    scan_job.ABSENCE_WAIT_SECONDS_MAX = 0.0


@mutation("a scan that waited for a drive is repeated when the drive is given up", "fair")
def unseen_drives_start_no_scan(world):
    is_scan_needed = scan_job.ShardScan._is_scan_needed

    async def without_unseen_drives(self, view):
        return await is_scan_needed(self, replace(view, awaited=self.progress.unseen))

    scan_job.ShardScan._is_scan_needed = without_unseen_drives


@mutation("a change of schemes needs no scan of all blobs", "fair")
def every_epoch_needs_a_scan(world):
    async def is_same_epoch(metastore, epoch, cluster):
        return epoch == cluster.epoch

    scan_job.is_layout_unchanged_since = is_same_epoch


@mutation("a scan holds for a later map only if nothing but schemes has changed", "fair")
def scans_hold_for_any_later_map(world):
    async def is_earlier_epoch(metastore, epoch, cluster):
        return epoch <= cluster.epoch

    scan_job.is_layout_unchanged_since = is_earlier_epoch
