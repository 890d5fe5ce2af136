"""`ostraka admin status`: how a store is, in a sentence, and the facts below it."""

import json
import shlex
import time
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer
from rich.console import Console
from rich.markup import escape
from rich.table import Column, Table

from ops.admin.shared_disks import shared_disk_warning
from ops.cli.admin.client import URL_DEFAULT
from ops.cli.admin.cluster_status import local_cluster, read_status
from ops.cli.admin.options import Ask, Dir, Json, Url
from ops.cli.admin.output import plain
from ops.config.environment import DIRECTORY
from ops.health.document import health_in
from ops.health.problems import Code
from ops.health.result import Health, Problem
from ops.health.text import headline_of, message_of, tolerance_text
from ops.store.drive_reports import USABLE_CONDITIONS
from ops.text.units import duration_text, size_text
from placement.runtime.clock import SystemClock

WATCH_SECONDS = 2.0
_PROBLEMS_MAX = 20
_GROUPS_WITH_TARGET = ("drive", "object")
"""These commands accept `--url` and `--dir` for a cluster. The others find etcd through the environment."""
_CLEAR = "\x1b[H\x1b[2J"


def register(admin: typer.Typer, ask: Ask) -> None:
    """Add the command."""

    @admin.command()
    def status(
        url: Url = URL_DEFAULT,
        directory: Dir = None,
        watch: Annotated[
            bool, typer.Option("--watch", help="Show it anew every two seconds, until Ctrl-C.")
        ] = False,
        as_json: Json = False,
    ) -> None:
        """Say what is wrong, what still works and what to do; then show drives and repairs."""
        cluster = local_cluster(url, directory)
        try:
            while True:
                if cluster is None:
                    document = ask(url, directory, "GET", "/api/v1/status")
                else:  # this works without a gateway
                    document = read_status(cluster)
                document = with_target(document, url, directory)
                if as_json:
                    typer.echo(json.dumps(document))
                else:
                    if watch and Console().is_terminal:
                        typer.echo(_CLEAR, nl=False)
                    show(document, SystemClock().now_ns() / 1e9)
                if not watch:
                    raise typer.Exit(0 if document["drives"] else 1)  # no drives: no metadata store
                time.sleep(WATCH_SECONDS)
        except KeyboardInterrupt:
            return


def with_target(document: Mapping[str, Any], url: str, directory: Path | None) -> Mapping[str, Any]:
    """Add this command's `--url` and `--dir` to the recommended commands, so that they reach the same cluster."""
    if "health" not in document:
        return document

    def targeted(problem: Problem) -> Problem:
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

    health = health_in(document)
    health = msgspec.structs.replace(health, problems=tuple(map(targeted, health.problems)))
    return {**document, "health": msgspec.to_builtins(health)}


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


def show(document: Mapping[str, Any], now_seconds: float) -> None:
    """Print whether requests work, then the problems, then the details."""
    console = Console(highlight=False, soft_wrap=True, emoji=False)
    health = health_in(document)
    headline = f"{headline_of(health)} {tolerance_text(health)}".rstrip()
    console.print(f"[bold]{escape(plain(headline))}[/bold]")
    for line in problem_lines(health):
        console.print(escape(plain(line)))
    if not document["drives"]:
        console.print(f"\nstate {document['state']}")
        return
    if warning := shared_disk_warning(document):
        console.print(escape(plain(warning)))
    duties = document["duties"]
    console.print(
        f"\nstate {document['state']}, tolerance {document['tolerance']},"
        f" repairs pending {document['repairs_pending']}, orphan shards {document['orphan_shards']}"
    )
    repair = duties.get("repair", {})
    lines = []
    if stored := repair.get("stored"):
        lines.append(stored_line(stored, now_seconds))
    if damaged := repair.get("damaged_records", {}).get("count"):
        lines.append(damaged_line(damaged, repair["damaged_records"]["keys"]))
    if former := repair.get("former_metadata"):
        age = duration_text(max(now_seconds - former["since_seconds"], 0))
        lines.append(
            f"the metadata was damaged or outdated, and was read from the drives {age} ago. Unless you"
            f" restored something, check its disk. To clear this note, remove {former['path']}"
        )
    if rebuilt := repair.get("rebuilt_shards"):
        lines.append(f"{rebuilt:,.0f} shards were damaged or missing, and have been rebuilt")
    if disputed := duties.get("sweep", {}).get("disputed"):
        lines.append(
            f"shards of {', '.join(disputed)} name different owners: none of them is deleted"
        )
    if document["moving"]:
        lines.append(moving_line(document["drives"], duties.get("moves", {}).get("waits_for", ())))
    if scrub := duties.get("scrub"):
        lines.append(scrub_line(scrub))
    if snapshot := duties.get("snapshot"):
        lines.append(snapshot_line(snapshot))
    lines += [line for name, told in duties.items() if (line := headway_line(name, told))]
    for line in lines:
        console.print(escape(plain(line)))
    table = Table(
        Column("drive", overflow="fold", min_width=16),
        "state",
        Column("free", no_wrap=True),
        *("shards", "last seen", "id"),
        box=None,
        pad_edge=False,
    )
    for drive in document["drives"]:
        last_seen = "now" if drive["state"] in USABLE_CONDITIONS else "unknown"
        if seen := drive.get("last_seen_seconds"):
            last_seen = f"{duration_text(max(now_seconds - seen, 0))} ago"
        table.add_row(
            escape(plain(drive["path"])),
            state_text(drive),
            f"{size_text(drive['free_bytes'])} of {size_text(drive['capacity_bytes'])}",
            f"{drive.get('shards', 0):,}",
            last_seen,
            drive["id"][:12],
        )
    console.print(table)
    for drive in document["drives"]:
        for told in (drive["reason"], drive.get("mended")):
            if told:
                typer.echo(plain(f"{drive['path']}: {told}"))


