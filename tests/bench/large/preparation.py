"""Brings a kept store to its size, whatever an earlier step or an interrupted run has left."""

import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from functools import partial

from msgspec.structs import replace

from gateway.metadata import keys
from gateway.metadata.records import BucketRecord, decode, encode
from ops.admin.status import StatusResponse
from ops.health.result import State
from placement.metastore.interface import Metastore, Put, Range, prefix_end
from placement.metastore.pages import has_keys
from placement.metastore.writes import write_if_unchanged
from tests.bench.large import objects, usage
from tests.bench.large.objects import BUCKET
from tests.bench.large.spare_drive import remove_spare_drive
from tests.bench.large.store import BenchmarkFailed, Store

REPORTS_BUCKET = "reports"
RULE_NOT_DUE = {"ID": "not-due", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 3650}}
QUICK_GARBAGE = {
    "ops.keeper.gc.garbage.GRACE_SECONDS": 0.0,
    "ops.keeper.gc.garbage.RETENTION_SECONDS": 0.0,
    "ops.keeper.gc.write_windows.WINDOW_SECONDS": 1.0,
    "placement.metastore.sqlite.check.CHECK_TIME_SHARE": 0.9,
}
IDLE_GARBAGE_ENTRIES_MAX = 50
"""The canary keeps a few entries in the garbage queue."""
QUIET_SECONDS = 10.0
QUIET_CORE_SHARE_MAX = 0.1


async def count_garbage(metastore: Metastore) -> int:
    queue = Range(keys.GARBAGE, prefix_end(keys.GARBAGE), count_only=True)
    return (await metastore.range(queue)).count


def wait_for_empty_garbage_queue(store: Store, poll_seconds: float = 1.0) -> None:
    with store.open_metadata() as call:
        store.wait_for(
            "an empty garbage queue",
            lambda _: call(count_garbage) <= IDLE_GARBAGE_ENTRIES_MAX,
            poll_seconds,
        )


def is_settled(status: StatusResponse) -> bool:
    """Return whether the store is `ok`, and no job is in the middle of reading all records."""
    jobs = status.jobs
    return bool(
        status.state is State.OK
        and (jobs.snapshot and jobs.snapshot.number and not jobs.snapshot.running)
        and (jobs.accounting and jobs.accounting.buckets and not jobs.accounting.reading)
        and (jobs.lifecycle and jobs.lifecycle.passes)
    )


def wait_for_quiet_drives(store: Store) -> None:
    """Wait until the drives have compacted what earlier steps have deleted. Status does not show that."""

    def is_quiet(_: StatusResponse) -> bool:
        before = usage.read_cpu(store)
        time.sleep(QUIET_SECONDS)
        used = usage.subtract(usage.read_cpu(store), before)
        busiest = max(used[name] for name in used if usage.role_of(name) in ("node", "storage"))
        return busiest < QUIET_CORE_SHARE_MAX * QUIET_SECONDS

    store.wait_for("quiet drives", is_quiet)


def put_lifecycle_rules(store: Store, *rules: Mapping[str, object]) -> None:
    with closing(objects.s3_client(store)) as s3:
        configuration = {"Rules": [RULE_NOT_DUE, *rules]}
        s3.put_bucket_lifecycle_configuration(Bucket=BUCKET, LifecycleConfiguration=configuration)


def is_deletion_held(store: Store) -> bool:
    with store.open_metadata() as call:
        return call(lambda metastore: metastore.get_many([keys.METADATA_REBUILT]))[0] is not None


def confirm_recovery(store: Store) -> None:
    if is_deletion_held(store):
        store.admin("rebuild", "confirm")
    store.save(has_lost_metadata=False)


def end_history(store: Store) -> None:
    store.admin("bucket", "history", BUCKET, "--keep", "off", "--yes")
    with store.open_metadata() as call:
        has_history = partial(has_keys, prefix=keys.HISTORY_HEADS)
        store.wait_for("the history to be deleted", lambda _: not call(has_history))
    store.save(has_history=False)


async def _reset_versioning_and_scheme(metastore: Metastore) -> None:
    """Edit the bucket's record, because S3 can only suspend versioning.

    No step writes objects while versioning is on, so the bucket has only current null versions.
    """
    (kv,) = await metastore.get_many([keys.bucket(BUCKET)])
    assert kv is not None
    bucket = decode(BucketRecord, kv.value)
    for family in (keys.VERSIONS, keys.DELETE_MARKERS):
        if await has_keys(metastore, family + bucket.bucket_id):
            raise BenchmarkFailed("the bucket has versions. Delete the store's directory.")
    plain = replace(bucket, versioning="", scheme=None)
    if plain != bucket and not await write_if_unchanged(metastore, kv, Put(kv.key, encode(plain))):
        raise BenchmarkFailed("the bucket's settings were changed by another process")


def _reset_buckets(store: Store) -> None:
    with closing(objects.s3_client(store)) as s3:
        for bucket in (BUCKET, REPORTS_BUCKET):
            with suppress(s3.exceptions.BucketAlreadyOwnedByYou):
                s3.create_bucket(Bucket=bucket)
        s3.put_bucket_notification_configuration(Bucket=BUCKET, NotificationConfiguration={})
        s3.delete_bucket_replication(Bucket=BUCKET)
        found = s3.list_bucket_inventory_configurations(Bucket=BUCKET)
        for inventory in found.get("InventoryConfigurationList", ()):
            s3.delete_bucket_inventory_configuration(Bucket=BUCKET, Id=inventory["Id"])
        for report in s3.list_objects_v2(Bucket=REPORTS_BUCKET).get("Contents", ()):
            s3.delete_object(Bucket=REPORTS_BUCKET, Key=report["Key"])
    with store.open_metadata() as call:
        if call(partial(has_keys, prefix=keys.RUNNING_REENCODINGS)):
            store.admin("bucket", "reencode", BUCKET, "--cancel")
        call(_reset_versioning_and_scheme)
    put_lifecycle_rules(store)


def prepare(store: Store) -> None:
    """Finish an interrupted recovery or fill, and remove what steps have added."""
    if store.state.is_tidy:
        return
    is_filled = store.state.filled == store.size
    with store.configured(QUICK_GARBAGE if is_filled else {}):
        if store.state.has_lost_metadata:
            store.report("rebuilding the metadata that an interrupted run has deleted")
            store.lose_metadata()
            store.rebuild_metadata()
        store.start()
        store.adopt_empty_drive()
        confirm_recovery(store)
        if store.state.has_ldap:
            store.admin("ldap", "remove")
            store.save(has_ldap=False)
        store.wait_until_ok()
        if store.state.has_history:
            end_history(store)
        _reset_buckets(store)
        objects.fill(store)
        objects.delete_extra(store)
        wait_for_empty_garbage_queue(store)
        if store.state.has_spare_drive:
            remove_spare_drive(store)
    store.save(is_tidy=True)


def load_page_cache(store: Store) -> None:
    """Read all files. Otherwise only the small store would be cached, and by chance part of the large."""
    buffer = bytearray(1 << 20)
    for path in store.directory.rglob("*"):
        if path.is_file():
            with path.open("rb", buffering=0) as file:
                while file.readinto(buffer):
                    pass


@contextmanager
def running(
    store: Store,
    constants: Mapping[str, float] | None = None,
    environment: Mapping[str, str] | None = None,
) -> Iterator[None]:
    """Run the prepared store for the block, which begins when the store has settled."""
    prepare(store)
    load_page_cache(store)
    with store.configured(constants, environment):
        store.start()
        store.wait_until_ok()
        store.wait_for("the jobs to settle", is_settled)
        yield
