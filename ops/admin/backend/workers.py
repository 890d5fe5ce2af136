"""The admin process's connections to the gateway workers on the same machine."""

import asyncio
from collections.abc import Callable
from typing import TypeVar

import msgspec

from gateway.http.request_watch import TracePoll, TraceSample
from gateway.metrics import RequestCounts
from gateway.tenants.usage import UsageReport
from ops.config.process_settings import ProcessSettings
from ops.monitoring.process_counters import RequestTotals
from ops.runtime.process_metrics import ProcessResourceUsage
from ops.runtime.verbs import WorkerVerb
from placement.errors import PeerUnavailable
from placement.rpc.client import RpcClient
from placement.runtime.certificates import LoadedFile

WORKER_TIMEOUT_SECONDS = 2.0
T = TypeVar("T")


class GatewayWorkers:
    """Queries the worker processes. A worker that does not respond is left out of the results."""

    def __init__(self, settings: ProcessSettings, add_usage: Callable[[UsageReport], None]) -> None:
        """`add_usage` receives the usage by tenant, which a worker reports only once."""
        self._add_usage = add_usage
        self._settings = settings
        self._connections: dict[int, RpcClient] = {}
        self._totals = RequestTotals()

    async def close(self) -> None:
        for connection in self._connections.values():
            await connection.close()

    async def any_worker_responds(self) -> bool:
        """Return True if any worker responds, or if this process is configured without workers."""
        counts = await self._query_request_counts()
        return any(counts) or not self._settings.workers

    async def request_counts(self) -> RequestCounts:
        """Return the request counters of all workers, including those that have exited."""
        for number, counts in enumerate(await self._query_request_counts()):
            self._totals.record(number, counts)
        return self._totals.total()

    async def resource_usage(self) -> list[ProcessResourceUsage]:
        responses = await self._query_workers(WorkerVerb.PROCESS_STATS, ProcessResourceUsage)
        return [one for one in responses if one is not None]

    async def check_certificates(self) -> list[LoadedFile]:
        responses = await self._query_workers(WorkerVerb.CERTIFICATES, list[LoadedFile])
        return [file for files in responses for file in files or ()]

    async def trace(self, poll: TracePoll) -> list[TraceSample]:
        """Return each worker's requests that finished since this trace client last polled."""
        samples = await self._query_workers(
            WorkerVerb.TRACE, TraceSample, msgspec.msgpack.encode(poll)
        )
        return [one for one in samples if one is not None]

    async def _query_request_counts(self) -> list[RequestCounts | None]:
        responses = await self._query_workers(WorkerVerb.REQUEST_COUNTS, RequestCounts)
        usage = UsageReport()
        for counts in responses:
            if counts is not None and counts.new_usage is not None:
                usage.add(counts.new_usage)
        self._add_usage(usage)
        return responses

    async def _query_workers(
        self, verb: int, model: type[T], request: bytes = b""
    ) -> list[T | None]:
        async def call(number: int) -> T | None:
            try:
                worker = await self._connect(number)
                reply = await worker.call(verb, request, timeout_seconds=WORKER_TIMEOUT_SECONDS)
            except PeerUnavailable:
                return None
            return msgspec.msgpack.decode(reply.header, type=model)

        return await asyncio.gather(*map(call, range(self._settings.workers)))

    async def _connect(self, number: int) -> RpcClient:
        if known := self._connections.get(number):
            return known
        worker = await RpcClient.connect(
            self._settings.worker_socket(number),
            name="keeper",
            timeout_seconds=WORKER_TIMEOUT_SECONDS,
        )
        first = self._connections.setdefault(number, worker)
        if first is not worker:  # a concurrent call connected first
            await worker.close()
        return first
