"""Runs the background jobs to their end on the large store, without their long pauses."""

import gzip
import json
import time
from collections.abc import Callable, Iterator
from contextlib import closing

from ops.admin.status import StatusResponse
from ops.config.environment import SCRUB_PASS_SECONDS, SNAPSHOT_SECONDS
from ops.keeper.gc.orphan_ledger import read_sweep_state
from ops.keeper.gc.sweep_plan import unscanned_fraction
from tests.bench.large import objects
from tests.bench.large.objects import BUCKET, OBJECT_SIZE_BYTES
from tests.bench.large.preparation import (
    QUICK_GARBAGE,
    REPORTS_BUCKET,
    end_history,
    is_settled,
    prepare,
    put_lifecycle_rules,
    running,
    wait_for_empty_garbage_queue,
)
from tests.bench.large.results import Duration
from tests.bench.large.spare_drive import add_spare_drive, remove_spare_drive
from tests.bench.large.store import BenchmarkFailed, Store
from tests.support.webhook_server import WebhookServer, notify

_COUNT = "ops.keeper.repair.tolerance_counts"
_SWEEP = "ops.keeper.gc.sweep"
CHANGES = 5000
"""The work for the jobs that follow changes, and never read all records."""
UNPACED_METADATA_READS = {
    "placement.metastore.sqlite.check.CHECK_TIME_SHARE": 0.9,
    "placement.runtime.background_throttle.PAUSE_FACTOR": 0.0,
}
LONG_AGO = "2020-01-01T00:00:00Z"


def _time_whole_pass(store: Store, what: str, read: Callable[[StatusResponse], float]) -> float:
    """Return the seconds per pass. `read` gives the passes done, with their fraction, or 0."""
    first, began = store.wait_for(what, read), time.monotonic()
    last = store.wait_for(what, lambda status: now if (now := read(status)) >= first + 1 else 0)
    return (time.monotonic() - began) / (last - first)


def _count_shards(store: Store) -> int:
    return sum(drive.shards for drive in store.wait_until_ok().drives)


def run_redundancy_count(store: Store) -> Iterator[Duration]:
    constants = {
        f"{_COUNT}.TIME_SHARE": 1.0,
        f"{_COUNT}.SAVED_UP_SECONDS_MAX": 60.0,
        f"{_COUNT}.STEP_SECONDS_MAX": 60.0,
        f"{_COUNT}.RECOUNT_INTERVAL_SECONDS": 1.0,
    }
    began = time.time()

    def read_new_count(status: StatusResponse) -> tuple[float, int] | None:
        count = status.jobs.repair.stored if status.jobs.repair else None
        if count is None or count.began_at_seconds < began:
            return None
        blobs = sum(amount.blobs for amount in count.by_tolerance.values())
        return time.time() - count.began_at_seconds, blobs

    with running(store, constants):
        seconds, blobs = store.wait_for("the redundancy count", read_new_count)
    if blobs < store.size:
        raise BenchmarkFailed(f"the redundancy count found only {blobs:,} blobs")
    yield Duration("redundancy count", seconds, blobs, "blobs")


def run_scrub(store: Store) -> Iterator[Duration]:
    def read_passes(status: StatusResponse) -> float:
        scrub = status.jobs.scrub
        return (
            1 + scrub.number + scrub.partition / scrub.partitions if scrub and scrub.shards else 0
        )

    with running(store, environment={SCRUB_PASS_SECONDS: "1"}):
        seconds = _time_whole_pass(store, "the scrub", read_passes)
        if (scrub := store.wait_until_ok().jobs.scrub) and (scrub.damaged or scrub.different):
            raise BenchmarkFailed(f"the scrub found damage: {scrub}")
        yield Duration("scrub", seconds, _count_shards(store), "shards")


