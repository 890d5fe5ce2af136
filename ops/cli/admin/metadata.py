"""`ostraka admin metadata`: maintenance of a cluster's records in etcd."""

import json

import typer

from ops.cli.admin.direct import run, settings_of
from ops.cli.admin.options import Json
from ops.cli.cluster_options import ClusterOptions
from ops.cli.option_groups import with_option_groups

metadata_app = typer.Typer(help="The records of a cluster in etcd.", no_args_is_help=True)


def register(admin: typer.Typer) -> None:
    """Add these commands to `ostraka admin`."""
    admin.add_typer(metadata_app, name="metadata")


@metadata_app.command("add-checksums")
@with_option_groups
def add_checksums(cluster: ClusterOptions, as_json: Json = False) -> None:
    """Add checksums to the records of an upgraded cluster.

    Upgrade every gateway, node and keeper first: earlier releases cannot read these records.
    """
    from ops.admin import record_checksums

    settings = settings_of(cluster)

    def report(rewritten: int) -> None:
        typer.echo(f"{rewritten} records so far", err=True)

    rewritten = run(lambda: record_checksums.upgrade_cluster(settings, report))
    typer.echo(
        json.dumps({"rewritten": rewritten})
        if as_json
        else f"checksums are on; added them to {rewritten} existing records"
    )
