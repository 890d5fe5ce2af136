"""Replicated uploads that fail at the destination."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Mapping
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from gateway.domain.multipart import etag_of_parts
from gateway.domain.replication import ReplicationRule
from gateway.http_client.s3_client import RemoteResponse
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.records import BlobRef, Checksum, ObjectRecord, PartRef
from ops.keeper.replication.responses import ReplicaRejected
from ops.keeper.replication.sender import ReplicaSender
from placement.buffer import Buffer
from tests.support.doubles.metadata_doubles import Rig

BEGUN = b"<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>"
EMPTY = BlobRef(blob=b"b", k=1, m=0, stripe_size_bytes=1, size_bytes=0)
RECORD = ObjectRecord(
    owner="o",
    group=b"g",
    size_bytes=0,
    etag=b"e" * 16,
    etag_parts=1,
    modified_ms=1,
    commit_id=b"c",
    version_id=b"v" * 24,
    parts=(PartRef(number=1, data=EMPTY),),
)
RULE = ReplicationRule(id="r", is_enabled=True, arn="")


class FakeDestination:
    """A destination that accepts each part but returns a different ETag."""

    def __init__(self) -> None:
        self.requests: list[str] = []

    async def request(
        self,
        method: str,
        bucket: str,
        key: str = "",
        query: tuple[tuple[str, str], ...] = (),
        headers: Mapping[str, str] | None = None,
        body: bytes | AsyncIterator[Buffer] = b"",
        size_bytes: int = 0,
    ) -> RemoteResponse:
        self.requests.append(method + "".join(f"?{name}" for name, _ in query))
        return RemoteResponse(200, {"etag": '"00"'}, BEGUN if method == "POST" else b"")

    def close(self) -> None: ...


def sender(destination: FakeDestination) -> tuple[ReplicaSender, ObjectEntry]:
    context: Any = SimpleNamespace(clock=Rig().clock, objects=None, encryption=None)
    return ReplicaSender(context, destination, "b"), ObjectEntry(b"o/12345678key", RECORD, 1)


async def test_upload_is_not_completed_if_part_etags_differ() -> None:
    """Otherwise every retry would create another version at the destination."""
    destination = FakeDestination()
    harness, version = sender(destination)
    with pytest.raises(ReplicaRejected):
        await harness.send(version, RULE, lambda _: asyncio.sleep(0))
    assert destination.requests == [
        *("POST?uploads", "PUT?partNumber?uploadId", "DELETE?uploadId"),
    ]


class BusyStore(FakeDestination):
    """A destination that accepts a part only on the second attempt."""

    async def request(
        self,
        method: str,
        bucket: str,
        key: str = "",
        query: tuple[tuple[str, str], ...] = (),
        headers: Mapping[str, str] | None = None,
        body: bytes | AsyncIterator[Buffer] = b"",
        size_bytes: int = 0,
    ) -> RemoteResponse:
        is_first = len(self.requests) == 1
        response = await super().request(method, bucket, key, query)
        return RemoteResponse(503, {}, b"") if is_first else response


async def test_a_part_that_fails_is_sent_again_without_the_others() -> None:
    destination = BusyStore()
    harness, version = sender(destination)
    # the destination returns different ETags for the parts
    with pytest.raises(ReplicaRejected):
        await harness.send(version, RULE, lambda _: asyncio.sleep(0))
    part = "PUT?partNumber?uploadId"
    assert destination.requests == ["POST?uploads", part, part, "DELETE?uploadId"]


class LockedStore(FakeDestination):
    """A destination that requires part checksums, as AWS does with default retention."""

    async def request(
        self,
        method: str,
        bucket: str,
        key: str = "",
        query: tuple[tuple[str, str], ...] = (),
        headers: Mapping[str, str] | None = None,
        body: bytes | AsyncIterator[Buffer] = b"",
        size_bytes: int = 0,
    ) -> RemoteResponse:
        await super().request(method, bucket, key, query)
        if method != "PUT":
            completed = (
                b"<CompleteMultipartUploadResult><ETag>e</ETag></CompleteMultipartUploadResult>"
            )
            return RemoteResponse(200, {}, BEGUN if query == (("uploads", ""),) else completed)
        if "x-amz-checksum-crc64nvme" not in (headers or {}):
            return RemoteResponse(400, {}, b"<Error><Code>InvalidRequest</Code></Error>")
        return RemoteResponse(200, {"etag": f'"{b"p".hex()}"'}, b"")


async def test_destination_with_default_retention_is_sent_part_checksums() -> None:
    destination = LockedStore()
    harness, version = sender(destination)
    record = msgspec.structs.replace(
        RECORD,
        etag=etag_of_parts([b"p"]),
        checksum=Checksum(algorithm="CRC64NVME", type="FULL_OBJECT", value=b"c" * 8),
        parts=(PartRef(number=1, data=EMPTY, checksum=b"c" * 8),),
    )
    version = msgspec.structs.replace(version, record=record)
    for _ in range(2):  # the second upload sends checksums from the start
        await harness.send(version, RULE, lambda _: asyncio.sleep(0))
    whole = ["POST?uploads", "PUT?partNumber?uploadId", "POST?uploadId"]
    assert destination.requests == [*whole[:2], "DELETE?uploadId", *whole, *whole]


async def test_cancellation_does_not_wait_for_the_destination() -> None:
    destination, begun = FakeDestination(), asyncio.Event()
    harness, version = sender(destination)

    async def note(_: str) -> None:
        begun.set()
        await asyncio.Event().wait()

    task = asyncio.create_task(harness.send(version, RULE, note))
    await begun.wait()
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task
    assert destination.requests == ["POST?uploads"]
