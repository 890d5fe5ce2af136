"""Draws the drives as a ring chart, in which each arc's length is a drive's share of all shards."""

from collections.abc import Mapping, Sequence
from math import cos, pi, sin
from typing import Final, NamedTuple

from ops.console.views.drives import MachineView
from ops.text.language import number_text, translate

RADIUS: Final = 90
INNER_RADIUS: Final = 74
"""The radius at which the lines to an example object's shards end."""
_MACHINE_GAP: Final = 0.006
_DRIVE_GAP: Final = 0.002
"""The gap between two drives' arcs, as a fraction of the full circle."""


class DriveArc(NamedTuple):
    """One drive's segment of the ring chart, as SVG path data with a tooltip."""

    path: str
    color: int
    title: str
    is_unavailable: bool = False


class RingChart(NamedTuple):
    """A ring chart. `files` has an SVG path per example object, from the center to its drives."""

    arcs: tuple[DriveArc, ...]
    files: tuple[str, ...]


def draw_ring(machines: Sequence[MachineView], files: Sequence[Sequence[str]]) -> RingChart:
    """Build the ring chart. `files` lists the drive IDs of each example object's shards."""
    arcs: list[DriveArc] = []
    midpoints: dict[str, float] = {}
    start = 0.0
    for machine in machines:
        for drive in machine.drives:
            if not drive.share:
                continue
            last = drive is machine.drives[-1]
            gap = _MACHINE_GAP if last else _DRIVE_GAP
            end = start + drive.share
            share = translate("percent", number=number_text(drive.share * 100, ".1f"))
            title = f"{machine.name} {drive.path}: {share}".strip()
            if drive.is_unavailable:
                title += f", {translate(f'drive_states.{drive.state}')}"
            path = _arc_path(start, max(end - gap, start + drive.share / 2))
            arcs.append(DriveArc(path, machine.color, title, drive.is_unavailable))
            midpoints[drive.id] = start + drive.share / 2
            start = end
    return RingChart(tuple(arcs), tuple(_shard_lines(midpoints, file) for file in files))


def _arc_path(begin: float, end: float) -> str:
    """Return an arc's SVG path. A full circle is shortened, because SVG would not draw it."""
    end = min(end, begin + 0.999)
    is_large = int(end - begin > 0.5)
    return f"M{_svg_point_on_circle(begin, RADIUS)}A{RADIUS} {RADIUS} 0 {is_large} 1 {_svg_point_on_circle(end, RADIUS)}"


def _shard_lines(midpoints: Mapping[str, float], drives: Sequence[str]) -> str:
    return "".join(
        f"M0 0L{_svg_point_on_circle(midpoints[drive], INNER_RADIUS)}"
        for drive in drives
        if drive in midpoints
    )


def _svg_point_on_circle(fraction: float, radius: int) -> str:
    """Return the SVG coordinates at a fraction of the circle, measured clockwise from the top."""
    angle = 2 * pi * fraction - pi / 2
    return f"{radius * cos(angle):.1f} {radius * sin(angle):.1f}"
