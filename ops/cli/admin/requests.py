"""`ostraka admin top` and `trace`: what clients do now."""

import json
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Annotated, Any

import typer
from rich.console import Console
from rich.markup import escape
from rich.table import Column, Table

from ops.cli.admin.client import URL_DEFAULT
from ops.cli.admin.options import Ask, Dir, Json, Url, with_query
from ops.cli.admin.output import plain
from ops.text.units import size_text
from placement.runtime.clock import SystemRandomness

TRACE_SECONDS = 0.5
ROWS_MAX = 12
_CLEAR = "\x1b[H\x1b[2J"
Times = Annotated[int, typer.Option("--count", help="End after so many looks; 0: with Ctrl-C.")]


def register(admin: typer.Typer, ask: Ask) -> None:
    """Add the commands."""

    @admin.command()
    def trace(
        bucket: Annotated[str, typer.Option(help="Only of this bucket.")] = "",
        key: Annotated[str, typer.Option(help="Only keys that begin so.")] = "",
        status: Annotated[str, typer.Option(help="Only this status; 5 for all of 500.")] = "",
        slower: Annotated[float, typer.Option(help="Only from so many milliseconds on.")] = 0.0,
        count: Times = 0,
        url: Url = URL_DEFAULT,
        directory: Dir = None,
        as_json: Json = False,
    ) -> None:
        """Show requests as they finish, with the ids of their answers. In a cluster those of one gateway."""
        parameters = {
            "watcher": SystemRandomness().token(8).hex(),
            "bucket": bucket,
            "prefix": key,
            "status": status,
            "slower_ms": str(slower),
        }

        def look(_: float) -> None:
            answer = ask(url, directory, "GET", with_query("/api/v1/requests", parameters))
            for request in answer["requests"]:
                typer.echo(json.dumps(request) if as_json else request_line(request))
            if answer["lost"]:
                typer.echo(f"ostraka: {answer['lost']} more were not shown: filter them", err=True)

        _repeat(look, TRACE_SECONDS, count)

    @admin.command()
    def top(
        every: Annotated[float, typer.Option(help="Seconds between two looks.")] = 2.0,
        count: Times = 0,
        url: Url = URL_DEFAULT,
        directory: Dir = None,
        as_json: Json = False,
    ) -> None:
        """Show requests, bytes and latency by operation, bucket and drive, the busiest first. In a cluster the
        requests of one gateway."""
        path = with_query("/api/v1/request-counts", {"watcher": SystemRandomness().token(8).hex()})
        before = ask(url, directory, "GET", path)["drives"]

        def look(seconds: float) -> None:
            nonlocal before
            if not seconds:
                return
            answer = ask(url, directory, "GET", path)
            answer["drives"], before = drives_since(before, answer["drives"]), answer["drives"]
            answer["seconds"] = round(seconds, 3)
            if as_json:
                typer.echo(json.dumps(answer))
            else:
                show_top(answer)

        _repeat(look, min(max(every, 0.2), 5.0), count + 1 if count else 0)


def _repeat(look: Callable[[float], None], every_seconds: float, count: int) -> None:
    """Until Ctrl-C; `look` is told how long ago the look before was."""
    done, before = 0, time.monotonic()
    try:
        while True:
            now = time.monotonic()
            look(now - before if done else 0.0)
            done, before = done + 1, now
            if done == count:
                return
            time.sleep(every_seconds)
    except KeyboardInterrupt:
        return


def request_line(request: Mapping[str, Any]) -> str:
    """One request for people."""
    at = datetime.fromtimestamp(request["at_ms"] / 1000, UTC).strftime("%H:%M:%S.%f")[:-3]
    where = "/".join(part for part in (request["bucket"], request["key"]) if part) or "-"
    code = f" {request['error_code']}" if request["error_code"] else ""
    return plain(
        f"{at}Z {request['request_id']} {request['remote'] or '-'} {request['operation'] or '-'} {where}"
        f" {request['status']}{code} {request['total_ms']:.1f} ms"
        f" in {size_text(request['bytes_in'])} out {size_text(request['bytes_out'])}"
    )


def drives_since(
    before: Iterable[Mapping[str, Any]], now: Iterable[Mapping[str, Any]]
) -> list[dict[str, Any]]:
    """What was done on each drive between two looks: operations, bytes and seconds."""
    known = {drive["drive"]: drive for drive in before}
    grown = []
    for drive in now:
        old = known.get(drive["drive"], {})
        sums = {
            name: sum(drive[name].values()) - sum(old.get(name, {}).values())
            for name in ("operations", "bytes", "seconds")
        }
        grown.append({"drive": drive["drive"], **sums})
    return grown


def show_top(answer: Mapping[str, Any]) -> None:
    """Three tables for people."""
    console = Console(highlight=False)
    if console.is_terminal:
        typer.echo(_CLEAR, nl=False)
    seconds = answer["seconds"]
    for name in ("operation", "bucket"):
        rows = _sums(answer["places"], name)
        table = _table(name, "requests/s", "errors/s", "in/s", "out/s", "mean", "slowest")
        for label, row in rows[:ROWS_MAX]:
            table.add_row(
                escape(plain(label or "-")),
                f"{row['requests'] / seconds:,.1f}",
                f"{row['errors'] / seconds:,.1f}",
                size_text(row["bytes_in"] / seconds),
                size_text(row["bytes_out"] / seconds),
                f"{1000 * row['seconds'] / max(row['requests'], 1):,.1f} ms",
                f"{1000 * row['slowest_seconds']:,.1f} ms",
            )
        console.print(table, "")
    table = _table("drive", "operations/s", "bytes/s", "mean")
    for drive in sorted(answer["drives"], key=lambda one: -one["operations"])[:ROWS_MAX]:
        table.add_row(
            escape(plain(drive["drive"])),
            f"{drive['operations'] / seconds:,.1f}",
            size_text(drive["bytes"] / seconds),
            f"{1000 * drive['seconds'] / max(drive['operations'], 1):,.1f} ms",
        )
    console.print(table)


def _table(name: str, *numbers: str) -> Table:
    """In a narrow terminal a long name takes several lines: cut off, those of many buckets are alike."""
    columns = (Column(number, no_wrap=True) for number in numbers)
    return Table(Column(name, overflow="fold"), *columns, box=None, pad_edge=False)


def _sums(places: Sequence[Mapping[str, Any]], name: str) -> list[tuple[str, dict[str, float]]]:
    """The places with one name added up, the busiest first."""
    sums: dict[str, dict[str, float]] = defaultdict(lambda: defaultdict(float))
    for place in places:
        row = sums[place[name]]
        for field in ("requests", "errors", "bytes_in", "bytes_out", "seconds"):
            row[field] += place[field]
        row["slowest_seconds"] = max(row["slowest_seconds"], place["slowest_seconds"])
    return sorted(sums.items(), key=lambda item: -item[1]["requests"])
