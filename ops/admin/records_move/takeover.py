"""Ensures that PostgreSQL holds the metadata before the elected metadata writer starts serving."""

import logging
from functools import partial

from gateway.metadata import keys
from ops.admin.errors import AdminError
from ops.admin.feature_support import require_feature
from ops.admin.records_move.copying import WrongDatabase
from ops.admin.records_move.etcd_marks import (
    DELETION_HOLD,
    POINTER_TO_UNREADABLE_MAP,
    UNREADABLE_MAP,
)
from ops.admin.records_move.move import FindBlocker, MetadataMove, MoveSuperseded
from ops.build import Feature
from ops.config.process_settings import ClusterSettings
from ops.errors import OperationFailed
from ops.rebuild.empty_database import read_seed_records
from ops.store.cluster_settings import current_cluster_key
from ops.store.database_records import has_buckets
from ops.store.metadata_age import read_metadata_state
from ops.store.session import cluster_session
from placement.membership.location import (
    Location,
    MetadataMoveRecord,
    MovePhase,
    read_location,
    request_move,
)
from placement.membership.records import (
    CLUSTER,
    DRIVE_PATHS_PREFIX,
    METADATA_LOCATION_KEY,
    NODES,
    ClusterRecord,
    decode,
    encode,
    matches_cluster_key,
)
from placement.metastore.interface import (
    Metastore,
    Put,
    Txn,
    key_unchanged_condition,
    prefix_empty_condition,
)
from placement.metastore.postgres.loading import DatabaseLoader
from placement.metastore.postgres.server import PostgresDatabase
from placement.runtime.clock import Clock, Randomness, pause_until_tick

POLL_SECONDS = 1.0
log = logging.getLogger("ostraka.metadata")


async def take_over_records(
    settings: ClusterSettings,
    etcd: Metastore,
    database: PostgresDatabase,
    clock: Clock,
    randomness: Randomness,
    find_blocker: FindBlocker | None = None,
) -> None:
    """Wait until the prepared database is started and etcd names it as the metadata store.

    Until then, wait for a move to be requested and carry it out, which can take hours. A cluster
    without buckets needs no request. This can be cancelled at any point. Raises PlacementError and
    OperationFailed.
    """
    loader = DatabaseLoader(database)
    find_blocker = find_blocker or partial(_find_outdated_processes, settings, etcd)
    location = await read_location(etcd)
    while not await database.is_started():
        if location.phase is MovePhase.MOVED:
            await _start_for_rebuild(etcd, loader, database)
        elif location.record is None:
            await _wait_for_move_request(etcd, clock, randomness)
        else:
            try:
                revision = await MetadataMove(
                    etcd, loader, location, find_blocker, clock, randomness
                ).run()
            except MoveSuperseded:
                if (await read_location(etcd)).record is None:
                    log.warning("the move to PostgreSQL was canceled")
                    await loader.clear(b"")
            else:
                await database.start(revision)
        location = await read_location(etcd)
    record = await _require_same_cluster(etcd, loader, current_cluster_key(settings), database)
    while (location := await read_location(etcd)).phase is not MovePhase.MOVED:
        await _mark_moved(etcd, loader, location, record, database)


async def _start_for_rebuild(
    etcd: Metastore, loader: DatabaseLoader, database: PostgresDatabase
) -> None:
    """Start an empty database in place of a lost one, but only at a command's request."""
    first = await read_seed_records(etcd)
    if not first:
        raise WrongDatabase(
            f"the cluster's records have moved to PostgreSQL, but {database.address} does not "
            "hold them: check --metadata, restore the database, or fill it with `ostraka admin "
            "rebuild cluster`"
        )
    await loader.open()
    if {kv.key for kv in await loader.read(b"", len(first) + 1)} - {kv.key for kv in first}:
        raise WrongDatabase(f"{database.address} is partly filled: a rebuild needs an empty one")
    await loader.write(b"rebuild", first)
    # The writer then finds that the log went back, and continues above all earlier revisions.
    await database.start(max(kv.mod_revision for kv in first))
    log.warning("%s was empty, and is being filled by a rebuild", database.address)


