"""The tolerance, space and problems of each drive class."""

from collections.abc import Iterator, Sequence

from ops.health.drives import Drive
from ops.health.inputs import HealthInputs
from ops.health.problems import Code, problem
from ops.health.result import DriveClassHealth, Problem, Tolerance
from ops.health.tolerance import placement_margins
from placement.cluster_map import ClusterMap, DriveState
from placement.drive_classes import DRIVE_CLASSES, SSD
from placement.failure_margins import FailureMargins, find_class_weaknesses, is_as_safe_on_class
from storage_node.interface import DriveCondition


def assess_drive_classes(
    inputs: HealthInputs,
    cluster: ClusterMap,
    drives: Sequence[Drive],
    margins: FailureMargins,
    tolerance: Tolerance,
) -> Iterator[DriveClassHealth]:
    """Yield the state of each class. `margins` and `tolerance` are those of the whole store."""
    offline = {drive.place.drive_id for drive in drives if not drive.is_readable}
    for name in DRIVE_CLASSES:
        if not (own := _drives_in_use(drives, name)):
            continue
        placed = placement_margins(inputs, cluster, offline, name)
        # Directories on one filesystem share its space.
        disks = {
            (d.place.host, d.report.device or d.place.drive_id): d.report
            for d in own
            if not d.is_lost
        }
        yield DriveClassHealth(
            name=name,
            drives=len(own),
            writable_drives=sum(drive.is_writable for drive in own),
            capacity_bytes=sum(report.capacity_bytes for report in disks.values()),
            free_bytes=sum(report.free_bytes for report in disks.values()),
            tolerance=Tolerance(
                drives=_class_margin(placed.drives, margins.drives, tolerance.drives),
                machines=_class_margin(placed.machines, margins.machines, tolerance.machines),
                zones=_class_margin(placed.zones, margins.zones, tolerance.zones),
            ),
        )


def _class_margin(of_class: int, of_store: int, tolerated: int | None) -> int | None:
    """Cap a class's margin if the store tolerates less than its placement explains.

    The cause, such as missing shards, is not known by class, so it may affect any of them.
    """
    if tolerated is None:
        return None
    return min(of_class, tolerated) if tolerated < of_store else of_class


def drive_class_problems(cluster: ClusterMap, drives: Sequence[Drive]) -> Iterator[Problem]:
    """Yield the reasons why objects cannot be stored on their class, or are less safe there."""
    for name in DRIVE_CLASSES:
        own = _drives_in_use(drives, name)
        if unwritable := _unwritable_class_problem(cluster, own, name):
            yield unwritable
        yield from _automatic_class_problems(cluster, own, name)
        for weakness in find_class_weaknesses(cluster, name):
            if not weakness.is_too_small:
                yield problem(Code.DRIVE_CLASS_CONCENTRATED, name=name)
            elif not unwritable:
                left, scheme = weakness.drives, str(weakness.scheme)
                yield problem(Code.DRIVE_CLASS_TOO_SMALL, name=name, left=left, scheme=scheme)


def _unwritable_class_problem(
    cluster: ClusterMap, own: Sequence[Drive], name: str
) -> Problem | None:
    writable = sum(drive.is_writable for drive in own)
    needed = max((scheme.m + 1 for scheme in cluster.named_schemes(name)), default=0)
    if writable >= needed:
        return None
    full = sum(drive.report.condition is DriveCondition.FULL for drive in own)
    code = Code.DRIVE_CLASS_FULL if writable + full >= needed else Code.DRIVE_CLASS_UNWRITABLE
    return problem(code, name=name, writable=writable, needed=needed)


def _automatic_class_problems(
    cluster: ClusterMap, own: Sequence[Drive], name: str
) -> Iterator[Problem]:
    """Yield a problem if writes bypass a class, by the rule of `choose_drive_class`."""
    if not cluster.small_object_bytes:
        return
    writable = sum(drive.is_writable for drive in own)
    wanted = (cluster.scheme, *cluster.named_schemes(""))
    for on_class, on_all in zip(cluster.automatic_schemes(name), wanted, strict=True):
        if writable < on_class.width or not is_as_safe_on_class(cluster, on_class, on_all):
            code = Code.SMALL_OBJECTS_NOT_ON_SSD if name == SSD else Code.LARGE_OBJECTS_NOT_ON_HDD
            yield problem(code, scheme=str(on_all), writable=writable, needed=on_class.width)
            return


def _drives_in_use(drives: Sequence[Drive], name: str) -> list[Drive]:
    return [d for d in drives if d.place.drive_class == name and d.place.state is DriveState.UP]
