"""The storage process of `serve`, which makes all writes to the drives and to the embedded
metadata.
"""

import asyncio
import logging
from collections.abc import Callable, Collection
from pathlib import Path

import msgspec

from gateway.metadata import keys
from gateway.metadata.errors import MetadataError
from gateway.metadata.sealing import SealingKey
from gateway.metadata.store import Metadata
from gateway.objects.topology import MARK
from ops.config.process_settings import ProcessSettings
from ops.errors import Refused
from ops.processes.storage.metadata_opening import open_metadata
from ops.processes.storage.metadata_recovery import (
    Memory,
    bring_shards,
    demand_drives,
    refuse_without,
)
from ops.processes.storage.store_drives import (
    MapKeeper,
    StoreDrives,
    listed_drives,
    log_copies,
    not_forgotten,
    sizes_of,
    unneeded_slots,
)
from ops.processes.storage.store_run import begin_run, finish_choice
from ops.runtime.process_metrics import PROCESS_VERB, CommitFacts, MetadataFacts, ProcessWatch
from ops.store.directory import StoreDirectoryError, upgrade_marker_format
from ops.store.serve_map import DRIVES_VERB, next_map
from ops.store.survey import survey_store
from placement.cluster_map import ClusterMap, DriveState
from placement.errors import MetastoreUnavailable
from placement.hashing import partition_of
from placement.ids import BlobId, Slot
from placement.metastore.commit_log import TermId
from placement.metastore.interface import OPERATIONS_MAX, Metastore, Put, Txn
from placement.metastore.rpc_handlers import serve_metastore
from placement.metastore.sqlite.store import SqliteOwner
from placement.rpc.server import RpcServer
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.cpu_pressure import RunQueueDelay
from placement.schemes import Scheme
from storage_node.drive.supervisor import DriveAdmission, DriveConfig, NodeConfig
from storage_node.formats.identity import DriveRejected
from storage_node.interface import LOST, DriveCondition, DriveReport
from storage_node.io.files import RealFiles
from storage_node.metadata_log.log import MetadataLog, derive_log_secret
from storage_node.node import Node
from storage_node.rpc.put_and_commit_server import serve_put_and_commit
from storage_node.rpc.server import serve_node

log = logging.getLogger("ostraka.storage")


async def run_storage(
    settings: ProcessSettings, stop: asyncio.Event, ready: Callable[[], None]
) -> None:
    """Open the metadata and the drives, and serve them until `stop` is set. Raises Refused."""
    clock, randomness = SystemClock(), SystemRandomness()
    listed, removed = listed_drives(settings)
    directory = Path(settings.directory)
    survey = await asyncio.to_thread(
        survey_store, directory, settings.cluster_id, settings.cluster_key, listed
    )
    settings = msgspec.structs.replace(settings, drives=survey.drives)
    demand_drives(survey.log, settings)
    owner, incarnation, held = await open_metadata(settings, survey, clock, randomness)
    try:
        maps = MapKeeper(owner)
        now, _ = await maps.current()
        _refuse_unnamed(now, settings, removed)
        settings = msgspec.structs.replace(settings, drives=not_forgotten(settings, now))
        incarnation, admission = await begin_run(settings, survey, owner, incarnation, randomness)
        node = await _open_node(settings, incarnation, now, maps, survey.files, admission)
        survey.files.release()
        drives = StoreDrives(settings, owner, node, clock)
        memory = Memory(settings.cluster_id, incarnation, owner, node)
        try:
            reports = node.reports()
            _refuse_lost_metadata(now, reports)
            asked = Scheme(*settings.scheme) if settings.scheme else None
            now, revision = await maps.current()  # opening the drives may have changed the map
            new = next_map(now, node.slots, asked, removed, sizes_of(node))
            # Check before writing anything, because the latest changes may be on the missing
            # drives.
            _refuse_missing(new or now, reports, settings)
            if new is not None:
                replaced = await maps.replace(new, revision)
                assert replaced, "no other client can change the map before this process is ready"
            await _ensure_root(settings, owner)
            await drives.start()
            drives.metadata_log = await _use_log(
                settings,
                owner,
                node,
                new or now,
                TermId(incarnation, clock.now_ms()),
                admission.run_id,
            )
            admission.flushed = drives.metadata_log.flushed
            finish_choice(settings, survey)
            watch = ProcessWatch("storage").start()
            told = {
                PROCESS_VERB: watch.handler(
                    lambda: {"metadata": _commits_of(owner)}, lambda: _room_of(owner)
                )
            }
            server = RpcServer(
                {
                    **serve_node(node),
                    **serve_metastore(owner),
                    **serve_put_and_commit(node, owner),
                    **told,
                    DRIVES_VERB: drives.handler(),
                },
                name="storage",
            )
            node.yielding.calls = lambda: server.calls
            await server.listen_unix(settings.storage_socket)
            if held is not None:
                await bring_shards(settings)
            memory.start()
            ready()
            await _first_of(stop, owner.broken)
            watch.stop()
            await server.close()
            await memory.finish()
        finally:
            await drives.close()
            await owner.close()  # the drives must still be open for its last log records
            await node.close()
    finally:
        await owner.close()
    if not stop.is_set():
        # the supervisor restarts this process
        raise SystemExit("the metadata store failed and must be reopened")


