"""The `ostraka admin` commands for clusters: init, key, node, map, scheme and metadata."""

import json
import os
from pathlib import Path
from typing import Annotated, NamedTuple, cast

import msgspec
import typer

from ops.admin import cluster as cluster_admin
from ops.admin.drives.models import ChangeKind, DriveChange
from ops.admin.drives.plans import redundancy_warnings
from ops.admin.drives.views import DriveView, cluster_drives
from ops.cli.admin.direct import run, run_in_cluster
from ops.cli.admin.drives import Drives, DryRun, call_drive_service, change_drives, print_result
from ops.cli.admin.metadata_move import move
from ops.cli.admin.options import AdminOptions, Json, command
from ops.cli.admin.output import print_json, print_message, print_outcome, print_table
from ops.cli.admin.schemes import SchemeArgument
from ops.cli.cluster_options import ClusterOptions
from ops.config.credentials import credentials_for_store
from ops.config.errors import ConfigError
from ops.config.option_types import duration_option
from ops.errors import OperationFailed, convert_errors
from ops.store.clients import Clients
from ops.store.directory import write_durably
from ops.store.root_credentials import new_credentials
from placement.balance import measure_imbalance
from placement.cluster_map import PARTITION_COUNTS, PARTITIONS_DEFAULT, ClusterMap
from placement.map_changes import balance, with_scheme
from placement.membership.records import NodeRecord
from placement.runtime.clock import SystemRandomness
from placement.runtime.paths import path_exists
from placement.schemes import Scheme

node_app = typer.Typer(help="List a cluster's nodes.", no_args_is_help=True)
map_app = typer.Typer(
    help="Show and balance the map that assigns data to drives.", no_args_is_help=True
)
scheme_app = typer.Typer(help="Set the erasure coding scheme of new objects.", no_args_is_help=True)


def key(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The key file to create.")],
) -> None:
    """Create a cluster key: 32 random bytes in a new file with mode 0600."""
    if path_exists(file):
        raise OperationFailed(f"{file} exists already")
    try:
        write_durably(file, SystemRandomness().token(32))
    except OSError as error:
        raise OperationFailed(f"{file} cannot be written: {error.strerror}") from None
    print_message(f"wrote {file}: copy it to every host of the cluster, and keep it safe")


def init(
    cluster: ClusterOptions,
    scheme: Annotated[
        str | None,
        typer.Option(
            metavar="K+M", help="Erasure coding scheme. Default: chosen by the number of drives."
        ),
    ] = None,
    drives: Annotated[int, typer.Option(help="Wait until this many drives are registered.")] = 1,
    wait: Annotated[float, duration_option("Time to wait for the drives.")] = 60.0,
    partitions: Annotated[
        int,
        typer.Option(
            help="Number of partitions, a power of two from 4096 to 65536. More partitions balance "
            "many drives better. Cannot be changed later."
        ),
    ] = PARTITIONS_DEFAULT,
    credentials_file: Annotated[
        Path | None, typer.Option(help="Write root's credentials to this new file (mode 0600).")
    ] = None,
    discard_data: Annotated[
        bool, typer.Option("--discard-data", help="Accept drives with data, and delete it.")
    ] = False,
    as_json: Json = False,
) -> None:
    """Create the first cluster map from the registered drives, and the root account."""
    settings = cluster.settings()
    with convert_errors(ValueError, to=ConfigError):
        given = credentials_for_store(os.environ)
        wanted = Scheme.parse(scheme) if scheme else None
        if partitions not in PARTITION_COUNTS:
            raise ConfigError(
                f"--partitions must be one of {', '.join(map(str, PARTITION_COUNTS))}"
            )
        if credentials_file is not None:
            _require_creatable_file(credentials_file)
    credentials = given or new_credentials(SystemRandomness())
    new = run(
        cluster_admin.init(
            settings,
            credentials,
            scheme=wanted,
            drives=drives,
            wait_seconds=wait,
            partition_count=partitions,
            discard_data=discard_data,
        )
    )
    notices = redundancy_warnings(new)
    warnings = [notice.message for notice in notices]
    root_keys = {"access_key": credentials.access_key, "secret_key": str(credentials.secret_key)}
    if credentials_file is not None:
        try:
            write_durably(credentials_file.absolute(), json.dumps(root_keys).encode())
        except OSError as error:  # the credentials are printed anyway
            print_message(f"ostraka: cannot write {credentials_file}: {error.strerror}", err=True)
    if as_json:
        document = {
            "drives": len(new.drives),
            "scheme": str(new.scheme),
            "warnings": warnings,
            "notices": msgspec.to_builtins(notices),
        }
        typer.echo(json.dumps(document | (root_keys if given is None else {})))
        return
    print_message(f"new cluster: {len(new.drives)} drives, scheme {new.scheme}")
    for warning in warnings:
        print_message(f"warning: {warning}")
    if given is None:
        print_message("root credentials, shown once:")
        print_message(f"  access key  {root_keys['access_key']}")
        print_message(f"  secret key  {root_keys['secret_key']}")


def _require_creatable_file(file: Path) -> None:
    """Raise ConfigError if the file exists or cannot be created."""
    if path_exists(file):
        raise ConfigError(f"{file} exists already")
    if not os.access(file.absolute().parent, os.W_OK):
        raise ConfigError(f"{file} cannot be written: its directory is missing or not writable")


