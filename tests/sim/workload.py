"""A simulated client that makes random calls on a few keys and records them in the history."""

import asyncio
import base64
import hashlib
import re
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from tests.sim import buckets, quotas, uploads
from tests.sim.client import NO_RESPONSE, Connection, Response, etag_of, etag_of_parts
from tests.sim.loop import Process
from tests.sim.model import InvariantViolation, KeyOperation
from tests.sim.profiles import CALL_WEIGHTS
from tests.support.compressible_data import to_compressible

if TYPE_CHECKING:
    from tests.sim.world import World

BUCKET = "pots"
SIZES = (0, 1, 700, 700, 5_000, 5_000, 17_000, 40_000, 90_000, 180_000)
LONG_SIZE_BYTES = 5 << 20
"""An object size that is read in several chunks."""
LONG_KEY = "long"
_NO_CHANGE = frozenset({"SlowDown", "ConditionalRequestConflict", "OperationAborted"})


class Client:
    """A simulated S3 client that makes one call at a time."""

    bucket = BUCKET

    def __init__(self, world: World, process: Process) -> None:
        self.world = world
        self.random = process.random
        self._connection = Connection(process)
        self._process = process
        self._bodies = 0
        self.sizes: Sequence[int] = SIZES
        """The body sizes to choose from."""
        self.uses_gateway: Callable[[str], bool] = lambda gateway: True
        """A predicate on gateway names that selects the gateways that this client uses."""
        weights = {**CALL_WEIGHTS, **world.profile.call_weights}
        self._kinds, self._weights = list(weights), list(weights.values())

    async def make_random_call(self) -> None:
        """Make one random call, weighted by the seed's profile."""
        kind = self.random.choices(self._kinds, self._weights)[0]
        await getattr(self, kind)()

    @property
    def remakes(self) -> bool:
        """Whether the bucket has been deleted and recreated in this run."""
        return bool(self.world.remade_at)

    def remade_since(self, began: float) -> bool:
        """Return whether the bucket may have been recreated since the time `began`."""
        world = self.world
        return world.remaking or any(at > began for at in world.remade_at)

    def may_be_missing(self, upload: uploads.Upload) -> bool:
        """Return whether a completed upload may be missing because its object or bucket was
        deleted.
        """
        return self.remade_since(upload.began) or any(
            operation.key == upload.key
            and operation.kind == "delete"
            and operation.returned_at > upload.began
            for operation in self.world.history.operations
        )

    # -- helpers ---------------------------------------------------------------------------------

    def key(self) -> str:
        return self.random.choice(self.world.keys)

    def body(self) -> bytes:
        """Return a unique body, whose first bytes name the client that wrote it."""
        self._bodies += 1
        size = self.random.choice(self.sizes)
        head = f"{self._process.name}/{self._bodies}/".encode()
        if size < len(head):
            return head
        return head + self.random_content(size - len(head))

    def random_content(self, size: int) -> bytes:
        """Return random bytes. If the store compresses, most such contents are compressible."""
        content = self.random.randbytes(size)
        is_text = self.world.compresses and content[:1] < b"\xc0"
        return to_compressible(content) if is_text else content

    async def send(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        headers: dict[str, str] | None = None,
        *,
        pace: float = 0.0,
    ) -> Response:
        if self.world.problems:
            raise InvariantViolation(self.world.problems[0])
        self.world.operations += 1
        gateway = self.random.choice(
            [one for one in self.world.gateways if self.uses_gateway(one.process.name)]
        )
        response = await self._connection.send(gateway, method, path, body, headers, pace=pace)
        self.world.record_response(method, path, response)
        return response

    def begin_operation(self, key: str, kind: str, **fields: object) -> KeyOperation:
        operation = KeyOperation(key, kind, self._process.loop.time(), **fields)  # type: ignore[arg-type]
        operation.label = self._process.name
        self.world.history.operations.append(operation)
        return operation

    def record_write(self, operation: KeyOperation, response: Response) -> None:
        """Record the outcome of a write or delete in the history."""
        if response.status in (200, 204):
            operation.returned_at = self._process.loop.time()
        elif response.code == "NoSuchBucket":
            if operation.kind == "delete" or operation.precondition:
                self.world.history.operations.remove(operation)
            else:
                operation.is_uncertain = True
        elif response.status == 412 or (response.status == 404 and operation.precondition):
            operation.returned_at, operation.is_rejected = self._process.loop.time(), True
        elif response.status == 409 or response.code in _NO_CHANGE:
            self.world.history.operations.remove(operation)
        elif response.status == 0 or response.status >= 500:
            operation.is_uncertain = True
        else:
            raise InvariantViolation(f"{operation}: returned {response.status} {response.code}")

    def record_completion(
        self, operation: KeyOperation, response: Response, upload: uploads.Upload
    ) -> None:
        """Record the outcome of a completion that may have been retried.

        An upload disappears with its bucket or object, and a part without a response may still
        replace another part.
        """
        is_missing = response.status == 404 and self.may_be_missing(upload)
        if (
            response.status == 409
            or is_missing
            or (response.code == "InvalidPart" and upload.has_uncertain_part)
        ):
            operation.is_uncertain = True  # an earlier attempt may have been applied
        elif response.status == 404:
            raise InvariantViolation(f"{operation}: a completion was forgotten: {response.code}")
        else:
            self.record_write(operation, response)

    # -- calls -----------------------------------------------------------------------------------

    async def put(self, precondition: str = "", key: str = "") -> None:
        body = self.body()
        etag = etag_of(body)
        self.world.bodies[etag] = body
        headers = {}
        if precondition:
            headers = (
                {"if-none-match": "*"} if precondition == "*" else {"if-match": f'"{precondition}"'}
            )
        operation = self.begin_operation(
            key or self.key(), "write", value=etag, precondition=precondition
        )
        response = await self.send("PUT", f"/{BUCKET}/{operation.key}", body, headers)
        if response.status == 200 and response.etag != etag:
            raise InvariantViolation(f"{operation}: the response has ETag {response.etag}")
        self.record_write(operation, response)

    async def put_if_absent(self) -> None:
        await self.put("*")

    async def put_if_same(self, key: str = "") -> None:
        key = key or self.key()
        operation = self.begin_operation(key, "read")
        response = await self.send("HEAD", f"/{BUCKET}/{key}")
        self.record_read(operation, response)
        if response.status == 200:
            await self.put(response.etag, key)

    def record_read(self, operation: KeyOperation, response: Response) -> None:
        """Record the result of a read in the history."""
        if response.status == 200:
            operation.value, operation.returned_at = response.etag, self._process.loop.time()
        elif response.status == 404:
            operation.value, operation.returned_at = None, self._process.loop.time()
        else:
            self.world.history.operations.remove(operation)
            if response.status not in (0, 503):
                raise InvariantViolation(f"{operation}: returned {response.status} {response.code}")

    async def get(self, key: str = "") -> Response:
        operation = self.begin_operation(key or self.key(), "read")
        response = await self.send("GET", f"/{BUCKET}/{operation.key}")
        self.record_read(operation, response)
        if response.status == 200 and self.world.bodies.get(response.etag) != response.body:
            raise InvariantViolation(f"{operation}: {len(response.body)} bytes that nobody wrote")
        return response

    async def head(self) -> None:
        operation = self.begin_operation(self.key(), "read")
        self.record_read(operation, await self.send("HEAD", f"/{BUCKET}/{operation.key}"))

    async def delete(self) -> None:
        operation = self.begin_operation(self.key(), "delete")
        self.record_write(operation, await self.send("DELETE", f"/{BUCKET}/{operation.key}"))

    async def delete_many(self) -> None:
        await self.delete_keys(self.random.sample(self.world.keys, 2))

    async def delete_keys(self, keys: list[str]) -> None:
        """Delete the keys with one DeleteObjects request."""
        operations = [self.begin_operation(key, "delete") for key in keys]
        listed = "".join(f"<Object><Key>{key}</Key></Object>" for key in keys)
        body = f"<Delete>{listed}</Delete>".encode()
        response = await self.send("POST", f"/{BUCKET}?delete", body, self.digest_of(body))
        failed = set(re.findall(rb"<Error><Key>([^<]*)</Key>", response.body))
        for operation in operations:
            self.record_write(
                operation, NO_RESPONSE if operation.key.encode() in failed else response
            )

    async def copy(self) -> None:
        source, target = self.random.sample(self.world.keys, 2)
        await self.copy_of(source, target)

    async def copy_of(self, source: str, target: str) -> None:
        """Copy the object at `source` to `target`."""
        read, write = self.begin_operation(source, "read"), self.begin_operation(target, "write")
        response = await self.send(
            "PUT", f"/{BUCKET}/{target}", headers={"x-amz-copy-source": f"/{BUCKET}/{source}"}
        )
        if response.status == 200:
            found = re.search(rb"<ETag>(?:&quot;|\")?([0-9a-f-]+)", response.body)
            assert found is not None, response.body
            read.value = write.value = etag = found[1].decode()
            if etag in self.world.bodies:  # a copy of a multipart object has a single-part ETag
                read.choices = (etag_of_parts([self.world.bodies[etag]]),)
            read.returned_at = write.returned_at = self._process.loop.time()
            return
        if response.code == "NoSuchKey":
            read.value, read.returned_at = None, self._process.loop.time()
            self.world.history.operations.remove(write)
            return
        self.world.history.operations.remove(read)
        self.record_write(write, response)
        if write.is_uncertain:
            write.choices = ("?" + source,)

    async def list(self) -> None:
        operations = [self.begin_operation(key, "read") for key in self.world.keys]
        response = await self.send("GET", f"/{BUCKET}?list-type=2")
        if response.status not in (200, 404):
            for operation in operations:
                self.world.history.operations.remove(operation)
            return
        now = self._process.loop.time()
        found = dict(
            re.findall(
                r"<Key>([^<]*)</Key>.*?<ETag>(?:&quot;|\")?([0-9a-f-]+)",
                response.body.decode(),
                re.DOTALL,
            )
        )
        if not set(found) <= {*self.world.keys, LONG_KEY}:
            raise InvariantViolation(f"a listing names keys that nobody wrote: {sorted(found)}")
        for operation in operations:
            operation.value, operation.returned_at, operation.label = (
                found.get(operation.key),
                now,
                operation.label + " list",
            )

    async def rename(self) -> None:
        """Rename a random object to another random key."""
        source, target = self.random.sample(self.world.keys, 2)
        await self.rename_of(source, target)

    async def rename_of(self, source: str, target: str) -> None:
        """Rename `source` to `target`, on condition that it still has the ETag that a HEAD
        returned.
        """
        read = self.begin_operation(source, "read")
        response = await self.send("HEAD", f"/{BUCKET}/{source}")
        self.record_read(read, response)
        if response.status != 200:
            return
        etag = response.etag
        end = self.begin_operation(source, "delete", precondition=etag)
        write = self.begin_operation(target, "write", value=etag)
        headers = {
            "x-amz-rename-source": f"/{source}",
            "x-amz-rename-source-if-match": f'"{etag}"',
        }
        response = await self.send("PUT", f"/{BUCKET}/{target}?renameObject", b"", headers)
        self.record_write(end, response)
        if end.is_rejected:
            self.world.history.operations.remove(write)
        else:
            self.record_write(write, response)

    async def get_slowly(self) -> None:
        """Either replace the large object or read it slowly, so that reads race with
        replacements.
        """
        if self.random.random() < 0.4:
            body = self.body()[:100] + self.random_content(LONG_SIZE_BYTES)
            self.world.bodies[etag_of(body)] = body
            await self.send("PUT", f"/{BUCKET}/{LONG_KEY}", body)
            return
        response = await self.send(
            "GET", f"/{BUCKET}/{LONG_KEY}", pace=self.random.uniform(0.0, 4.0)
        )
        if response.status == 200 and self.world.bodies.get(response.etag) != response.body:
            raise InvariantViolation(f"{LONG_KEY}: {len(response.body)} bytes that nobody wrote")

    async def upload(self) -> None:
        await uploads.upload_alone(self)

    async def join_upload(self) -> None:
        await uploads.join_upload(self)

    async def remake_bucket(self) -> None:
        await buckets.remake_bucket(self)

    async def replace_same(self) -> None:
        """Overwrite every existing key, on condition that its ETag is unchanged."""
        for key in self.world.keys:
            await self.put_if_same(key)

    async def put_shared_parts(self) -> None:
        """Replace the first part of every shared upload."""
        for upload in list(self.world.uploads):
            await uploads.put_part(self, upload)

    async def complete_shared(self) -> None:
        """Complete every shared upload."""
        for upload in list(self.world.uploads):
            await uploads.complete_shared(self, upload)

    async def rewrite_all(self) -> None:
        """Either delete or overwrite all keys."""
        if self.random.random() < 0.5:
            await self.delete_keys(self.world.keys)
            return
        for key in self.world.keys:
            await self.put(key=key)

    async def put_version(self) -> None:
        await buckets.put_version(self)

    async def get_version(self) -> None:
        await buckets.get_version(self)

    async def put_limited(self) -> None:
        await quotas.put_limited(self)

    async def end_limited(self) -> None:
        await quotas.end_limited(self)

    @staticmethod
    def digest_of(body: bytes) -> dict[str, str]:
        """Return the Content-MD5 header that some XML requests require."""
        digest = hashlib.md5(body, usedforsecurity=False).digest()
        return {"content-md5": base64.b64encode(digest).decode()}


async def pause(process: Process, longest: float) -> None:
    """Sleep for a random time of up to `longest` seconds."""
    await asyncio.sleep(process.random.uniform(0.0, longest))
