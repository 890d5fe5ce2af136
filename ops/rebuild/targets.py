"""Rebuilds metadata into the directory of `serve` or into a cluster's empty etcd or PostgreSQL."""

import asyncio
import os
from collections.abc import AsyncIterator, Mapping, Sequence, Set
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

from ops.config.process_settings import ClusterSettings, ProcessSettings, drive_entries
from ops.errors import OperationFailed, convert_errors
from ops.rebuild.embedded.recovery import highest_incarnation, temporary_node
from ops.rebuild.embedded.survey import StoreInspection, inspect_stopped_store
from ops.rebuild.empty_database import prepare_metastore
from ops.rebuild.restore import (
    RebuildIdentity,
    RebuildResult,
    Reporter,
    copy_cluster_record,
    mark_rebuild_started,
    restore,
    supersede_outdated_metadata,
)
from ops.rebuild.served_node import wait_for_recovery
from ops.store.clients import Clients, connect, node_client_factory
from ops.store.cluster_settings import node_tls_context, open_cluster_store, open_metadata_store
from ops.store.directory import (
    StoreDirectory,
    StoreDirectoryError,
    load_directory,
    open_directory,
    write_marker,
)
from ops.store.session import cluster_session
from placement.errors import MetastoreUnavailable, PeerUnavailable
from placement.key_chain import KeyChain
from placement.membership.view import MembershipView
from placement.metastore.sqlite.store import SqliteMetastore
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.paths import path_exists
from storage_node.formats.identity import DriveIdentity, DriveRejected, read_identity
from storage_node.formats.metadata_mark import read_newest_mark
from storage_node.interface import LOST, NodeInterface
from storage_node.io.files import OsFileLayer
from storage_node.rpc.node_directory import NodeDirectory

POLL_SECONDS = 0.2


async def rebuild_directory_metadata(path: Path, missing: int, report: Reporter) -> RebuildResult:
    """Rebuild DIR/metadata from the drives of a stopped store. Raises OperationFailed.

    Up to `missing` drives may be unreadable.
    """
    if not path_exists(path / "ostraka.json"):
        raise OperationFailed(f"{path} is not a store: it has no ostraka.json")
    with convert_errors(StoreDirectoryError, to=OperationFailed):
        directory = open_directory(path, (), SystemRandomness())
    try:
        survey = await asyncio.to_thread(inspect_stopped_store, directory)
        try:
            return await _rebuild_in_open_directory(directory, survey, missing, report)
        finally:
            survey.files.release()
    finally:
        os.close(directory.lock)


async def _rebuild_in_open_directory(
    directory: StoreDirectory, survey: StoreInspection, missing: int, report: Reporter
) -> RebuildResult:
    drives = _present_drives(directory, {drive.path for drive in survey.rejected})
    read = {path for path, _ in drives}
    _require_enough_drives([drive.path for drive in directory.drives], read, missing)
    incarnation = highest_incarnation(drives)
    identity = RebuildIdentity(directory.cluster_id, incarnation + 1, directory.cluster_key)
    clock = SystemClock()
    try:
        owner = SqliteMetastore(
            str(directory.metadata / "metadata.sqlite"), clock, cluster_id=directory.cluster_id
        )
    except MetastoreUnavailable as error:
        raise OperationFailed(f"{error}: move {directory.metadata} away first") from error
    try:
        await mark_rebuild_started(owner, identity)
        async with temporary_node(directory, drives, survey.files) as (node, nodes):
            await wait_for_recovery(nodes, report)
            read = {r.path for r in node.reports() if r.condition not in LOST}
            _require_enough_drives([drive.path for drive in directory.drives], read, missing)
            restored = await restore(owner, nodes, identity, report)
            write_marker(_mark_unread_as_lost(directory, read))
            return restored
    finally:
        await owner.close()


def _mark_unread_as_lost(directory: StoreDirectory, read: Set[str]) -> StoreDirectory:
    """Mark the drives that were not read as lost, so that the next start does not wait for them."""
    drives = (replace(drive, is_gone=drive.path not in read) for drive in directory.drives)
    return replace(directory, drives=tuple(drives))


def _present_drives(
    directory: StoreDirectory, rejected: Set[str]
) -> list[tuple[str, DriveIdentity]]:
    """Return the path and identity of each present drive of this store. Raises OperationFailed."""
    found = []
    for drive in directory.drives:
        if drive.path in rejected:
            continue
        with convert_errors(DriveRejected, to=OperationFailed):
            identity = read_identity(OsFileLayer(), drive.path)
        if identity is not None and identity.cluster_id == directory.cluster_id:
            found.append((drive.path, identity))
    if not found:
        raise OperationFailed("none of the store's drives was found: mount them and try again")
    return found