async def _wait_for_move_request(etcd: Metastore, clock: Clock, randomness: Randomness) -> None:
    while (await read_location(etcd)).record is None:
        # `ostraka admin migrate` writes to etcd directly, and creates the buckets only on its way.
        if not await has_buckets(etcd) and await etcd.get_many([keys.MIGRATION]) == (None,):
            await request_move(etcd, randomness)
        else:
            await clock.sleep(pause_until_tick(clock.monotonic(), POLL_SECONDS))


async def _find_outdated_processes(settings: ClusterSettings, etcd: Metastore) -> str:
    if await etcd.get_many([keys.MAP_CURRENT]) == (None,):
        return ""  # nothing serves before there is a map
    try:
        async with cluster_session(settings) as clients:
            await require_feature(clients, Feature.POSTGRESQL, "PostgreSQL")
    except AdminError as error:
        return error.message
    except OperationFailed as error:
        return str(error)
    return ""


async def _require_same_cluster(
    etcd: Metastore, loader: DatabaseLoader, cluster_key: bytes, database: PostgresDatabase
) -> ClusterRecord:
    """Return PostgreSQL's cluster record, and copy it to etcd if etcd has no cluster yet.

    The first process that finds a new etcd invents a cluster there. It is replaced as long as it
    has no map of its own and no node has joined it.
    """
    stored = [kv for kv in await loader.read(CLUSTER, 1) if kv.key == CLUSTER]
    record = decode(ClusterRecord, stored[0].value) if stored else None
    if record is not None and matches_cluster_key(record, cluster_key):
        known, pointer = await etcd.get_many([CLUSTER, keys.MAP_CURRENT])
        if known and decode(ClusterRecord, known.value).cluster_id == record.cluster_id:
            return record
        if pointer is None or pointer.value == POINTER_TO_UNREADABLE_MAP.value:
            is_unused = (prefix_empty_condition(NODES), prefix_empty_condition(DRIVE_PATHS_PREFIX))
            if (await etcd.txn(Txn(is_unused, (Put(CLUSTER, encode(record)),)))).succeeded:
                return record
    raise WrongDatabase(
        f"{database.address} holds the records of another cluster: give each cluster a database of "
        "its own"
    )


async def _mark_moved(
    etcd: Metastore,
    loader: DatabaseLoader,
    location: Location,
    record: ClusterRecord,
    database: PostgresDatabase,
) -> None:
    """Record in etcd that the metadata is now in PostgreSQL, unless `location` is outdated."""
    if location.phase is not MovePhase.SWITCHED:
        await _reject_stale_database(etcd, record, database)
        log.warning("etcd was lost or restored from before the move; PostgreSQL has the records")
    await loader.open()
    await loader.wait_for_standbys()
    moved = MetadataMoveRecord(
        phase=MovePhase.MOVED,
        move_id=location.record.move_id if location.record else b"",
        switch_revision=location.switch_revision or 0,
    )
    marks = (
        Put(METADATA_LOCATION_KEY, encode(moved)),
        UNREADABLE_MAP,
        POINTER_TO_UNREADABLE_MAP,
        DELETION_HOLD,
    )
    if (
        await etcd.txn(
            Txn((key_unchanged_condition(METADATA_LOCATION_KEY, location.revision),), marks)
        )
    ).succeeded:
        log.info("the records are now in %s", database.address)


async def _reject_stale_database(
    etcd: Metastore, record: ClusterRecord, database: PostgresDatabase
) -> None:
    """Raise WrongDatabase if the metadata was rebuilt in etcd after `database` was last used.

    An etcd that was restored from before the move gets a higher generation too, when the nodes
    notice it, but it is then marked as being behind the drives.
    """
    state = await read_metadata_state(etcd)
    if state is None or state.record.incarnation <= record.incarnation:
        return
    if state.rebuilt is None or not state.rebuilt.behind:
        raise WrongDatabase(
            f"the records in etcd were rebuilt or confirmed after those in {database.address} were "
            "last used: remove --metadata, or give it an empty database"
        )
