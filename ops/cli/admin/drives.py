"""`ostraka admin drive`: lists and changes drives.

Each command builds one request for `DriveService`. The service runs behind an admin port, or in
this process if the command connects to a cluster's etcd.
"""

import os
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from ops.admin.drives.models import ChangeResult, DriveChange, DriveInfo, DriveList
from ops.admin.drives.service import DriveService, movement_notice
from ops.admin.errors import AdminError, notice
from ops.admin.status_details import drive_space_cells, drive_status_text
from ops.cli.admin.client import URL_DEFAULT
from ops.cli.admin.cluster_gateway import selected_cluster
from ops.cli.admin.direct import run_in_cluster
from ops.cli.admin.options import AdminOptions, Json, Url, command
from ops.cli.admin.output import print_json, print_message, print_table
from ops.cli.cluster_options import ClusterOptions
from ops.config.errors import ConfigError
from ops.errors import OperationFailed, convert_errors
from ops.store.directory import open_directory, write_marker
from ops.store.drive_reports import USABLE_CONDITIONS
from ops.store.file_owner import switch_to_directory_owner
from ops.store.running_store import find_running_stores
from placement.drive_classes import DRIVE_CLASSES
from placement.runtime.clock import SystemRandomness
from placement.runtime.paths import path_exists
from storage_node.formats.identity import IDENTITY_NAME

CHANGE_TIMEOUT_SECONDS = 90.0
"""The timeout of a drive change. `serve` can take a minute to open or close the drive."""
DryRun = Annotated[bool, typer.Option("--dry-run", help="Show what would happen, change nothing.")]
DRIVES_HELP = "A drive as `drive list` shows it: the start of its id, its slot number, NODE:PATH, or its path under `serve`."
Drives = Annotated[list[str], typer.Argument(metavar="DRIVE", help=DRIVES_HELP)]

app = typer.Typer(
    help="List, add, drain and replace drives.\n\n"
    "The cluster map lists the drives that store data. A drive is registered when a running node"
    " offers it, and receives data once it is added to the map. Its slot is its position in the map,"
    " which a replacement takes over. Its weight, normally its size, sets its share of the data.",
    no_args_is_help=True,
)


@command(app, "list")
def list_drives(options: AdminOptions, cluster: ClusterOptions) -> None:
    """List the drives in use, and those that nodes have registered but that are not added yet."""
    if _uses_admin_port(options, cluster):
        drives = options.request(
            DriveList, "GET", "/api/v1/drives", None, CHANGE_TIMEOUT_SECONDS
        ).drives
    else:
        drives = call_drive_service(cluster, DriveService.list_drives).drives
    if options.as_json:
        print_json(drives)
        return
    print_table(
        ("id", "slot", "node", "zone", "path", "status", "free", "size", "shards", "class"),
        (
            (
                *(drive.id[:12], "" if drive.slot is None else drive.slot),
                *(drive.node, drive.zone, drive.path),
                drive_status_text(drive.condition, drive.state, is_empty=not drive.shards),
                *drive_space_cells(drive.condition, drive.free_bytes, drive.capacity_bytes),
                f"{drive.shards:,}" if drive.condition in USABLE_CONDITIONS else "",
                _class_text(drive),
            )
            for drive in drives
        ),
        optional=("slot", "zone", "size", "shards", "class"),
    )


def _class_text(drive: DriveInfo) -> str:
    if drive.detected_class in ("", drive.drive_class):
        return drive.drive_class
    return f"{drive.drive_class} (detected: {drive.detected_class})"


@command(app, "add")
def add(
    options: AdminOptions,
    cluster: ClusterOptions,
    drives: Annotated[list[str] | None, typer.Argument(metavar="DRIVE", help=DRIVES_HELP)] = None,
    every: Annotated[
        bool,
        typer.Option(
            "--all", help="Add every drive that a node has registered and that is not in use."
        ),
    ] = False,
    dry_run: DryRun = False,
) -> None:
    """Add registered drives to a cluster, or a directory to `serve`. Shards then move to them.

    A drive is registered as soon as a node runs with it. `ostraka admin drive list` shows it.
    """
    if every == bool(drives):
        raise ConfigError("name the drives to add, or use --all")
    change_drives(options, cluster, DriveChange("add", tuple(drives or ())), dry_run=dry_run)


