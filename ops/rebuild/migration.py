"""Turns a store on one machine into a cluster, by copying the embedded metadata of `serve`.

The metadata goes to etcd, or to PostgreSQL if keepers with an empty database are already running.

The drives are not changed. Each bounded batch also records the progress, so an interrupted copy can
resume. At the end every key is compared. Only then is `m/current` written, the cluster map pointer
that gateways and keepers wait for. DIR's marker is renamed first, so that `serve` cannot write to
the metadata during or after the copy.
"""

import asyncio
import dataclasses
import os
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TypeVar

import msgspec

from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord, Record, decode, encode
from gateway.metadata.snapshots import is_included_in_snapshot
from ops.config.process_settings import ClusterSettings
from ops.errors import OperationFailed, convert_errors
from ops.rebuild.copied_pages import FIRST_KEY, CopySource
from ops.rebuild.embedded.lineage_choice import describe_outvoted_drive
from ops.rebuild.embedded.survey import inspect_stopped_store
from ops.rebuild.empty_database import wait_for_switch_to_database
from ops.rebuild.restore import (
    BATCH_KEYS,
    BATCH_SIZE_BYTES,
    Reporter,
    clear_metadata,
    copy_cluster_record,
)
from ops.store.cluster_settings import cluster_stores
from ops.store.directory import (
    MigrationStage,
    StoreDirectory,
    StoreDirectoryError,
    open_for_migration,
)
from ops.store.map_store import MapStore
from placement.cluster_map import ClusterMap
from placement.errors import MetastoreDenied, MetastoreUnavailable
from placement.ids import Epoch
from placement.map_changes import scale_weights_to_capacity
from placement.membership.movable_records import EtcdOrPostgresMetastore
from placement.membership.records import (
    CLUSTER,
    NODES,
    ClusterRecord,
    MembershipError,
    cluster_record,
    join_cluster,
)
from placement.membership.records import decode as decode_membership
from placement.membership.records import encode as encode_membership
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Metastore,
    Put,
    Range,
    Txn,
    key_absent_condition,
)
from placement.metastore.pages import has_keys
from placement.metastore.sqlite.store import SqliteMetastore
from placement.metastore.transactions import EVERYTHING_AFTER
from placement.metastore.writes import split_by_weight, write_if_unchanged
from placement.runtime.clock import Clock, SystemClock, SystemRandomness
from placement.runtime.paths import path_exists
from storage_node.formats.identity import DriveRejected, read_identity
from storage_node.io.files import OsFileLayer
from storage_node.metadata_log.log import derive_log_secret
from storage_node.metadata_log.recovery import is_log_ahead, read_log

T = TypeVar("T")

MIGRATION = keys.MIGRATION
CONNECT_TIMEOUT_SECONDS = 10.0
"""How long to wait for etcd at the start."""
METASTORE_WAIT_SECONDS = 60.0
"""How long etcd may be unavailable during the copy."""
RETRY_SECONDS = 0.5
REPORT_EVERY_KEYS = 10_000
_RESERVED_KEYS = (CLUSTER, keys.MAP_CURRENT, MIGRATION)
"""Keys that the migration writes itself instead of copying them."""


class MigrationRecord(Record, frozen=True, kw_only=True):
    """The progress of a migration to etcd: the keys of store `cluster_id` are copied up to
    `cursor`.

    `revision` is the revision of the source that is being copied.
    """

    cluster_id: bytes
    revision: int
    cursor: bytes = b""
    keys: int = 0


@dataclass(frozen=True, slots=True)
class FailureDomains:
    """The host and zone of the drives after the migration, as `ostraka node` will report them."""

    host: str
    zone: str


@dataclass(frozen=True, slots=True)
class MigrationResult:
    """The result of a migration."""

    keys: int
    epoch: int
    drives: tuple[str, ...]
    resumed: bool

    def to_json(self) -> dict[str, object]:
        return dataclasses.asdict(self) | {"drives": list(self.drives)}


async def migrate(
    path: Path, settings: ClusterSettings, domains: FailureDomains, report: Reporter
) -> MigrationResult:
    """Copy a store's metadata into an empty etcd, or resume the copy. Raises OperationFailed."""
    clock, randomness = SystemClock(), SystemRandomness()
    with _locked_store(path) as directory:
        owner = _open_metadata(directory, clock)
        try:
            async with _connect(settings, clock) as (etcd, target):
                await join_cluster(
                    owner, directory.cluster_key, randomness, cluster_id=directory.cluster_id
                )
                await _require_unused_database(etcd, target)
                migration = _Migration(owner, target, directory, domains, clock, report)
                result = await migration.run(is_database=not target.is_in_etcd)
                await copy_cluster_record(target, etcd)
                return result
        except MembershipError as error:
            raise OperationFailed(str(error)) from error
        finally:
            await owner.close()


