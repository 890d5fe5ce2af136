"""The phases of an endurance run: filling, load with faults, the final read, and deletion."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from tests.endurance import cluster as setup
from tests.endurance.boto_clients import BurstingClient, MixedClient, RewindingClient
from tests.endurance.client import Client
from tests.endurance.cluster import Cluster, read_metrics
from tests.endurance.failures import find_crashes
from tests.endurance.faults import FaultKind, check_internal_errors, inject, plan_faults
from tests.endurance.journal import Journal
from tests.endurance.old_objects import OldObjects
from tests.endurance.procedures import await_copy, pair_sites, rotate_secrets, switch_to
from tests.endurance.processes import ProcessSampler
from tests.endurance.rclone_client import RcloneClient
from tests.endurance.space import describe_leftovers, measure_drives

MIXED_CLIENTS = 4
SPACE_RETURN_SECONDS = 1800.0
OVERDUE_SECONDS = 120.0
"""How long after their time objects, uploads and history may still exist."""
ORPHANED_FRACTION_MAX = 0.05
"""The part of the written bytes that faults may leave to the sweep instead of garbage collection."""
_REQUIRED_METRICS = {
    "paced bodies": "ostraka_tenant_paced_seconds_total",
    "compressed objects": "ostraka_compression_saved_bytes",
    "expired history": "ostraka_history_expired_records_total",
}
REQUIRED_COUNTS = (
    "appends",
    "copies",
    "range reads",
    "listings",
    "multipart uploads",
    "abandoned uploads",
    "deleted versions",
    "expired objects",
    "reads of transitioned objects",
    "reads of encrypted objects",
    "reads of snapshots",
    "reads of old objects",
    "rewinds",
    "rotations",
    "switches",
    "rclone rounds",
    "rate-limited requests",
    *_REQUIRED_METRICS,
)
"""A run in which one of these never happened did not test what it claims."""


class EnduranceRun:
    """Each phase reports failed checks to the journal, and adds its results to `figures`."""

    def __init__(
        self, cluster: Cluster, journal: Journal, seed: int, objects: int, figures: list[str]
    ) -> None:
        self._cluster, self._journal, self._seed, self._figures = cluster, journal, seed, figures
        self._empty = measure_drives(cluster.machines)
        kinds: dict[str, type[Client]] = {
            **{f"mixed-{number}": MixedClient for number in range(MIXED_CLIENTS)},
            "rewinding": RewindingClient,
            "bursting": BurstingClient,
            "rclone": RcloneClient,
        }
        self._old = OldObjects(objects, seed, cluster, journal)
        self._clients = [kind(name, seed, cluster, journal) for name, kind in kinds.items()]
        self._clients.append(self._old)

    def fill(self) -> None:
        self._cluster.create_buckets()
        self._old.fill()
        self._journal.note(f"{self._old.count} old objects are written")
        pair_sites(self._cluster)
        self._journal.note("the standby is complete")
        self._cluster.await_ok()

    def apply_load(self, seconds: float, samples: Path) -> None:
        sampler = ProcessSampler(self._cluster.machines, samples)
        threads: list[Client | ProcessSampler] = [sampler, *self._clients]
        for thread in threads:
            thread.start()
        try:
            self._inject_faults(seconds, sampler)
        finally:
            for thread in threads:
                thread.stopping.set()
            for thread in threads:
                thread.join()
            self._figures += self._describe_load()
        self._figures.append(sampler.check(self._journal))
        self._check_overdue_data()
        for name in REQUIRED_COUNTS:
            if not self._journal.counts[name]:
                self._journal.report_problem(f"the run had no {name}")

    def read_everything(self) -> None:
        self._cluster.admin("limit", "clear", "bucket", setup.LIMITED.name)
        self._cluster.await_ok()
        await_copy(self._cluster, standby := self._cluster.standby)
        counts = []
        with ThreadPoolExecutor(len(self._clients)) as pool:
            for machine in (*self._cluster.machines, standby):
                reads = [pool.submit(client.verify_all, [machine]) for client in self._clients]
                counts.append(sum(read.result() for read in reads))
                self._journal.note(f"{counts[-1]} objects were read through {machine.name}")
        for site in (self._cluster.machines, [standby]):
            self._old.read_each_once(site)
        self._figures.append(
            f"{min(counts)} objects read back through each gateway,"
            f" and {self._old.count} old ones at each site,"
            f" {self._journal.counts['mismatches']} lost or wrong"
        )

    def delete_everything(self) -> None:
        machines, began = self._cluster.machines, time.monotonic()
        drives = sum(len(machine.drives) for machine in machines)
        full, expired_before = measure_drives(machines), self._count_expired_leases()
        self._cluster.delete_buckets()
        self._journal.note("all buckets are deleted")
        at_deletion = now = measure_drives(machines)
        while leftovers := describe_leftovers(self._empty, at_deletion, now, drives):
            self._journal.note(f"{now}: {leftovers}")
            if time.monotonic() > began + SPACE_RETURN_SECONDS:
                self._journal.report_problem(f"the space does not return: {leftovers}")
                break
            time.sleep(10)
            now = measure_drives(machines)
        self._figures.append(
            f"drives from {full} to {now} in {time.monotonic() - began:.0f} s (empty: {self._empty})"
        )
        self._cluster.await_ok()
        for machine in self._cluster.machines:
            check_internal_errors(machine, self._journal)
        if expired := self._count_expired_leases() - expired_before:
            self._journal.report_problem(f"{expired} leases of nodes expired during the deletion")

    def _count_expired_leases(self) -> int:
        return sum(each.output.count("node's lease has expired") for each in self._cluster.machines)

    def _inject_faults(self, seconds: float, sampler: ProcessSampler) -> None:
        """Inject faults, and between them run each procedure once its part of the time has passed."""
        began = time.monotonic()
        end = began + seconds
        procedures: list[tuple[float, Callable[[], None]]] = [
            (0.15, partial(rotate_secrets, self._cluster, self._journal)),
            (0.15, sampler.follow_restarted_etcd),
            (0.5, self._end_quarantine),
            (0.6, self._switch_and_return),
        ]
        for fault in plan_faults(self._seed):
            is_last = time.monotonic() + fault.quiet_seconds + fault.seconds > end
            time.sleep(max(0, end - time.monotonic()) if is_last else fault.quiet_seconds)
            self._count_from_metrics()
            while procedures and time.monotonic() > began + procedures[0][0] * seconds:
                procedures.pop(0)[1]()
            if is_last:
                return
            inject(fault, self._cluster, self._journal)

    def _switch_and_return(self) -> None:
        for site in ([self._cluster.standby], self._cluster.machines):
            switch_to(site, self._cluster, self._clients, self._journal)
        self._cluster.await_ok()

    def _end_quarantine(self) -> None:
        """Check the orphans of the first half of the run, and have the sweep delete all from now on.

        In the first half, the sweep cannot hide a leak of garbage collection. In the second half,
        the quarantine cannot hide that the sweep takes live data for orphans.
        """
        orphaned_bytes = read_metrics(self._cluster.first)["ostraka_set_aside_bytes"]
        written_bytes = self._journal.counts["bytes written"]
        text = f"{orphaned_bytes:.0f} bytes are orphaned after {written_bytes} were written"
        if orphaned_bytes > ORPHANED_FRACTION_MAX * written_bytes + (64 << 20):
            self._journal.report_problem(text)
        else:
            self._journal.note(text)
        self._cluster.admin("settings", "set", "--orphan-retention-hours", "0")

    def _count_from_metrics(self) -> None:
        """Count the features that the metrics show at work, which clients cannot observe."""
        for metrics in map(read_metrics, self._cluster.machines):
            for name, metric in _REQUIRED_METRICS.items():
                self._journal.count(name, metrics.get(metric, 0) > 0)
            if metrics.get("ostraka_history_expiry_stalled_seconds", 0) > OVERDUE_SECONDS:
                self._journal.report_problem("the expiry of history has stalled")

    def _check_overdue_data(self) -> None:
        """Report objects and uploads that should have expired by now."""
        s3, now = self._cluster.first.client(self._cluster.credentials), datetime.now(UTC)

        def check(what: str, dates: list[datetime], lifetime_seconds: float) -> None:
            age_seconds = (now - min(dates, default=now)).total_seconds()
            if age_seconds > lifetime_seconds + OVERDUE_SECONDS:
                self._journal.report_problem(f"{what} has not expired after {age_seconds:.0f} s")

        for bucket in setup.BUCKETS:
            name = bucket.name
            if bucket == setup.LIMITED:
                continue
            uploads = s3.list_multipart_uploads(Bucket=name).get("Uploads", ())
            dates = [upload["Initiated"] for upload in uploads]
            check(f"an upload in {name}", dates, setup.ABORT_DAYS * setup.DAY_SECONDS)
            objects = s3.list_objects_v2(Bucket=name).get("Contents", ())
            dates = [entry["LastModified"] for entry in objects]
            check(f"an object in {name}", dates, bucket.lifetime_seconds)

    def _describe_load(self) -> list[str]:
        counts, failures = self._journal.counts, self._journal.failures
        faults = ", ".join(f"{kind}: {counts[kind]}" for kind in FaultKind)
        causes = ", ".join(f"{cause}: {count}" for cause, count in failures.most_common())
        return [
            f"{sum(counts[kind] for kind in FaultKind)} faults ({faults})",
            f"rotations: {counts['rotations']}, switches: {counts['switches']}",
            f"{counts['requests']} requests, {counts['bytes written'] / 2**30:.1f} GiB written,"
            f" {counts['rewinds']} rewinds, {counts['rate-limited requests']} rate-limited,"
            f" {failures.total()} failed" + (f" ({causes})" if causes else ""),
        ]


def check_logs(folder: Path, journal: Journal) -> None:
    for log in sorted(folder.glob("*/output*")):
        if lines := find_crashes(log.read_text(errors="replace").splitlines()):
            journal.report_problem(f"{log} has {len(lines)} tracebacks, first in line {lines[0]}")
