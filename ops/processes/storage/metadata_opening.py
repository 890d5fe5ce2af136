"""Opens the metadata of `serve`, and first writes it anew from the drives where it is gone, damaged, or older
than they remember."""

import asyncio
import contextlib
import logging
import os
import sqlite3
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from gateway.metadata import keys
from gateway.metadata.records import RecordError, encode
from gateway.metadata.snapshots import RebuiltRecord, is_included
from ops.config.process_settings import NODE, DriveEntry, ProcessSettings
from ops.errors import Refused
from ops.processes.storage.metadata_recovery import (
    demand_drives,
    has_drives_log,
    identities,
    mend_records,
    node_of,
    read_drives_log,
    refuse_without,
    tell_supervisor,
)
from ops.processes.storage.store_drives import unneeded_slots
from ops.store.directory import key_remedy
from ops.store.metadata_age import hold_if_older, read_metadata_state
from ops.store.survey import StoreSurvey
from placement.errors import MetastoreUnavailable
from placement.membership.records import (
    CLUSTER,
    MembershipError,
    WrongClusterKey,
    cluster_record,
    join_cluster,
)
from placement.membership.records import encode as encode_membership
from placement.metastore.commit_log import TermId
from placement.metastore.interface import KeyValue
from placement.metastore.sqlite.damage import REPLACED_SUFFIX, confirm_damage, is_corruption_error
from placement.metastore.sqlite.draft import MetadataDraft, move_database
from placement.metastore.sqlite.log_state import LogPosition
from placement.metastore.sqlite.reserve import RESERVE_SIZE_BYTES, SpaceReserve
from placement.metastore.sqlite.store import SqliteOwner
from placement.runtime.clock import Clock, Randomness
from storage_node.drive.identification import repair_identity
from storage_node.formats.identity import ALLOWED_IN_EMPTY_DRIVE, DriveIdentity
from storage_node.formats.metadata_mark import MetadataMark, read_newest_mark
from storage_node.interface import LOST, READABLE, DriveReport
from storage_node.io.files import RealFiles
from storage_node.metadata_log.recovery import bring_up_to_date, fill_from_log

log = logging.getLogger("ostraka.metadata")

LOOK_SECONDS = 1.0
"""Of a start, for looking at all keys: some half a million."""
REVISIONS_SKIPPED = 1_000_000
"""Metadata that is written anew begins so far behind the newest revision known: none is given twice."""


class Opened(NamedTuple):
    """`incarnation` names this life of the metadata. `held`: what happened lately is missing, and only
    shards may tell of it."""

    owner: SqliteOwner
    incarnation: int
    held: RebuiltRecord | None


class _Older(NamedTuple):
    """How old the metadata is that something newer may take the place of."""

    incarnation: int = 0
    revision: int = 0


async def open_metadata(
    settings: ProcessSettings, survey: StoreSurvey, clock: Clock, randomness: Randomness
) -> Opened:
    """Open the metadata of the history that the survey accepted. Raises Refused."""
    path = str(Path(settings.directory, "metadata", "metadata.sqlite"))
    older = _Older()
    if survey.discards_metadata:
        trouble = "is not that of the chosen drives"
    elif _is_gone(path) and identities(settings):
        trouble = "is gone"
    elif await asyncio.to_thread(confirm_damage, path):
        trouble = "is damaged"
    elif (lacking := await asyncio.to_thread(_bring_log, settings, path)) is not None:
        trouble, older = "is older than the log on the drives", lacking
    else:
        try:
            opened, behind = await _open(settings, survey.files, path, clock, randomness)
            if behind is None:
                return opened
            await opened.owner.close()
            trouble, older = "is older than the drives remember", behind
        except MetastoreUnavailable as error:
            if not is_corruption_error(error.__cause__):
                raise Refused(str(error)) from error
            trouble = f"is damaged ({error})"
    await _write_anew(settings, survey, path, trouble, older)
    try:
        opened, _ = await _open(settings, survey.files, path, clock, randomness)
    except MetastoreUnavailable as error:
        raise Refused(str(error)) from error
    return opened


