"""Draws the store's traffic history as SVG paths."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from ops.text.language import number_text, say
from ops.text.units import size_text

HEIGHT: Final = 100
Text = Callable[[float], str]


class Graph(NamedTuple):
    """An area chart. `path` is SVG path data, with one unit of width for each value.

    `values`, `now` and `most` are formatted for display.
    """

    title: str
    now: str
    most: str
    path: str
    values: tuple[str, ...]


def graph_of(title: str, values: Sequence[float], text: Text) -> Graph:
    """Draw a non-empty series as an area chart, scaled so that its peak fills the height."""
    most = max(values)
    heights = [HEIGHT - round(value / most * HEIGHT) if most else HEIGHT for value in values]
    line = " ".join(f"{place} {height}" for place, height in enumerate(heights))
    texts = tuple(map(text, values))
    # Extend both ends beyond the viewport to hide the outline there.
    path = f"M-1 {HEIGHT}V{heights[0]}L{line}H{len(values)}V{HEIGHT}Z"
    return Graph(title, texts[-1], text(most), path, texts)


def graphs_of(history: Mapping[str, Any]) -> list[Graph]:
    """Build the overview's charts from the admin API's history, or none if it has no rates."""
    rates = history.get("rates")
    if not rates:
        return []
    return [
        graph_of(say("graphs.requests"), rates["requests"], _per_second),
        graph_of(say("graphs.failures"), rates["failures"], _per_second),
        graph_of(say("graphs.received"), rates["received_bytes"], _bytes_per_second),
        graph_of(say("graphs.sent"), rates["sent_bytes"], _bytes_per_second),
        graph_of(say("graphs.p50"), rates["half_seconds"], _time),
        graph_of(say("graphs.p99"), rates["most_seconds"], _time),
    ]


def _per_second(number: float) -> str:
    if number >= 10 or not number:
        return f"{number_text(number, ',.0f')}/s"
    if number >= 0.05:
        return f"{number_text(number, '.1f')}/s"
    return f"{number_text(number * 60, '.2g')}/min"


def _bytes_per_second(size_bytes: float) -> str:
    return f"{size_text(size_bytes)}/s"


def _time(seconds: float) -> str:
    if not seconds:
        return "–"
    if seconds >= 1:
        return f"{number_text(seconds, '.3g')} s"
    return f"{number_text(seconds * 1000, '.3g')} ms"
