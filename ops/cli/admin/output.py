"""Prints the tables, JSON and confirmations of `ostraka admin` commands."""

import json
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

import msgspec
import typer
from rich.console import Console
from rich.table import Table
from rich.text import Text

_WIDTH_MAX: Final = 100_000
"""A console width that exceeds any table, so that no value is truncated."""


def print_table(headings: Iterable[str], rows: Iterable[Iterable[object]]) -> None:
    """Print a table without truncating values. The terminal wraps lines that are too long."""
    table = Table(*headings)
    for row in rows:
        table.add_row(*(Text(escape_unprintable(str(value))) for value in row))
    Console(width=_WIDTH_MAX).print(table)


def print_items(
    items: Sequence[object], columns: Mapping[str, str], *, as_json: bool, single: bool = False
) -> None:
    """Print models or dictionaries as a table, or with all their fields as JSON.

    `columns` maps each heading to a field. With `single`, the JSON is one object instead of a list.
    """
    if as_json:
        print_json(items[0] if single else items)
        return
    rows = msgspec.to_builtins(items)
    print_table(columns, ([row.get(field) or "" for field in columns.values()] for row in rows))


def print_deleted(name: str, *, as_json: bool) -> None:
    typer.echo(json.dumps({"deleted": name}) if as_json else f"deleted {name}")


def escape_unprintable(text: str) -> str:
    """Escape unprintable characters, so that untrusted text cannot control the terminal."""
    return "".join(
        one if one.isprintable() else one.encode("unicode_escape", "surrogatepass").decode()
        for one in text
    )


def print_json(value: object) -> None:
    typer.echo(json.dumps(msgspec.to_builtins(value)))


def time_text(unix_ms: float) -> str:
    """Format a time in ISO 8601, in UTC and to the second."""
    return datetime.fromtimestamp(unix_ms / 1000, UTC).isoformat(timespec="seconds")
