"""The storage process of `serve`, which makes all writes to the drives and the metadata."""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Collection, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import msgspec

from gateway.metadata import keys
from gateway.metadata.errors import MetadataError
from gateway.metadata.identities.root_keys import digest_root_key, read_root_keys
from gateway.metadata.sealing import SealingKey
from gateway.metadata.store import Metadata
from ops.config.credentials import Credentials, Secret
from ops.config.errors import ConfigError
from ops.config.process_settings import ProcessSettings
from ops.errors import OperationFailed, convert_errors
from ops.processes.drives.opening import OpenedNode, open_node
from ops.processes.drives.pool import DriveProcessPool, fork_drive_processes
from ops.processes.recovery_setting import follow_recovery_speed
from ops.processes.startup import Main
from ops.processes.storage.store_drives import (
    ServeMapStore,
    StoreDrives,
    drive_sizes,
    exclude_removed_drives,
    read_drive_list,
    required_log_copy_count,
)
from ops.rebuild.embedded.opening import open_metadata
from ops.rebuild.embedded.recovery import (
    MetadataRevisionRecorder,
    fail_unless_drives_marked_lost,
    recover_recent_objects,
    require_log_drives,
)
from ops.rebuild.embedded.store_run import clear_metadata_choice, record_store_start
from ops.rebuild.embedded.survey import lock_and_inspect_drives
from ops.runtime.process_metrics import CommitStats, MetadataStats, ProcessMonitor
from ops.runtime.verbs import StorageVerb
from ops.store.directory import StoreDirectoryError, upgrade_marker_format
from ops.store.key_follower import KeyFollower
from ops.store.root_credentials import load_credentials, record_current_root_key, write_credentials
from ops.store.serve_map import next_map, out_or_drained_slots
from placement.cluster_map import ClusterMap, DriveState
from placement.errors import MetastoreUnavailable
from placement.hashing import partition_of
from placement.ids import BlobId, Slot
from placement.key_chain import KeyChain
from placement.metastore.interface import Metastore, Put
from placement.metastore.rpc_handlers import serve_metastore
from placement.metastore.sqlite.commit_log import TermId
from placement.metastore.sqlite.damage import has_damage_marker
from placement.metastore.sqlite.store import SqliteMetastore
from placement.metastore.writes import write_all
from placement.rpc.server import RpcServer
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.cpu_pressure import CpuPressureMeter
from placement.runtime.supervised_tasks import run_until_first_ends
from placement.schemes import Scheme
from storage_node.drive.supervisor import DriveAdmission, DriveConfig, NodeConfig
from storage_node.interface import LOST, DriveCondition, DriveReport
from storage_node.managed_node import ManagedNode
from storage_node.metadata_log.log import MetadataLog, derive_log_secret
from storage_node.rpc.put_and_commit_server import build_put_and_commit_handlers

log = logging.getLogger("ostraka.storage")


class _DamageFoundDuringStart(OperationFailed):
    """The metadata file opened, but a later step of the start found it damaged."""


@contextlib.contextmanager
def prepare_storage(settings: ProcessSettings) -> Iterator[Main]:
    """Fork the drive processes, if any, and provide the storage process's main function."""
    with fork_drive_processes(1 if settings.is_sandbox else len(settings.drives)) as pool:
        yield partial(_run_storage, pool, settings)


async def _run_storage(
    pool: DriveProcessPool,
    settings: ProcessSettings,
    stop: asyncio.Event,
    ready: Callable[[], None],
) -> None:
    """Open the metadata and the drives, and serve them until `stop` is set."""
    try:
        await _open_and_serve(pool, settings, stop, ready)
    except _DamageFoundDuringStart as error:
        log.warning("opening the metadata again, which rebuilds it: %s", error)
        await _open_and_serve(pool, settings, stop, ready)


