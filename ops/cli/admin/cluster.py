"""`ostraka admin` for clusters: init, key, drive, node, map, scheme and object commands."""

import asyncio
import json
import os
from collections.abc import Awaitable, Callable
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Any, TypeVar

import typer

from ops.admin import cluster as cluster_admin
from ops.admin import map_edits
from ops.admin.cluster import DriveView, Plan
from ops.admin.drive_out import give_up, plan_out
from ops.admin.map_edits import Edit
from ops.admin.stored_size import estimate_stored_bytes
from ops.cli.admin.drive_changes import change_by_port, drives_by_port, is_by_port
from ops.cli.admin.drives_lost import declare_gone
from ops.cli.admin.options import URL_DEFAULT, Dir, Json, Url
from ops.cli.admin.output import print_table, size_text
from ops.cli.cluster import refuse
from ops.cli.cluster_options import ClusterOptions
from ops.cli.option_groups import with_option_groups
from ops.config.credentials import credentials_from
from ops.config.errors import ConfigError
from ops.config.process_settings import ClusterSettings
from ops.errors import Refused
from ops.store.directory import write_durably
from ops.store.root_credentials import new_credentials
from ops.store.running_store import running_stores
from placement.balance import measure_imbalance
from placement.cluster_map import PARTITION_COUNTS, PARTITIONS_DEFAULT, ClusterMap
from placement.errors import MetastoreUnavailable, PlacementError
from placement.map_changes import (
    MapChangeError,
    balance,
    with_scheme,
)
from placement.runtime.clock import SystemRandomness
from placement.schemes import Scheme

DryRun = Annotated[bool, typer.Option("--dry-run", help="Show what would happen, change nothing.")]
Drives = Annotated[
    list[str],
    typer.Argument(
        metavar="DRIVE…", help="Start of its id, its slot, NODE:PATH, or its folder on one machine."
    ),
]
T = TypeVar("T")

drive_app = typer.Typer(
    help="Drives: of a cluster, and of one machine's store.", no_args_is_help=True
)
node_app = typer.Typer(help="The nodes of a cluster.", no_args_is_help=True)
map_app = typer.Typer(help="The cluster map.", no_args_is_help=True)
scheme_app = typer.Typer(help="The scheme of new objects.", no_args_is_help=True)
object_app = typer.Typer(help="Where objects are.", no_args_is_help=True)


def register(admin: typer.Typer) -> None:
    """Add these commands to `ostraka admin`."""
    admin.command("init")(init)
    admin.command("key")(key)
    admin.add_typer(drive_app, name="drive")
    admin.add_typer(node_app, name="node")
    admin.add_typer(map_app, name="map")
    admin.add_typer(scheme_app, name="scheme")
    admin.add_typer(object_app, name="object")


def run(work: Callable[[], Awaitable[T]]) -> T:
    """Run a command's work; what is refused is one sentence and status 1."""

    async def main() -> T:
        return await work()

    try:
        return asyncio.run(main())
    except TimeoutError:
        error: Exception = Refused("it took too long")
    except (Refused, MapChangeError, ConfigError, MetastoreUnavailable, PlacementError) as refused:
        error = refused
    raise refuse(error, status=1)


def settings_of(cluster: ClusterOptions) -> ClusterSettings:
    """Where the cluster is; exits with 2 when the options contradict themselves."""
    try:
        return cluster.settings()
    except ConfigError as error:
        raise refuse(error) from None


def key(file: Path) -> None:
    """Create a cluster key: 32 random bytes in a new file with mode 0600."""
    if file.exists():
        raise refuse(f"{file} exists already", status=1)
    try:
        write_durably(file, SystemRandomness().token(32))
    except OSError as error:
        raise refuse(f"{file} cannot be written: {error.strerror}", status=1) from None
    typer.echo(f"wrote {file}: copy it to every host of the cluster, and keep it safe")


