"""Runs the recovery procedures to their end on the large store, and verifies the store."""

import time
from collections.abc import Iterator

from ops.admin.status import StatusResponse
from ops.keeper.buckets.usage_checkpoint import find_resume_points, read_incarnation
from placement.metastore.interface import Metastore
from storage_node.formats.layout import CLEAN_MARKER_NAME, INDEX_NAME
from tests.bench.large import objects
from tests.bench.large.costs import shards_on_drive
from tests.bench.large.preparation import confirm_recovery, is_deletion_held, is_settled, running
from tests.bench.large.results import Duration
from tests.bench.large.store import BenchmarkFailed, Store

LATER_OBJECTS = 500


class Stopwatch:
    """Measures consecutive phases."""

    def __init__(self) -> None:
        self._began = time.monotonic()

    def lap(self) -> float:
        began, self._began = self._began, time.monotonic()
        return self._began - began


def _put_back_later_objects(store: Store) -> Iterator[Duration]:
    """Run `rebuild later`, unless `serve` has caught up from the log on its drives."""
    if is_deletion_held(store):
        watch = Stopwatch()
        store.admin("rebuild", "later", "--put-back")
        yield Duration("  rebuild later", watch.lap(), store.size)
    confirm_recovery(store)


async def _count_accounted_objects(metastore: Metastore) -> int:
    """Return the number of objects in the buckets that were counted since the last recovery."""
    incarnation, _ = await read_incarnation(metastore)
    points = await find_resume_points(metastore, incarnation)
    return sum(point.totals.objects for point in points.values())


def run_backup_and_restore(store: Store) -> Iterator[Duration]:
    """Restore a backup that lacks the newest objects, which must come back from the drives."""
    file = store.directory / "backup.tar"
    file.unlink(missing_ok=True)
    with running(store):
        watch = Stopwatch()
        store.admin("backup", "create", file)
        yield Duration("backup create", watch.lap(), store.size)
        later = objects.put_extra(store, LATER_OBJECTS)
        store.lose_metadata()
        watch.lap()
        store.restore_backup(file)
        store.start()
        yield Duration("backup restore, until it serves", watch.lap(), store.size)
        yield from _put_back_later_objects(store)
        objects.verify_bytes(store, later)
        store.wait_for("the jobs to settle", is_settled)
        objects.verify(store)
    file.unlink()


def run_rebuild_from_drives(store: Store) -> Iterator[Duration]:
    """Rebuild the metadata, after which the accounting has to count all buckets again."""
    with running(store):
        store.lose_metadata()
        watch = Stopwatch()
        store.rebuild_metadata()
        store.start()
        yield Duration("rebuild from the drives, until it serves", watch.lap(), store.size)
        with store.open_metadata() as call:
            store.wait_for("the accounting", lambda _: call(_count_accounted_objects) >= store.size)
        yield Duration("  bucket accounting", watch.lap(), store.size)
        yield from _put_back_later_objects(store)
        store.wait_for("the jobs to settle", is_settled)
        objects.verify(store)


def run_index_rebuild(store: Store) -> Iterator[Duration]:
    with running(store):
        store.drive_owner.stop()
        for file in (*store.drive.glob(f"{INDEX_NAME}*"), store.drive / CLEAN_MARKER_NAME):
            file.unlink(missing_ok=True)
        if store.is_cluster:
            store.wait_for("the node to stop", lambda status: not shards_on_drive(store, status))
        watch = Stopwatch()
        store.start()
        shards = store.wait_for("the index", lambda status: shards_on_drive(store, status))
        yield Duration("index rebuild of a drive", watch.lap(), shards, "shards")
        store.wait_until_ok()
        yield Duration("  then until ok", watch.lap(), store.size)


def _failing_jobs(status: StatusResponse) -> dict[str, str]:
    return {
        name: job.stall or job.last_error
        for name, job in status.jobs.items()
        if job.stall or (job.failures and not job.recovered)
    }


def run_verification(store: Store) -> Iterator[Duration]:
    with running(store):
        watch = Stopwatch()
        objects.verify(store)
        seconds = watch.lap()
        if failing := _failing_jobs(store.wait_until_ok()):
            raise BenchmarkFailed(f"jobs are failing: {failing}")
    yield Duration("verified: a sample's bytes, and the count", seconds, store.size)