async def cancel_migration(path: Path, settings: ClusterSettings) -> None:
    """Undo an unfinished migration, so that `serve` can run again. Raises OperationFailed."""
    with _locked_store(path) as directory:
        async with _connect(settings, SystemClock()) as (_, target):
            await _delete_copied_keys(target, directory)
            if target.is_in_etcd:  # a metadata writer needs the record
                await target.txn(Txn((), (DeleteRange(CLUSTER),)))
        directory.set_stage(MigrationStage.SERVED)


@asynccontextmanager
async def _connect(
    settings: ClusterSettings, clock: Clock
) -> AsyncIterator[tuple[Metastore, EtcdOrPostgresMetastore]]:
    """Yield etcd and the target metadata store. Raises OperationFailed if etcd times out."""
    try:
        async with AsyncExitStack() as stack:
            try:
                async with asyncio.timeout(CONNECT_TIMEOUT_SECONDS):
                    stores = cluster_stores(settings, clock, SystemRandomness())
                    etcd, records = await stack.enter_async_context(stores)
            except TimeoutError:
                urls = ", ".join(settings.etcd)
                raise OperationFailed(
                    f"etcd cannot be reached at {urls}: no response within {CONNECT_TIMEOUT_SECONDS:.0f} s"
                ) from None
            if await records.refresh():
                await wait_for_switch_to_database(etcd, records)
            yield etcd, records
    except MetastoreUnavailable as error:
        raise _interruption_error(error) from error


async def _require_unused_database(etcd: Metastore, records: EtcdOrPostgresMetastore) -> None:
    """Reject a target cluster that nodes have joined, as migrating would replace its identity."""
    if records.is_in_etcd or await records.get_many([keys.MAP_CURRENT]) != (None,):
        return
    if await has_keys(etcd, NODES):
        raise OperationFailed(
            "nodes have registered in etcd: run only keepers during the migration"
        )


def _interruption_error(error: MetastoreUnavailable) -> OperationFailed:
    if isinstance(error, MetastoreDenied):
        return OperationFailed(str(error))
    return OperationFailed(f"{error}: run the command again to resume")


async def _delete_copied_keys(target: Metastore, directory: StoreDirectory) -> None:
    """Delete the copied keys, except the cluster record that identifies them."""
    cluster, current = await target.get_many([CLUSTER, keys.MAP_CURRENT])
    if current is not None or directory.stage is MigrationStage.MOVED:
        raise OperationFailed(
            "the store has moved to the cluster: a finished migration cannot be canceled"
        )
    if cluster is None:
        return
    if decode_membership(ClusterRecord, cluster.value).cluster_id != directory.cluster_id:
        raise OperationFailed("etcd belongs to another cluster: check --etcd")
    await clear_metadata(target)


@contextmanager
def _locked_store(path: Path) -> Iterator[StoreDirectory]:
    with convert_errors(StoreDirectoryError, to=OperationFailed):
        directory = open_for_migration(path)
    try:
        yield directory
    finally:
        os.close(directory.lock)


def _may_be_behind_drives(directory: StoreDirectory, file: Path) -> bool:
    """Return whether the drives' log may be ahead of the metadata file, as after a crash."""
    own_log = file.with_name(file.name + "-wal")
    if path_exists(own_log) and own_log.stat().st_size:
        return True
    paths = [drive.path for drive in directory.drives]
    secret = derive_log_secret(directory.cluster_key)
    with convert_errors(sqlite3.Error, to=OperationFailed, about=f"{file} cannot be read"):
        return is_log_ahead(
            str(file), lambda since: read_log(OsFileLayer(), paths, paths, secret, since)
        )


def _open_metadata(directory: StoreDirectory, clock: Clock) -> SqliteMetastore:
    file = directory.metadata / "metadata.sqlite"
    if not path_exists(file):
        raise OperationFailed(f"there is no metadata in {directory.metadata}")
    if directory.stage is MigrationStage.SERVED:
        survey = inspect_stopped_store(directory)
        survey.files.release()
        for drive in survey.rejected:  # a node would treat it as one of the store's own drives
            raise OperationFailed(
                f"drive {drive.path} cannot be used: {describe_outvoted_drive(directory.path)}"
            )
        if _may_be_behind_drives(directory, file):
            raise OperationFailed(
                f"{directory.path} did not stop cleanly: start `ostraka serve` once, stop it, and "
                "try again"
            )
    with convert_errors(MetastoreUnavailable, to=OperationFailed):
        return SqliteMetastore(str(file), clock, cluster_id=directory.cluster_id)


