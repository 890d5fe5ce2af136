"""`ostraka admin status`: a store's health in one sentence, then its problems, jobs and drives."""

import shlex
import time
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import Annotated

import msgspec
import typer
from msgspec import UNSET
from rich.console import Console
from rich.markup import escape
from rich.table import Column, Table

from ops.admin.shared_disks import shared_disk_warning
from ops.admin.status import DriveStatus, StatusResponse
from ops.cli.admin.client import URL_DEFAULT
from ops.cli.admin.cluster_status import local_cluster, read_status
from ops.cli.admin.options import AdminOptions
from ops.cli.admin.output import escape_unprintable, print_json
from ops.config.environment import DIRECTORY
from ops.health.problems import Code
from ops.health.recovery_progress import recovery_progress_text
from ops.health.result import Health, Problem
from ops.health.text import headline_of, message_of, tolerance_text
from ops.keeper.job_status import (
    DamagedRecordsStatus,
    JobRateStatus,
    JobStatus,
    RedundancyCount,
    RepairStatus,
    ScrubStatus,
    SnapshotStatus,
)
from ops.store.drive_reports import USABLE_CONDITIONS
from ops.text.units import duration_text, size_text
from placement.runtime.clock import SystemClock

WATCH_SECONDS = 2.0
_PROBLEMS_MAX = 20
_GROUPS_WITH_TARGET = ("drive", "object")
"""The command groups that accept `--url` and `--dir` for a cluster. The others find etcd through
the environment.
"""
_CLEAR = "\x1b[H\x1b[2J"


def status(
    options: AdminOptions,
    watch: Annotated[
        bool, typer.Option("--watch", help="Refresh every two seconds, until Ctrl-C.")
    ] = False,
) -> None:
    """Say what is wrong, what still works and what to do; then show drives and repairs."""
    cluster = local_cluster(options.url, options.directory)
    try:
        while True:
            if cluster is None:
                response = options.request(StatusResponse, "GET", "/api/v1/status")
            else:  # this works without a gateway
                response = read_status(cluster)
            response = add_target_to_commands(response, options.url, options.directory)
            if options.as_json:
                print_json(response)
            else:
                if watch and Console().is_terminal:
                    typer.echo(_CLEAR, nl=False)
                print_status(response, SystemClock().now_ns() / 1e9)
            if not watch:
                # No drives are listed while the metadata store is down.
                raise typer.Exit(0 if response.drives else 1)
            time.sleep(WATCH_SECONDS)
    except KeyboardInterrupt:
        return


def add_target_to_commands(
    response: StatusResponse, url: str, directory: Path | None
) -> StatusResponse:
    """Add `--url` and `--dir` to the recommended commands, so that they reach the same cluster."""
    if response.health is UNSET:
        return response

    def add_target(problem: Problem) -> Problem:
        command = problem.command
        if command[:2] != ("ostraka", "admin") or "--dir" in command:
            return problem
        if command[2] in _GROUPS_WITH_TARGET:
            if url != URL_DEFAULT and not problem.machine:
                command += ("--url", url)
            if directory is not None:
                command += ("--dir", str(directory.absolute()))
        elif directory is not None:
            command = ("env", f"{DIRECTORY}={directory.absolute()}", *command)
        return msgspec.structs.replace(problem, command=command)

    problems = tuple(map(add_target, response.health.problems))
    return msgspec.structs.replace(
        response, health=msgspec.structs.replace(response.health, problems=problems)
    )


def problem_lines(health: Health) -> list[str]:
    """Return a line for each problem, followed by its recommended command."""
    lines = []
    for problem in health.problems[:_PROBLEMS_MAX]:
        lines.append(f"{problem.severity}: {problem.message or message_of(problem)}")
        if problem.command:
            where = f"    # on {problem.machine}" if problem.machine else ""
            lines.append(f"    {shlex.join(problem.command)}{where}")
        elif problem.code in (Code.DRIVE_OFFLINE, Code.DRIVE_UNMOUNTED):
            lines[-1] += " Once an empty drive is mounted, status prints the command."
    if (more := len(health.problems) - _PROBLEMS_MAX) > 0:
        lines.append(f"and {more} more; --json lists all")
    return lines


