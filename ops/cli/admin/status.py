"""`ostraka admin status`: a store's health in one sentence, then its problems, jobs and drives."""

import shlex
import sys
import time
from pathlib import Path
from typing import Annotated

import msgspec
import typer
from msgspec import UNSET

from ops.admin.shared_disks import shared_disk_warning
from ops.admin.status import StatusResponse
from ops.admin.status_details import (
    drive_space_cells,
    drive_status_text,
    status_details,
    time_ago_text,
)
from ops.cli.admin.client import URL_DEFAULT
from ops.cli.admin.cluster_status import local_cluster, read_status
from ops.cli.admin.options import AdminOptions
from ops.cli.admin.output import (
    escape_unprintable,
    print_fields,
    print_json,
    print_sentence,
    print_table,
)
from ops.config.environment import DIRECTORY
from ops.health.problems import Code
from ops.health.result import Health, Problem
from ops.health.text import health_headline, problem_message, tolerance_text
from placement.runtime.clock import SystemClock

WATCH_INTERVAL_SECONDS = 2.0
_PROBLEMS_MAX = 20
_COMMAND_GROUPS_ACCEPTING_URL = ("drive", "object", "upgrade")
"""The command groups that accept `--url` and `--dir` for a cluster. The others find etcd through
the environment.
"""
_CLEAR_SCREEN = "\x1b[H\x1b[2J"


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
                response = options.get(StatusResponse, "/api/v1/status")
            else:  # this works without a gateway
                response = read_status(cluster)
            response = add_target_to_commands(response, options.url, options.directory)
            if options.as_json:
                print_json(response)
            else:
                if watch and sys.stdout.isatty():
                    typer.echo(_CLEAR_SCREEN, nl=False)
                print_status(response, SystemClock().now_ns() / 1e9)
            if not watch:
                # No drives are listed while the metadata store is down.
                raise typer.Exit(0 if response.drives else 1)
            time.sleep(WATCH_INTERVAL_SECONDS)
    except KeyboardInterrupt:
        if not watch:
            raise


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
        if command[2] in _COMMAND_GROUPS_ACCEPTING_URL:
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


def print_status(response: StatusResponse, now_seconds: float) -> None:
    """Print whether requests work, then the problems, then the details."""
    health = response.known_health()
    print_sentence(f"{health_headline(health)} {tolerance_text(health)}", bold=True)
    _print_problems(health)
    if response.drives and (warning := shared_disk_warning(response)):
        print_sentence(warning, prefix="warning: ", indent=2)
    typer.echo()
    print_fields(status_details(response, now_seconds))
    if response.drives:
        typer.echo()
        _print_drives(response, now_seconds)


def _print_problems(health: Health) -> None:
    for problem in health.problems[:_PROBLEMS_MAX]:
        message = problem.message or problem_message(problem)
        if problem.code in (Code.DRIVE_OFFLINE, Code.DRIVE_UNMOUNTED):
            message += " Once an empty drive is mounted, status prints the command."
        print_sentence(message, prefix=f"{problem.severity}: ", indent=2)
        if problem.command:
            where = f"    # on {problem.machine}" if problem.machine else ""
            typer.echo(escape_unprintable(f"    {shlex.join(problem.command)}{where}"))
    if (more := len(health.problems) - _PROBLEMS_MAX) > 0:
        typer.echo(f"and {more} more; --json lists all")


def _print_drives(response: StatusResponse, now_seconds: float) -> None:
    rows = (
        (
            drive.path,
            drive_status_text(
                drive.state, drive.map_state, is_empty=not (drive.shards or response.moving)
            ),
            *drive_space_cells(drive.state, drive.free_bytes, drive.capacity_bytes),
            f"{drive.shards:,}",
            drive.id[:12],
        )
        for drive in response.drives
    )
    print_table(("drive", "status", "free", "size", "shards", "id"), rows, optional=("size", "id"))
    for drive in response.drives:
        notes = [drive.reason, drive.mended]
        if drive.last_seen_seconds:
            notes.append(f"last seen {time_ago_text(drive.last_seen_seconds, now_seconds)}")
        if any(notes):
            print_sentence(f"{drive.path}: {'; '.join(filter(None, notes))}", indent=2)
