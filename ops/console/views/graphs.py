"""Draws the store's traffic history as SVG paths."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from ops.text.language import number_text, translate
from ops.text.units import size_text

HEIGHT: Final = 100
Formatter = Callable[[float], str]


class Graph(NamedTuple):
    """An area chart. `path` is SVG path data, with one unit of width for each value.

    `values`, `now` and `peak` are formatted for display.
    """

    title: str
    now: str
    peak: str
    path: str
    values: tuple[str, ...]


def draw_graph(title: str, values: Sequence[float], formatter: Formatter) -> Graph:
    """Draw a non-empty series as an area chart, scaled so that its peak fills the height."""
    peak = max(values)
    heights = [HEIGHT - round(value / peak * HEIGHT) if peak else HEIGHT for value in values]
    line = " ".join(f"{x} {height}" for x, height in enumerate(heights))
    texts = tuple(map(formatter, values))
    # Extend both ends beyond the viewport to hide the outline there.
    path = f"M-1 {HEIGHT}V{heights[0]}L{line}H{len(values)}V{HEIGHT}Z"
    return Graph(title, texts[-1], formatter(peak), path, texts)


def traffic_graphs(history: Mapping[str, Any]) -> list[Graph]:
    """Build the overview's charts from the admin API's history, or none if it has no rates."""
    rates = history.get("rates")
    if not rates:
        return []
    return [
        draw_graph(translate("graphs.requests"), rates["requests"], _format_rate),
        draw_graph(translate("graphs.failures"), rates["failures"], _format_rate),
        draw_graph(translate("graphs.received"), rates["received_bytes"], _format_throughput),
        draw_graph(translate("graphs.sent"), rates["sent_bytes"], _format_throughput),
        draw_graph(translate("graphs.p50"), rates["half_seconds"], _format_latency),
        draw_graph(translate("graphs.p99"), rates["most_seconds"], _format_latency),
    ]


def _format_rate(number: float) -> str:
    if number >= 10 or not number:
        return f"{number_text(number, ',.0f')}/s"
    if number >= 0.05:
        return f"{number_text(number, '.1f')}/s"
    return f"{number_text(number * 60, '.2g')}/min"


def _format_throughput(size_bytes: float) -> str:
    return f"{size_text(size_bytes)}/s"


def _format_latency(seconds: float) -> str:
    if not seconds:
        return "–"
    if seconds >= 1:
        return f"{number_text(seconds, '.3g')} s"
    return f"{number_text(seconds * 1000, '.3g')} ms"