@with_option_groups
def init(
    cluster: ClusterOptions,
    scheme: Annotated[
        str | None, typer.Option(metavar="K+M", help="Default: what the drives allow.")
    ] = None,
    drives: Annotated[int, typer.Option(help="Wait until this many are registered.")] = 1,
    wait: Annotated[float, typer.Option(help="Seconds to wait for them.")] = 60.0,
    partitions: Annotated[
        int,
        typer.Option(
            help="A power of two from 4096 to 65536; more balance many drives better. Cannot be"
            " changed later."
        ),
    ] = PARTITIONS_DEFAULT,
    credentials_file: Annotated[
        Path | None, typer.Option(help="Write root's credentials to this new file (mode 0600).")
    ] = None,
    discard_data: Annotated[
        bool,
        typer.Option("--discard-data", help="Accept drives with data, and delete it."),
    ] = False,
    as_json: Json = False,
) -> None:
    """Create the first cluster map from the registered drives, and the root account."""
    settings = settings_of(cluster)
    try:
        given = credentials_from(os.environ)
        wanted = Scheme.parse(scheme) if scheme else None
        if partitions not in PARTITION_COUNTS:
            raise ConfigError(f"--partitions is one of {', '.join(map(str, PARTITION_COUNTS))}")
        if credentials_file is not None:
            _check_new_file(credentials_file)
    except (ConfigError, ValueError) as error:
        raise refuse(error) from None
    credentials = given or new_credentials(SystemRandomness())
    new = run(
        lambda: cluster_admin.init(
            settings,
            credentials,
            scheme=wanted,
            drives=drives,
            wait_seconds=wait,
            partition_count=partitions,
            discard_data=discard_data,
        )
    )
    warnings = cluster_admin.warnings_of(new)
    shown = {"access_key": credentials.access_key, "secret_key": str(credentials.secret_key)}
    if credentials_file is not None:
        try:
            write_durably(credentials_file.absolute(), json.dumps(shown).encode())
        except OSError as error:  # they are printed all the same
            typer.echo(f"ostraka: {credentials_file} is not written: {error.strerror}", err=True)
    if as_json:
        document = {"drives": len(new.drives), "scheme": str(new.scheme), "warnings": warnings}
        typer.echo(json.dumps(document | (shown if given is None else {})))
        return
    typer.echo(f"new cluster: {len(new.drives)} drives, scheme {new.scheme}")
    for warning in warnings:
        typer.echo(f"warning: {warning}")
    if given is None:
        typer.echo("root credentials, shown once:")
        typer.echo(f"  access key  {shown['access_key']}")
        typer.echo(f"  secret key  {shown['secret_key']}")


def _check_new_file(file: Path) -> None:
    """Raises ConfigError where it could not be written, or would replace what is there."""
    if file.exists():
        raise ConfigError(f"{file} exists already")
    if not os.access(file.absolute().parent, os.W_OK):
        raise ConfigError(f"{file} cannot be written: its folder is not there, or not writable")


@drive_app.command("list")
@with_option_groups
def list_drives(
    cluster: ClusterOptions,
    url: Url = URL_DEFAULT,
    directory: Dir = None,
    as_json: Json = False,
) -> None:
    """List drives: those in the map, and registered ones that are not."""
    if is_by_port(cluster, url, directory):
        show_drives(drives_by_port(url, directory), as_json=as_json)
        return
    settings = settings_of(cluster)

    async def work() -> list[DriveView]:
        async with cluster_admin.session(settings) as clients:
            return await cluster_admin.drives_of(clients)

    show_drives(run(work), as_json=as_json)


def show_drives(drives: list[DriveView], *, as_json: bool) -> None:
    """As a table or as JSON."""
    if as_json:
        typer.echo(json.dumps([drive.shown() for drive in drives]))
        return
    print_table(
        ("id", "slot", "node", "zone", "path", "state", "condition", "free", "shards"),
        (
            (
                *(drive.drive.hex()[:12], "" if drive.slot is None else drive.slot),
                *(drive.node, drive.zone, drive.path, drive.state, drive.condition),
                f"{drive.free_bytes / 1e9:.1f} of {drive.capacity_bytes / 1e9:.1f} GB",
                drive.shards,
            )
            for drive in drives
        ),
    )


