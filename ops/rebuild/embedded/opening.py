"""Opens the metadata of `serve`, restoring it from the drives if it is lost, damaged or stale."""

import asyncio
import contextlib
import logging
import os
import sqlite3
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from gateway.metadata import keys
from gateway.metadata.records import RecordError, encode
from gateway.metadata.snapshots import MetadataRebuiltRecord, is_included_in_snapshot
from ops.config.process_settings import NODE, DriveEntry, ProcessSettings
from ops.errors import OperationFailed, convert_errors
from ops.rebuild.embedded.lineage_choice import format_keep_command
from ops.rebuild.embedded.recovery import (
    fail_unless_drives_marked_lost,
    has_log_on_drives,
    highest_incarnation,
    progress_reporter,
    read_drive_identities,
    read_drives_log,
    require_log_drives,
    temporary_node,
)
from ops.rebuild.embedded.survey import StoreInspection
from ops.rebuild.embedded.vital_records import repair_records_needed_to_start
from ops.store.directory import cluster_key_recovery_advice
from ops.store.metadata_age import hold_deletion_if_rolled_back, read_metadata_state
from ops.store.serve_map import out_or_drained_slots
from placement.cluster_map import ClusterMap
from placement.errors import MetastoreUnavailable
from placement.membership.records import (
    CLUSTER,
    MembershipError,
    WrongClusterKey,
    cluster_record,
    join_cluster,
)
from placement.membership.records import encode as encode_membership
from placement.metastore.interface import KeyValue
from placement.metastore.sqlite.commit_log import TermId
from placement.metastore.sqlite.damage import REPLACED_SUFFIX, confirm_damage, is_corruption_error
from placement.metastore.sqlite.draft import MetadataDraft, move_database
from placement.metastore.sqlite.log_state import LogPosition
from placement.metastore.sqlite.reserve import RESERVE_SIZE_BYTES, SpaceReserve
from placement.metastore.sqlite.store import SqliteMetastore
from placement.runtime.clock import Clock, Randomness
from storage_node.drive.identification import repair_identity
from storage_node.formats.identity import ALLOWED_IN_EMPTY_DRIVE, DriveIdentity
from storage_node.formats.metadata_mark import MetadataMark, read_newest_mark
from storage_node.interface import LOST, READABLE, DriveReport
from storage_node.io.files import OsFileLayer
from storage_node.metadata_log.recovery import apply_log_to_draft, apply_log_to_metadata_file

if TYPE_CHECKING:
    from ops.rebuild.plan import RestorePlan

log = logging.getLogger("ostraka.metadata")

VERIFY_BUDGET_SECONDS = 1.0
"""The time that a start may spend verifying the metadata. It is enough for about 500,000 keys."""
REVISIONS_SKIPPED = 1_000_000
"""Restored metadata starts this many revisions above the highest known one, so none is reused."""


class OpenedMetadata(NamedTuple):
    """The opened metadata store and its generation number, which each rebuild or restore raises.

    `held` is set if recent changes are missing from the metadata and may survive only as shards.
    """

    owner: SqliteMetastore
    incarnation: int
    held: MetadataRebuiltRecord | None


class _StalePosition(NamedTuple):
    """The log position of an outdated metadata file. Only a newer copy may replace the file."""

    incarnation: int = 0
    revision: int = 0


async def open_metadata(
    settings: ProcessSettings, survey: StoreInspection, clock: Clock, randomness: Randomness
) -> OpenedMetadata:
    """Open the store's metadata, restoring it from the drives if it is lost, damaged or stale.

    `survey` says which copies of the metadata have not diverged and may be used.
    """
    path = str(Path(settings.directory, "metadata", "metadata.sqlite"))
    older = _StalePosition()
    if survey.discards_metadata:
        problem = "does not belong to the chosen drives"
    elif _is_missing(path) and read_drive_identities(settings):
        problem = "is missing"
    elif await asyncio.to_thread(confirm_damage, path):
        problem = "is damaged"
    elif (stale := await asyncio.to_thread(_apply_drives_log, settings, path)) is not None:
        problem, older = "is older than the log on the drives", stale
    else:
        try:
            opened, behind = await _open_metadata_file(
                settings, survey.files, path, clock, randomness
            )
            if behind is None:
                return opened
            await opened.owner.close()
            problem, older = "is older than the revision recorded on the drives", behind
        except MetastoreUnavailable as error:
            if not is_corruption_error(error.__cause__):
                raise OperationFailed(str(error)) from error
            problem = f"is damaged ({error})"
    await _restore_from_drives(settings, survey, path, problem, older)
    with convert_errors(MetastoreUnavailable, to=OperationFailed):
        opened, _ = await _open_metadata_file(settings, survey.files, path, clock, randomness)
    return opened