def _require_enough_drives(paths: Sequence[str], read: Set[str], missing: int) -> None:
    """Raise OperationFailed if more than `missing` drives were not read.

    The newest snapshot may be stored only on those drives, and an older snapshot looks just as
    complete.
    """
    unread = [path for path in paths if path not in read]
    if len(unread) > missing:
        raise OperationFailed(
            f"{len(unread)} of the store's {len(paths)} drives cannot be read: "
            f"{', '.join(unread)}; reconnect them, or pass --missing {len(unread)} if they are "
            "permanently lost"
        )


def next_rebuild_identity(drive: Path, cluster_key: bytes) -> RebuildIdentity:
    """Return the cluster id and the next incarnation (metadata generation number) for a rebuild.

    The incarnation is higher than any recorded on `drive`. Its identity file lacks incarnations
    that began while the node was running, so the file with the newest metadata revision that it has
    seen is read too. Raises OperationFailed.
    """
    with convert_errors(DriveRejected, to=OperationFailed):
        found = read_identity(OsFileLayer(), str(drive))
    if found is None:
        raise OperationFailed(f"{drive} is not an Ostraka drive")
    remembered = read_newest_mark(OsFileLayer(), [str(drive)], found.cluster_id)
    seen = max(found.incarnation, 0 if remembered is None else remembered.incarnation)
    return RebuildIdentity(found.cluster_id, seen + 1, cluster_key)


async def rebuild_cluster(
    settings: ClusterSettings, drive: Path, drives: int, wait_seconds: float, report: Reporter
) -> RebuildResult:
    """Rebuild a cluster's metadata from the drives of the nodes that register in etcd.

    `drive` is any drive of the cluster, and supplies the cluster id. Raises OperationFailed and
    TimeoutError.
    """
    identity = next_rebuild_identity(drive, settings.cluster_key)
    clock, randomness = SystemClock(), SystemRandomness()
    with convert_errors(MetastoreUnavailable, to=OperationFailed):
        membership = await open_cluster_store(settings, clock, randomness)
    metastore = open_metadata_store(
        membership, settings, KeyChain(settings.cluster_key), clock, randomness
    )
    view = MembershipView(membership, clock)
    nodes = NodeDirectory(
        view,
        node_client_factory(
            settings.cluster_key, node_tls_context(settings), "rebuild", randomness
        ),
    )
    try:
        await prepare_metastore(membership, metastore, identity)
        identity = await supersede_outdated_metadata(metastore, identity)
        await mark_rebuild_started(metastore, identity)
        await copy_cluster_record(metastore, membership)
        await view.start()
        async with asyncio.timeout(wait_seconds):
            await wait_for_drives(nodes.live, drives, report)
        return await restore(metastore, nodes.live, identity, report)
    finally:
        await nodes.close()
        await view.close()
        await metastore.close()
        await membership.close()


async def wait_for_drives(
    nodes: Mapping[str, NodeInterface], drives: int, report: Reporter
) -> None:
    """Wait until at least `drives` drives are readable.

    A registered but unusable drive does not count: the newest snapshot may be stored only on that
    drive, and an older snapshot looks just as complete.
    """
    reported = -1
    while (found := await wait_for_recovery(nodes, report)) < drives:
        if found != reported:
            reported = found
            report(f"{found} of {drives} drives can be read: start the nodes")
        await asyncio.sleep(POLL_SECONDS)


@asynccontextmanager
async def connect_store(
    path: Path | None, settings: ClusterSettings | None
) -> AsyncIterator[Clients]:
    """Yield clients for the `serve` in `path`, or else the cluster. Raises OperationFailed."""
    if path is None:
        assert settings is not None
        async with cluster_session(settings) as clients:
            yield clients
        return
    clients = await connect_to_running_store(path)
    try:
        yield clients
    finally:
        await clients.close()


async def connect_to_running_store(path: Path) -> Clients:
    """Connect to the `serve` that is running in the directory `path`. Raises OperationFailed."""
    with convert_errors(StoreDirectoryError, to=OperationFailed):
        directory = load_directory(path)
    # Reach the sockets through /proc in case DIR's path is long. The descriptor stays open until
    # exit.
    descriptor = os.open(directory.run, os.O_RDONLY | os.O_DIRECTORY)
    settings = ProcessSettings(
        role="admin",
        directory=str(directory.path),
        run=f"/proc/self/fd/{descriptor}",
        cluster_id=directory.cluster_id,
        cluster_key=directory.cluster_key,
        drives=drive_entries(directory.drives),
    )
    if not path_exists(directory.run / "storage.sock"):
        raise OperationFailed(f"the store in {path} is not running: start it first")
    try:
        return await connect(settings, buffers=1)
    except (PeerUnavailable, MetastoreUnavailable) as error:
        raise OperationFailed(f"the store in {path} does not respond: {error}") from error