def _change(settings: ClusterSettings, edit: Edit, *, dry_run: bool, as_json: bool) -> None:
    """Apply a change to the map, or only say what it would do."""

    async def work() -> Plan:
        async with cluster_admin.session(settings) as clients:
            return await map_edits.change(clients, edit, dry_run=dry_run)

    _show_plan(run(work), dry_run=dry_run, as_json=as_json)


def _show_plan(plan: Plan, *, dry_run: bool, as_json: bool) -> None:
    document = {
        "epoch": plan.new.epoch,
        "moved_share": round(plan.moved_share, 6),
        "moved_bytes": plan.moved_bytes,
        "warnings": plan.warnings,
        "done": not dry_run,
    }
    if as_json:
        typer.echo(json.dumps(document))
        return
    verb = "would move" if dry_run else "moves"
    typer.echo(
        f"epoch {plan.new.epoch}: {verb} {plan.moved_share:.1%} of all shards,"
        f" {'at most' if plan.is_upper_bound else 'about'} {size_text(plan.moved_bytes)}"
    )
    for warning in plan.warnings:
        typer.echo(f"warning: {warning}")


@drive_app.command("add")
@with_option_groups
def add_drive(
    cluster: ClusterOptions,
    drives: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="DRIVE…", help="Start of its id, NODE:PATH, or its folder on one machine."
        ),
    ] = None,
    every: Annotated[bool, typer.Option("--all", help="Every registered drive.")] = False,
    dry_run: DryRun = False,
    url: Url = URL_DEFAULT,
    directory: Dir = None,
    as_json: Json = False,
) -> None:
    """Take drives into use: registered ones of a cluster, or a new one of this machine's store, by its folder. Their
    share of shards moves there."""
    if every == bool(drives):
        raise refuse("name the drives, or say --all")
    if is_by_port(cluster, url, directory):
        if not drives:
            raise refuse("--all is for clusters: name the folder of the new drive")
        change_by_port(url, directory, "add", drives, dry_run=dry_run, as_json=as_json)
        return
    edit = map_edits.added(drives or [])
    _change(settings_of(cluster), edit, dry_run=dry_run, as_json=as_json)


@drive_app.command("drain")
@with_option_groups
def drain_drive(
    cluster: ClusterOptions,
    drives: Drives,
    dry_run: DryRun = False,
    url: Url = URL_DEFAULT,
    directory: Dir = None,
    as_json: Json = False,
) -> None:
    """Drain drives: they take no writes, and the keeper moves their shards away. Refused if the other drives
    have no room for the shards."""
    if is_by_port(cluster, url, directory):
        change_by_port(url, directory, "drain", drives, dry_run=dry_run, as_json=as_json)
        return
    edit = map_edits.drained(drives)
    _change(settings_of(cluster), edit, dry_run=dry_run, as_json=as_json)


@drive_app.command("reweight")
@with_option_groups
def reweight_drives(
    cluster: ClusterOptions,
    dry_run: DryRun = False,
    url: Url = URL_DEFAULT,
    directory: Dir = None,
    as_json: Json = False,
) -> None:
    """Weight all drives by their present size, and move shards to match."""
    if is_by_port(cluster, url, directory):
        change_by_port(url, directory, "reweight", [], dry_run=dry_run, as_json=as_json)
        return
    _change(settings_of(cluster), map_edits.reweighted, dry_run=dry_run, as_json=as_json)


