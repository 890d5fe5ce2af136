"""`ostraka admin orphans`: objects that are on the drives but that no record refers to."""

import json
from typing import Annotated

import typer

from ops.cli.admin.direct import run
from ops.cli.admin.options import Json
from ops.cli.admin.rebuild import RunningStoreDir, find_store, list_or_restore
from ops.cli.cluster_options import ClusterOptions
from ops.cli.option_groups import with_option_groups

orphans_app = typer.Typer(
    help="Find and restore objects on the drives that no record refers to.", no_args_is_help=True
)


@orphans_app.command("list")
@with_option_groups
def list_orphans(
    cluster: ClusterOptions, directory: RunningStoreDir = None, as_json: Json = False
) -> None:
    """Scan the drives and list the orphaned objects and parts. --json prints one line for each."""
    counts = list_or_restore(directory, cluster, since_ms=0, as_json=as_json)
    if not as_json:
        typer.echo(f"{counts.found} found")


@orphans_app.command("restore")
@with_option_groups
def restore(
    cluster: ClusterOptions,
    only: Annotated[
        list[str] | None,
        typer.Option(metavar="BUCKET/KEY", help="Restore only this object. May be repeated."),
    ] = None,
    directory: RunningStoreDir = None,
    as_json: Json = False,
) -> None:
    """Turn orphans into objects again, unless a newer object has the same key.

    Orphans include uploads that were never acknowledged, and small objects that were deleted while
    a drive was offline. Check the list first.
    """
    counts = list_or_restore(
        directory, cluster, since_ms=0, restore=True, only=only or (), as_json=as_json
    )
    if not as_json:
        typer.echo(f"{counts.found} found, {counts.restored} restored, {counts.skipped} skipped")


@orphans_app.command("resume")
@with_option_groups
def resume(
    cluster: ClusterOptions, directory: RunningStoreDir = None, as_json: Json = False
) -> None:
    """Resume a halted sweep. It sets the orphans aside and deletes them after the retention time."""
    from ops.keeper.gc.orphan_ledger import resume_sweep
    from ops.rebuild.targets import connect_store

    store = find_store(directory, cluster)

    async def resume_in_store() -> None:
        async with connect_store(*store) as clients:
            await resume_sweep(clients.metastore)

    run(resume_in_store)
    typer.echo(json.dumps({"resumed": True}) if as_json else "the sweep is resumed")
