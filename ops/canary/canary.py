"""Runs the canary: PutObject, GetObject and DeleteObject on a hidden object, every few seconds.

Every process with an admin API runs its own canary, so the result does not depend on the metadata
store that it tests. The requests run the gateway's S3 operations, but do not pass through the HTTP
layer, which is where requests are logged and counted.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

import msgspec

from gateway.app import NO_BODY
from gateway.context import Context, KeyServices
from gateway.metadata import keys
from gateway.metadata.errors import NoSuchKey
from gateway.operations.error_map import to_s3_error
from gateway.operations.registry import OPERATIONS
from gateway.s3.message import S3Request
from gateway.s3.payload import BytesBody, make_payload
from gateway.s3.signature import UNSIGNED_PAYLOAD, VerifiedSignature
from ops.canary.bucket import BUCKET, OWNER, CanaryObjects, CanaryTransactions, canary_metadata
from ops.canary.result import CanaryResult, Step, StepResult
from ops.config.environment import CANARY_SECONDS
from ops.config.process_settings import NO_ENCRYPTION, NODE, EncryptionSettings
from ops.config.quantities import parse_duration
from ops.errors import OperationFailed
from ops.store.clients import Clients
from ops.store.drive_rest import CANARY_INTERVAL_SECONDS_MIN
from placement.errors import PlacementError
from placement.metastore.interface import Range, prefix_end
from placement.runtime.clock import pause_until_tick
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task, wait_at_most
from storage_node.rpc.client import RemoteNodeClient
from storage_node.rpc.put_and_commit import PutAndCommitClient

INTERVAL_SECONDS = 5.0
INTERVAL_SECONDS_MIN = 0.1
INTERVAL_SECONDS_MAX = 3600.0
RETRY_SECONDS = 1.0
"""The longest pause after a failed probe, so that a recovery shows quickly."""
TIMEOUT_SECONDS = 10.0
"""The time after which a test request counts as failed."""
CLEANUP_TIMEOUT_SECONDS = 2.0
"""Longest wait for the deletion of shards, and for the running probe when the process stops."""
LEFTOVER_AGE_SECONDS = 60.0
"""The age at which a canary's object counts as abandoned by a killed process. No probe takes this
long.
"""
LEFTOVERS_PER_CLEANUP = 100
SIZE_BYTES = 1024
_OPERATIONS: Final = {operation.name: operation for operation in OPERATIONS}
_TIMED_OUT_MESSAGE: Final = "the request timed out"

log = logging.getLogger("ostraka.canary")


def canary_interval(environ: Mapping[str, str]) -> float:
    """Return the seconds between probes, or 0 if the canary is off. Raises OperationFailed."""
    text = environ.get(CANARY_SECONDS) or str(INTERVAL_SECONDS)
    with contextlib.suppress(ValueError):
        seconds = parse_duration(text)
        if seconds == 0 or INTERVAL_SECONDS_MIN <= seconds <= INTERVAL_SECONDS_MAX:
            return seconds
    raise OperationFailed(
        f"{CANARY_SECONDS} is {text!r}. Set it to a number of seconds from {INTERVAL_SECONDS_MIN:g}"
        f" to {INTERVAL_SECONDS_MAX:g}, or to 0 to turn the canary off."
    )


class _WrongResponse(Exception):
    """A request succeeded, but its response is not what was written."""


class _FinishedStep(msgspec.Struct, frozen=True):
    began: float
    ended: float
    error: str


class Canary:
    """Periodically writes, reads and deletes a hidden object to check that the store works."""

    def __init__(self, clients: Clients, encryption: EncryptionSettings = NO_ENCRYPTION) -> None:
        """Create a stopped canary. Raises OperationFailed if the configured interval is invalid."""
        self._clients = clients
        self._clock = clock = clients.clock
        self._interval_seconds = canary_interval(os.environ)
        randomness = clients.randomness
        nodes, joint = clients.nodes, None
        if clients.machine is not None:
            nodes = {NODE: RemoteNodeClient(clients.rpc)}
            joint = PutAndCommitClient(clients.rpc, NODE, is_probe=True)
        self._objects = CanaryObjects(nodes, clients.topology, clock, randomness, joint)
        self._transactions = CanaryTransactions(
            clients.metastore, clock=clock, randomness=randomness
        )
        self._context = Context(
            metadata=canary_metadata(clients.metastore, self._transactions, clock, randomness),
            objects=self._objects,
            clock=clock,
            randomness=randomness,
            region="",
            encryption=KeyServices(clients.keys, clients.keys, at_rest=encryption.at_rest),
        )
        self._key = randomness.token(8).hex()
        self._finished: dict[Step, _FinishedStep] = {}
        self._running: tuple[Step, float] | None = None
        self._in_round = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None
        self._seen_records: set[tuple[bytes, int]] = set()
        self._next_search = 0.0

    def start(self) -> None:
        """Start the periodic write, read and delete in the background, unless the canary is off."""
        if self._interval_seconds and self._task is None:
            self._task = start_restarting_task(self._run, self._clock, "canary")

    async def close(self) -> None:
        """Stop the canary, briefly waiting for its requests so that no object is left behind."""
        if self._task is not None:
            await wait_at_most(CLEANUP_TIMEOUT_SECONDS, self._in_round.acquire())
            await cancel_and_wait(self._task)
            self._task = None
        await self._objects.close()

    def start_and_report(self) -> CanaryResult:
        """Start the canary if it is not running yet, and return its latest result."""
        self.start()
        return self.result()

    def result(self) -> CanaryResult:
        now = self._clock.monotonic()
        finished = dict(self._finished)
        if self._running is not None:
            # A request can also hang while it is being cancelled.
            step, began = self._running
            if now - began > TIMEOUT_SECONDS:
                finished[step] = _FinishedStep(began, now, _TIMED_OUT_MESSAGE)
        results = {
            step: StepResult(now - last.ended, last.ended - last.began, last.error)
            for step, last in finished.items()
        }
        return CanaryResult(results.get("write"), results.get("read"), results.get("delete"))

    async def run_once(self) -> None:
        """Write, read and delete the test object once, if enabled. Stop at the first timeout."""
        if self._interval_seconds:
            await wait_at_most(TIMEOUT_SECONDS + CLEANUP_TIMEOUT_SECONDS, self.run_round())

    async def run_round(self) -> None:
        async with self._in_round:
            self._copy_store_state()
            data = self._clients.randomness.token(SIZE_BYTES)
            if await self._run_and_record_step(
                "write", lambda: self._request("PutObject", self._key, data)
            ):
                await self._run_and_record_step("read", lambda: self._read(data))
            else:
                await self._run_and_record_step("read", self._verify_object_is_absent)
            # The shards go first: a crash then leaves a record, which any canary can find and
            # delete. If a shard cannot be deleted now, the blob is queued as ordinary garbage.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CLEANUP_TIMEOUT_SECONDS):
                    self._transactions.deleted_blob = await self._objects.delete_last_blob()
            await self._run_and_record_step(
                "delete", lambda: self._request("DeleteObject", self._key)
            )

    async def _run(self) -> None:
        while True:
            await self.run_round()
            pause_seconds = self._interval_seconds
            if self.result().failures:
                pause_seconds = min(pause_seconds, RETRY_SECONDS)
            elif self._clock.monotonic() >= self._next_search:
                await self._delete_leftovers()
            # A machine's canaries then write together, and its drives rest in between.
            is_rest = pause_seconds >= CANARY_INTERVAL_SECONDS_MIN
            now = self._clock.machine_ms() / 1000 if is_rest else self._clock.monotonic()
            await self._clock.sleep(pause_until_tick(now, pause_seconds))

    def _copy_store_state(self) -> None:
        """Give the canary the store's settings and garbage backlog, so it behaves like a client."""
        real = self._clients.metadata
        self._context.metadata.quotas.settings = real.quotas.settings
        self._transactions.backlog = real.transactions.backlog.copy_from_published_count()

    async def _run_and_record_step(
        self, step: Step, request: Callable[[], Awaitable[object]]
    ) -> bool:
        """Run a write, read or delete, record its outcome, and return whether it succeeded."""
        began, text = self._clock.monotonic(), ""
        self._running = step, began
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                await request()
        except Exception as error:
            text = _describe_error(error) or f"InternalError: {error!r}"
            last = self._finished.get(step)
            if not _describe_error(error) and (last is None or last.error != text):
                log.exception("the canary's %s failed unexpectedly", step)
        finally:
            self._running = None
        self._finished[step] = _FinishedStep(began, self._clock.monotonic(), text)
        return not text

    async def _request(self, name: str, key: str, data: bytes = b"") -> bytes:
        """Run an S3 operation on the canary's bucket, and return the response body."""
        operation = _OPERATIONS[name]
        headers = {"content-length": str(len(data))}
        request = S3Request(
            method=operation.match.method,
            bucket=BUCKET.name,
            key=key,
            query={},
            headers=headers,
            raw_path=b"",
            raw_query=b"",
            body=NO_BODY,
            request_id="",
            principal=OWNER,
        )
        request.body = make_payload(headers, BytesBody(data), VerifiedSignature(UNSIGNED_PAYLOAD))
        body = (await operation.handle(self._context, request)).body
        if isinstance(body, bytes):
            return body
        return b"".join([b"".join(group) async for group in body.chunks()])

    async def _read(self, written: bytes) -> None:
        if await self._request("GetObject", self._key) != written:
            raise _WrongResponse("the bytes that were read differ from the bytes that were written")

    async def _verify_object_is_absent(self) -> None:
        try:
            await self._request("GetObject", f"{self._key}-absent")
        except NoSuchKey:
            return
        raise _WrongResponse("an object was read that was never written")

    async def _delete_leftovers(self) -> None:
        """Delete the objects of canaries that were killed before they could delete them."""
        self._next_search = self._clock.monotonic() + LEFTOVER_AGE_SECONDS
        search = Range(keys.CANARY, prefix_end(keys.CANARY), LEFTOVERS_PER_CLEANUP, keys_only=True)
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                page = await self._clients.metastore.range(search)
                before = self._seen_records
                self._seen_records = {(kv.key, kv.mod_revision) for kv in page.kvs}
                for record_key, _ in sorted(before & self._seen_records):
                    await self._request(
                        "DeleteObject", keys.s3_key_of_record_key(record_key).decode()
                    )
        except (PlacementError, TimeoutError) as error:
            log.info("cannot delete leftover canary objects, will retry later: %r", error)


def _describe_error(error: Exception) -> str:
    """Return the S3 error code that a client would get, and the cause. Return "" for a bug."""
    if isinstance(error, TimeoutError):
        return _TIMED_OUT_MESSAGE
    if isinstance(error, _WrongResponse):
        return str(error)
    known = to_s3_error(error)
    return "" if known is None else f"{known.code.code}: {str(error) or known.message}"