def run_sweep(store: Store) -> Iterator[Duration]:
    constants = {
        f"{_SWEEP}.EVERY_SECONDS": 0.5,
        f"{_SWEEP}.GRACE_SECONDS": 5.0,
        f"{_SWEEP}.FIRST_PASS_DELAY_SECONDS": 6.0,
        f"{_SWEEP}_plan.SCAN_SHARDS_PER_PASS_MIN": 1e12,
        f"{_SWEEP}_pass.IDLE_SAVE_INTERVAL_MS": 0,
    }
    with running(store, constants), store.open_metadata() as call:

        def read_passes(_: StatusResponse) -> float:
            if (position := call(read_sweep_state)[0].position) is None:
                return 0
            fraction = 1 - unscanned_fraction(position) if position.cursors else 0
            return float(1 + position.scan_number + fraction)

        seconds = _time_whole_pass(store, "the sweep", read_passes)
        yield Duration("sweep", seconds, _count_shards(store), "shards")


def run_snapshot(store: Store) -> Iterator[Duration]:
    """Time a snapshot, which is due after a day only if something has changed."""

    def change_and_read_number(status: StatusResponse) -> float:
        objects.put_extra(store, 1)
        return (status.jobs.snapshot and status.jobs.snapshot.number) or 0

    with running(store):
        last = change_and_read_number(store.wait_until_ok())
    with store.configured(environment={SNAPSHOT_SECONDS: "1"}):
        store.start()
        store.wait_for("a new snapshot", lambda status: change_and_read_number(status) > last)
        began = time.monotonic()
    with store.configured():  # with the usual interval, so that no further snapshot follows
        store.start()
        store.wait_for("the snapshot", is_settled)
        yield Duration("metadata snapshot, across a restart", time.monotonic() - began, store.size)


def run_row_check(store: Store) -> Iterator[Duration]:
    with running(store), store.open_metadata() as call:
        began = time.monotonic()
        call(lambda metastore: metastore.verify(afresh=True))
        yield Duration("row check", time.monotonic() - began, store.size)