async def _open_and_serve(
    pool: DriveProcessPool,
    settings: ProcessSettings,
    stop: asyncio.Event,
    ready: Callable[[], None],
) -> None:
    clock, randomness = SystemClock(), SystemRandomness()
    listed, removed = read_drive_list(settings)
    directory = Path(settings.directory)
    survey = await asyncio.to_thread(
        lock_and_inspect_drives, directory, settings.cluster_id, settings.cluster_key, listed
    )
    settings = msgspec.structs.replace(settings, drives=survey.drives)
    require_log_drives(survey.log, settings)
    owner, incarnation, held = await open_metadata(settings, survey, clock, randomness)
    try:
        maps = ServeMapStore(owner)
        cluster_map, _ = await maps.current()
        _require_all_drives_listed(cluster_map, settings, removed)
        settings = msgspec.structs.replace(
            settings, drives=exclude_removed_drives(settings, cluster_map)
        )
        incarnation, admission = await record_store_start(
            settings, survey, owner, incarnation, randomness
        )
        config = _node_config(settings, incarnation, cluster_map, admission)
        opened = await open_node(
            pool, config, survey.files, maps.record_replacement, keeps_log=True
        )
        node = opened.node
        survey.files.release()
        drives = StoreDrives(settings, owner, node, clock)
        mark_writer = MetadataRevisionRecorder(settings.cluster_id, incarnation, owner, node)
        speed_watch = follow_recovery_speed(owner, node)
        keys = KeyFollower(owner, settings.cluster_key, settings.cluster_key_file)
        try:
            await keys.load()
            if survey.is_chosen or held is not None or _has_lost_shards(cluster_map, node):
                await owner.discard_history()  # the drives' snapshot cannot be continued
            cluster_map = await _update_map(settings, maps, node, cluster_map, removed)
            await _ensure_root_account(settings, owner)
            await drives.start()
            drives.metadata_log = await _start_metadata_log(
                settings,
                owner,
                node,
                cluster_map,
                TermId(incarnation, clock.now_ms()),
                admission.run_id,
                keys.chain,
            )
            await keys.start()
            admission.flushed = drives.metadata_log.flushed
            clear_metadata_choice(settings, survey)
            watch = ProcessMonitor("storage").start()
            server = _build_rpc_server(opened, owner, drives, watch)
            await server.listen_unix(settings.storage_socket)
            if held is not None:
                await recover_recent_objects(settings)
            mark_writer.start()
            owner.start_routine_check()
            ready()
            await run_until_first_ends(stop.wait(), owner.broken.wait())
            watch.stop()
            await server.close()
            await mark_writer.finish()
        finally:
            await keys.close()
            await speed_watch.close()
            await drives.close()
            await owner.close()  # the drives must still be open for its last log records
            await node.close()
    except (OperationFailed, MetastoreUnavailable) as error:
        if has_damage_marker(str(directory / "metadata" / "metadata.sqlite")):
            raise _DamageFoundDuringStart(str(error)) from error
        raise
    finally:
        await owner.close()
        survey.files.release()
    if not stop.is_set():
        # the supervisor restarts this process
        raise SystemExit("the metadata store failed and must be reopened")


def _has_lost_shards(map_at_start: ClusterMap | None, node: ManagedNode) -> bool:
    """Return whether more drives are missing or were replaced than the scheme tolerates."""
    if map_at_start is None:
        return False
    unneeded = out_or_drained_slots(map_at_start)
    needed = {drive.drive_id for drive in map_at_start.drives if drive.slot not in unneeded}
    present = {report.drive for report in node.reports() if report.condition not in LOST}
    return len(needed - present) > map_at_start.scheme.m


async def _update_map(
    settings: ProcessSettings,
    maps: ServeMapStore,
    node: ManagedNode,
    map_at_start: ClusterMap | None,
    removed: Collection[Slot],
) -> ClusterMap:
    """Check the opened drives, and return the cluster map after creating or updating it for them."""
    reports = node.reports()
    _reject_lost_metadata(map_at_start, reports)
    requested_scheme = Scheme(*settings.scheme) if settings.scheme else None
    current, revision = await maps.current()  # opening the drives may have changed the map
    new = next_map(current, node.slots, requested_scheme, removed, drive_sizes(node))
    cluster_map = new or current
    assert cluster_map is not None
    # Check before writing anything, because the latest changes may be on the missing drives.
    _require_enough_drives(cluster_map, reports, settings)
    if new is not None:
        replaced = await maps.replace(new, revision)
        assert replaced, "no other client can change the map before this process is ready"
    return cluster_map


def _build_rpc_server(
    opened: OpenedNode, owner: SqliteMetastore, drives: StoreDrives, watch: ProcessMonitor
) -> RpcServer:
    watch.child_usage = opened.child_usage
    return opened.build_server(
        {
            **serve_metastore(owner),
            **build_put_and_commit_handlers(opened.node, owner),
            StorageVerb.PROCESS_STATS: watch.handler(
                lambda: {"metadata": _commit_stats(owner)}, lambda: _metadata_stats(owner)
            ),
            StorageVerb.RELOAD_DRIVES: drives.handler(),
        },
        name="storage",
    )


async def _request_repair(
    owner: Metastore, cluster_map: ClusterMap, blobs: Collection[bytes]
) -> None:
    """Mark the blobs' partitions as damaged, so that the keeper checks them for missing shards."""
    partitions = sorted({partition_of(BlobId(blob), cluster_map.partition_count) for blob in blobs})
    marks = [
        Put(keys.damage_mark_key(p, drive.slot), keys.DAMAGE_MARK_VALUE)
        for p in partitions
        for drive in cluster_map.drives
    ]
    await write_all(owner, marks)