def _apply_drives_log(settings: ProcessSettings, path: str) -> _StalePosition | None:
    """Apply the newer records of the drives' log to the metadata file. Raises OperationFailed.

    Return None on success, or the file's position if it cannot be brought up to date.
    """

    def apply_log() -> LogPosition | None:
        return apply_log_to_metadata_file(
            path,
            lambda since: read_drives_log(settings, since),
            partial(require_log_drives, settings=settings),
            lambda: has_log_on_drives(settings, path),
            progress_reporter(settings),
        )

    try:
        try:
            position = apply_log()
        except sqlite3.Error as error:
            if is_corruption_error(error):
                raise
            log.warning("cannot apply the drives' metadata log to %s: %s", path, error)
            reserve = SpaceReserve(path)
            reserve.release()  # its disk may be full
            position = apply_log()
            reserve.make(RESERVE_SIZE_BYTES)
    except sqlite3.Error as error:
        if is_corruption_error(error):
            log.warning("cannot apply the drives' metadata log to %s: %s", path, error)
            return _StalePosition()
        # Using the file as it is would discard the changes that only the drives have.
        raise OperationFailed(
            f"{path} cannot be brought up to date from the drives: {error}"
        ) from error
    if position is None:
        return None
    return _StalePosition(position.place.incarnation if position.place else 0, position.revision)


def _is_missing(path: str) -> bool:
    return not os.path.exists(path)


async def _open_metadata_file(
    settings: ProcessSettings, files: OsFileLayer, path: str, clock: Clock, randomness: Randomness
) -> tuple[OpenedMetadata, _StalePosition | None]:
    """Open the metadata file. If the drives may hold newer metadata, also return its position."""
    owner = SqliteMetastore(
        path, clock, cluster_id=settings.cluster_id, report_progress=progress_reporter(settings)
    )
    owner.is_starting = True
    try:
        with contextlib.suppress(TimeoutError):  # the rest is verified in the background
            async with asyncio.timeout(VERIFY_BUDGET_SECONDS):
                await owner.verify(share=1.0)
        await repair_records_needed_to_start(settings, owner, files)
        record = await join_cluster(
            owner, settings.cluster_key, randomness, cluster_id=settings.cluster_id
        )
        if record.cluster_id != settings.cluster_id:
            raise OperationFailed(
                "the metadata belongs to another store. Restore this store's DIR/metadata from a "
                "backup"
            )
        (current,) = await owner.get_many([keys.MAP_CURRENT])
        readable = [drive.path for drive in settings.drives if not drive.is_withheld]
        drives_mark = read_newest_mark(OsFileLayer(), readable, settings.cluster_id)
        if drives_mark is not None and drives_mark.incarnation > record.incarnation:
            return OpenedMetadata(owner, record.incarnation, None), _StalePosition(
                record.incarnation, owner.revision
            )
        if current is not None:
            await hold_deletion_if_rolled_back(
                owner, drives_mark, is_cut=owner.has_lost_commits and not owner.uses_drive_log
            )
        current_state = await read_metadata_state(owner)
        assert current_state is not None
        held = current_state.rebuilt
        if held is None or not (held.behind or held.running):
            return OpenedMetadata(owner, current_state.record.incarnation, None), None
        return OpenedMetadata(owner, current_state.record.incarnation, held), _StalePosition(
            current_state.record.incarnation, 0 if held.running else held.revision
        )
    except WrongClusterKey as error:
        await owner.close()
        key = Path(settings.directory, "cluster.key")
        raise OperationFailed(
            f"{key} is damaged or belongs to another store: {cluster_key_recovery_advice(settings.directory)}"
        ) from error
    except MembershipError as error:
        await owner.close()
        raise OperationFailed(str(error)) from error
    except BaseException:
        await owner.close()
        raise


