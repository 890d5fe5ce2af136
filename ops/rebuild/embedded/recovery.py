"""Reads the drives of `serve` for a recovery, and records the metadata's revision on them."""

import asyncio
import contextlib
import logging
import os
import sqlite3
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path

from gateway.metadata import keys
from gateway.metadata.errors import MetadataError
from gateway.metadata.records import RecordError, decode
from gateway.metadata.snapshots import SnapshotState
from ops.config.process_settings import NODE, STARTUP_PROGRESS_PREFIX, ProcessSettings
from ops.errors import OperationFailed, convert_errors
from ops.store.directory import StoreDirectory
from placement.errors import MetastoreUnavailable, PlacementError
from placement.ids import Slot
from placement.membership.records import CLUSTER, ClusterRecord, MembershipError
from placement.membership.records import decode as decode_membership
from placement.metastore.sqlite.log_state import LogPosition
from placement.metastore.sqlite.rows import load_schema
from placement.metastore.sqlite.store import SqliteMetastore
from placement.runtime.clock import SystemClock, SystemRandomness, pause_until_tick
from storage_node.drive.identification import infer_identity
from storage_node.drive.supervisor import DriveConfig, NodeConfig
from storage_node.formats.identity import (
    DriveIdentity,
    DriveRejected,
    IdentityDamaged,
    read_identity,
)
from storage_node.formats.metadata_mark import (
    MetadataMark,
    MetadataMarkWriter,
    usable_drives_by_path,
)
from storage_node.interface import NodeInterface
from storage_node.io.files import OsFileLayer
from storage_node.managed_node import ManagedNode
from storage_node.metadata_log.log import derive_log_secret
from storage_node.metadata_log.recovery import LogTail, read_log, read_log_incarnation
from storage_node.node import Node

RECORD_REVISION_INTERVAL_SECONDS = 1.0

log = logging.getLogger("ostraka.metadata")


def read_drive_identities(settings: ProcessSettings) -> list[tuple[str, DriveIdentity]]:
    """Return the path and identity of each readable drive that belongs to this store.

    If an identity file is damaged or missing, the identity is inferred from the drive's contents.
    """
    found, files = [], OsFileLayer()
    for drive in settings.drives:
        if drive.is_withheld:
            continue
        try:
            try:
                identity = read_identity(files, drive.path)
            except IdentityDamaged:
                identity = None
            if identity is None:
                identity = infer_identity(
                    files,
                    drive.path,
                    settings.cluster_id,
                    Slot(drive.slot),
                    is_managed=drive.may_adopt,
                )
        except DriveRejected, OSError:
            continue
        if identity is not None and identity.cluster_id == settings.cluster_id:
            found.append((drive.path, identity))
    return found


def highest_incarnation(drives: Sequence[tuple[str, DriveIdentity]]) -> int:
    return max((identity.incarnation for _, identity in drives), default=1)


@asynccontextmanager
async def temporary_node(
    store: ProcessSettings | StoreDirectory,
    drives: Sequence[tuple[str, DriveIdentity]],
    files: OsFileLayer,
) -> AsyncIterator[tuple[Node, Mapping[str, NodeInterface]]]:
    """Serve the drives temporarily, without a cluster map, to read metadata from them.

    The drives keep their generation number and log, so the old metadata stays usable.
    """
    from ops.rebuild.served_node import serve_node_on_private_socket

    config = NodeConfig(
        store.cluster_id,
        highest_incarnation(drives),
        tuple(
            DriveConfig(found.slot, path, may_adopt=False, expected=found.drive)
            for path, found in drives
        ),
    )
    with convert_errors(DriveRejected, to=OperationFailed):
        # Compaction stays off, because the drives' metadata log has not been read yet.
        node = await Node.open(
            config, files, SystemClock(), SystemRandomness(), runs_maintenance=False, keeps_log=True
        )
    try:
        async with serve_node_on_private_socket(node, Path(store.run)) as client:
            yield node, {NODE: client}
    finally:
        await node.close()


def progress_reporter(settings: ProcessSettings) -> Callable[[str], None]:
    """Return a function that reports progress to the supervisor, extending the start timeout."""

    def report(message: str) -> None:
        os.write(
            settings.status_fd,
            STARTUP_PROGRESS_PREFIX + message.replace("\n", " ").encode() + b"\n",
        )

    return report


async def recover_recent_objects(settings: ProcessSettings) -> None:
    """Recover the objects that survive only as shards, as `ostraka admin rebuild later` does."""
    from ops.rebuild.embedded.catch_up import recover_newer_objects
    from ops.store.clients import connect

    report = progress_reporter(settings)
    clients = await connect(settings, buffers=1)
    try:
        await recover_newer_objects(clients, report)
        report(
            "nothing is deleted from the drives until you run `ostraka admin rebuild confirm "
            f"--dir {settings.directory}`"
        )
    except (PlacementError, MetadataError) as error:
        report(
            f"the newest objects could not be recovered from their shards: {error}. Retry with "
            "`ostraka admin rebuild later`"
        )
    finally:
        await clients.close()