def stored_line(stored: dict[str, Any], now_seconds: float) -> str:
    """What is stored by the drives that it may still lose, worst first, for people."""
    held = "; ".join(
        f"{'unreadable now' if left == 'lost' else left}: {amount['blobs']:,} blobs, {amount['bytes'] / 1e6:,.1f} MB"
        for left, amount in stored["by_tolerance"].items()
        if amount["blobs"]
    )
    age = duration_text(max(now_seconds - stored["began_at_seconds"], 0))
    return f"stored by tolerance: {held or 'nothing'} (counted {age} ago)"


def damaged_line(count: int, names: list[str]) -> str:
    """Objects whose metadata record is damaged, for people."""
    more = f" and {count - len(names)} more" if count > len(names) else ""
    return (
        f"{count} metadata records are damaged and could not be mended: {'; '.join(names)}{more};"
        " upload these objects again, or delete them"
    )


def headway_line(name: str, told: dict[str, Any]) -> str:
    """How a duty that is at work gets on, for people; "" for one that is not."""
    rate, left, eta = told.get("per_second", 0), told.get("left"), told.get("eta_seconds")
    if not rate and not left:
        return ""
    words = [f"{rate:,.1f} {told['unit']}/s"]
    if left is not None:
        words.insert(0, f"{left:,.0f} {told['unit']} left")
    if eta is not None and eta > 0:
        words.append(f"done in {duration_text(eta)}")
    return f"{name}: {', '.join(words)}"


def moving_line(drives: Sequence[Mapping[str, Any]], waits_for: Collection[str]) -> str:
    """While the shards that a change of the drives concerns are under way, for people."""
    away = [drive["path"] for drive in drives if drive["id"] in waits_for]
    line = "shards move to the drives where they belong since the last change"
    if left := sum(
        drive["shards"] for drive in drives if drive.get("map_state", "up") == "draining"
    ):
        line += f", {left:,} are still on drives that are being emptied"
    return f"{line}; that cannot end while these are away: {', '.join(away)}" if away else line


def state_text(drive: Mapping[str, Any]) -> str:
    """What its node reports, and what operators decided."""
    decided = drive.get("map_state", "up")
    return str(drive["state"]) if decided == "up" else f"{drive['state']}, {decided}"


def scrub_line(scrub: dict[str, Any]) -> str:
    """How far the scrub is and what it found, for people."""
    share = scrub["partition"] / max(scrub["partitions"], 1)
    return (
        f"scrub: pass {scrub['number']:.0f} at {share:.0%}, {scrub['shards']:.0f} shards verified,"
        f" {scrub['damaged']:.0f} damaged, {scrub['different']:.0f} of {scrub['decoded']:.0f} decoded"
        f" blobs differ, oldest check {scrub['oldest_age_seconds'] / 86400:.1f} days ago"
    )


def snapshot_line(snapshot: dict[str, Any]) -> str:
    """What the drives know of the metadata, for people."""
    seconds = f"{snapshot['age_seconds']:.0f} s ago"
    if "number" not in snapshot:
        return f"metadata on the drives: not looked at yet, the keeper began {seconds}"
    age = f"metadata on the drives: as of {seconds}"
    state = "being copied" if snapshot["running"] else "whole"
    line = f"{age}, snapshot {snapshot['number']:.0f} {state}, {snapshot['bytes'] / 1e6:.1f} MB"
    if snapshot.get("behind"):
        line += "; OLDER than the drives remember, nothing is deleted: see `ostraka admin rebuild`"
    elif snapshot.get("unconfirmed"):
        line += "; REBUILT, not confirmed: `ostraka admin rebuild later` shows what it lacks"
    return line