async def _restore_from_drives(
    settings: ProcessSettings,
    survey: StoreInspection,
    path: str,
    problem: str,
    older: _StalePosition,
) -> None:
    """Replace the metadata with the copy on the drives, if that copy is newer."""
    # Imported here because few starts need these modules.
    from ops.rebuild.drive_contents import UnreadableBlob
    from ops.rebuild.embedded.from_drives import apply_snapshot_to_draft, read_draft_map
    from ops.rebuild.restore import find_newest_snapshot
    from ops.rebuild.served_node import wait_for_recovery

    report_progress = progress_reporter(settings)
    report_progress(f"the metadata {problem}; looking for a copy on the drives")
    drives = read_drive_identities(settings)
    for root, identity in drives:
        # opening a drive needs its identity, and no map exists yet
        with contextlib.suppress(OSError):
            repair_identity(OsFileLayer(), root, identity)
    drives_mark = read_newest_mark(OsFileLayer(), [path for path, _ in drives], settings.cluster_id)
    # Drives that an operator takes over may hold shards that are needed to read the chosen drives'
    # copy.
    taken_over = [replace(d, is_withheld=False) for d in survey.rejected if survey.is_chosen]
    others = read_drive_identities(replace(settings, drives=taken_over))
    trusted = {identity.drive for _, identity in drives} if others else None
    async with temporary_node(settings, [*drives, *others], survey.files) as (node, nodes):
        await wait_for_recovery(nodes, report_progress)
        reports = {report.path: report for report in node.reports()}
        try:
            newest = await find_newest_snapshot(
                nodes, settings.cluster_id, report_progress, trusted
            )
        except OperationFailed as error:
            if await _restore_from_log(settings, path, drives, drives_mark):
                return
            if older != _StalePosition():
                report_progress(f"keeping the existing metadata: {error}")
                return
            if are_drives_unused(settings.drives, reports):
                # left over from a first start that failed early
                move_database(path, path + REPLACED_SUFFIX)
                return
            advice = _too_few_drives_advice(settings, survey)
            raise OperationFailed(f"the metadata {problem}, and {error}{advice}") from error
        end = newest.plan.end
        since = LogPosition(end.last_revision, TermId(end.incarnation, 0))
        with MetadataDraft(path, settings.cluster_id) as draft:
            try:
                copied_map = await apply_snapshot_to_draft(
                    draft, newest, settings.cluster_key, report_progress
                )
                _reject_migrated_drives(copied_map)
                is_complete = await _replay_log(settings, draft, since, drives_mark)
                # Only the log knows the drives that were marked out after the snapshot.
                current_map = read_draft_map(draft) if is_complete else copied_map
                _require_enough_drives(settings, current_map, reports)
                if not is_complete:
                    if end.incarnation <= older.incarnation and end.last_revision <= older.revision:
                        return
                    _start_new_incarnation(settings, draft, newest.plan, drives, drives_mark, older)
                draft.finish(path + REPLACED_SUFFIX)
            except (UnreadableBlob, RecordError, MetastoreUnavailable) as error:
                raise OperationFailed(
                    f"the metadata {problem}, and cannot be restored from the drives: {error}"
                ) from error


def _too_few_drives_advice(settings: ProcessSettings, survey: StoreInspection) -> str:
    """Return advice for an operator who chose to keep too few drives to restore from, or ""."""
    if survey.discards_metadata:
        drive = None
    elif survey.is_chosen and survey.rejected:
        drive = survey.rejected[0].path
    else:
        return ""
    command = format_keep_command(Path(settings.directory), drive)
    return (
        ". Put back more drives with the chosen state, or continue from the state of "
        f"{drive or 'DIR'} with `{command}`. Then start again"
    )


