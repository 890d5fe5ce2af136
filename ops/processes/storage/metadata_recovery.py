"""What the storage process does about metadata that is damaged, or older than its drives remember."""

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
from gateway.metadata.records import AccessKeyRecord, AccountRecord, MapCurrent, RecordError, decode
from gateway.metadata.snapshots import SnapshotState
from ops.config.process_settings import BUSY, NODE, ProcessSettings
from ops.errors import Refused
from placement.cluster_map import ClusterMap
from placement.errors import MetastoreUnavailable, NewerFormat, PlacementError
from placement.ids import Epoch, Slot
from placement.membership.records import CLUSTER, ClusterRecord, MembershipError
from placement.membership.records import decode as decode_membership
from placement.metastore.interface import Metastore
from placement.metastore.sqlite.log_state import LogPosition
from placement.metastore.sqlite.rows import load_schema
from placement.metastore.sqlite.store import SqliteOwner
from placement.runtime.clock import SystemClock, SystemRandomness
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
from storage_node.io.files import RealFiles
from storage_node.metadata_log.log import derive_log_secret
from storage_node.metadata_log.recovery import LogTail, read_log, read_log_incarnation
from storage_node.node import Node

REMEMBER_SECONDS = 1.0

log = logging.getLogger("ostraka.metadata")


async def mend_records(settings: ProcessSettings, owner: Metastore, files: RealFiles) -> None:
    """Before anything is read of the metadata: mend what no start can do without. Raises Refused."""
    if await _is_sound(owner, settings.root_access_key):
        return
    # Imported here: hardly any start needs it.
    from ops.rebuild.restore import RebuildIdentity
    from ops.rebuild.vital_records import repair_vital_records

    drives = identities(settings)
    incarnation = max((identity.incarnation for _, identity in drives), default=1)

    @asynccontextmanager
    async def nodes() -> AsyncIterator[Mapping[str, NodeInterface]]:
        async with node_of(settings, drives, files) as (_, clients):
            yield clients

    await repair_vital_records(
        owner,
        RebuildIdentity(settings.cluster_id, incarnation, settings.cluster_key),
        settings.root_access_key,
        nodes,
        tell_supervisor(settings),
    )


async def _is_sound(owner: Metastore, access_key: str) -> bool:
    account = keys.account(keys.ROOT_ACCOUNT_ID)
    wanted = [CLUSTER, keys.MAP_CURRENT, account, keys.access_key(access_key)]
    cluster, current, root, signs = await owner.get_many(wanted)
    try:
        if cluster is not None:
            decode_membership(ClusterRecord, cluster.value)
        if root is not None:
            decode(AccountRecord, root.value)
        if signs is not None:
            decode(AccessKeyRecord, signs.value)
        if current is not None:
            epoch = Epoch(decode(MapCurrent, current.value).epoch)
            (found,) = await owner.get_many([keys.map_epoch(epoch)])
            if found is not None:
                ClusterMap.decode(found.value)
    except NewerFormat:
        return True  # who opens it says so
    except (MembershipError, RecordError, ValueError):
        return False
    return True


def identities(settings: ProcessSettings) -> list[tuple[str, DriveIdentity]]:
    """The drives that are there, by path, and this store's. One whose identity is damaged or gone may still
    tell whose it is."""
    found, files = [], RealFiles()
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
        except (DriveRejected, OSError):
            continue
        if identity is not None and identity.cluster_id == settings.cluster_id:
            found.append((drive.path, identity))
    return found


@asynccontextmanager
async def node_of(
    settings: ProcessSettings, drives: Sequence[tuple[str, DriveIdentity]], files: RealFiles
) -> AsyncIterator[tuple[Node, Mapping[str, NodeInterface]]]:
    """The drives as their identities say, served for a moment: to read from them what the metadata does not
    tell. Raises Refused."""
    from ops.rebuild.served_node import serve_privately

    config = NodeConfig(
        settings.cluster_id,
        max((identity.incarnation for _, identity in drives), default=1),
        tuple(
            DriveConfig(found.slot, path, may_adopt=False, expected=found.drive)
            for path, found in drives
        ),
    )
    try:
        # They hold the log of the metadata, which is yet to be read: nothing is moved there meanwhile.
        node = await Node.open(
            config, files, SystemClock(), SystemRandomness(), runs_maintenance=False, keeps_log=True
        )
    except DriveRejected as error:
        raise Refused(str(error)) from error
    try:
        async with serve_privately(node, Path(settings.run)) as client:
            yield node, {NODE: client}
    finally:
        await node.close()


def tell_supervisor(settings: ProcessSettings) -> Callable[[str], None]:
    """Words for who waits for this process; they give it more time."""

    def tell(words: str) -> None:
        os.write(settings.status_fd, BUSY + words.replace("\n", " ").encode() + b"\n")

    return tell