def print_status(response: StatusResponse, now_seconds: float) -> None:
    """Print whether requests work, then the problems, then the details."""
    console = Console(highlight=False, soft_wrap=True, emoji=False)
    health = response.known_health()
    headline = f"{headline_of(health)} {tolerance_text(health)}".rstrip()
    console.print(f"[bold]{escape(escape_unprintable(headline))}[/bold]")
    for line in problem_lines(health):
        console.print(escape(escape_unprintable(line)))
    if not response.drives:
        console.print(f"\nstate {response.state}")
        return
    if warning := shared_disk_warning(response):
        console.print(escape(escape_unprintable(warning)))
    console.print(
        f"\nstate {response.state}, tolerance {response.tolerance},"
        f" repairs pending {response.repairs_pending}, orphan shards {response.orphan_shards}"
    )
    for line in _job_lines(response, now_seconds):
        console.print(escape(escape_unprintable(line)))
    console.print(_drive_table(response.drives, now_seconds))
    for drive in response.drives:
        for note in filter(None, (drive.reason, drive.mended)):
            typer.echo(escape_unprintable(f"{drive.path}: {note}"))


def _job_lines(response: StatusResponse, now_seconds: float) -> Iterator[str]:
    jobs = response.jobs
    repair = jobs.repair or RepairStatus()
    if repair.stored:
        yield blob_tolerance_line(repair.stored, now_seconds)
    if repair.damaged_records.count:
        yield _damaged_line(repair.damaged_records)
    if (former := repair.former_metadata) is not UNSET:
        yield (
            "the metadata was damaged or outdated, and was read from the drives"
            f" {_format_time_ago(former.since_seconds, now_seconds)}. Unless you restored something, check its"
            f" disk. To clear this note, remove {former.path}"
        )
    if repair.rebuilt_shards:
        was, has = ("was", "has") if repair.rebuilt_shards == 1 else ("were", "have")
        yield f"{_count(repair.rebuilt_shards, 'shard')} {was} damaged or missing, and {has} been rebuilt"
    if jobs.sweep and jobs.sweep.disputed:
        yield f"shards of {', '.join(jobs.sweep.disputed)} name different owners: none of them is deleted"
    if response.moving:
        yield shard_moves_line(response.drives, jobs.moves.waits_for if jobs.moves else ())
    if progress := recovery_progress_text(repair):
        yield f"rebuild and rebalancing: {progress}"
    if response.recovery_speed:
        yield f"recovery speed: {response.recovery_speed}"
    if jobs.scrub:
        yield scrub_line(jobs.scrub)
    if jobs.snapshot:
        yield snapshot_line(jobs.snapshot)
    # The shard scan waits for rebuilds and moves, and a rate lingers after its work has ended.
    is_idle = {"repair": repair.partitions_left > 0, "moves": not response.moving}
    for name, job in jobs.items():
        progress = "" if is_idle.get(name) else progress_line(name, job)
        yield from filter(None, (progress, failure_line(name, job, now_seconds)))


def _drive_table(drives: Sequence[DriveStatus], now_seconds: float) -> Table:
    table = Table(
        Column("drive", overflow="fold", min_width=16),
        "state",
        Column("free", no_wrap=True),
        *("shards", "last seen", "id"),
        box=None,
        pad_edge=False,
    )
    for drive in drives:
        last_seen = "now" if drive.state in USABLE_CONDITIONS else "unknown"
        if drive.last_seen_seconds:
            last_seen = _format_time_ago(drive.last_seen_seconds, now_seconds)
        table.add_row(
            escape(escape_unprintable(drive.path)),
            state_text(drive),
            f"{size_text(drive.free_bytes)} of {size_text(drive.capacity_bytes)}",
            f"{drive.shards:,}",
            last_seen,
            drive.id[:12],
        )
    return table


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def _format_time_ago(then_seconds: float, now_seconds: float) -> str:
    return f"{duration_text(max(now_seconds - then_seconds, 0))} ago"