def read_drives_log(settings: ProcessSettings, since: LogPosition) -> LogTail:
    paths = [drive.path for drive in settings.drives]
    here = [path for path, _ in read_drive_identities(settings)]
    found = read_log(OsFileLayer(), paths, here, derive_log_secret(settings.cluster_key), since)
    return replace(found, slots={drive.path: drive.slot for drive in settings.drives})


def has_log_on_drives(settings: ProcessSettings, path: str) -> bool:
    """Return whether the drives hold a log for the metadata file at `path` or for newer
    metadata.
    """
    here = [path for path, _ in read_drive_identities(settings)]
    newest = read_log_incarnation(OsFileLayer(), here, derive_log_secret(settings.cluster_key))
    if not newest:
        return False
    with closing(sqlite3.connect(f"{Path(path).as_uri()}?immutable=1", uri=True)) as connection:
        load_schema(connection)
        row = connection.execute("SELECT value FROM kv WHERE key = ?", (CLUSTER,)).fetchone()
    try:
        return row is None or newest >= decode_membership(ClusterRecord, row[0]).incarnation
    except MembershipError:
        return True


def require_log_drives(found: LogTail, settings: ProcessSettings) -> None:
    """Raise OperationFailed if the latest metadata changes may exist only on missing drives."""
    if found.missing_drives_needed:
        fail_unless_drives_marked_lost(
            settings,
            found.offline,
            found.missing_drives_needed,
            "they may hold the only copy of the latest metadata changes",
        )


def fail_unless_drives_marked_lost(
    settings: ProcessSettings, offline: Sequence[str], needed: int, reason: str
) -> None:
    """Raise OperationFailed with a request to bring back `needed` of the `offline` drives.

    If the operator has marked all of them as lost, only log an error.
    """
    lost = {drive.path for drive in settings.drives if drive.is_gone}
    awaited = [path for path in offline if path not in lost]
    if not awaited:
        log.error(
            "starting without drives that the operator marked out, although %s: %s",
            reason,
            ", ".join(offline),
        )
        return
    command = f"ostraka admin drive out --dir {settings.directory} {' '.join(awaited)}"
    raise OperationFailed(
        f"{len(offline)} drives are missing ({', '.join(offline)}), and {reason}. Bring "
        f"{min(needed, len(awaited))} of them back with their data, or give their new paths with "
        "--drive. If they are permanently lost, so are the objects that need them, and possibly "
        "the last changes before the store stopped. To serve the remaining objects, run "
        f"`{command}` and start again"
    )


class MetadataRevisionRecorder:
    """Records the metadata's revision on the drives every second, and checks for damage."""

    def __init__(
        self, cluster_id: bytes, incarnation: int, owner: SqliteMetastore, node: ManagedNode
    ) -> None:
        self._cluster_id = cluster_id
        self._incarnation = incarnation
        self._owner = owner
        self._node = node
        self._writer = MetadataMarkWriter(OsFileLayer(), node.is_in_place)
        self._floor_revision: int | None = None
        """The revision at which the log's floor was last brought up to date."""
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = asyncio.create_task(self._run())

    async def _run(self) -> None:
        while True:
            self._owner.stop_if_damaged()
            if self._floor_revision != self._owner.revision:
                await self._allow_log_truncation()
            self._writer.write(
                self._metadata_position(), usable_drives_by_path(self._node.reports())
            )
            await asyncio.sleep(
                pause_until_tick(
                    asyncio.get_running_loop().time(), RECORD_REVISION_INTERVAL_SECONDS
                )
            )

    async def _allow_log_truncation(self) -> None:
        """Allow the metadata log to discard the records that the snapshot on the drives covers."""
        with contextlib.suppress(RecordError, MetastoreUnavailable):  # retried in the next round
            revision = self._owner.revision
            (found,) = await self._owner.get_many([keys.SNAPSHOT])
            state = None if found is None else decode(SnapshotState, found.value)
            if state is not None:
                self._owner.keep_history_after(state.logged)
            if state is not None and state.is_restorable:
                self._node.allow_log_truncation(state.told)
                await self._owner.trim_backlog(state.told)
            self._floor_revision = revision

    def _metadata_position(self) -> MetadataMark:
        return MetadataMark(self._cluster_id, self._incarnation, self._owner.revision)

    async def finish(self) -> None:
        """Stop the background task and record the final revision. Call this at a clean shutdown."""
        if self._task is not None:
            self._task.cancel()
            mark, roots = self._metadata_position(), usable_drives_by_path(self._node.reports())
            await asyncio.to_thread(self._writer.finish, mark, roots)