@command(node_app, "list")
def list_nodes(cluster: ClusterOptions, as_json: Json = False) -> None:
    """List the registered nodes, and the offline nodes that have drives in the map."""
    rows = run_in_cluster(cluster, _read_node_rows)
    if as_json:
        print_json([row._asdict() for row in rows])
    else:
        print_table(NodeRow._fields, rows, optional=("zone", "host"))


class NodeRow(NamedTuple):
    """One line of `node list`. `state` is live, silent (no response) or away (not registered)."""

    node: str
    address: str
    host: str
    zone: str
    state: str
    drives: int


async def _read_node_rows(clients: Clients) -> list[NodeRow]:
    drives = await cluster_drives(clients)
    assert clients.member is not None
    nodes = clients.member.view.nodes
    names = sorted({*nodes, *(drive.node for drive in drives)})
    return [_node_row(name, nodes.get(name), drives) for name in names]


def _node_row(name: str, record: NodeRecord | None, drives: list[DriveView]) -> NodeRow:
    own = [drive for drive in drives if drive.node == name]
    if record is None:
        return NodeRow(name, "", own[0].host, own[0].zone, "away", len(own))
    is_silent = own and all(drive.condition in ("away", "silent") for drive in own)
    state = "silent" if is_silent else "live"
    return NodeRow(name, record.address, record.host, record.zone, state, len(own))


@command(map_app, "show")
def show_map(cluster: ClusterOptions, as_json: Json = False) -> None:
    """Show the newest cluster map."""

    async def read_map(clients: Clients) -> ClusterMap:
        return clients.topology.map

    newest = run_in_cluster(cluster, read_map)
    notices = redundancy_warnings(newest)
    warnings = [notice.message for notice in notices]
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
            "notices": msgspec.to_builtins(notices),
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
                    "drive_class": d.drive_class,
                }
                for d in newest.drives
            ],
        }
        typer.echo(json.dumps(document))
        return
    moving = f", moving from {list(newest.open_epochs)}" if newest.open_epochs else ""
    print_message(f"epoch {newest.epoch}{moving}, scheme {newest.scheme}")
    for name, scheme in newest.classes:
        where = f" on {scheme.drive_class}" if scheme.drive_class else ""
        print_message(f"storage class {name}: scheme {scheme}{where}")
    rule = "balanced" if newest.balanced else "by weight alone"
    print_message(
        f"{newest.partition_count} partitions, {rule}: drives hold up to {above:z.1%} more and"
        f" {below:z.1%} less than their share"
    )
    print_table(
        ("slot", "id", "node", "host", "zone", "weight", "state"),
        (
            (d.slot, d.drive_id.hex()[:12], d.node, d.host, d.zone, d.weight, d.state.value)
            for d in newest.drives
        ),
        optional=("zone", "host"),
    )
    for warning in warnings:
        print_message(f"warning: {warning}")


@command(map_app, "balance")
def balance_map(cluster: ClusterOptions, dry_run: DryRun = False, as_json: Json = False) -> None:
    """Balance the map, so that every drive holds about its weight's share.

    Run this after you change the scheme or lose drives. It keeps the weights; to update those to
    the drives' sizes, use `ostraka admin drive reweight`. All processes must run a release that
    supports balanced maps.
    """
    result = call_drive_service(
        cluster, lambda service: service.edit_map(lambda now, *_: balance(now), dry_run=dry_run)
    )
    print_result(result, as_json=as_json)


@command(map_app, "plan")
def plan_map(
    options: AdminOptions,
    cluster: ClusterOptions,
    change: Annotated[str, typer.Argument(help="add, drain, out or remove.")],
    drives: Drives,
) -> None:
    """Show what a drive change would move, like `ostraka admin drive CHANGE --dry-run`."""
    if change not in ("add", "drain", "out", "remove"):
        raise ConfigError("CHANGE must be add, drain, out or remove")
    request = DriveChange(cast("ChangeKind", change), tuple(drives))
    change_drives(options, cluster, request, dry_run=True)


@command(scheme_app, "set")
def set_scheme(cluster: ClusterOptions, scheme: SchemeArgument, as_json: Json = False) -> None:
    """Set the default scheme of new objects. Stored objects keep theirs."""
    with convert_errors(ValueError, to=ConfigError):
        wanted = Scheme.parse(scheme)

    def edit(now: ClusterMap, *_: object) -> ClusterMap:
        if wanted.m < now.scheme.m:
            print_message(
                f"warning: new objects survive the loss of {wanted.m} drives, not of {now.scheme.m}"
                f" as with {now.scheme}",
                err=True,
            )
        return with_scheme(now, wanted)

    print_result(
        call_drive_service(cluster, lambda service: service.edit_map(edit, dry_run=False)),
        as_json=as_json,
    )


metadata_app = typer.Typer(
    help="Upgrade a cluster's records, or move them to PostgreSQL.", no_args_is_help=True
)
metadata_app.command("move")(move)


@command(metadata_app, "add-checksums")
def add_checksums(cluster: ClusterOptions, as_json: Json = False) -> None:
    """Add checksums to the records of an upgraded cluster.

    Upgrade every gateway, node and keeper first: earlier releases cannot read these records.
    """
    from ops.admin import record_checksums

    settings = cluster.settings()

    def report(rewritten: int) -> None:
        print_message(f"{rewritten} records so far", err=True)

    rewritten = run(record_checksums.upgrade_cluster_to_checksums(settings, report))
    message = f"checksums are on; added them to {rewritten} existing records"
    print_outcome({"rewritten": rewritten}, message, as_json=as_json)
