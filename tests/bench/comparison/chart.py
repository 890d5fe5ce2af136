"""Draws the results of the comparison as an SVG image.

make bench ARGS="compare --json results.json"
python -m tests.bench.comparison.chart results.json > ops/docs/pictures/comparison.svg
"""

import json
import math
import re
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from xml.sax.saxutils import escape

from tests.bench.__main__ import Row

COLORS = {"MinIO": "#0072b2", "Garage": "#e69f00"}
TITLES = {3: "Three machines", 1: "One machine"}
TICKS = (0.25, 0.5, 1, 2, 4, 8, 16)
LABELS_WIDTH, PANEL_WIDTH, PANEL_GAP = 235, 310, 30
TOP, ROW_HEIGHT, BAR_HEIGHT = 78, 24, 8


def chart(rows: Sequence[Row]) -> str:
    """Return an image with a panel for each number of machines, and a bar for each ratio of rates."""
    rates = [row for row in rows if "CPU" in row]
    cases = list(dict.fromkeys(str(row["case"]) for row in rates))
    panels = list(dict.fromkeys(row["machines"] for row in rates))
    width = LABELS_WIDTH + len(panels) * (PANEL_WIDTH + PANEL_GAP)
    bottom = TOP + len(cases) * ROW_HEIGHT
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {bottom + 10}" '
        'font-family="sans-serif" font-size="12" fill="#222">',
        '<rect width="100%" height="100%" fill="white"/>',
        _text(10, 20, "Ostraka's rate divided by that of"),
    ]
    for number, (peer, color) in enumerate(COLORS.items()):
        x = 215 + 75 * number
        parts += [_bar(x, x + 10, 12, color), _text(x + 14, 20, peer)]
    parts.append(_text(375, 20, "Ostraka is faster to the right of 1. Lines span the rounds."))
    parts += [
        _text(LABELS_WIDTH - 12, TOP + line * ROW_HEIGHT + 14, case, "end")
        for line, case in enumerate(cases)
    ]
    for number, machines in enumerate(panels):
        left = LABELS_WIDTH + number * (PANEL_WIDTH + PANEL_GAP)
        parts += _axis(left, bottom, TITLES[int(str(machines))])
        for row in rates:
            if row["machines"] == machines:
                parts += _bars(left, TOP + cases.index(str(row["case"])) * ROW_HEIGHT + 2, row)
    return "\n".join([*parts, "</svg>"])


def _axis(left: float, bottom: float, title: str) -> Iterator[str]:
    yield _text(left + PANEL_WIDTH / 2, TOP - 28, title, "middle")
    for tick in TICKS:
        x = _position(left, tick)
        yield _text(x, TOP - 8, f"{tick:g}", "middle")
        yield _line(x, TOP - 4, x, bottom, "#222" if tick == 1 else "#ddd")


def _bars(left: float, top: float, row: Row) -> Iterator[str]:
    for number, (peer, color) in enumerate(COLORS.items()):
        if ratios := re.findall(r"[\d.]+", str(row.get(f"/ {peer}", ""))):
            median, lowest, highest = (_position(left, float(ratio)) for ratio in ratios)
            y = top + number * (BAR_HEIGHT + 1)
            yield _bar(_position(left, 1), median, y, color)
            yield _line(lowest, y + BAR_HEIGHT / 2, highest, y + BAR_HEIGHT / 2, "#222")


def _position(left: float, ratio: float) -> float:
    """Return the x coordinate of a ratio on a logarithmic axis. Ratios beyond it end just outside."""
    share = math.log(max(ratio, 0.01) / TICKS[0]) / math.log(TICKS[-1] / TICKS[0])
    return left + PANEL_WIDTH * min(max(share, -0.03), 1.03)


def _text(x: float, y: float, text: str, anchor: str = "start") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{escape(text)}</text>'


def _line(x1: float, y1: float, x2: float, y2: float, color: str) -> str:
    return f'<path d="M{x1:.0f} {y1:.0f}L{x2:.0f} {y2:.0f}" stroke="{color}"/>'


def _bar(start: float, end: float, top: float, color: str) -> str:
    return f'<path d="M{start:.0f} {top:.0f}H{end:.0f}v{BAR_HEIGHT}H{start:.0f}z" fill="{color}"/>'


if __name__ == "__main__":
    print(chart(json.loads(Path(sys.argv[1]).read_text())["results"]["compare"]))
