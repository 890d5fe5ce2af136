"""Lays out the tables of all commands. No value is ever truncated or broken. No I/O."""

import re
from collections.abc import Iterable, Sequence
from typing import Final

from rich.cells import cell_len

from ops.text.terminal import wrap_words

_COLUMN_GAP: Final = "  "
_NUMERIC_CELL_PATTERN: Final = re.compile(r"-|[0-9][0-9,.]{0,10}( (B|[KMGTP]iB|ms)(/s)?)?")


def format_table(
    headings: Sequence[str],
    rows: Sequence[Sequence[str]],
    width: int | None,
    optional: Sequence[str] = (),
) -> list[str]:
    """Return the lines of a table. Without a `width`, every row is one line with all columns.

    With a `width`, empty columns are left out. To fit it, the `optional` columns are hidden, in that
    order. If that is not enough, the widest of the others move to lines of their own.
    """
    table = [[heading.upper() for heading in headings], *([c or "-" for c in r] for r in rows)]
    widths = [max(map(cell_len, column)) for column in zip(*table, strict=True)]
    stacked: list[int] = []
    hidden: list[int] = []

    def fits(chosen: Iterable[int]) -> bool:
        return (
            width is None
            or sum(widths[c] + len(_COLUMN_GAP) for c in chosen) - len(_COLUMN_GAP) <= width
        )

    columns = [
        column
        for column in range(len(headings))
        if column == 0 or width is None or not rows or any(row[column] for row in rows)
    ]
    visible = [column for column in columns if headings[column] not in optional]
    while not fits(visible) and len(visible) > 1:
        widest = max(visible, key=widths.__getitem__)
        if widest == 0 and widths[0] > len(headings[0]):
            widths[0] = len(headings[0])  # longer names get a line above the rest of their row
        else:
            stacked.append(max(visible[1:], key=widths.__getitem__))
            visible.remove(stacked[-1])
    for column in map(headings.index, reversed(optional)):
        if column in columns:
            (visible if fits([*visible, column]) else hidden).append(column)
    visible.sort()

    is_quantity = [
        all(_NUMERIC_CELL_PATTERN.fullmatch(row[c]) for row in table[1:])
        for c in range(len(widths))
    ]
    lines = []
    for row in table:
        cells = [_pad(row[c], widths[c], to_right=c > 0 and is_quantity[c]) for c in visible]
        if cell_len(cells[0]) > widths[visible[0]]:
            lines.append(cells[0])
            cells[0] = " " * widths[visible[0]]
        lines.append(_COLUMN_GAP.join(cells).rstrip())
        if row is not table[0]:
            lines += [
                wrap_words(f"{headings[c]}: {row[c]}", width, prefix=_COLUMN_GAP, indent=4)
                for c in sorted(stacked)
                if row[c] != "-"
            ]
    if hidden and rows:
        names = ", ".join(headings[column] for column in sorted(hidden))
        note = f"Not shown: {names}. Widen the terminal, or use --json."
        lines.append(wrap_words(note, width))
    return lines


def _pad(cell: str, width: int, *, to_right: bool) -> str:
    padding = " " * (width - cell_len(cell))
    return padding + cell if to_right else cell + padding
