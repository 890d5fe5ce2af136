"""`ostraka admin rebuild` and `orphans`: restore lost metadata and objects from the drives."""

import json
import os
import shlex
from collections.abc import Collection
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from ops.cli.admin.direct import run
from ops.cli.admin.options import Json, command
from ops.cli.admin.output import escape_unprintable, print_message, print_outcome, time_text
from ops.cli.cluster_options import ClusterOptions
from ops.cli.progress import ProgressDisplay
from ops.config.environment import DIRECTORY
from ops.config.option_types import duration_option
from ops.config.process_settings import ClusterSettings
from ops.errors import OperationFailed, convert_errors
from ops.runtime.documentation import page_path
from ops.store.file_owner import switch_to_directory_owner
from ops.store.running_store import find_running_stores
from ops.text.units import size_text
from placement.errors import PeerUnavailable

rebuild_app = typer.Typer(help="Rebuild lost metadata from the drives.", no_args_is_help=True)
RunningStoreDir = Annotated[
    Path | None,
    typer.Option(
        "--dir",
        help="Directory of a running `serve`. Default: the one on this machine, or else a cluster.",
    ),
]


def find_store(
    directory: Path | None, cluster: ClusterOptions
) -> tuple[Path | None, ClusterSettings | None]:
    """Return the directory of the `serve` that a command refers to, or else the cluster's settings.

    If the options name neither, and exactly one `serve` runs on this machine, that one is chosen,
    unless the environment names another directory.
    """
    if directory is None and not cluster.etcd:
        named = os.environ.get(DIRECTORY)
        stores = [
            s for s in find_running_stores() if not named or s.resolve() == Path(named).resolve()
        ]
        directory = stores[0] if len(stores) == 1 else None
    return directory, cluster.settings() if directory is None else None


def _print_progress(message: str) -> None:
    print_message(message, err=True)


@rebuild_app.command("directory")
def rebuild_directory(
    directory: Annotated[
        Path, typer.Argument(metavar="DIR", help="Directory of the `serve` store.")
    ],
    missing: Annotated[
        int, typer.Option(min=0, help="Number of the store's drives that are permanently lost.")
    ] = 0,
    as_json: Json = False,
) -> None:
    """Rebuild DIR/metadata from the drives of a stopped store.

    If you run this as root, it switches to the user who owns DIR, so that the store can open the
    new files.
    """
    from ops.rebuild.targets import rebuild_directory_metadata as work

    switch_to_directory_owner(directory)
    _print_rebuild(
        run(work(directory.absolute(), missing, _print_progress)).to_json(), as_json=as_json
    )


@rebuild_app.command("keep")
def keep(
    directory: Annotated[
        Path, typer.Option("--dir", help="Directory of the stopped `serve` store.")
    ],
    drive: Annotated[
        Path | None,
        typer.Option(
            metavar="PATH", help="Keep the state of this drive. Default: the state of DIR."
        ),
    ] = None,
    as_json: Json = False,
) -> None:
    """Choose the state to continue from when DIR and the drives come from different snapshots or clones.

    Run this if `serve` reports such a conflict. Its message gives the command for each choice. The
    next start discards the changes that only the other snapshot or clone has. If you keep DIR and
    the drives are older, objects written since their snapshot are listed but cannot be read. No
    shards are deleted until you run `ostraka admin rebuild confirm`.
    """
    from ops.rebuild.embedded.lineage_choice import record_choice

    with convert_errors(OSError, to=OperationFailed):
        record_choice(directory.absolute(), drive)
    chosen = str((drive or directory).absolute())
    message = f"the next start of `ostraka serve` continues from the state of {chosen}"
    print_outcome({"keep": chosen}, message, as_json=as_json)


@command(rebuild_app, "cluster")
def rebuild_cluster(
    cluster: ClusterOptions,
    drive: Annotated[
        Path,
        typer.Option(
            metavar="PATH", help="Any drive of the cluster, from which the cluster's id is read."
        ),
    ],
    drives: Annotated[
        int, typer.Option(help="Number of drives. The rebuild starts when all are readable.")
    ],
    wait: Annotated[float, duration_option("Time to wait for the drives.")] = 600.0,
    as_json: Json = False,
) -> None:
    """Fill an empty etcd or PostgreSQL database from the drives of the cluster's nodes."""
    from ops.rebuild.targets import rebuild_cluster as work

    settings = cluster.settings()
    restored = run(work(settings, drive.absolute(), drives, wait, _print_progress))
    _print_rebuild(restored.to_json(), as_json=as_json)


