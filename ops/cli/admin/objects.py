"""`ostraka admin object`: locates an object's shards, and lists the unreadable objects."""

import json
from collections import Counter
from collections.abc import Iterator
from dataclasses import asdict
from typing import Annotated

import typer

from ops.admin.drives.views import cluster_drive_reports
from ops.admin.errors import AdminError
from ops.admin.lost_objects import LostObject, LostObjectsPage, UnreadableDrive
from ops.admin.object_locate import (
    PAGE_TIME_LIMIT_SECONDS,
    VERIFY_TIMEOUT_SECONDS,
    LocatedBlob,
    ShardLocator,
    ShardsPage,
)
from ops.cli.admin.direct import run_in_cluster
from ops.cli.admin.options import AdminOptions, Bucket, command
from ops.cli.admin.output import print_json, print_message, print_table
from ops.cli.cluster_options import ClusterOptions
from ops.cli.progress import ProgressDisplay
from ops.errors import OperationFailed, convert_errors
from ops.store.clients import Clients
from ops.text.units import size_text

app = typer.Typer(help="Locate shards and find unreadable objects.", no_args_is_help=True)


@command(app, "locate")
def locate(
    options: AdminOptions,
    cluster: ClusterOptions,
    bucket: Bucket,
    key: Annotated[str, typer.Argument(metavar="KEY", help="Key of the object.")],
    version_id: Annotated[str, typer.Option(help="Version ID. Default: the current version.")] = "",
) -> None:
    """Read and verify every shard of an object, and show its drive, zone and health.

    With --etcd the command needs no admin port.
    """
    query = {"bucket": bucket, "key": key, "version_id": version_id}
    if cluster.etcd:
        blobs = run_in_cluster(cluster, lambda clients: _locate_via_etcd(clients, query))
    else:
        timeout = PAGE_TIME_LIMIT_SECONDS + 2 * VERIFY_TIMEOUT_SECONDS
        pages = options.pages(
            ShardsPage,
            "/api/v1/object-shards",
            query,
            lambda page: page.after,
            timeout_seconds=timeout,
        )
        blobs = [blob for page in pages for blob in page.blobs]
    if options.as_json:
        print_json(blobs)
        return
    for blob in blobs:
        print_message(
            f"blob {blob.blob} {blob.scheme}, {blob.size_bytes} bytes, tolerance {blob.tolerance}"
        )
        print_table(
            ("index", "drive", "id", "node", "host", "zone", "preferred", "health"),
            (
                (
                    *(shard.index, shard.path, shard.drive[:12], shard.node, shard.host),
                    *(shard.zone, "yes" if shard.home else "no", shard.health),
                )
                for shard in blob.shards
            ),
            optional=("host", "zone", "preferred", "id"),
        )


@command(app, "lost")
def list_lost(
    options: AdminOptions,
    bucket: Annotated[
        str, typer.Argument(metavar="BUCKET", help="Bucket to check. Default: all buckets.")
    ] = "",
    prefix: Annotated[str, typer.Option(help="Check only keys with this prefix.")] = "",
) -> None:
    """List the objects and versions that cannot be read, and the offline drives that they need.

    This looks up the shards of every object on the nodes, so it can take a long time.
    """
    query = {"bucket": bucket, "prefix": prefix}
    pages = options.pages(LostObjectsPage, "/api/v1/lost-objects", query, lambda page: page.after)
    (_print_lost_as_json if options.as_json else _print_lost_objects)(pages)


async def _locate_via_etcd(clients: Clients, query: dict[str, str]) -> list[LocatedBlob]:
    shards = ShardLocator(clients, lambda: cluster_drive_reports(clients))
    blobs: list[LocatedBlob] = []
    after = ""
    while True:
        with convert_errors(AdminError, to=OperationFailed):
            page = await shards.page(**query, after=after)
        blobs += page.blobs
        if not (after := page.after):
            return blobs


def _print_lost_as_json(pages: Iterator[LostObjectsPage]) -> None:
    """Print one JSON document piece by piece, because the list may be very long."""
    examined = count = 0
    silent: set[str] = set()
    opening = '{"objects": ['
    for page in pages:
        for each in page.objects:
            typer.echo(f"{',' if count else opening}\n{json.dumps(asdict(each))}", nl=False)
            count += 1
        examined += page.examined
        silent.update(page.silent)
    end = json.dumps({"examined": examined, "lost": count, "silent": sorted(silent)})
    typer.echo(f"{'' if count else opening}], {end[1:]}")


def _print_lost_objects(pages: Iterator[LostObjectsPage]) -> None:
    examined = count = 0
    silent: set[str] = set()
    drives: dict[str, UnreadableDrive] = {}
    objects_by_drive: Counter[str] = Counter()
    with ProgressDisplay() as display:
        for page in pages:
            for each in page.objects:
                display.clear()
                print_message(_format_lost_object(each))
                drives |= {drive.id: drive for drive in each.drives}
                objects_by_drive.update(drive.id for drive in each.drives)
                count += 1
            examined += page.examined
            silent.update(page.silent)
            display.update(f"{examined:,} objects checked, {count:,} lost")
    if drives:
        rows = []
        for drive_id, objects in objects_by_drive.most_common():
            drive = drives[drive_id]
            rows.append(
                (
                    drive.path,
                    drive_id[:12],
                    drive.node,
                    drive.host,
                    drive.condition,
                    f"{objects:,} objects",
                )
            )
        print_table(
            ("drive", "id", "node", "host", "condition", "may hold shards of"),
            rows,
            optional=("host", "id"),
        )
    for node in sorted(silent):
        print_message(
            f"warning: node {node} did not respond, so its shards were counted as missing"
        )
    print_message(f"{examined:,} objects and versions checked, {count:,} lost")


def _format_lost_object(lost: LostObject) -> str:
    """Describe a lost object in one line. A key with control characters is quoted."""
    name = f"{lost.bucket}/{lost.key}"
    age = "in the bucket's history" if lost.is_retained else "not current"
    is_multipart = lost.blobs_lost > 1
    shards = f"{lost.shards_left} of {lost.shards_needed} required shards are left"
    drives = [drive.path or f"{drive.node}:{drive.id[:12]}" for drive in lost.drives]
    needed = f"{lost.shards_needed - lost.shards_left}{' or more' if is_multipart else ''}"
    return ", ".join(
        (
            name if name.isprintable() else json.dumps(name),
            f"version {lost.version_id}{'' if lost.is_latest else f' ({age})'}",
            size_text(lost.size_bytes),
            f"{lost.blobs_lost} parts lost, in the worst part {shards}" if is_multipart else shards,
            f"needs {needed} of {', '.join(drives)}"
            if drives
            else "no offline drive holds the missing shards",
        )
    )