@drive_app.command("out")
@with_option_groups
def put_drive_out(
    cluster: ClusterOptions,
    drives: Drives,
    directory: Annotated[
        Path | None,
        typer.Option(
            "--dir",
            help="The folder of `serve`. A stopped one then starts however many drives are out: name each"
            " drive's folder.",
        ),
    ] = None,
    dry_run: DryRun = False,
    url: Url = URL_DEFAULT,
    as_json: Json = False,
) -> None:
    """Declare drives that are away gone for good: the keeper rebuilds elsewhere what they held, and
    waits for them no longer; their folders are free for new drives."""
    is_stopped = directory is not None and directory.resolve() not in running_stores()
    if is_by_port(cluster, url, directory) and not is_stopped:
        change_by_port(url, directory, "out", drives, dry_run=dry_run, as_json=as_json)
        return
    if directory is not None:
        _put_out_of_store(directory, drives, dry_run=dry_run, as_json=as_json)
        return
    settings = settings_of(cluster)

    async def work() -> Plan:
        async with cluster_admin.session(settings) as clients:
            seen = await cluster_admin.drives_of(clients)
            if dry_run:
                now = clients.topology.map
                told = await cluster_admin.progress_of(clients)
                stored = await estimate_stored_bytes(clients, seen, told)
                return plan_out(now, seen, drives, stored)
            return await give_up(clients, seen, drives)

    _show_plan(run(work), dry_run=dry_run, as_json=as_json)


def _put_out_of_store(directory: Path, drives: list[str], *, dry_run: bool, as_json: bool) -> None:
    async def work() -> list[str]:
        return declare_gone(directory, drives, dry_run=dry_run)

    gone = run(work)
    if as_json:
        typer.echo(json.dumps({"out": gone}))
        return
    verb = "would start" if dry_run else "starts"
    typer.echo(f"{directory} {verb} without {', '.join(gone)}")
    typer.echo(
        "warning: objects that need them are lost, and so are changes of the last moments before the stop that"
        " they alone held"
    )


@drive_app.command("remove")
@with_option_groups
def remove_drive(
    cluster: ClusterOptions,
    drives: Drives,
    dry_run: DryRun = False,
    url: Url = URL_DEFAULT,
    directory: Dir = None,
    as_json: Json = False,
) -> None:
    """Remove drives from the map that were drained or declared out, once they hold no needed shards."""
    if is_by_port(cluster, url, directory):
        change_by_port(url, directory, "remove", drives, dry_run=dry_run, as_json=as_json)
        return
    edit = map_edits.removed(drives)
    _change(settings_of(cluster), edit, dry_run=dry_run, as_json=as_json)


@drive_app.command("replace")
@with_option_groups
def replace_drive(
    cluster: ClusterOptions,
    old: Annotated[str, typer.Argument(help="The drive that is gone.")],
    new: Annotated[str, typer.Argument(help="A registered drive that is not in the map.")],
    dry_run: DryRun = False,
    as_json: Json = False,
) -> None:
    """Replace a drive with a new one; the keeper rebuilds its shards there."""
    edit = map_edits.replaced(old, new)
    _change(settings_of(cluster), edit, dry_run=dry_run, as_json=as_json)


@node_app.command("list")
@with_option_groups
def list_nodes(
    cluster: ClusterOptions,
    as_json: Json = False,
) -> None:
    """List nodes: registered ones, and those that the map still expects."""
    settings = settings_of(cluster)

    async def work() -> list[dict[str, Any]]:
        async with cluster_admin.session(settings) as clients:
            drives = await cluster_admin.drives_of(clients)
            assert clients.member is not None
            nodes = clients.member.view.nodes
            names = sorted({*nodes, *(drive.node for drive in drives)})
            return [_node_shown(name, nodes.get(name), drives) for name in names]

    shown = run(work)
    if as_json:
        typer.echo(json.dumps(shown))
        return
    print_table(
        ("node", "address", "host", "zone", "state", "drives"), (node.values() for node in shown)
    )


def _node_shown(name: str, record: Any, drives: list[DriveView]) -> dict[str, Any]:
    own = [drive for drive in drives if drive.node == name]
    silent = own and all(drive.condition in ("away", "silent") for drive in own)
    state = "away" if record is None else "silent" if silent else "live"
    return {
        "node": name,
        "address": record.address if record else "",
        "host": record.host if record else own[0].host,
        "zone": record.zone if record else own[0].zone,
        "state": state,
        "drives": len(own),
    }