def _print_rebuild(restored: dict[str, int], *, as_json: bool) -> None:
    from ops.rebuild.restore import DELETION_HELD_MESSAGE

    if as_json:
        typer.echo(json.dumps(restored))
        return
    when = time_text(restored["as_of_ms"])
    print_message(
        f"restored the metadata as of {when}: snapshot {restored['snapshot']},"
        f" {restored['parts']} parts, {restored['keys']} writes;"
        f" incarnation {restored['incarnation']}"
    )
    if restored["unreadable_parts"]:
        print_message(f"warning: {restored['unreadable_parts']} parts could not be read")
    print_message(DELETION_HELD_MESSAGE)


@command(rebuild_app, "later")
def later(
    cluster: ClusterOptions,
    put_back: Annotated[
        bool, typer.Option("--put-back", help="Restore the objects, instead of only listing them.")
    ] = False,
    only: Annotated[
        list[str] | None,
        typer.Option(metavar="BUCKET/KEY", help="Select only this object. May be repeated."),
    ] = None,
    directory: RunningStoreDir = None,
    as_json: Json = False,
) -> None:
    """List or restore objects that were written later than the recovered metadata.

    Run this after you rebuild or restore the metadata, and before `ostraka admin rebuild confirm`,
    which allows the deletion of these objects. `ostraka admin orphans list` is similar, but shows
    objects of any age that the metadata lacks. --json prints one line for each object.
    """
    counts = list_or_restore_orphans(
        directory, cluster, restore=put_back, only=only or (), as_json=as_json
    )
    if not as_json:
        print_message(
            "The list is incomplete: objects may be missing from it, for the reasons above."
            if counts.is_incomplete
            else "Objects that were copied or renamed in the last 30 seconds before the loss cannot"
            " be listed.",
            err=True,
        )
        message = f"{counts.found} found"
        if put_back:
            message += f", {counts.restored} put back, {counts.skipped} left"
            target = f" --dir {shlex.quote(str(directory))}" if directory else ""
            confirm = f"`ostraka admin rebuild confirm{target}`"
            if counts.skipped:
                message += (
                    f". {confirm} allows the deletion of those that are left. If the metadata went"
                    " back to a backup, first rebuild it from the drives instead, whose copy also"
                    f" has the newer buckets and copies: see {page_path('rebuild.md')}"
                )
            else:
                message += f"; then {confirm}"
        print_message(message)


@dataclass(slots=True)
class RestoreCounts:
    """The numbers of objects and parts that were found on the drives, restored and skipped."""

    found: int = 0
    restored: int = 0
    skipped: int = 0
    scanned_shards: int = 0
    is_incomplete: bool = False
    """Whether too many drives are offline, or the comparison with their snapshot is incomplete."""


def list_or_restore_orphans(
    directory: Path | None,
    cluster: ClusterOptions,
    *,
    since_ms: int | None = None,
    restore: bool = False,
    only: Collection[str] = (),
    as_json: bool,
) -> RestoreCounts:
    """Print the objects that exist only as shards, and optionally recreate their metadata.

    Only objects written since `since_ms` count. The default is the time of the rebuilt metadata.
    """
    from ops.rebuild.drive_contents import count_shards
    from ops.rebuild.newer_records import find_earlier_parts, find_missing_records
    from ops.rebuild.newer_shards import UnrecordedWrite, find_unrecorded_writes, recover_writes
    from ops.rebuild.served_node import wait_for_recovery
    from ops.rebuild.targets import connect_store
    from ops.store.metadata_age import read_metadata_state

    store = find_store(directory, cluster)

    async def work() -> RestoreCounts:
        counts = RestoreCounts()

        def report_gap(reason: str) -> None:
            counts.is_incomplete = True
            _print_progress(reason)

        async with connect_store(*store) as clients:
            found: list[UnrecordedWrite] = []
            # A drive that is still rebuilding its index would not list all its shards.
            await wait_for_recovery(clients.live_nodes, _print_progress)
            shards = await count_shards(clients.nodes, clients.topology.map, report_gap)
            _print_progress(f"scanning {shards:,} shards")
            state = await read_metadata_state(clients.metastore) if since_ms is None else None
            with ProgressDisplay() as display:
                on_scanned = partial(_update_scan_progress, display, counts, shards)
                async for item in find_unrecorded_writes(clients, on_scanned, since_ms):
                    if only and f"{item.bucket}/{item.key}" not in only:
                        continue
                    counts.found += 1
                    if restore:
                        found.append(item)
                    else:
                        display.clear()
                        _print_object(item.to_json(), as_json=as_json)
            async for item, skip_reason in recover_writes(clients, found):
                counts.skipped += bool(skip_reason)
                counts.restored += not skip_reason
                _print_object(item.to_json() | {"refused": skip_reason}, as_json=as_json)
            if state:
                parts = await find_earlier_parts(clients, state)
                for record in await find_missing_records(clients, state, parts, report_gap):
                    if not only or f"{record.bucket}/{record.key}" in only:
                        counts.found += 1
                        counts.skipped += 1
                        _print_object(record.to_json(), as_json=as_json)
        return counts

    async def work_on_all_nodes() -> RestoreCounts:
        try:
            return await work()
        except PeerUnavailable as error:
            raise OperationFailed(f"{error}. Start that node, and repeat the command") from error

    return run(work_on_all_nodes())


