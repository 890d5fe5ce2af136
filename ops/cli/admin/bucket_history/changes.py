"""`ostraka admin bucket changes`: prints a bucket's changes, or their counts by requester."""

from collections.abc import Iterator
from contextlib import nullcontext, suppress
from typing import Annotated

import typer

from gateway.metadata.bucket_history.change_feed import FeedChange, FeedPage
from ops.admin.access_keys import short_owner
from ops.admin.bucket_history.activity import ActivityPage, Burst, find_bursts
from ops.admin.bucket_history.models import BucketHistoryView
from ops.cli.admin.bucket_history.prompts import (
    bucket_path,
    exact_time_text,
    join_requesters,
    rewind_command,
)
from ops.cli.admin.options import AdminOptions, Bucket
from ops.cli.admin.output import escape_unprintable, print_json, print_message, print_table
from ops.config.errors import ConfigError
from ops.config.past_times import parse_past_time_us
from ops.errors import convert_errors
from ops.text.units import size_text


def list_changes(
    options: AdminOptions,
    bucket: Bucket,
    cursor: Annotated[
        str, typer.Option(help="Show the changes after this cursor. Default: from now on.")
    ] = "",
    prefix: Annotated[str, typer.Option(help="Show only keys with this prefix.")] = "",
    since: Annotated[
        str | None,
        typer.Option(metavar="TIME", help="Start at this time, such as '2h ago' or 09:30."),
    ] = None,
    until: Annotated[str | None, typer.Option(metavar="TIME", help="End at this time.")] = None,
    by: Annotated[
        list[str] | None,
        typer.Option(metavar="KEY", help="Show only the changes of this access key."),
    ] = None,
    summary: Annotated[
        bool,
        typer.Option(
            "--summary", help="Show who changed how much and when, to find where damage began."
        ),
    ] = False,
    follow: Annotated[
        bool, typer.Option("--follow", help="Keep showing new changes until Ctrl-C.")
    ] = False,
) -> None:
    """Show the changes to a bucket's objects in commit order, then the cursor to continue from.

    The bucket must keep history. With --json, each line is a page of changes with its cursor.
    """
    if follow and (summary or until is not None):
        raise ConfigError("--follow has no end, so it takes neither --until nor --summary")
    query = {"prefix": prefix, "by": join_requesters(by)}
    if (by or until) and not (cursor or follow):
        query["since_us"] = "0"
    if since is not None or until is not None:
        query |= _parse_times(options, bucket, {"since": since, "until": until})
    if cursor:
        query["cursor"] = cursor
    if summary:
        path = bucket_path(bucket, "activity")
        pages = options.pages(ActivityPage, path, query, lambda page: page.next, parameter="cursor")
        _print_summary(options, bucket, find_bursts(slot for page in pages for slot in page.slots))
    else:
        _print_changes(options, bucket, query | {"wait": str(follow)}, follow=follow)


def _parse_times(
    options: AdminOptions, bucket: str, texts: dict[str, str | None]
) -> dict[str, str]:
    now_us = options.get(BucketHistoryView, bucket_path(bucket, "history")).now_us
    with convert_errors(ValueError, to=ConfigError):
        times = {
            name: parse_past_time_us(text, now_us, option=f"--{name}")
            for name, text in texts.items()
            if text is not None
        }
    if times.get("since", 0) > times.get("until", now_us):
        raise ConfigError("--since is in the future, or after --until")
    return {f"{name}_us": str(time_us) for name, time_us in times.items()}


def _print_summary(options: AdminOptions, bucket: str, bursts: list[Burst]) -> None:
    if options.as_json:
        print_json(bursts)
        return
    if not bursts:
        print_message("no changes")
        return
    print_table(
        ("after", "by", "seconds", "created", "overwritten", "deleted", "other", "owner"),
        (row for burst in bursts for row in _burst_rows(burst)),
        optional=("seconds", "created"),
    )
    print_message("to undo what one key did after one of these times:")
    typer.echo(f"  {rewind_command(options, bucket, '--to', 'TIME', '--by', 'KEY', '--settings')}")


def _burst_rows(burst: Burst) -> Iterator[tuple[object, ...]]:
    counts = {
        "appended": burst.appended,
        "updated": burst.updated,
        "deleted by version ID": burst.deleted_versions,
    }
    other = [*(f"{count} {label}" for label, count in counts.items() if count), *burst.settings]
    yield (
        exact_time_text(burst.first_us - 1),
        burst.requester or "unknown",
        (burst.last_us - burst.first_us) // 1_000_000,
        burst.created,
        burst.overwritten,
        burst.deleted,
        ", ".join(other),
        short_owner(burst.owner),
    )
    if burst.first_loss_us is not None and burst.first_loss_us > burst.first_us:
        yield (exact_time_text(burst.first_loss_us - 1), *[""] * 5, "its first loss", "")


def _print_changes(
    options: AdminOptions, bucket: str, query: dict[str, str], *, follow: bool
) -> None:
    path = bucket_path(bucket, "changes")
    is_first = True
    try:
        with suppress(KeyboardInterrupt) if follow else nullcontext():
            while True:
                page = options.get(FeedPage, path, **query)
                is_last = not (follow or page.more)
                if not options.as_json:
                    if follow and is_first:
                        print_message("following the changes; press Ctrl-C to stop", err=True)
                    for change in page.changes:
                        typer.echo(_change_line(change))
                elif page.changes or is_last or (follow and is_first):
                    print_json(page)
                query["cursor"], is_first = page.cursor, False
                if is_last:
                    return
    finally:
        if not is_first and not options.as_json and "until_us" not in query:
            typer.echo(f"cursor {query['cursor']}")


def _change_line(change: FeedChange) -> str:
    words = [change.time, change.event.ljust(6), change.key or ", ".join(change.settings)]
    if change.size is not None:
        words.append(size_text(change.size))
    if change.version_id is not None:
        kind = "delete marker" if change.delete_marker else "version"
        words.append(f"{kind} {change.version_id}")
    if change.requester:
        words.append(f"by {change.requester}")
    return escape_unprintable("  ".join(words))