def run_lifecycle(store: Store) -> Iterator[Duration]:
    """Let new rules read all records, to transition and then expire a hundredth more of them."""
    constants = {"ops.keeper.buckets.lifecycle._PASS_INTERVAL_SECONDS_MAX": 1.0}
    selected = {"Status": "Enabled", "Filter": {"ObjectSizeGreaterThan": OBJECT_SIZE_BYTES}}
    count = max(store.size // 100, 1000)
    with running(store, constants | QUICK_GARBAGE), closing(objects.s3_client(store)) as s3:
        last = max(map(objects.key_of, objects.put_extra(store, count, OBJECT_SIZE_BYTES + 1)))

        def read_last_class(_: StatusResponse) -> str:
            found = s3.list_objects_v2(Bucket=BUCKET, Prefix=last).get("Contents")
            return str(found[0]["StorageClass"]) if found else ""

        def time_pass(action: dict[str, object], last_class: str) -> float:
            began = time.monotonic()
            put_lifecycle_rules(store, {"ID": "due", **selected, **action})
            store.wait_for("lifecycle", lambda status: read_last_class(status) == last_class)
            return time.monotonic() - began

        transition = {"Date": LONG_AGO, "StorageClass": "GLACIER_IR"}
        seconds = time_pass({"Transitions": [transition]}, "GLACIER_IR")
        yield Duration(f"lifecycle with {count:,} transitions", seconds, store.size + count)
        seconds = time_pass({"Expiration": {"Date": LONG_AGO}}, "")
        yield Duration(f"lifecycle with {count:,} expirations", seconds, store.size + count)
        wait_for_empty_garbage_queue(store)
        store.save(extra=0)
        objects.verify(store)


def run_garbage_collection(store: Store) -> Iterator[Duration]:
    count = min(max(store.size // 10, 5000), 200_000)
    with running(store, QUICK_GARBAGE):
        objects.put_extra(store, count)
        began = time.monotonic()
        objects.delete_extra(store)
        wait_for_empty_garbage_queue(store)
        yield Duration("deletes and garbage collection", time.monotonic() - began, count)


def run_inventory(store: Store) -> Iterator[Duration]:
    constants = {"ops.keeper.buckets.inventory_schedule._PASS_INTERVAL_SECONDS_MAX": 1.0}
    destination = {"Bucket": f"arn:aws:s3:::{REPORTS_BUCKET}", "Format": "CSV"}
    name = f"run-{time.time_ns()}"  # a configuration gets only one report per day
    configuration = {
        "Id": name,
        "IsEnabled": True,
        "IncludedObjectVersions": "Current",
        "Schedule": {"Frequency": "Daily"},
        "Destination": {"S3BucketDestination": destination},
    }
    with running(store, constants), closing(objects.s3_client(store)) as s3:

        def find_manifest(_: StatusResponse) -> str:
            listed = s3.list_objects_v2(Bucket=REPORTS_BUCKET).get("Contents", ())
            return next((one["Key"] for one in listed if one["Key"].endswith("manifest.json")), "")

        def read(key: str) -> bytes:
            return bytes(s3.get_object(Bucket=REPORTS_BUCKET, Key=key)["Body"].read())

        store.save(is_tidy=False)
        began = time.monotonic()
        s3.put_bucket_inventory_configuration(
            Bucket=BUCKET, Id=name, InventoryConfiguration=configuration
        )
        manifest = store.wait_for("the inventory report", find_manifest)
        seconds = time.monotonic() - began
        files = json.loads(read(manifest))["files"]
        lines = sum(gzip.decompress(read(file["key"])).count(b"\n") for file in files)
    if lines != store.size:
        raise BenchmarkFailed(f"the inventory report has {lines:,} lines")
    yield Duration("inventory report", seconds, lines)


def run_shard_moves(store: Store) -> Iterator[Duration]:
    prepare(store)
    store.spare_drive.mkdir(exist_ok=True)
    store.save(has_spare_drive=True, is_tidy=False)
    with store.configured(QUICK_GARBAGE):
        store.start()
        store.wait_until_ok()
        began = time.monotonic()
        shards = add_spare_drive(store)
        yield Duration("moves to a new drive, and scan", time.monotonic() - began, shards, "shards")
        began = time.monotonic()
        remove_spare_drive(store)
        yield Duration("drain of that drive, and scan", time.monotonic() - began, shards, "shards")


def run_notifications(store: Store) -> Iterator[Duration]:
    with running(store), closing(WebhookServer()) as hook, closing(objects.s3_client(store)) as s3:
        store.save(is_tidy=False)
        store.admin("destination", "create", "hook", hook.url, "--replace")
        notify(s3, BUCKET, "arn:aws:sqs:::hook", "s3:ObjectCreated:*")
        began, count = time.monotonic(), len(objects.put_extra(store, CHANGES))
        store.wait_for("the events", lambda _: len(set(hook.events_and_keys())) >= count)
        yield Duration("PUTs and their notifications", time.monotonic() - began, count, "events")


def run_rewind(store: Store) -> Iterator[Duration]:
    """Undo new objects with the bucket's history, and then let the history expire."""
    with running(store, QUICK_GARBAGE):
        store.save(has_history=True, is_tidy=False)
        store.admin("bucket", "history", BUCKET, "--keep", "1d")
        time.sleep(2)  # the time to rewind to is given in whole seconds
        before = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        time.sleep(1)
        objects.put_extra(store, CHANGES)
        began = time.monotonic()
        store.admin("bucket", "rewind", BUCKET, "--to", before)
        yield Duration("rewind", time.monotonic() - began, CHANGES, "changes")
        store.save(extra=0)
        objects.verify(store)
        began = time.monotonic()
        end_history(store)
        yield Duration("deletion of the history", time.monotonic() - began, 2 * CHANGES, "changes")
