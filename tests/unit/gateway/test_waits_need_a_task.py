"""A request starts without a task, where nothing can cancel a wait (`placement.runtime.stages`).

There, it may wait only for point reads of the metadata, which the store's client bounds by itself.
"""

import asyncio
import inspect

import pytest

from gateway.app import Gateway
from gateway.metrics import RequestCounts
from gateway.operations.registry import OPERATIONS
from tests.support.doubles.authorization import send_request, set_bucket_policy
from tests.support.doubles.multipart_service import service
from tests.unit.gateway.access.test_authorization import signed

__all__ = ["service"]


def record_calls(monkeypatch, peer, calls):
    """Note the name of each asynchronous method that is called, and whether a task calls it."""

    def wrap(name, method):
        async def call(*arguments, **options):
            calls.add((name, asyncio.current_task() is not None))
            # Wait for a future, as a real client does. The doubles' `sleep(0)` would start a task.
            return await asyncio.create_task(method(*arguments, **options))

        return call

    for name, method in inspect.getmembers(peer, inspect.iscoroutinefunction):
        if not name.startswith("_"):
            monkeypatch.setattr(peer, name, wrap(name, method))


@pytest.mark.parametrize("has_policy", [False, True])
async def test_only_point_reads_of_metadata_are_awaited_outside_a_task(
    service, monkeypatch, has_policy
):
    for key, size in (("small", 10), ("large", 300_000)):
        await service.call("PutObject", "PUT", key, bytes(size))
    upload = await service.create()
    await service.complete(
        upload, [(n, await service.part(upload, n, bytes(4096))) for n in range(1, 14)]
    )
    if has_policy:
        await set_bucket_policy(service.rig)
    gateway = Gateway(service.context, OPERATIONS, domains=(), counts=RequestCounts())
    monkeypatch.setattr(type(service.node), "local_reader", None)
    calls: set[tuple[str, bool]] = set()
    record_calls(monkeypatch, service.node, calls)
    record_calls(monkeypatch, service.rig.metadata.metastore, calls)

    for method in ("HEAD", "GET", "PUT", "DELETE"):
        for key in ("small", "large", "key", "absent"):
            for query in ("", "?partNumber=1", "?versionId=null", "?tagging=", "?acl="):
                http = signed(service.rig, method, f"/bucket/{key}{query}", b"")
                assert (await send_request(gateway, http)).status != 500, (method, key, query)
    assert {name for name, has_task in calls if not has_task} == {"get_many"}
    assert {("get", True), ("txn", True)} <= calls