async def _start_metadata_log(
    settings: ProcessSettings,
    owner: SqliteMetastore,
    node: ManagedNode,
    cluster_map: ClusterMap,
    place: TermId,
    run: bytes,
    key_chain: KeyChain,
) -> MetadataLog:
    """Start writing the metadata log to the drives. Raises OperationFailed."""
    copies = required_log_copy_count(cluster_map)
    try:
        await asyncio.to_thread(upgrade_marker_format, Path(settings.directory))
        unsure = owner.possibly_torn_blobs()
        metadata_log = MetadataLog(
            node, derive_log_secret(settings.cluster_key), copies, len(cluster_map.drives), run
        )
        metadata_log.follow_keys(key_chain)
        # Mark them before the last batch is logged again. Afterwards no start would know these
        # blobs.
        await _request_repair(owner, cluster_map, unsure)
        await owner.use_log(metadata_log, place, CpuPressureMeter())
        return metadata_log
    except (MetastoreUnavailable, StoreDirectoryError, OSError) as error:
        raise OperationFailed(f"cannot start the metadata log on the drives: {error}") from error


def _commit_stats(owner: SqliteMetastore) -> CommitStats:
    return CommitStats(owner.batches, owner.transactions, owner.commit_seconds)


def _metadata_stats(owner: SqliteMetastore) -> MetadataStats | None:
    try:
        return MetadataStats(*owner.space_usage())
    except MetastoreUnavailable as error:
        log.warning("cannot determine the size of the metadata: %s", error)
        return None


def _node_config(
    settings: ProcessSettings,
    incarnation: int,
    cluster_map: ClusterMap | None,
    admission: DriveAdmission,
) -> NodeConfig:
    expected = {drive.slot: drive.drive_id for drive in cluster_map.drives} if cluster_map else {}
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
        optional_drives=cluster_map.scheme.m + len(out_or_drained_slots(cluster_map))
        if cluster_map
        else 0,
        admission=admission,
    )
    if settings.has_small_reserve:
        config = replace(config, reserve_bytes=4 << 20, reserve_file_size_bytes=256 << 10)
    return config


def _require_all_drives_listed(
    cluster_map: ClusterMap | None, settings: ProcessSettings, removed: Collection[Slot]
) -> None:
    """Reject a list of drives that lacks one of the map's, as can happen after DIR was lost."""
    known = {drive.slot for drive in settings.drives} | set(removed)
    for drive in cluster_map.drives if cluster_map else ():
        if drive.slot not in known and drive.state is not DriveState.OUT:
            raise OperationFailed(
                f"drive {drive.slot + 1} of the store is not among those given. Add its mount "
                "point with --drive, even if the drive is lost"
            )


def _reject_lost_metadata(cluster_map: ClusterMap | None, reports: tuple[DriveReport, ...]) -> None:
    """Raise OperationFailed if there is no cluster map, but the drives hold shards.

    A drive that is rebuilding its index reports no shards yet, but it does hold some.
    """
    if cluster_map is None and any(
        report.shards or report.condition is DriveCondition.RECOVERING for report in reports
    ):
        raise OperationFailed(
            "the drives hold data, but the metadata is missing. Restore DIR/metadata, or rebuild "
            "it from the drives with `ostraka admin rebuild directory DIR`"
        )


def _require_enough_drives(
    cluster_map: ClusterMap, reports: tuple[DriveReport, ...], settings: ProcessSettings
) -> None:
    unneeded = out_or_drained_slots(cluster_map)
    out = {drive.drive_id for drive in cluster_map.drives if drive.slot in unneeded}
    offline = [r.path for r in reports if r.condition in LOST and r.drive not in out]
    if (needed := len(offline) - cluster_map.scheme.m) > 0:
        tolerated = f"scheme {cluster_map.scheme} tolerates the loss of only {cluster_map.scheme.m}"
        fail_unless_drives_marked_lost(settings, offline, needed, tolerated)


async def _ensure_root_account(settings: ProcessSettings, owner: Metastore) -> None:
    metadata = Metadata(
        owner,
        clock=SystemClock(),
        randomness=SystemRandomness(),
        sealing_key=SealingKey(settings.cluster_key),
    )
    with convert_errors(MetadataError, to=OperationFailed):
        root = await metadata.accounts.ensure_root(
            settings.root_access_key, settings.root_secret_key
        )
    configured = digest_root_key(settings.root_access_key, settings.root_secret_key)
    key = root.access_keys[0] if configured in root.retired_keys else None
    with contextlib.suppress(OSError):  # only the hint at the start needs it
        record_current_root_key(Path(settings.run), key)
    if key is not None:
        log.warning(
            "the configured root key %s is ignored, because a rotation has replaced it with %s",
            settings.root_access_key,
            key,
        )
        directory = Path(settings.directory)
        secret = (await read_root_keys(owner, metadata.credentials)).get(key)
        # An old backup restores a file with retired keys. Keys from the environment have no file.
        with contextlib.suppress(ConfigError, OSError):
            if secret and load_credentials(directory).access_key == settings.root_access_key:
                write_credentials(directory / "credentials.json", Credentials(key, Secret(secret)))
