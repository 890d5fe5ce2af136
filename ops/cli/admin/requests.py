"""`ostraka admin top` and `trace`: show clients' requests as they happen."""

import json
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime
from typing import Annotated

import msgspec
import typer

from gateway.http.request_watch import TracedRequest
from ops.admin.request_trace import RequestTallies, RequestTally, TracedRequests
from ops.cli.admin.options import AdminOptions, path_with_query
from ops.cli.admin.output import escape_unprintable, print_json, print_table
from ops.config.option_types import duration_option
from ops.monitoring.metrics import DriveCounts
from ops.text.units import size_text
from placement.runtime.clock import SystemRandomness

TRACE_POLL_SECONDS = 0.5
ROWS_MAX = 12
_CLEAR_SCREEN = "\x1b[H\x1b[2J"
UpdateCountOption = Annotated[
    int, typer.Option("--count", help="Stop after this many updates. 0 runs until Ctrl-C.")
]


class DriveActivity(msgspec.Struct, frozen=True):
    """The I/O of one drive between two samples."""

    drive: str
    operations: float
    bytes: float
    seconds: float


class TopScreenSample(msgspec.Struct, frozen=True):
    """One screen of `top`: the requests and the drives' I/O during `seconds`."""

    tallies: list[RequestTally] = msgspec.field(name="places")
    drives: list[DriveActivity]
    seconds: float


def trace(
    options: AdminOptions,
    bucket: Annotated[str, typer.Option(help="Show only requests for this bucket.")] = "",
    key: Annotated[
        str, typer.Option(metavar="PREFIX", help="Show only object keys with this prefix.")
    ] = "",
    status: Annotated[str, typer.Option(help="Show only this HTTP status, or 5 for all 5xx.")] = "",
    slower: Annotated[
        float,
        duration_option(
            "Show only requests that take at least this long. A bare number is milliseconds.", "ms"
        ),
    ] = 0.0,
    count: UpdateCountOption = 0,
) -> None:
    """Show requests as they finish, with their request ids. In a cluster this covers one
    gateway.
    """
    parameters = {
        "watcher": SystemRandomness().token(8).hex(),
        "bucket": bucket,
        "prefix": key,
        "status": status,
        "slower_ms": str(slower),
    }

    def update(_: float) -> None:
        response = options.get(TracedRequests, "/api/v1/requests", **parameters)
        for request in response.requests:
            typer.echo(
                json.dumps(msgspec.to_builtins(request))
                if options.as_json
                else request_line(request)
            )
        if response.lost:
            typer.echo(
                f"ostraka: {response.lost} more requests were not shown: use a filter", err=True
            )

    _repeat_at_interval(update, TRACE_POLL_SECONDS, count)


def top(
    options: AdminOptions,
    every: Annotated[float, duration_option("Time between updates.")] = 2.0,
    count: UpdateCountOption = 0,
) -> None:
    """Show requests, bytes and latency by operation, bucket and drive, with the busiest first.

    In a cluster this covers the requests of one gateway.
    """
    path = path_with_query("/api/v1/request-counts", {"watcher": SystemRandomness().token(8).hex()})
    before = options.get(RequestTallies, path).drives

    def update(seconds: float) -> None:
        nonlocal before
        if not seconds:
            return
        response = options.get(RequestTallies, path)
        sample = TopScreenSample(
            response.tallies, drive_activity_between(before, response.drives), round(seconds, 3)
        )
        before = response.drives
        (print_json if options.as_json else show_top)(sample)

    _repeat_at_interval(update, min(max(every, 0.2), 5.0), count + 1 if count else 0)


def _repeat_at_interval(update: Callable[[float], None], every_seconds: float, count: int) -> None:
    """Call `update` with the seconds since its previous call, `count` times or until Ctrl-C."""
    done, before = 0, time.monotonic()
    try:
        while True:
            now = time.monotonic()
            update(now - before if done else 0.0)
            done, before = done + 1, now
            if done == count:
                return
            time.sleep(every_seconds)
    except KeyboardInterrupt:
        return


def request_line(request: TracedRequest) -> str:
    at = datetime.fromtimestamp(request.at_ms / 1000, UTC).strftime("%H:%M:%S.%f")[:-3]
    where = "/".join(part for part in (request.bucket, request.key) if part) or "-"
    code = f" {request.error_code}" if request.error_code else ""
    return escape_unprintable(
        f"{at}Z {request.request_id} {request.remote or '-'} {request.operation or '-'} {where}"
        f" {request.status}{code} {request.total_ms:.1f} ms"
        f" in {size_text(request.bytes_in)} out {size_text(request.bytes_out)}"
    )


def drive_activity_between(
    before: Iterable[DriveCounts], now: Iterable[DriveCounts]
) -> list[DriveActivity]:
    """Return each drive's I/O between two samples of its counters."""
    earlier = {drive.drive: drive for drive in before}
    activity = []
    for new in now:
        old = earlier.get(new.drive, DriveCounts(new.drive))
        pairs = (
            (new.operations, old.operations),
            (new.bytes, old.bytes),
            (new.seconds, old.seconds),
        )
        activity.append(
            DriveActivity(new.drive, *(sum(a.values()) - sum(b.values()) for a, b in pairs))
        )
    return activity


def show_top(sample: TopScreenSample) -> None:
    if sys.stdout.isatty():
        typer.echo(_CLEAR_SCREEN, nl=False)
    seconds = sample.seconds
    for name in ("operation", "bucket"):
        print_table(
            (name, "requests/s", "errors/s", "received", "sent", "mean", "slowest"),
            (
                (
                    label,
                    f"{row.requests / seconds:,.1f}",
                    f"{row.errors / seconds:,.1f}",
                    f"{size_text(row.bytes_in / seconds)}/s",
                    f"{size_text(row.bytes_out / seconds)}/s",
                    f"{1000 * row.seconds / max(row.requests, 1):,.1f} ms",
                    f"{1000 * row.slowest_seconds:,.1f} ms",
                )
                for label, row in _sum_by(sample.tallies, name)[:ROWS_MAX]
            ),
            optional=("slowest", "mean"),
        )
        typer.echo()
    print_table(
        ("drive", "operations/s", "throughput", "mean"),
        (
            (
                drive.drive,
                f"{drive.operations / seconds:,.1f}",
                f"{size_text(drive.bytes / seconds)}/s",
                f"{1000 * drive.seconds / max(drive.operations, 1):,.1f} ms",
            )
            for drive in sorted(sample.drives, key=lambda one: -one.operations)[:ROWS_MAX]
        ),
        optional=("mean",),
    )


def _sum_by(tallies: Sequence[RequestTally], field: str) -> list[tuple[str, RequestTally]]:
    """Add up the tallies by operation or by bucket, and sort them with the busiest first."""
    sums: dict[str, RequestTally] = defaultdict(lambda: RequestTally("", ""))
    for tally in tallies:
        if name := getattr(tally, field):  # some requests, such as ListBuckets, have no bucket
            sums[name].add(tally)
    return sorted(sums.items(), key=lambda item: -item[1].requests)