@map_app.command("show")
@with_option_groups
def show_map(
    cluster: ClusterOptions,
    as_json: Json = False,
) -> None:
    """Show the newest cluster map."""
    settings = settings_of(cluster)

    async def work() -> ClusterMap:
        async with cluster_admin.session(settings) as clients:
            return clients.topology.map

    newest = run(work)
    warnings = cluster_admin.warnings_of(newest)
    above, below = measure_imbalance(newest)
    if as_json:
        document = {
            "epoch": newest.epoch,
            "open_epochs": list(newest.open_epochs),
            "scheme": str(newest.scheme),
            "classes": {name: str(scheme) for name, scheme in newest.classes},
            "partitions": newest.partition_count,
            "balanced": newest.balanced,
            "above_share": round(above, 4),
            "below_share": round(below, 4),
            "warnings": warnings,
            "drives": [
                {
                    "slot": d.slot,
                    "id": d.drive_id.hex(),
                    "node": d.node,
                    "host": d.host,
                    "zone": d.zone,
                    "weight": d.weight,
                    "pull": d.effective_weight,
                    "state": d.state.value,
                }
                for d in newest.drives
            ],
        }
        typer.echo(json.dumps(document))
        return
    moving = f", moving from {list(newest.open_epochs)}" if newest.open_epochs else ""
    typer.echo(f"epoch {newest.epoch}{moving}, scheme {newest.scheme}")
    for name, scheme in newest.classes:
        typer.echo(f"storage class {name}: scheme {scheme}")
    rule = "balanced" if newest.balanced else "by weight alone"
    typer.echo(
        f"{newest.partition_count} partitions, {rule}: drives hold up to {above:.1%} more and"
        f" {below:.1%} less than their share"
    )
    print_table(
        ("slot", "id", "node", "host", "zone", "weight", "state"),
        (
            (d.slot, d.drive_id.hex()[:12], d.node, d.host, d.zone, d.weight, d.state.value)
            for d in newest.drives
        ),
    )
    for warning in warnings:
        typer.echo(f"warning: {warning}")


@map_app.command("balance")
@with_option_groups
def balance_map(
    cluster: ClusterOptions,
    dry_run: DryRun = False,
    as_json: Json = False,
) -> None:
    """Balance the map: bring every drive near its weight's share. Only once all
    processes run a version that knows balanced maps."""
    settings = settings_of(cluster)
    _change(settings, lambda now, *_: balance(now), dry_run=dry_run, as_json=as_json)


@map_app.command("plan")
@with_option_groups
def plan_map(
    cluster: ClusterOptions,
    change: Annotated[str, typer.Argument(help="add, drain, out or remove.")],
    drives: Drives,
    url: Url = URL_DEFAULT,
    directory: Dir = None,
    as_json: Json = False,
) -> None:
    """Show what a change would move, and the tolerance after it. Changes nothing."""
    commands: dict[str, Callable[..., None]] = {
        "add": add_drive,
        "drain": drain_drive,
        "out": put_drive_out,
        "remove": remove_drive,
    }
    if change not in commands:
        raise refuse("what is planned is add, drain, out or remove")
    commands[change](
        **asdict(cluster),
        drives=drives,
        url=url,
        directory=directory,
        dry_run=True,
        as_json=as_json,
    )


@scheme_app.command("set")
@with_option_groups
def set_scheme(
    cluster: ClusterOptions,
    scheme: Annotated[str, typer.Argument(metavar="K+M")],
    as_json: Json = False,
) -> None:
    """Set the default scheme of new objects. Stored objects keep theirs."""
    settings = settings_of(cluster)
    try:
        wanted = Scheme.parse(scheme)
    except ValueError as error:
        raise refuse(error) from None

    def edit(now: ClusterMap, *_: Any) -> ClusterMap:
        if wanted.m < now.scheme.m:
            typer.echo(
                f"warning: new objects survive the loss of {wanted.m} drives, not of {now.scheme.m}"
                f" as with {now.scheme}",
                err=True,
            )
        return with_scheme(now, wanted)

    _change(settings, edit, dry_run=False, as_json=as_json)
