"""Draws the drives as a ring chart, in which each arc's length is a drive's share of all shards."""

from collections.abc import Mapping, Sequence
from math import cos, pi, sin
from typing import Final, NamedTuple

from ops.console.views.drives import COLOR_COUNT, MachineView
from ops.text.language import number_text, translate

RADIUS: Final = 90
INNER_RADIUS: Final = 74
"""The radius at which the lines to an example object's shards end."""
LABEL_RADIUS: Final = 116
LABEL_LENGTH_MAX: Final = 11
_LABEL_DISTANCE_MIN: Final = 1 / 13
"""The distance that keeps two labels from overlapping, as a fraction of the full circle."""
_MACHINE_GAP: Final = 0.006
_DRIVE_GAP: Final = 0.002
"""The gap between two drives' arcs, as a fraction of the full circle."""


class DriveArc(NamedTuple):
    """One drive's segment of the ring chart, as SVG path data with a tooltip."""

    path: str
    color: int
    title: str
    is_unavailable: bool = False


class RingLabel(NamedTuple):
    """The name and share of a machine or drive. `anchor` is the SVG text-anchor at `x` and `y`."""

    name: str
    share: str
    x: int
    y: int
    anchor: str


class RingChart(NamedTuple):
    """A ring chart. `files` has an SVG path per example object, from the center to its drives."""

    arcs: tuple[DriveArc, ...]
    files: tuple[str, ...]
    labels: tuple[RingLabel, ...]


def draw_ring(machines: Sequence[MachineView], files: Sequence[Sequence[str]]) -> RingChart:
    """Build the ring chart. `files` lists the drive IDs of each example object's shards.

    In a cluster, colors and labels stand for machines. On a single machine, they stand for drives.
    """
    arcs: list[DriveArc] = []
    midpoints: dict[str, float] = {}
    start = 0.0
    for machine in machines:
        for number, drive in enumerate(machine.drives):
            if not drive.share:
                continue
            last = drive is machine.drives[-1]
            gap = _MACHINE_GAP if last else _DRIVE_GAP
            end = start + drive.share
            title = f"{machine.name} {drive.path}: {_percent(drive.share)}".strip()
            if drive.is_unavailable:
                title += f", {translate(f'drive_states.{drive.state}')}"
            path = _arc_path(start, max(end - gap, start + drive.share / 2))
            color = machine.color if machine.name else number % COLOR_COUNT
            arcs.append(DriveArc(path, color, title, drive.is_unavailable))
            midpoints[drive.id] = start + drive.share / 2
            start = end
    lines = tuple(_svg_lines_to_drives(midpoints, file) for file in files)
    return RingChart(tuple(arcs), lines, _place_labels(machines))


def _place_labels(machines: Sequence[MachineView]) -> tuple[RingLabel, ...]:
    """Place a label beside each machine or drive, leaving out labels that would overlap."""
    shares: list[tuple[str, float]] = []
    for machine in machines:
        if machine.name:
            shares.append((machine.name, machine.share))
        else:
            shares += [(drive.path.rpartition("/")[2], drive.share) for drive in machine.drives]
    labels: list[RingLabel] = []
    start, previous = 0.0, -1.0
    for name, share in shares:
        middle = start + share / 2
        start += share
        if not share or middle - previous < _LABEL_DISTANCE_MIN:
            continue
        previous = middle
        x, y = map(round, _point_on_circle(middle, LABEL_RADIUS))
        labels.append(RingLabel(_shorten(name), _percent(share), x, y, "end" if x < 0 else "start"))
    return tuple(labels)


def _shorten(name: str) -> str:
    """Cut out the middle of a long name, since similar names tend to differ at the end."""
    half = LABEL_LENGTH_MAX // 2
    return name if len(name) <= LABEL_LENGTH_MAX else f"{name[:half]}…{name[-half:]}"


def _percent(share: float) -> str:
    return translate("percent", number=number_text(share * 100, ".1f"))


def _arc_path(begin: float, end: float) -> str:
    """Return an arc's SVG path. A full circle is shortened, because SVG would not draw it."""
    end = min(end, begin + 0.999)
    is_large = int(end - begin > 0.5)
    return f"M{_svg_point_on_circle(begin, RADIUS)}A{RADIUS} {RADIUS} 0 {is_large} 1 {_svg_point_on_circle(end, RADIUS)}"


def _svg_lines_to_drives(midpoints: Mapping[str, float], drives: Sequence[str]) -> str:
    return "".join(
        f"M0 0L{_svg_point_on_circle(midpoints[drive], INNER_RADIUS)}"
        for drive in drives
        if drive in midpoints
    )


def _svg_point_on_circle(fraction: float, radius: int) -> str:
    x, y = _point_on_circle(fraction, radius)
    return f"{x:.1f} {y:.1f}"


def _point_on_circle(fraction: float, radius: int) -> tuple[float, float]:
    """Return the SVG coordinates at a fraction of the circle, measured clockwise from the top."""
    angle = 2 * pi * fraction - pi / 2
    return radius * cos(angle), radius * sin(angle)