def _bring_log(settings: ProcessSettings, path: str) -> _Older | None:
    """Apply what the log on the drives has beyond the file; how old that is when it is not possible. Raises
    Refused."""

    def bring() -> LogPosition | None:
        return bring_up_to_date(
            path,
            lambda since: read_drives_log(settings, since),
            partial(demand_drives, settings=settings),
            lambda: has_drives_log(settings, path),
            tell_supervisor(settings),
        )

    try:
        try:
            worth = bring()
        except sqlite3.Error as error:
            if is_corruption_error(error):
                raise
            log.warning("%s cannot be brought up to date: %s", path, error)
            reserve = SpaceReserve(path)
            reserve.release()  # its disk may be full
            worth = bring()
            reserve.make(RESERVE_SIZE_BYTES)
    except sqlite3.Error as error:
        if is_corruption_error(error):
            log.warning("%s cannot be brought up to date: %s", path, error)
            return _Older()
        # As it is it would void what the drives alone have.
        raise Refused(f"{path} cannot be brought up to date from the drives: {error}") from error
    if worth is None:
        return None
    return _Older(worth.place.incarnation if worth.place else 0, worth.revision)


def _is_gone(path: str) -> bool:
    return not os.path.exists(path)


async def _open(
    settings: ProcessSettings, files: RealFiles, path: str, clock: Clock, randomness: Randomness
) -> tuple[Opened, _Older | None]:
    """What is there, and how old it is if the drives may know better. Raises Refused,
    MetastoreUnavailable."""
    owner = SqliteOwner(
        path, clock, cluster_id=settings.cluster_id, report_progress=tell_supervisor(settings)
    )
    owner.is_starting = True
    try:
        with contextlib.suppress(TimeoutError):  # many keys are looked at later, beside clients
            async with asyncio.timeout(LOOK_SECONDS):
                await owner.verify(share=1.0)
        await mend_records(settings, owner, files)
        record = await join_cluster(
            owner, settings.cluster_key, randomness, cluster_id=settings.cluster_id
        )
        if record.cluster_id != settings.cluster_id:
            raise Refused("the metadata belongs to another store")
        (current,) = await owner.get_many([keys.MAP_CURRENT])
        readable = [drive.path for drive in settings.drives if not drive.is_withheld]
        remembered = read_newest_mark(RealFiles(), readable, settings.cluster_id)
        if remembered is not None and remembered.incarnation > record.incarnation:
            return Opened(owner, record.incarnation, None), _Older(
                record.incarnation, owner.revision
            )
        if current is not None:
            await hold_if_older(
                owner, remembered, is_cut=owner.has_lost_commits and not owner.keeps_log
            )
        now = await read_metadata_state(owner)
        assert now is not None
        held = now.rebuilt
        if held is None or not (held.behind or held.running):
            return Opened(owner, now.record.incarnation, None), None
        return Opened(owner, now.record.incarnation, held), _Older(
            now.record.incarnation, 0 if held.running else held.revision
        )
    except WrongClusterKey as error:
        await owner.close()
        key = Path(settings.directory, "cluster.key")
        raise Refused(
            f"{key} is damaged, or that of another store: {key_remedy(settings.directory)}"
        ) from error
    except MembershipError as error:
        await owner.close()
        raise Refused(str(error)) from error
    except BaseException:
        await owner.close()
        raise