def blob_tolerance_line(stored: RedundancyCount, now_seconds: float) -> str:
    """Describe the stored blobs by the number of drives that they can still lose, worst first."""
    amounts = "; ".join(
        f"{'unreadable now' if left == 'lost' else left}: {_count(amount.blobs, 'blob')}, {amount.bytes / 1e6:,.1f} MB"
        for left, amount in stored.by_tolerance.items()
        if amount.blobs
    )
    age = _format_time_ago(stored.began_at_seconds, now_seconds)
    return f"stored by tolerance: {amounts or 'nothing'} (counted {age})"


def _damaged_line(damaged: DamagedRecordsStatus) -> str:
    unnamed = damaged.count - len(damaged.keys)
    more = f" and {unnamed} more" if unnamed > 0 else ""
    return (
        f"{_count(damaged.count, 'metadata record')} {'is' if damaged.count == 1 else 'are'}"
        " damaged and could not be repaired:"
        f" {'; '.join(damaged.keys)}{more}; upload these objects again, or delete them"
    )


def progress_line(name: str, job: JobStatus) -> str:
    """Describe a background job's rate and remaining work. Return "" if the job is idle."""
    if not isinstance(job, JobRateStatus) or not (job.per_second or job.left):
        return ""
    parts = [f"{job.per_second:,.1f} {job.unit}/s"]
    if job.left is not None:
        parts.insert(0, f"{job.left:,.0f} {job.unit} left")
    if job.eta_seconds:
        parts.append(f"done in {duration_text(job.eta_seconds)}")
    return f"{name}: {', '.join(parts)}"


def failure_line(name: str, job: JobStatus, now_seconds: float) -> str:
    """Describe a background job's failures and its last error. Return "" if it has never failed."""
    if job.last_error_seconds is None:
        return ""
    times = "once" if job.failures == 1 else f"{job.failures:,} times"
    return f"{name}: failed {times}, last {_format_time_ago(job.last_error_seconds, now_seconds)}: {job.last_error}"


def shard_moves_line(drives: Sequence[DriveStatus], waits_for: Collection[str]) -> str:
    """Describe the shard moves after a drive change, and the offline drives that block them."""
    offline = [drive.path for drive in drives if drive.id in waits_for]
    line = "shards are moving to their new drives after the last change"
    if left := sum(drive.shards for drive in drives if drive.map_state == "draining"):
        line += f", {left:,} {'is' if left == 1 else 'are'} still on drives that are draining"
    if offline:
        line += f"; the moves cannot finish while these drives are offline: {', '.join(offline)}"
    return line


def state_text(drive: DriveStatus) -> str:
    """Return a drive's condition, followed by its state in the map unless that is `up`."""
    return drive.state if drive.map_state == "up" else f"{drive.state}, {drive.map_state}"


def scrub_line(scrub: ScrubStatus) -> str:
    share = scrub.partition / max(scrub.partitions, 1)
    line = (
        f"scrub: pass {scrub.number} at {share:.0%}, {_count(scrub.shards, 'shard')} verified,"
        f" {scrub.damaged} damaged, {scrub.different} of {scrub.decoded} decoded"
        f" blobs differ, oldest check {scrub.oldest_age_seconds / 86400:.1f} days ago"
    )
    if scrub.waiting_drives:
        line += (
            f"; drives not scrubbed (offline, recovering or not upgraded): {scrub.waiting_drives}"
        )
    return line


def snapshot_line(snapshot: SnapshotStatus) -> str:
    """Describe the age and the state of the metadata's copy on the drives."""
    age = f"{snapshot.age_seconds:.0f} s ago"
    if snapshot.number is UNSET:
        return f"metadata on the drives: not checked yet, the keeper started {age}"
    state = "being copied" if snapshot.running else "complete"
    line = f"metadata on the drives: as of {age}, snapshot {snapshot.number:.0f} {state}, {snapshot.bytes / 1e6:.1f} MB"
    if snapshot.behind:
        line += "; OLDER than the drives, so nothing is deleted: see `ostraka admin rebuild`"
    elif snapshot.unconfirmed:
        line += "; REBUILT, not confirmed: `ostraka admin rebuild later` shows what it lacks"
    return line
