"""Starts, shows and cancels the re-encoding of a bucket, which a keeper carries out."""

from dataclasses import dataclass

from msgspec.structs import replace

from gateway.metadata import keys
from gateway.metadata.records import encode
from ops.admin.errors import AdminError
from ops.keeper.reencoding.runs import CANCELLED, RUNNING, ReencodingRun, save_run
from ops.keeper.tolerant_reads import try_decode
from ops.store.clients import Clients
from placement.metastore.interface import KeyValue, Put, Txn, key_unchanged_since_read_condition


@dataclass(frozen=True, slots=True)
class ReencodingFailure:
    """A key whose object or version could not be re-encoded."""

    key: str
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ReencodingView:
    """A bucket's re-encoding, whose `state` is running, done, incomplete or cancelled.

    `objects` counts the objects, versions and history records that were re-encoded, or in a dry run
    would be. `size_bytes` is their size as clients see it. `checked` and `failed` count the last pass.
    """

    bucket: str
    prefix: str
    dry_run: bool
    started_ms: int
    state: str
    waits_for: str
    passes: int
    checked: int
    objects: int
    size_bytes: int
    failed: int
    failures: list[ReencodingFailure]


def _view_of(run: ReencodingRun) -> ReencodingView:
    return ReencodingView(
        bucket=run.bucket,
        prefix=run.prefix,
        dry_run=run.is_dry_run,
        started_ms=run.started_ms,
        state=run.state,
        waits_for=run.waits_for,
        passes=run.passes,
        checked=run.checked,
        objects=run.objects,
        size_bytes=run.size_bytes,
        failed=run.failed,
        failures=[ReencodingFailure(*each) for each in run.failures],
    )


async def start_reencoding(
    clients: Clients, bucket: str, prefix: str, *, is_dry_run: bool
) -> ReencodingView:
    """Start a run, or return the running one if it is the same. Raises AdminError and NoSuchBucket."""
    while True:
        entry = await clients.metadata.buckets.read_unchecked(bucket)
        key = keys.RUNNING_REENCODINGS + entry.bucket_id
        (found,) = await clients.metastore.get_many([key])
        if run := try_decode(ReencodingRun, found):
            if (run.prefix, run.is_dry_run) == (prefix, is_dry_run):
                return _view_of(run)
            message = f"Bucket {bucket} is being re-encoded with other options. Wait for that, or cancel it."
            raise AdminError(
                409, "ConcurrentModification", message, "reencoding_runs", bucket=bucket
            )
        run = ReencodingRun(
            bucket=bucket, prefix=prefix, is_dry_run=is_dry_run, started_ms=clients.clock.now_ms()
        )
        compares = (entry.unchanged, key_unchanged_since_read_condition(key, found))
        if (await clients.metastore.txn(Txn(compares, (Put(key, encode(run)),)))).succeeded:
            return _view_of(run)


async def describe_reencoding(clients: Clients, bucket: str) -> ReencodingView:
    return _view_of((await _read_last_run(clients, bucket))[1])


async def cancel_reencoding(clients: Clients, bucket: str) -> ReencodingView:
    """Stop a run, unless it has ended. What it has re-encoded stays so."""
    while True:
        stored, run = await _read_last_run(clients, bucket)
        if run.state != RUNNING:
            return _view_of(run)
        await save_run(clients.metastore, stored, replace(run, state=CANCELLED, waits_for=""))


async def _read_last_run(clients: Clients, bucket: str) -> tuple[KeyValue, ReencodingRun]:
    entry = await clients.metadata.buckets.read_unchecked(bucket)
    prefixes = (keys.RUNNING_REENCODINGS, keys.ENDED_REENCODINGS)
    for found in await clients.metastore.get_many(
        [prefix + entry.bucket_id for prefix in prefixes]
    ):
        if found and (run := try_decode(ReencodingRun, found)):
            return found, run
    message = f"Bucket {bucket} has not been re-encoded."
    raise AdminError(404, "NoSuchEntity", message, "no_such_reencoding", bucket=bucket)