@command(app, "drain")
def drain(
    options: AdminOptions, cluster: ClusterOptions, drives: Drives, dry_run: DryRun = False
) -> None:
    """Stop writing to drives and move their shards away. Fails if the others have too little space."""
    change_drives(options, cluster, DriveChange("drain", tuple(drives)), dry_run=dry_run)


@command(app, "set-class")
def set_class(
    options: AdminOptions,
    cluster: ClusterOptions,
    drive_class: Annotated[str, typer.Argument(metavar="CLASS", help="ssd or hdd.")],
    drives: Drives,
    dry_run: DryRun = False,
) -> None:
    """Override the detected class of drives. Shards that belong on a drive class then move.

    Like a drain, this fails if the old class would have too few drives or too little space.
    """
    if drive_class not in DRIVE_CLASSES:
        raise ConfigError("CLASS must be ssd or hdd")
    change = DriveChange("set-class", tuple(drives), drive_class=drive_class)
    change_drives(options, cluster, change, dry_run=dry_run)


@command(app, "reweight")
def reweight(options: AdminOptions, cluster: ClusterOptions, dry_run: DryRun = False) -> None:
    """Give each drive a share of the data (its weight) in proportion to its current size.

    Run this after a drive has grown or was replaced by one of another size. Shards then move to
    match. If the weights are right but the drives fill unevenly, use `ostraka admin map balance`.
    """
    change_drives(options, cluster, DriveChange("reweight"), dry_run=dry_run)


@command(app, "out")
def declare_out(
    cluster: ClusterOptions,
    drives: Drives,
    directory: Annotated[
        Path | None,
        typer.Option(
            "--dir",
            help="The directory of `serve`. If the store is stopped, give each DRIVE as a path."
            " The store can then start without these drives, even if that is more than its scheme"
            " tolerates and objects are lost.",
        ),
    ] = None,
    dry_run: DryRun = False,
    url: Url = URL_DEFAULT,
    as_json: Json = False,
) -> None:
    """Declare offline drives permanently lost.

    The keeper stops waiting for them and rebuilds their shards on other drives. Their paths become
    free for new drives.
    """
    options = AdminOptions(url=url, directory=directory, as_json=as_json)
    change_drives(options, cluster, DriveChange("out", tuple(drives)), dry_run=dry_run)


@command(app, "remove")
def remove(
    options: AdminOptions, cluster: ClusterOptions, drives: Drives, dry_run: DryRun = False
) -> None:
    """Remove drained or out drives from the map, once they hold no shards that are needed."""
    change_drives(options, cluster, DriveChange("remove", tuple(drives)), dry_run=dry_run)


@command(app, "replace")
def replace_drive(
    options: AdminOptions,
    cluster: ClusterOptions,
    old: Annotated[str, typer.Argument(help="The lost drive.")],
    new: Annotated[str, typer.Argument(help="A registered drive that is not in the map.")],
    dry_run: DryRun = False,
) -> None:
    """Replace a drive with a new one. The keeper rebuilds the old drive's shards there."""
    change_drives(options, cluster, DriveChange("replace", (old,), new), dry_run=dry_run)