async def bring_shards(settings: ProcessSettings) -> None:
    """As an operator would, who asks this process."""
    from ops.rebuild.catch_up import recover_newer_objects
    from ops.store.clients import connect

    tell = tell_supervisor(settings)
    clients = await connect(settings, buffers=1)
    try:
        await recover_newer_objects(clients, tell)
        tell(
            "nothing is deleted from the drives until"
            f" `ostraka admin rebuild confirm --dir {settings.directory}`"
        )
    except (PlacementError, MetadataError) as error:
        tell(
            f"what only shards tell of is not put back, see `ostraka admin rebuild later`: {error}"
        )
    finally:
        await clients.close()


def read_drives_log(settings: ProcessSettings, since: LogPosition) -> LogTail:
    """What the drives hold of the metadata's log from there on."""
    paths = [drive.path for drive in settings.drives]
    here = [path for path, _ in identities(settings)]
    found = read_log(RealFiles(), paths, here, derive_log_secret(settings.cluster_key), since)
    return replace(found, slots={drive.path: drive.slot for drive in settings.drives})


def has_drives_log(settings: ProcessSettings, path: str) -> bool:
    """Whether they hold a log of the life of the metadata that is in that file, or of a later one. Raises
    sqlite3.Error."""
    here = [path for path, _ in identities(settings)]
    newest = read_log_incarnation(RealFiles(), here, derive_log_secret(settings.cluster_key))
    if not newest:
        return False
    with closing(sqlite3.connect(f"{Path(path).as_uri()}?immutable=1", uri=True)) as connection:
        load_schema(connection)
        row = connection.execute("SELECT value FROM kv WHERE key = ?", (CLUSTER,)).fetchone()
    try:
        return row is None or newest >= decode_membership(ClusterRecord, row[0]).incarnation
    except MembershipError:
        return True


def demand_drives(found: LogTail, settings: ProcessSettings) -> None:
    """Raises Refused when the last changes may be on missing drives alone."""
    if found.drives_needed:
        refuse_without(
            settings,
            found.offline,
            found.drives_needed,
            "the last changes of the metadata may be on them alone",
        )


def refuse_without(
    settings: ProcessSettings, away: Sequence[str], needed: int, reason: str
) -> None:
    """So many drives are away that `needed` of them must come back. Raises Refused, unless an operator said that
    all of them are gone for good."""
    gone = {drive.path for drive in settings.drives if drive.is_gone}
    awaited = [path for path in away if path not in gone]
    if not awaited:
        log.error("%s; an operator has given up their state: %s", reason, ", ".join(away))
        return
    command = f"ostraka admin drive out --dir {settings.directory} {' '.join(awaited)}"
    raise Refused(
        f"{len(away)} drives are missing ({', '.join(away)}), and {reason}: bring"
        f" {min(needed, len(awaited))} of them back with their data, or name their new paths with"
        " --drive. If they are gone for good, objects that need"
        f" them are lost, and perhaps the last changes before the stop; to serve the rest run `{command}`, and"
        " start again"
    )


class Memory:
    """Has the drives remember, every second, how new the metadata is, and looks whether it was found
    damaged."""

    def __init__(self, cluster_id: bytes, incarnation: int, owner: SqliteOwner, node: Node) -> None:
        self._cluster_id = cluster_id
        self._incarnation = incarnation
        self._owner = owner
        self._node = node
        self._memory = MetadataMarkWriter(RealFiles(), node.is_in_place)
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Begin."""
        self._task = asyncio.create_task(self._run())

    async def _run(self) -> None:
        while True:
            self._owner.stop_if_damaged()
            await self._look_at_copy()
            self._memory.write(self._mark(), usable_drives_by_path(self._node.reports()))
            await asyncio.sleep(REMEMBER_SECONDS)

    async def _look_at_copy(self) -> None:
        """What the copy of the metadata on the drives tells the log need not keep."""
        with contextlib.suppress(RecordError, MetastoreUnavailable):  # with the next look, then
            (found,) = await self._owner.get_many([keys.SNAPSHOT])
            state = None if found is None else decode(SnapshotState, found.value)
            if state is not None and state.is_restorable:
                floor = self._node.log_floor
                floor.covered = max(floor.covered or 0, state.told)
                await self._owner.trim_backlog(floor.covered)

    def _mark(self) -> MetadataMark:
        return MetadataMark(self._cluster_id, self._incarnation, self._owner.revision)

    async def finish(self) -> None:
        """At the end of an orderly stop."""
        if self._task is not None:
            self._task.cancel()
            mark, roots = self._mark(), usable_drives_by_path(self._node.reports())
            await asyncio.to_thread(self._memory.finish, mark, roots)
