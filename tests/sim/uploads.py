"""Simulated multipart uploads, by one client or shared between several.

Uploads of a single client are checked more strictly: a completion that is retried until it gets a
response must be applied once and report success every time, whichever processes die.
"""

import asyncio
import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from tests.sim.client import NO_RESPONSE, Response, etag_of, etag_of_parts
from tests.sim.model import InvariantViolation, KeyOperation

if TYPE_CHECKING:
    from tests.sim.workload import Client

SHARED_MAX = 3
TRIES = 12
REJECTIONS_MAX = 6


@dataclass(eq=False)
class Upload:
    """A multipart upload. `parts` holds the most recently acknowledged ETag of each part number."""

    key: str
    upload_id: str
    bucket: str
    began: float
    has_uncertain_part: bool = False
    """Whether a part got no response, and so may still be applied at any time."""
    parts: dict[int, str] = field(default_factory=dict)
    completed_etags: set[str] = field(default_factory=set)
    """ETags of parts whose completion was requested. A repeated request may get the earlier
    result.
    """

    @property
    def path(self) -> str:
        return f"/{self.bucket}/{self.key}?uploadId={self.upload_id}"


async def begin(client: Client, key: str) -> Upload | None:
    """Create an upload, or return None if the request fails."""
    began = client.world.loop.time()
    response = await client.send("POST", f"/{client.bucket}/{key}?uploads")
    found = re.search(rb"<UploadId>([^<]+)</UploadId>", response.body)
    return None if found is None else Upload(key, found[1].decode(), client.bucket, began)


async def put_part(client: Client, upload: Upload, number: int = 1) -> Response:
    """Upload a new body for one part."""
    body = client.body()
    etag = etag_of(body)
    client.world.bodies[etag] = body
    client.world.bodies[etag_of_parts([body])] = body
    where = f"/{upload.bucket}/{upload.key}?partNumber={number}&uploadId={upload.upload_id}"
    response = await client.send("PUT", where, body)
    if response.status == 200:
        upload.parts[number] = etag
    elif response.status == 0 or response.status >= 500:
        upload.has_uncertain_part = True
    return response


async def complete(
    client: Client, upload: Upload, number: int, precondition: str = ""
) -> tuple[Response, KeyOperation]:
    """Complete the upload with a single part. The caller records the returned operation's
    outcome.
    """
    etag = upload.parts[number]
    operation = client.begin_operation(
        upload.key,
        "write",
        value=etag_of_parts([client.world.bodies[etag]]),
        precondition=precondition,
    )
    return await send_completion(client, upload, number, precondition), operation


async def send_completion(
    client: Client, upload: Upload, number: int, precondition: str = ""
) -> Response:
    """Send the completion request without recording it in the history."""
    part = f'<Part><PartNumber>{number}</PartNumber><ETag>"{upload.parts[number]}"</ETag></Part>'
    body = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()
    headers = {"if-none-match": "*"} if precondition == "*" else {}
    response = await client.send("POST", upload.path, body, headers)
    if response.status == 200 and b"<Error>" in response.body:
        return NO_RESPONSE
    return response


async def upload_alone(client: Client) -> None:
    """Run a whole upload: write parts, then abort or retry the completion, and perhaps repeat
    it.
    """
    upload = await begin(client, client.key())
    if upload is None or (await put_part(client, upload)).status != 200:
        return  # the keeper cleans it up
    if client.random.random() < 0.3:
        await put_part(client, upload, 2)  # an unused part
    if client.random.random() < 0.15:
        await client.send("DELETE", upload.path)
        return
    if client.random.random() < 0.4:
        response, operation = await complete(client, upload, 1, "*")
        client.record_completion(operation, response, upload)
        if response.status != 412:
            return
        await _check_reopened(client, upload)
    response, operation = await complete(client, upload, 1)
    rejections = 0
    for _ in range(TRIES):
        if response.status and response.status < 500 and response.status != 409:
            break
        rejections = rejections + 1 if response.status == 409 else 0
        if rejections == REJECTIONS_MAX and not client.remakes:
            raise InvariantViolation(f"{operation}: the completion keeps returning {response.code}")
        await asyncio.sleep(client.random.uniform(0.2, 3.0))
        response = await send_completion(client, upload, 1)
    client.record_completion(operation, response, upload)
    if response.status == 200 and client.random.random() < 0.4:
        await asyncio.sleep(client.random.uniform(0.0, 2.0))
        again = await send_completion(client, upload, 1)
        if again.status == 404 and not client.may_be_missing(upload):
            raise InvariantViolation(f"{operation}: the repeated completion returned {again.code}")


async def _check_reopened(client: Client, upload: Upload) -> None:
    """Check that an upload accepts parts again after its completion was rejected."""
    rejections = 0
    for _ in range(TRIES):
        response = await put_part(client, upload)
        if response.status == 200:
            return
        rejections += response.status in (404, 409)
        if rejections == REJECTIONS_MAX and not client.remakes:
            raise InvariantViolation(f"{upload.path}: accepts no parts after a rejected completion")
        await asyncio.sleep(client.random.uniform(0.2, 2.0))


async def join_upload(client: Client) -> None:
    """Perform one random step on an upload that several clients share."""
    shared = client.world.uploads
    if len(shared) < SHARED_MAX or client.random.random() < 0.1:
        upload = await begin(client, client.key())
        if upload is not None:
            shared.append(upload)
            del shared[:-SHARED_MAX]
        return
    upload = client.random.choice(shared)
    number = client.random.choice([1, 1, 2])
    if number not in upload.parts or client.random.random() < 0.5:
        await put_part(client, upload, number)
        return
    if client.random.random() < 0.08:
        await client.send("DELETE", upload.path)
        return
    await complete_shared(client, upload, number)


async def complete_shared(client: Client, upload: Upload, number: int = 1) -> None:
    """Complete a shared upload with a single part, possibly racing with other clients."""
    shared = client.world.uploads
    if number not in upload.parts:
        return
    repeated = upload.parts[number] in upload.completed_etags
    upload.completed_etags.add(upload.parts[number])
    response, operation = await complete(client, upload, number)
    if response.status in (400, 404):
        client.world.history.operations.remove(
            operation
        )  # replaced, completed or aborted by others
    elif response.status == 409 or repeated:
        operation.is_uncertain = True
    else:
        client.record_write(operation, response)
    if response.status in (200, 404) and upload in shared and client.random.random() < 0.7:
        shared.remove(upload)