def change_drives(
    options: AdminOptions, cluster: ClusterOptions, change: DriveChange, *, dry_run: bool
) -> None:
    """Make or plan a drive change in the store that the options select, and print the result."""
    directory = options.directory
    if change.change == "out" and directory and directory.resolve() not in find_running_stores():
        _declare_out_while_stopped(
            directory, change.drives, dry_run=dry_run, as_json=options.as_json
        )
        return
    if _uses_admin_port(options, cluster):
        path = "/api/v1/drive-plans" if dry_run else "/api/v1/drive-changes"
        change = replace(change, drives=tuple(map(_absolute_if_path, change.drives)))
        result = options.request(ChangeResult, "POST", path, change, CHANGE_TIMEOUT_SECONDS)
        result = msgspec.structs.replace(result, done=not dry_run)  # earlier releases omit it
    else:
        result = call_drive_service(cluster, lambda service: service.apply(change, dry_run=dry_run))
    print_result(result, as_json=options.as_json, with_warnings=change.change != "remove")


def call_drive_service[T](
    cluster: ClusterOptions, action: Callable[[DriveService], Awaitable[T]]
) -> T:
    """Connect to a cluster's etcd and nodes, and call its drive service in this process."""
    with convert_errors(AdminError, to=OperationFailed):
        return run_in_cluster(cluster, lambda clients: action(DriveService(clients)))


def print_result(result: ChangeResult, *, as_json: bool, with_warnings: bool = True) -> None:
    if as_json:
        print_json(result)
        return
    print_message((result.result or movement_notice(result)).message)
    for warning in result.warnings if with_warnings else ():
        print_message(f"warning: {warning}")


def _uses_admin_port(options: AdminOptions, cluster: ClusterOptions) -> bool:
    """Return whether the options name an admin port, or select the `serve` on this machine."""
    if options.directory is not None or options.url != URL_DEFAULT:
        return True
    if cluster.etcd:
        return False
    return bool(find_running_stores()) and selected_cluster(None) is None


def _absolute_if_path(drive: str) -> str:
    """Make a directory absolute, and leave other drive names, such as NODE:PATH, unchanged."""
    has_node = not drive.startswith("/") and ":/" in drive
    return os.path.abspath(drive) if "/" in drive and not has_node else drive


def _declare_out_while_stopped(
    directory: Path, paths: Sequence[str], *, dry_run: bool, as_json: bool
) -> None:
    """Declare drives permanently lost in a stopped store, so that it can start without them.

    The amount of data that will move is unknown until the store runs.
    """
    out = _mark_lost_in_stopped_store(directory, paths, dry_run=dry_run)
    names = ", ".join(out)
    message = f"{directory} {'would start' if dry_run else 'starts'} without {names}"
    warning = notice(
        "data_may_be_lost",
        "objects that need these drives are lost, and so are the last changes before the stop if"
        " only these drives held them",
    )
    if as_json:
        result = notice("starts_without_drives", message, names=names)
        print_json(
            {
                "out": out,
                "done": not dry_run,
                "result": result,
                "warnings": [warning.message],
                "notices": [warning],
            }
        )
    else:
        print_message(f"{message}\nwarning: {warning.message}")


def _mark_lost_in_stopped_store(path: Path, wanted: Sequence[str], *, dry_run: bool) -> list[str]:
    """Record drives as lost in a stopped store's directory, and return all lost drives' paths."""
    if not path_exists(path / "ostraka.json"):
        raise OperationFailed(f"{path} is not a store: it has no ostraka.json")
    switch_to_directory_owner(path)
    directory = open_directory(path.absolute(), (), SystemRandomness())
    try:
        named = {os.path.realpath(drive): drive for drive in wanted}
        drives = []
        for drive in directory.drives:
            is_named = named.pop(os.path.realpath(drive.path), None) is not None
            if is_named and os.path.exists(f"{drive.path}/{IDENTITY_NAME}"):
                raise OperationFailed(
                    f"the drive {drive.path} is online, so it cannot be declared lost"
                )
            drives.append(replace(drive, is_gone=drive.is_gone or is_named))
        if named:
            raise OperationFailed(
                f"{next(iter(named.values()))} is not a drive of the store {path}"
            )
        if not dry_run:
            write_marker(replace(directory, drives=tuple(drives)))
    finally:
        os.close(directory.lock)
    return [drive.path for drive in drives if drive.is_gone]
