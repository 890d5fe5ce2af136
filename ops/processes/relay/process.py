"""The relay process of `ostraka gateway`.

Every relay reads from PostgreSQL for some workers. The first one also holds the watches and adds up
the demand for rate limits, for all workers.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack

import msgspec

from gateway.metadata import keys
from gateway.tenants.pool import DemandPool
from ops.config.process_settings import ProcessSettings
from ops.store.cluster_settings import open_cluster
from ops.store.database_records import open_database
from placement.errors import MetastoreUnavailable
from placement.membership.movable_records import EtcdOrPostgresMetastore
from placement.metastore.interface import Metastore, WatchBatch
from placement.metastore.relay.link import RelayVerb
from placement.metastore.relay.reads import RELAY_CONNECTIONS, QueryRelay
from placement.metastore.relay.watches import WatchRelay, WatchSource
from placement.rpc.server import Handler, RpcServer
from placement.runtime.clock import Clock, Randomness, SystemClock, SystemRandomness
from placement.runtime.supervised_tasks import run_until_first_ends


async def run_relay(
    settings: ProcessSettings, stop: asyncio.Event, ready: Callable[[], None]
) -> None:
    """Serve a gateway's workers until `stop` is set. Raises OperationFailed."""
    ready()  # at once, because the workers do without a relay until it listens
    await run_until_first_ends(stop.wait(), _serve(settings))


async def _serve(settings: ProcessSettings) -> None:
    cluster, clock, randomness = settings.cluster, SystemClock(), SystemRandomness()
    assert cluster is not None
    async with AsyncExitStack() as stack:
        handlers: dict[int, Handler] = {}
        if cluster.database is not None:
            database = open_database(cluster.database, RELAY_CONNECTIONS)
            stack.callback(database.close)
            queries = stack.enter_context(contextlib.closing(QueryRelay(database)))
            handlers[RelayVerb.QUERY] = queries.handle
        if settings.number == 0:
            # Its own few reads go through the metadata writer, and need no further connections.
            without_database = msgspec.structs.replace(cluster, database=None)
            stores = await open_cluster(without_database, clock, randomness)
            stack.push_async_callback(stores.close)
            handlers |= await _start_sharing(
                stack, stores.membership, stores.metastore, clock, randomness
            )
        server = RpcServer(handlers, name="relay")
        stack.push_async_callback(server.close, drain_seconds=0)
        await server.listen_unix(settings.relay_socket(settings.number), replaces=True)
        await asyncio.Future()


async def _start_sharing(
    stack: AsyncExitStack,
    etcd: Metastore,
    records: EtcdOrPostgresMetastore,
    clock: Clock,
    randomness: Randomness,
) -> dict[int, Handler]:
    """Start the shared watches and the pool of demands, and return their handlers."""

    def watch_etcd(key: bytes, end: bytes | None, start: int) -> AsyncIterator[WatchBatch]:
        return etcd.watch(key, end, start_revision=start)

    async def watch_database(
        key: bytes, end: bytes | None, start: int
    ) -> AsyncIterator[WatchBatch]:
        if records.is_in_etcd and await records.refresh():
            raise MetastoreUnavailable("the records are not in PostgreSQL yet")
        batches = records.watch(key, end, start_revision=start)
        async with contextlib.aclosing(batches):  # type: ignore[type-var]
            async for batch in batches:
                yield batch

    sources = {WatchSource.ETCD: watch_etcd, WatchSource.DATABASE: watch_database}
    watches = WatchRelay(sources, hidden=(keys.WORKER_DEMANDS,))
    stack.push_async_callback(watches.close)
    pool = DemandPool(records, clock, randomness)
    stack.push_async_callback(pool.close)
    await pool.start()
    return {
        RelayVerb.WATCH: watches.handle,
        RelayVerb.FOLLOW_SHARES: pool.handle_follow,
        RelayVerb.REPORT_DEMAND: pool.handle_report,
    }
