"""The steps that compare background work on the large store with the writing of its objects."""

import shutil
import time
from collections.abc import Iterator
from typing import NamedTuple

from ops.admin.status import StatusResponse
from ops.health.result import State
from tests.bench.large import objects, usage
from tests.bench.large.preparation import (
    running,
    wait_for_empty_garbage_queue,
    wait_for_quiet_drives,
)
from tests.bench.large.results import Cost, Duration, Figure
from tests.bench.large.store import Store
from tests.bench.large.usage import CpuSeconds

COLLECT_RATIO_MAX = 0.25
REBUILD_RATIO_MAX = 0.5
KEEPER_SHARE_MAX = 0.45
IDLE_SECONDS = 30.0
POLL_SECONDS = 5.0
REBUILT_FRACTION = 0.995
"""With this part of its shards, a drive counts as rebuilt. The canary changes their number."""


def _write(store: Store, count: int) -> CpuSeconds:
    before = usage.read_cpu(store)
    objects.put_extra(store, count)
    return usage.subtract(usage.read_cpu(store), before)


def _cost(name: str, written: CpuSeconds, used: CpuSeconds, target: float | None) -> Cost:
    """Compare two CPU times in milliseconds per object."""
    totals = usage.ostraka_total(written), usage.ostraka_total(used)
    return Cost(f"CPU ms to {name}, against a PUT", *totals, target, {name: used})


def _keeper_share(during: str, used: CpuSeconds) -> Cost:
    share = 100 * usage.busiest_keeper_share(used)
    return Cost(f"busiest keeper's % of CPU {during}", 100, share, KEEPER_SHARE_MAX)


def measure_garbage(store: Store) -> Iterator[Figure]:
    """Write and delete objects, and wait until their entries have left the garbage queue.

    That takes minutes at the real pace, so the CPU time of an idle store is subtracted.
    """
    count = min(max(store.size // 10, 10_000), 100_000)
    with running(store):
        store.wait_for("the first sweep", lambda s: s.jobs.sweep and s.jobs.sweep.passes)
        wait_for_quiet_drives(store)
        before, idle_until = usage.read_cpu(store), time.monotonic() + IDLE_SECONDS
        store.wait_for("an idle period", lambda _: time.monotonic() >= idle_until, POLL_SECONDS)
        idle_seconds = time.monotonic() - idle_until + IDLE_SECONDS
        at_start = usage.read_cpu(store)
        idle_rate = usage.scale(usage.subtract(at_start, before), 1 / idle_seconds)

        written = usage.scale(_write(store, count), 1000 / count)
        before, began = usage.read_cpu(store), time.monotonic()
        objects.delete_extra(store)
        deleted, deleted_at = usage.read_cpu(store), time.monotonic()
        wait_for_empty_garbage_queue(store, POLL_SECONDS)
        at_end, ended = usage.read_cpu(store), time.monotonic()

    # Collection may begin before the last DELETE, so the keepers' time counts from the first.
    start = {n: before[n] if usage.role_of(n) == "keeper" else deleted[n] for n in deleted}
    gross = usage.subtract(at_end, start)
    net = usage.subtract(gross, usage.scale(idle_rate, ended - deleted_at))
    collect = _cost("collect an object", written, usage.scale(net, 1000 / count), COLLECT_RATIO_MAX)
    collect.by_process = {"write an object": written, **collect.by_process}
    yield collect
    yield Cost("  with the idle CPU time", collect.base, usage.ostraka_total(gross) * 1000 / count)
    if store.is_cluster:
        yield Cost("  with the databases", sum(written.values()), sum(net.values()) * 1000 / count)
        yield _keeper_share("in writes and deletes", usage.subtract(at_end, at_start))
    yield Duration("deletes and their garbage, at the real pace", ended - began, count)


class _Sample(NamedTuple):
    """The progress of a rebuild at a monotonic time."""

    at: float
    shards: int
    cpu: CpuSeconds


class Rebuild(NamedTuple):
    """The progress when a drive was replaced, when it had its shards, and when the state was `ok`."""

    replaced: _Sample
    rebuilt: _Sample
    verified: _Sample
    scanned_blobs: int

    def durations(self) -> Iterator[Duration]:
        seconds = self.rebuilt.at - self.replaced.at
        yield Duration("repair of a lost drive", seconds, self.rebuilt.shards, "shards")
        seconds = self.verified.at - self.rebuilt.at
        yield Duration("shard scan", max(seconds, 0.1), self.scanned_blobs, "blobs")


def shards_on_drive(store: Store, status: StatusResponse) -> int:
    drives = (one for one in status.drives if one.path.endswith(str(store.drive)))
    return sum(one.shards for one in drives if one.state == "up")


def replace_drive(store: Store) -> Rebuild:
    """Replace a drive with an empty one, and follow its rebuild until the state is `ok`."""
    store.save(is_tidy=False)
    store.drive_owner.stop()
    lost = store.directory / "lost-drive"
    shutil.rmtree(lost, ignore_errors=True)
    store.drive.rename(lost)
    store.drive.mkdir()
    shutil.rmtree(lost)
    store.start()
    samples = [_Sample(time.monotonic(), 0, usage.read_cpu(store))]
    store.adopt_empty_drive()

    def sample(status: StatusResponse) -> int:
        shards = shards_on_drive(store, status)
        samples.append(_Sample(time.monotonic(), shards, usage.read_cpu(store)))
        repair = status.jobs.repair
        return repair.known if repair and shards and status.state is State.OK else 0

    scanned = store.wait_for("the rebuild", sample, poll_seconds=min(0.3 + store.size / 1e6, 2.0))
    rebuilt = next(one for one in samples if one.shards >= REBUILT_FRACTION * samples[-1].shards)
    return Rebuild(samples[0], rebuilt, samples[-1], scanned)


def measure_rebuild(store: Store) -> Iterator[Figure]:
    count = min(max(store.size // 10, 5000), 20_000)
    with running(store):
        wait_for_quiet_drives(store)
        written = usage.scale(_write(store, count), 1000 / count)
        rebuild = replace_drive(store)
    used = usage.subtract(rebuild.rebuilt.cpu, rebuild.replaced.cpu)
    per_copy = usage.scale(used, 1000 / rebuild.rebuilt.shards)
    yield _cost("rebuild a copy", written, per_copy, REBUILD_RATIO_MAX)
    if store.is_cluster:
        yield Cost("  with the databases", sum(written.values()), sum(per_copy.values()))
        yield _keeper_share("in a rebuild", used)
    scan = usage.subtract(rebuild.verified.cpu, rebuild.rebuilt.cpu)
    per_blob = usage.scale(scan, 1000 / rebuild.scanned_blobs)
    yield _cost("verify an object afterward", written, per_blob, None)
    yield from rebuild.durations()