def _reject_migrated_drives(cluster_map: ClusterMap) -> None:
    if any(drive.node != NODE for drive in cluster_map.drives):
        raise OperationFailed(
            "the drives belong to newer metadata, because this store was "
            "moved to a cluster. Start the cluster instead of `ostraka serve`"
        )


def _require_enough_drives(
    settings: ProcessSettings, cluster_map: ClusterMap, reports: Mapping[str, DriveReport]
) -> None:
    """Raise OperationFailed if so many drives are missing that they may hold newer metadata."""
    unneeded = out_or_drained_slots(cluster_map)
    offline = [
        drive.path
        for drive in settings.drives
        if drive.slot not in unneeded
        and (drive.path not in reports or reports[drive.path].condition in LOST)
    ]
    # The newest copy may be only on the offline drives, and an older copy would look complete.
    if (needed := len(offline) - cluster_map.scheme.m) > 0:
        fail_unless_drives_marked_lost(
            settings, offline, needed, "they may hold the only copy of the newest metadata"
        )


def _start_new_incarnation(
    settings: ProcessSettings,
    draft: MetadataDraft,
    plan: RestorePlan,
    drives: Sequence[tuple[str, DriveIdentity]],
    drives_mark: MetadataMark | None,
    older: _StalePosition,
) -> None:
    """Give restored metadata a new generation number, and record that it lacks recent changes."""
    end = plan.end
    incarnations = [identity.incarnation for _, identity in drives]
    later = max(*incarnations, end.incarnation, older.incarnation) + 1
    highest_revision = max(
        end.last_revision, older.revision, drives_mark.revision if drives_mark else 0
    )
    held = replace(plan.describe_rebuild(later), behind=True)
    record = cluster_record(settings.cluster_id, later, settings.cluster_key)
    revision = highest_revision + REVISIONS_SKIPPED
    draft.apply(
        [(CLUSTER, encode_membership(record)), (keys.METADATA_REBUILT, encode(held))], revision
    )


def are_drives_unused(drives: Sequence[DriveEntry], reports: Mapping[str, DriveReport]) -> bool:
    """Return whether every drive is known to be empty. An offline drive may hold data."""
    for drive in drives:
        report = reports.get(drive.path)
        if report is not None and report.condition in READABLE:
            if report.shards:
                return False
            continue
        try:
            names = set(os.listdir(drive.path))
        except OSError:
            return False
        if not drive.may_adopt or names - ALLOWED_IN_EMPTY_DRIVE:
            return False
    return True


async def _restore_from_log(
    settings: ProcessSettings,
    path: str,
    drives: Sequence[tuple[str, DriveIdentity]],
    drives_mark: MetadataMark | None,
) -> bool:
    """Restore metadata that has no snapshot yet from the drives' log. Return whether it worked."""
    start = LogPosition(0, TermId(highest_incarnation(drives), 0))
    with MetadataDraft(path, settings.cluster_id) as draft:
        if is_complete := await _replay_log(settings, draft, start, drives_mark):
            draft.finish(path + REPLACED_SUFFIX)
    return is_complete


def _should_restore_key(kv: KeyValue) -> bool:
    """Return whether a key should be restored from the metadata log.

    The snapshot's progress is included, so that the keeper does not consider the metadata stale.
    """
    return is_included_in_snapshot(kv.key) or kv.key == keys.SNAPSHOT


async def _replay_log(
    settings: ProcessSettings,
    draft: MetadataDraft,
    since: LogPosition,
    drives_mark: MetadataMark | None,
) -> bool:
    """Apply the drives' log to a new metadata file, and return whether no change is missing."""
    assert since.place is not None
    drives_log = await asyncio.to_thread(read_drives_log, settings, since)
    revision = apply_log_to_draft(draft, drives_log, since, _should_restore_key)
    if revision is None:
        return False
    newest = MetadataMark(settings.cluster_id, since.place.incarnation, revision)
    if drives_mark is not None and drives_mark.is_newer_than(newest):
        return False
    require_log_drives(drives_log, settings)
    return True