async def _have_repaired(owner: Metastore, now: ClusterMap, blobs: Collection[bytes]) -> None:
    """Mark the blobs' partitions as damaged, so that the keeper checks them for missing shards."""
    partitions = sorted({partition_of(BlobId(blob), now.partition_count) for blob in blobs})
    marks = [Put(keys.damage(p, drive.slot), MARK) for p in partitions for drive in now.drives]
    for start in range(0, len(marks), OPERATIONS_MAX):
        await owner.txn(Txn((), tuple(marks[start : start + OPERATIONS_MAX])))


async def _use_log(
    settings: ProcessSettings,
    owner: SqliteOwner,
    node: Node,
    now: ClusterMap | None,
    place: TermId,
    run: bytes,
) -> MetadataLog:
    """Start writing the metadata log to the drives. Raises Refused."""
    assert now is not None
    copies = log_copies(now)
    try:
        await asyncio.to_thread(upgrade_marker_format, Path(settings.directory))
        unsure = owner.unconfirmed_blobs()
        metadata_log = MetadataLog(
            node, derive_log_secret(settings.cluster_key), copies, len(now.drives), run
        )
        # Mark them before the last batch is logged again. Afterwards no start would know these
        # blobs.
        await _have_repaired(owner, now, unsure)
        await owner.use_log(metadata_log, place, RunQueueDelay())
        return metadata_log
    except (MetastoreUnavailable, StoreDirectoryError, OSError) as error:
        raise Refused(f"cannot start the metadata log on the drives: {error}") from error


async def _first_of(*events: asyncio.Event) -> None:
    waiting = [asyncio.ensure_future(event.wait()) for event in events]
    try:
        await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for future in waiting:
            future.cancel()


def _commits_of(owner: SqliteOwner) -> CommitFacts:
    return CommitFacts(owner.batches, owner.transactions, owner.commit_seconds)


def _room_of(owner: SqliteOwner) -> MetadataFacts | None:
    try:
        return MetadataFacts(*owner.space_usage())
    except MetastoreUnavailable as error:
        log.warning("cannot determine the size of the metadata: %s", error)
        return None


async def _open_node(
    settings: ProcessSettings,
    incarnation: int,
    now: ClusterMap | None,
    maps: MapKeeper,
    files: RealFiles,
    admission: DriveAdmission,
) -> Node:
    expected = {drive.slot: drive.drive_id for drive in now.drives} if now else {}
    config = NodeConfig(
        cluster_id=settings.cluster_id,
        incarnation=incarnation,
        drives=tuple(
            DriveConfig(
                slot=Slot(drive.slot),
                path=drive.path,
                may_adopt=drive.may_adopt,
                expected=expected.get(Slot(drive.slot)),
            )
            for drive in settings.drives
        ),
        optional_drives=now.scheme.m + len(unneeded_slots(now)) if now else 0,
        admission=admission,
    )
    try:
        return await Node.open(
            config,
            files,
            SystemClock(),
            SystemRandomness(),
            on_adopted=maps.adopted,
            keeps_log=True,
        )
    except DriveRejected as error:
        raise Refused(str(error)) from error


def _refuse_unnamed(
    now: ClusterMap | None, settings: ProcessSettings, removed: Collection[Slot]
) -> None:
    """Raise Refused if the map has a drive that the list lacks, which can happen after DIR was
    lost.
    """
    known = {drive.slot for drive in settings.drives} | set(removed)
    for drive in now.drives if now else ():
        if drive.slot not in known and drive.state is not DriveState.OUT:
            raise Refused(
                f"drive {drive.slot + 1} of the store is not among those given. Add its mount "
                "point with --drive, even if the drive is lost"
            )


def _refuse_lost_metadata(now: ClusterMap | None, reports: tuple[DriveReport, ...]) -> None:
    """Raise Refused if there is no cluster map, but the drives hold shards.

    A drive that is rebuilding its index reports no shards yet, but it does hold some.
    """
    if now is None and any(
        report.shards or report.condition is DriveCondition.RECOVERING for report in reports
    ):
        raise Refused(
            "the drives hold data, but the metadata is missing. Restore DIR/metadata, or rebuild "
            "it from the drives with `ostraka admin rebuild directory DIR`"
        )


def _refuse_missing(
    now: ClusterMap | None, reports: tuple[DriveReport, ...], settings: ProcessSettings
) -> None:
    assert now is not None
    unneeded = unneeded_slots(now)
    out = {drive.drive_id for drive in now.drives if drive.slot in unneeded}
    away = [r.path for r in reports if r.condition in LOST and r.drive not in out]
    if (needed := len(away) - now.scheme.m) > 0:
        tolerated = f"scheme {now.scheme} tolerates the loss of only {now.scheme.m}"
        refuse_without(settings, away, needed, tolerated)


async def _ensure_root(settings: ProcessSettings, owner: Metastore) -> None:
    metadata = Metadata(
        owner,
        clock=SystemClock(),
        randomness=SystemRandomness(),
        sealing_key=SealingKey(settings.cluster_key),
    )
    try:
        await metadata.accounts.ensure_root(settings.root_access_key, settings.root_secret_key)
    except MetadataError as error:
        raise Refused(str(error)) from error