def _update_scan_progress(
    display: ProgressDisplay, counts: RestoreCounts, total: int, count: int
) -> None:
    """Add `count` to the scanned shards, and show the progress."""
    counts.scanned_shards += count
    display.update(f"{counts.scanned_shards:,} of {total:,} shards scanned, {counts.found:,} found")


def _print_object(item: dict[str, Any], *, as_json: bool) -> None:
    if as_json:
        typer.echo(json.dumps(item))
        return
    when = time_text(item["created_ms"])
    bucket = item["bucket"] or f"(bucket {item['bucket_id']})"
    part = f" part {item['part']}" if "part" in item else ""
    state = "" if item["readable"] else ", too few shards"
    if "refused" in item:
        done = "put back into an open upload, which must be completed" if part else "put back"
        state = f": {item['refused'] or done}"
    print_message(
        escape_unprintable(
            f"{when} {bucket}/{item['key']}{part}, {size_text(item['size_bytes'])}{state}"
        )
    )


@command(rebuild_app, "confirm")
def confirm(
    cluster: ClusterOptions, directory: RunningStoreDir = None, as_json: Json = False
) -> None:
    """Confirm the rebuilt metadata, which allows the deletion of shards that it does not refer
    to.
    """
    from ops.rebuild.restore import confirm_rebuild as work
    from ops.rebuild.targets import connect_store

    store = find_store(directory, cluster)

    async def confirmed() -> int:
        async with connect_store(*store) as clients:
            return (await work(clients.metastore)).incarnation

    incarnation = run(confirmed())
    message = f"incarnation {incarnation} is confirmed: deleted data is reclaimed again"
    print_outcome({"incarnation": incarnation}, message, as_json=as_json)


orphans_app = typer.Typer(
    help="Find and restore objects on the drives that no record refers to.", no_args_is_help=True
)


@command(orphans_app, "list")
def list_orphans(
    cluster: ClusterOptions, directory: RunningStoreDir = None, as_json: Json = False
) -> None:
    """Scan the drives and list the orphaned objects and parts. --json prints one line for each."""
    counts = list_or_restore_orphans(directory, cluster, since_ms=0, as_json=as_json)
    if not as_json:
        print_message(f"{counts.found} found")


@command(orphans_app, "restore")
def restore_orphans(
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
    counts = list_or_restore_orphans(
        directory, cluster, since_ms=0, restore=True, only=only or (), as_json=as_json
    )
    if not as_json:
        print_message(f"{counts.found} found, {counts.restored} restored, {counts.skipped} skipped")


@command(orphans_app, "resume")
def resume_orphan_sweep(
    cluster: ClusterOptions, directory: RunningStoreDir = None, as_json: Json = False
) -> None:
    """Allow the deletion of orphans after the store has halted it as a precaution.

    Orphans are data on the drives that no metadata record refers to. The background job that
    removes them (the sweep) halts if it finds unusually many, because metadata may have been lost.
    After this command, the orphans can still be restored for the retention time (72 hours by
    default), and are then deleted. Check `ostraka admin orphans list` first.
    """
    from ops.keeper.gc.orphan_ledger import resume_sweep
    from ops.rebuild.targets import connect_store

    store = find_store(directory, cluster)

    async def resume_in_store() -> None:
        async with connect_store(*store) as clients:
            await resume_sweep(clients.metastore)

    run(resume_in_store())
    typer.echo(json.dumps({"resumed": True}) if as_json else "the sweep is resumed")
