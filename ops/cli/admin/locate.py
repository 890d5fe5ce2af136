"""`ostraka admin object locate`, through an admin port or directly in a cluster."""

import json
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Any

import typer

from ops.admin.drives.views import cluster_reports
from ops.admin.errors import AdminError
from ops.admin.object_locate import PAGE_SECONDS, VERIFY_SECONDS, ObjectShards
from ops.cli.admin.client import URL_DEFAULT
from ops.cli.admin.cluster import object_app
from ops.cli.admin.direct import run, settings_of
from ops.cli.admin.options import Ask, Dir, Json, Url, with_query
from ops.cli.admin.output import print_table
from ops.cli.cluster_options import ClusterOptions
from ops.cli.option_groups import with_option_groups
from ops.config.process_settings import ClusterSettings
from ops.errors import OperationFailed
from ops.store.session import cluster_session

_PATH = "/api/v1/object-shards"


def register(ask: Ask) -> None:
    """Add the command to `object`."""

    @object_app.command("locate")
    @with_option_groups
    def locate(
        cluster: ClusterOptions,
        bucket: Annotated[str, typer.Argument(metavar="BUCKET")],
        key: Annotated[str, typer.Argument(metavar="KEY")],
        version_id: Annotated[str, typer.Option(help="Default: the current version.")] = "",
        url: Url = URL_DEFAULT,
        directory: Dir = None,
        as_json: Json = False,
    ) -> None:
        """Read and verify every shard of an object: drive, zone, health, remaining tolerance. With
        --etcd it needs no admin port."""
        asked = {"bucket": bucket, "key": key, "version_id": version_id}
        if cluster.etcd:
            settings = settings_of(cluster)
            blobs = run(lambda: _in_cluster(settings, asked))
        else:
            blobs = [blob for page in _pages(ask, url, directory, asked) for blob in page["blobs"]]
        if as_json:
            typer.echo(json.dumps(blobs))
        else:
            _print(blobs)


def _pages(
    ask: Ask, url: str, directory: Path | None, asked: dict[str, str]
) -> Iterator[dict[str, Any]]:
    after = ""
    while True:
        path = with_query(_PATH, asked | {"after": after})
        patience = PAGE_SECONDS + 2 * VERIFY_SECONDS
        page = ask(url, directory, "GET", path, timeout_seconds=patience)
        yield page
        after = page["after"]
        if not after:
            return


async def _in_cluster(settings: ClusterSettings, asked: dict[str, str]) -> list[dict[str, Any]]:
    async with cluster_session(settings) as clients:
        shards = ObjectShards(clients, lambda: cluster_reports(clients))
        blobs: list[dict[str, Any]] = []
        after = ""
        while True:
            try:
                page = await shards.page(**asked, after=after)
            except AdminError as error:
                raise OperationFailed(str(error)) from error
            blobs += [asdict(blob) for blob in page.blobs]
            after = page.after
            if not after:
                return blobs


def _print(blobs: list[dict[str, Any]]) -> None:
    for blob in blobs:
        typer.echo(
            f"blob {blob['blob']} {blob['scheme']}, {blob['size_bytes']} bytes,"
            f" tolerance {blob['tolerance']}"
        )
        print_table(
            ("index", "drive", "id", "node", "host", "zone", "home", "health"),
            (
                (
                    *(shard["index"], shard["path"], shard["drive"][:12], shard["node"]),
                    *(shard["host"], shard["zone"], "yes" if shard["home"] else "no"),
                    shard["health"],
                )
                for shard in blob["shards"]
            ),
        )
