"""The client of a cluster's metadata in PostgreSQL, which follows the active metadata writer."""

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING

from gateway.metadata import keys
from placement.errors import MetastoreUnavailable, RevisionCompacted
from placement.membership.movable_records import EtcdOrPostgresMetastore
from placement.membership.records import WRITER_ADDRESS_KEY, NodeRecord, decode
from placement.metastore.interface import KeyValue, Metastore, Range
from placement.metastore.pages import has_keys
from placement.metastore.postgres.address import DatabaseAddress
from placement.metastore.postgres.database import READ_CONNECTIONS, PooledDatabase
from placement.metastore.postgres.store import PostgresMetastore
from placement.rpc.client import RpcClient
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task

if TYPE_CHECKING:
    from placement.metastore.postgres.server import PostgresDatabase

log = logging.getLogger("ostraka.metadata")


class ClusterPostgresMetastore(PostgresMetastore):
    """A `PostgresMetastore` that connects to the writer named in etcd, and closes its database."""

    def __init__(
        self,
        membership: Metastore,
        database: PooledDatabase | None,
        dial: Callable[[NodeRecord], RpcClient],
        clock: Clock,
    ) -> None:
        super().__init__(database, clock)
        self._membership = membership
        self._database = database
        self._dial = dial
        self._address: NodeRecord | None = None
        self._rpc: RpcClient | None = None
        self._following = start_restarting_task(
            self._follow_active_writer, clock, "following the writer"
        )

    async def close(self) -> None:
        await cancel_and_wait(self._following)
        await super().close()
        if self._rpc is not None:
            await self._rpc.close()
        if self._database is not None:
            self._database.close()

    async def _follow_active_writer(self) -> None:
        try:
            found = await self._membership.range(Range(WRITER_ADDRESS_KEY))
            for kv in found.kvs:
                await self._connect(kv)
            async for batch in self._membership.watch(
                WRITER_ADDRESS_KEY, start_revision=found.revision + 1
            ):
                # A writer whose lease has expired keeps working until another one is elected.
                if published := [event.kv for event in batch.events if not event.deleted]:
                    await self._connect(published[-1])
        except (MetastoreUnavailable, RevisionCompacted) as error:
            log.info("the watch of the metadata writer's address ended: %s", error)

    async def _connect(self, stored: KeyValue) -> None:
        address = decode(NodeRecord, stored.value)
        if address != self._address:
            previous, self._rpc, self._address = self._rpc, self._dial(address), address
            self.use_writer(self._rpc)
            if previous is not None:
                await previous.close()


def open_database(
    address: DatabaseAddress, connections: int = READ_CONNECTIONS
) -> PostgresDatabase:
    from placement.metastore.postgres.server import PostgresDatabase  # asyncpg is optional

    return PostgresDatabase(address, connections)


async def has_buckets(metastore: Metastore) -> bool:
    return await has_keys(metastore, keys.BUCKETS)


async def require_no_pending_move(
    etcd: Metastore, records: EtcdOrPostgresMetastore, address: DatabaseAddress
) -> None:
    """Raise MetastoreUnavailable while PostgreSQL is about to replace etcd as the metadata store.

    That is so in a cluster without buckets, which moves at once, and if etcd does not know that the
    database has the metadata.
    """
    from placement.metastore.postgres.loading import holds_records

    if not await records.refresh():
        return
    if not await has_buckets(etcd):
        raise MetastoreUnavailable(
            "the new cluster's records are not in PostgreSQL yet: a keeper with --metadata moves them"
        )
    database = open_database(address)
    try:
        is_started = await holds_records(database)
    except MetastoreUnavailable as error:
        log.warning("the records are still in etcd, and the database cannot be used: %s", error)
        return
    finally:
        database.close()
    if is_started:
        raise MetastoreUnavailable(
            f"{address} holds records, but etcd does not name it yet: see the keepers' logs"
        )