class _Migration:
    """One attempt to copy a store's metadata into etcd."""

    def __init__(
        self,
        source: SqliteMetastore,
        target: Metastore,
        directory: StoreDirectory,
        domains: FailureDomains,
        clock: Clock,
        report: Reporter,
    ) -> None:
        self._source = source
        self._pages = CopySource(source, _select_records, BATCH_KEYS)
        self._target = target
        self._directory = directory
        self._domains = domains
        self._clock = clock
        self._report = report

    async def run(self, *, is_database: bool = False) -> MigrationResult:
        """Start or resume the copy, compare both sides, and publish the cluster map."""
        cluster, migration, current = await self._target.get_many(
            [CLUSTER, MIGRATION, keys.MAP_CURRENT]
        )
        if migration is None and current is not None:
            return await self._complete_finished_copy(cluster)
        if self._directory.stage is MigrationStage.MOVED:
            raise OperationFailed(
                "the store has already moved to a cluster that is not in this etcd: it cannot "
                "move to another one"
            )
        cluster_map, _ = await MapStore(self._source).current()
        if cluster_map is None:
            raise OperationFailed(
                "the store has no cluster map: start it once with `ostraka serve`"
            )
        state = await self._begin(migration, is_database=is_database)
        resumed = bool(state.cursor)
        if resumed:
            self._report(f"resuming after {state.keys} keys")
        state = await self._copy(state)
        self._report(f"{state.keys} keys copied, comparing")
        await self._compare()
        epoch = await self._finish(cluster_map)
        self._directory.set_stage(MigrationStage.MOVED)
        return self._result(state.keys, epoch, resumed=resumed)

    async def _complete_finished_copy(self, cluster: KeyValue | None) -> MigrationResult:
        """Complete a migration that was interrupted after its last transaction.

        Raises OperationFailed if etcd holds another cluster.
        """
        record = None if cluster is None else decode_membership(ClusterRecord, cluster.value)
        same = record is not None and record.cluster_id == self._directory.cluster_id
        if not same or self._directory.stage is MigrationStage.SERVED:
            raise OperationFailed(
                "etcd already holds a cluster: migrate the store into an empty etcd"
            )
        current, _ = await MapStore(self._target).current()
        assert current is not None
        self._directory.set_stage(MigrationStage.MOVED)
        return self._result(0, current.epoch, resumed=True)

    def _result(self, count: int, epoch: int, *, resumed: bool) -> MigrationResult:
        drives = tuple(drive.path for drive in self._directory.drives)
        return MigrationResult(count, epoch, drives, resumed)

    async def _begin(self, migration: KeyValue | None, *, is_database: bool) -> MigrationRecord:
        """Start a migration: reserve etcd for this store, and rename the store's marker file so
        that `serve` cannot start.

        Raises OperationFailed.
        """
        fresh = MigrationRecord(
            cluster_id=self._directory.cluster_id, revision=self._source.revision
        )
        if migration is not None:
            found = decode(MigrationRecord, migration.value)
            if found.cluster_id != self._directory.cluster_id:
                raise OperationFailed("etcd holds the unfinished copy of another store")
            self._directory.set_stage(MigrationStage.MOVING)
            if found.revision == self._source.revision:
                return found
            self._report("the store has changed since the copy began: starting over")
            await clear_metadata(self._target)
        else:
            anything = await self._target.range(
                Range(FIRST_KEY, EVERYTHING_AFTER, limit=2, keys_only=True)
            )
            # A new database has the record of the blank cluster that its first keeper created.
            if others := [kv.key for kv in anything.kvs if not (is_database and kv.key == CLUSTER)]:
                if is_database:
                    raise OperationFailed(
                        f"the database is not empty (it has the key {others[0]!r}): give the store "
                        "an etcd and a database of its own"
                    )
                raise OperationFailed(
                    f"etcd is not empty (it has the key {others[0]!r}): stop nodes, "
                    "gateways and keepers, and give the store an etcd of its own"
                )
            self._directory.set_stage(MigrationStage.MOVING)
        done = await self._target.txn(
            Txn(
                (key_absent_condition(MIGRATION), key_absent_condition(keys.MAP_CURRENT)),
                (Put(CLUSTER, await self._next_cluster_record()), Put(MIGRATION, encode(fresh))),
            )
        )
        if not done.succeeded:
            raise OperationFailed(
                "another migration is writing to this etcd: let it finish, or stop it"
            )
        return fresh

    async def _next_cluster_record(self) -> bytes:
        """Encode the cluster record with a higher incarnation (the metadata's generation number).

        This makes the drives reject the old metadata.
        """
        (found,) = await self._source.get_many([CLUSTER])
        assert found is not None
        before = decode_membership(ClusterRecord, found.value)
        key = self._directory.cluster_key
        return encode_membership(cluster_record(before.cluster_id, before.incarnation + 1, key))

    async def _copy(self, state: MigrationRecord) -> MigrationRecord:
        """Copy the remaining keys one batch at a time, recording the progress with each batch."""
        start: bytes | None = state.cursor + b"\x00"
        while start is not None:
            records, start = await self._pages.read_page(start)
            puts = [Put(kv.key, kv.value) for kv in records]
            for batch in split_by_weight(
                puts, lambda p: len(p.key) + len(p.value), BATCH_SIZE_BYTES
            ):
                before, count = state, state.keys + len(batch)
                state = msgspec.structs.replace(state, cursor=batch[-1].key, keys=count)
                await self._write_batch_once(before, state, batch)
                if before.keys // REPORT_EVERY_KEYS != count // REPORT_EVERY_KEYS:
                    self._report(f"{count} keys copied")
        return state

    async def _write_batch_once(
        self, before: MigrationRecord, after: MigrationRecord, puts: Sequence[Put]
    ) -> None:
        """Write one batch exactly once. If a response is lost, check the progress record."""

        async def once() -> bool:
            (found,) = await self._target.get_many([MIGRATION])
            recorded = None if found is None else decode(MigrationRecord, found.value)
            if recorded == after:
                return True
            if found is None or recorded != before:
                raise OperationFailed(
                    "another migration is writing to this etcd: let it finish, or stop it"
                )
            progress = Put(MIGRATION, encode(after))
            return await write_if_unchanged(self._target, found, *puts, progress)

        while not await self._with_retries(once):
            pass

    async def _with_retries(self, call: Callable[[], Awaitable[T]]) -> T:
        """Retry an idempotent call during a brief etcd outage. Raises MetastoreUnavailable."""
        deadline = self._clock.monotonic() + METASTORE_WAIT_SECONDS
        while True:
            try:
                return await call()
            except MetastoreDenied:
                raise
            except MetastoreUnavailable:
                if self._clock.monotonic() >= deadline:
                    raise
                await self._clock.sleep(RETRY_SECONDS)

    async def _compare(self) -> None:
        """Raise OperationFailed if any copied key differs between the source and etcd."""
        start: bytes | None = FIRST_KEY
        while start is not None:
            page = await self._pages.read_page(start)
            end = page.end or EVERYTHING_AFTER
            found = await self._with_retries(partial(self._target.range, Range(start, end)))
            if page.find_difference(_select_records(found.kvs)) is not None:
                raise OperationFailed(
                    f"the copy differs from the store between {start!r} and {end!r}: cancel the "
                    "migration with --cancel, and start it again"
                )
            start = page.end

    async def _finish(self, cluster_map: ClusterMap) -> int:
        """Publish the cluster's first map, and return its epoch.

        The drives keep their order, and get the new host and zone and a weight based on their size.
        """
        moved = dataclasses.replace(
            cluster_map,
            epoch=Epoch(cluster_map.epoch + 1),
            drives=tuple(
                dataclasses.replace(
                    drive, node=self._domains.host, host=self._domains.host, zone=self._domains.zone
                )
                for drive in cluster_map.drives
            ),
        )
        new = scale_weights_to_capacity(moved, _mean_capacity_bytes(self._directory))
        done = await self._target.txn(
            Txn(
                (key_absent_condition(keys.MAP_CURRENT),),
                (
                    Put(keys.map_epoch_key(new.epoch), new.encode()),
                    Put(keys.MAP_CURRENT, encode(CurrentMapEpochRecord(epoch=new.epoch))),
                    DeleteRange(MIGRATION),
                ),
            )
        )
        if not done.succeeded:
            raise OperationFailed(
                "another process wrote a cluster map to this etcd during the migration"
            )
        return new.epoch


def _mean_capacity_bytes(directory: StoreDirectory) -> float:
    """Return the mean capacity of the readable drives, or 0 if there are none."""
    files, sizes = OsFileLayer(), []
    for drive in directory.drives:
        try:
            if read_identity(files, drive.path) is not None:
                sizes.append(files.space(drive.path).capacity_bytes)
        except OSError, DriveRejected:
            continue  # offline or broken: the other drives give the mean
    return sum(sizes) / len(sizes) if sizes else 0.0


def _select_records(kvs: Iterable[KeyValue]) -> list[KeyValue]:
    """Return the records to migrate, without their revisions, which the copy does not keep."""
    return [KeyValue(kv.key, kv.value, 0, 0, 0) for kv in kvs if _should_migrate_key(kv)]


def _should_migrate_key(kv: KeyValue) -> bool:
    """Return whether a key is copied to etcd.

    Process registrations are skipped, as are job cursors that refer to revisions of the old store.
    """
    if kv.lease or kv.key in _RESERVED_KEYS:
        return False
    return is_included_in_snapshot(kv.key) or kv.key.startswith(keys.SNAPSHOT_PARTS)