async def _write_anew(
    settings: ProcessSettings, survey: StoreSurvey, path: str, trouble: str, older: _Older
) -> None:
    """Let what the drives know take the place of the metadata, if that is newer. Raises Refused."""
    # Imported here: hardly any start needs it.
    from ops.rebuild.drive_contents import UnreadableBlob
    from ops.rebuild.from_drives import fill_draft
    from ops.rebuild.restore import find_newest_on_node
    from ops.rebuild.served_node import wait_for_recovery

    tell = tell_supervisor(settings)
    tell(f"the metadata {trouble}: what the drives know is read")
    drives = identities(settings)
    for root, identity in drives:
        with contextlib.suppress(OSError):  # no map tells their places yet, as opening them needs
            repair_identity(RealFiles(), root, identity)
    remembered = read_newest_mark(RealFiles(), [path for path, _ in drives], settings.cluster_id)
    # Drives that an operator takes over may hold shards that the chosen drives need to read their own copy.
    taken_over = [replace(d, is_withheld=False) for d in survey.rejected if survey.is_chosen]
    others = identities(replace(settings, drives=taken_over))
    trusted = {identity.drive for _, identity in drives} if others else None
    async with node_of(settings, [*drives, *others], survey.files) as (node, nodes):
        await wait_for_recovery(nodes, tell)
        reports = {report.path: report for report in node.reports()}
        try:
            newest = await find_newest_on_node(
                next(iter(nodes)), node, nodes, settings.cluster_id, tell, trusted
            )
        except Refused as error:
            if await _write_from_log(settings, path, drives, remembered):
                return
            if older != _Older():
                tell(f"the metadata stays as it is: {error}")
                return
            if never_used(settings.drives, reports):
                move_database(path, path + REPLACED_SUFFIX)  # a first start that did not get far
                return
            raise Refused(f"the metadata {trouble}, and {error}") from error
        end = newest.plan.end
        since = LogPosition(end.last_revision, TermId(end.incarnation, 0))
        draft = MetadataDraft(path, settings.cluster_id)
        try:
            copied = await fill_draft(draft, newest, nodes, settings.cluster_key, tell)
            if any(drive.node != NODE for drive in copied.map.drives):
                raise Refused(
                    "the drives have seen a later incarnation of the metadata: this store was moved to"
                    " a cluster, whose nodes serve them"
                )
            unneeded = unneeded_slots(copied.map)
            away = [
                drive.path
                for drive in settings.drives
                if drive.slot not in unneeded
                and (drive.path not in reports or reports[drive.path].condition in LOST)
            ]
            # The newest copy may lie on those that are away alone, and an older one looks just as whole.
            if (needed := len(away) - copied.map.scheme.m) > 0:
                refuse_without(settings, away, needed, "the newest metadata may be on them alone")
            if await _continue(settings, draft, since, remembered):
                draft.finish(path + REPLACED_SUFFIX)
                return
            if end.incarnation <= older.incarnation and end.last_revision <= older.revision:
                draft.drop()
                return
            incarnations = [identity.incarnation for _, identity in drives]
            later = max(*incarnations, end.incarnation, older.incarnation) + 1
            seen = max(end.last_revision, older.revision, remembered.revision if remembered else 0)
            held = RebuiltRecord(
                running=False,
                incarnation=later,
                number=newest.plan.parts[0].number,
                revision=end.last_revision,
                as_of_ms=end.as_of_ms,
                behind=True,
            )
            record = cluster_record(settings.cluster_id, later, settings.cluster_key)
            revision = seen + REVISIONS_SKIPPED
            draft.apply(
                [(CLUSTER, encode_membership(record)), (keys.REBUILT, encode(held))], revision
            )
            draft.finish(path + REPLACED_SUFFIX)
        except (UnreadableBlob, RecordError, MetastoreUnavailable) as error:
            draft.drop()
            raise Refused(f"the metadata {trouble}, and cannot be written anew: {error}") from error
        except BaseException:
            draft.drop()
            raise


def never_used(drives: Sequence[DriveEntry], reports: Mapping[str, DriveReport]) -> bool:
    """Whether each drive was seen to hold nothing. The folder of one that is away is as empty as a new one."""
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


async def _write_from_log(
    settings: ProcessSettings,
    path: str,
    drives: Sequence[tuple[str, DriveIdentity]],
    remembered: MetadataMark | None,
) -> bool:
    """The same of a young store, of which there is no copy yet: its log tells all, from the beginning."""
    incarnation = max((identity.incarnation for _, identity in drives), default=1)
    draft = MetadataDraft(path, settings.cluster_id)
    if await _continue(settings, draft, LogPosition(0, TermId(incarnation, 0)), remembered):
        draft.finish(path + REPLACED_SUFFIX)
        return True
    draft.drop()
    return False


def _is_wanted(kv: KeyValue) -> bool:
    """How far the copy was, too: by that a keeper that goes on sees that this metadata is not older."""
    return is_included(kv.key) or kv.key == keys.SNAPSHOT


async def _continue(
    settings: ProcessSettings,
    draft: MetadataDraft,
    since: LogPosition,
    remembered: MetadataMark | None,
) -> bool:
    """Whether the log leads from the end of the copy to the newest change: then nothing is missing."""
    assert since.place is not None
    found = await asyncio.to_thread(read_drives_log, settings, since)
    revision = fill_from_log(draft, found, since, _is_wanted)
    if revision is None:
        return False
    newest = MetadataMark(settings.cluster_id, since.place.incarnation, revision)
    if remembered is not None and remembered.is_newer_than(newest):
        return False
    demand_drives(found, settings)
    return True
