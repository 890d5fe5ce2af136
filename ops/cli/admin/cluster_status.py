"""Reads the status of a cluster from etcd and its nodes, without a gateway."""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Final

from ops.admin.backend.backend import AdminBackend
from ops.admin.backend.cluster import ClusterDeployment
from ops.admin.backend.database import DatabaseObserver
from ops.admin.errors import AdminError
from ops.admin.observations import summarize_etcd
from ops.admin.status import Status, StatusResponse, status_response
from ops.canary.canary import Canary
from ops.cli.admin.client import URL_DEFAULT
from ops.cli.admin.cluster_gateway import selected_cluster
from ops.cli.admin.direct import run
from ops.config.environment import ROOT_ACCESS_KEY, ROOT_ACCESS_KEY_FILE
from ops.config.process_settings import ClusterSettings, ProcessSettings
from ops.errors import OperationFailed, RequestRejected
from ops.health.assess import assess_health
from ops.health.inputs import HealthInputs, ObservedDatabase
from ops.runtime.process_metrics import ProcessMonitor
from ops.store.cluster_settings import etcd_options, load_key_chain, open_metadata_store
from ops.store.session import cluster_session
from placement.errors import MetastoreDenied, MetastoreUnavailable
from placement.membership.records import CLUSTER
from placement.metastore.etcd import EtcdMetastore
from placement.runtime.clock import SystemClock, SystemRandomness

_QUORUM_TIMEOUT_SECONDS: Final = 5.0
"""How long to wait for a read from etcd. This is long enough to elect a new leader."""
_RETRY_SECONDS: Final = 0.5


def local_cluster(url: str, directory: Path | None) -> ClusterSettings | None:
    """Return this machine's cluster, or None if the command names a URL or a `serve` store."""
    if url != URL_DEFAULT or ROOT_ACCESS_KEY in os.environ or os.environ.get(ROOT_ACCESS_KEY_FILE):
        return None
    gateway = selected_cluster(directory)
    return gateway.settings if gateway else None


def read_status(settings: ClusterSettings) -> StatusResponse:
    """Return a cluster's status. Raises OperationFailed if etcd denies access or has no cluster."""

    async def work() -> StatusResponse:
        if outage := await _probe_for_metadata_outage(settings):
            return status_response(outage)
        async with _open_backend(settings) as (backend, canary):
            await canary.run_once()
            return status_response(await backend.status())

    return run(work())


def run_with_backend[T](
    settings: ClusterSettings, work: Callable[[AdminBackend], Awaitable[T]]
) -> T:
    """Call a cluster's admin backend in this process. Raises OperationFailed."""

    async def connected() -> T:
        async with _open_backend(settings) as (backend, _):
            return await work(backend)

    try:
        return run(connected())
    except AdminError as error:
        raise (OperationFailed if error.status >= 500 else RequestRejected)(str(error)) from None


@contextlib.asynccontextmanager
async def _open_backend(settings: ClusterSettings) -> AsyncIterator[tuple[AdminBackend, Canary]]:
    async with cluster_session(settings) as clients:
        own = ProcessSettings(role="admin", cluster_key=settings.cluster_key, cluster=settings)
        canary, deployment = Canary(clients), ClusterDeployment(clients)
        backend = AdminBackend(own, clients, deployment, ProcessMonitor("admin"), canary.result)
        try:
            yield backend, canary
        finally:
            await canary.close()
            await deployment.close()


def read_status_if_metadata_down(settings: ClusterSettings) -> Status | None:
    """Return the cluster's status if etcd or PostgreSQL is unavailable, and otherwise None."""
    return run(_probe_for_metadata_outage(settings))


async def _probe_for_metadata_outage(settings: ClusterSettings) -> Status | None:
    clock, randomness = SystemClock(), SystemRandomness()
    async with contextlib.AsyncExitStack() as stack:
        etcd = EtcdMetastore(etcd_options(settings), clock=clock, randomness=randomness)
        stack.push_async_callback(etcd.close)
        database = ObservedDatabase()
        if responds := await _wait_for_quorum(etcd, clock):
            key_chain = await load_key_chain(etcd, settings)
            records = open_metadata_store(etcd, settings, key_chain, clock, randomness)
            stack.push_async_callback(records.close)
            observer = DatabaseObserver(etcd, records, clock)
            stack.push_async_callback(observer.close)
            if (database := await observer.observe()).responds:
                return None
        statuses = await etcd.maintenance.statuses()
    state = summarize_etcd(statuses, responds=responds, holds_records=not database.holds_records)
    inputs = HealthInputs(metadata=state, database=database)
    return Status(inputs, assess_health(inputs))


async def _wait_for_quorum(etcd: EtcdMetastore, clock: SystemClock) -> bool:
    """Return whether etcd serves a read in time. Raises MetastoreDenied."""
    deadline = clock.monotonic() + _QUORUM_TIMEOUT_SECONDS
    while clock.monotonic() < deadline:
        try:
            await etcd.get_many([CLUSTER])
            return True
        except MetastoreDenied:
            raise
        except MetastoreUnavailable:
            await asyncio.sleep(_RETRY_SECONDS)
    return False
