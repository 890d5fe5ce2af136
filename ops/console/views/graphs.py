"""Draws values over time, such as the store's traffic, as line charts."""

import math
from collections.abc import Callable, Mapping, Sequence
from itertools import groupby
from typing import Any, Final, NamedTuple

from ops.text.language import number_text, translate
from ops.text.units import size_text

HEIGHT: Final = 200
"""The height of a chart in SVG units. Each value is one unit wide."""


class Unit(NamedTuple):
    """How to show one kind of value. The axis reaches at least `top_min`.

    `base` is the factor between unit prefixes. With `has_gaps`, zero means that nothing was measured.
    """

    to_text: Callable[[float], str]
    top_min: float
    base: int = 1000
    has_gaps: bool = False


class Series(NamedTuple):
    """One line of a chart. `path` is SVG path data, and the other fields are display texts."""

    name: str
    path: str
    now: str
    peak: str
    values: tuple[str, ...]


class Graph(NamedTuple):
    """A chart whose series share an axis. `ticks` are the axis labels, from the top to zero."""

    title: str
    ticks: tuple[str, str, str]
    series: tuple[Series, ...]
    has_gaps: bool


def draw_graph(title: str, unit: Unit, series: Mapping[str, Sequence[float]]) -> Graph:
    """Draw non-empty series of equal length, which are given by name."""
    top = _round_up(max(unit.top_min, *map(max, series.values())), unit.base)
    lines = []
    for name, values in series.items():
        texts = tuple(map(unit.to_text, values))
        path = _line_path(values, top, has_gaps=unit.has_gaps)
        lines.append(Series(name, path, texts[-1], unit.to_text(max(values)), texts))
    ticks = (unit.to_text(top), unit.to_text(top / 2), "0")
    return Graph(title, ticks, tuple(lines), unit.has_gaps)


def _round_up(value: float, base: int) -> float:
    """Return the smallest round number that is at least `value` and whose half is round too."""
    prefix: float = base ** math.floor(math.log(value, base))
    decade: float = prefix * 10 ** math.floor(math.log10(value / prefix))
    top = next((step * decade for step in (1, 2, 4, 6, 8) if step * decade >= value), 10 * decade)
    return top if top < 1000 * prefix else max(prefix * base, value)


def _line_path(values: Sequence[float], top: float, *, has_gaps: bool) -> str:
    parts = []
    for is_gap, run in groupby(enumerate(values), lambda point: has_gaps and not point[1]):
        if not is_gap:
            points = " ".join(f"{x} {HEIGHT - round(value / top * HEIGHT)}" for x, value in run)
            parts.append(f"M{points}h0")  # With h0, a single point is drawn as a dot.
    return "".join(parts)


def _format_rate(number: float) -> str:
    if number >= 10 or number == int(number):
        return f"{number_text(number, ',.0f')}/s"
    if number >= 0.05:
        return f"{number_text(number, '.1f')}/s"
    return f"{number_text(number * 60, '.2g')}/min"


def _format_throughput(size_bytes: float) -> str:
    return f"{size_text(size_bytes)}/s"


def _format_latency(seconds: float) -> str:
    if not seconds:
        return "–"
    if seconds >= 0.9995:
        return f"{number_text(seconds, '.3g')} s"
    return f"{number_text(seconds * 1000, '.3g')} ms"


COUNT_UNIT: Final = Unit(lambda count: number_text(count, ",.0f"), top_min=2)
RATE_UNIT: Final = Unit(_format_rate, top_min=2)
THROUGHPUT_UNIT: Final = Unit(_format_throughput, top_min=2048, base=1024)
LATENCY_UNIT: Final = Unit(_format_latency, top_min=0.01, has_gaps=True)


def traffic_graphs(history: Mapping[str, Any]) -> list[Graph]:
    """Draw requests, throughput and latency from the admin API's history, if it has rates."""
    rates = history.get("rates")
    if not rates:
        return []

    def draw(title: str, unit: Unit, **fields: str) -> Graph:
        series = {translate(f"graphs.{name}"): rates[field] for name, field in fields.items()}
        return draw_graph(translate(f"graphs.{title}"), unit, series)

    return [
        draw("requests", RATE_UNIT, all_requests="requests", failures="failures"),
        draw("throughput", THROUGHPUT_UNIT, sent="sent_bytes", received="received_bytes"),
        draw("latency", LATENCY_UNIT, p50="half_seconds", p99="most_seconds"),
    ]
