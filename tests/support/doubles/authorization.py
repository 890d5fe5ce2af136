"""Helpers for tests that send requests to a gateway and check their authorization."""

import asyncio

import msgspec

from gateway.app import Gateway
from gateway.http.message import HttpRequest
from gateway.metadata.identities.policies import pack_policy
from gateway.metadata.records import BucketRecord
from gateway.s3.message import S3Response
from placement.runtime.stages import StageRunner
from tests.support.doubles.metadata_doubles import OWNER, Rig

PUBLIC_POLICY = b"""{"Version":"2012-10-17","Statement":{"Effect":"Allow","Principal":"*",
"Action":["s3:GetObject","s3:PutObject","s3:PutBucketTagging"],
"Resource":["arn:aws:s3:::bucket","arn:aws:s3:::bucket/pub/*"]}}"""


async def send_request(gateway: Gateway, http: HttpRequest) -> S3Response:
    """Send a request as the HTTP server does, which starts it without a task."""
    response: asyncio.Future[S3Response] = asyncio.Future()
    tasks: list[asyncio.Task[None]] = []

    async def serve() -> None:
        response.set_result(await gateway(http))

    StageRunner().start(serve(), tasks.append)
    await asyncio.sleep(0)
    await asyncio.gather(*tasks)
    return await response


class UnreadableBody:
    """A body that fails the test if it is read."""

    is_paced = False

    def __init__(self, size_bytes: int | None = 10) -> None:
        self.size_bytes = size_bytes
        self.touched = False

    async def read_into(self, buffer: memoryview) -> int:
        self.touched = True
        return 0

    async def read_all(self, limit_bytes: int) -> bytes:
        self.touched = True
        return b""

    def take_if_received(self) -> bytes | None:
        self.touched = True
        return b""


async def create_rig() -> Rig:
    rig = Rig()
    await rig.ready()
    return rig


async def set_bucket_policy(rig: Rig, policy: bytes = PUBLIC_POLICY) -> None:
    def change(record: BucketRecord) -> BucketRecord:
        return msgspec.structs.replace(record, policy=pack_policy(policy))

    await rig.metadata.change_bucket("bucket", OWNER, change)
