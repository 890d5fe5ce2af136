"""Rules about drives and nodes: which are offline, full or leaving, and what to do about them."""

import shlex
from collections.abc import Iterator, Sequence
from itertools import groupby

from ops.health.drives import Drive
from ops.health.inputs import NOT_ON_NODE_REASON, HealthInputs, LocalMetadata
from ops.health.problems import Code, problem
from ops.health.result import Problem
from placement.cluster_map import ClusterMap, DriveState
from placement.map_changes import why_cannot_mark_out
from storage_node.interface import DriveCondition


def drive_problems(
    inputs: HealthInputs, cluster: ClusterMap, drives: Sequence[Drive], *, is_readable: bool
) -> Iterator[Problem]:
    """Yield drive and node problems. `is_readable` is true if all objects can be read."""
    lost = [drive for drive in drives if drive.is_lost and not drive.is_declared_lost]
    for drive in lost:
        if not drive.is_on_offline_node:
            yield _lost_drive_problem(inputs, drive, may_replace=is_readable)
    silent = [drive for drive in lost if drive.is_on_offline_node]
    yield from _offline_node_problems(inputs, silent)
    if silent and is_readable:
        yield from _node_replacement_advice(inputs, cluster, lost, silent)
    elif lost and is_readable:
        yield _drive_out_advice(inputs, cluster, lost)
    yield from _slowness_problems(inputs, drives)
    yield from _space_problems(inputs, cluster, drives)
    if recovering := [d for d in drives if d.report.condition is DriveCondition.RECOVERING]:
        yield problem(Code.DRIVES_RECOVERING, drives=recovering)
    yield from _drive_removal_problems(inputs, cluster, drives, is_readable=is_readable)


def admin_command(inputs: HealthInputs, *words: str) -> tuple[str, ...]:
    """Return the argv of an `ostraka admin` command to recommend.

    Under `serve` the command names the store's directory, because a machine may run several stores.
    """
    metadata = inputs.metadata
    directory = metadata.directory if isinstance(metadata, LocalMetadata) else ""
    return ("ostraka", "admin", *words, *(("--dir", directory) if directory else ()))


def _lost_drive_problem(inputs: HealthInputs, drive: Drive, *, may_replace: bool) -> Problem:
    """Return the problem for a drive that its own node cannot use.

    No replacement is recommended while objects are unreadable, because that would lose them for
    good.
    """
    if drive.report.reason == NOT_ON_NODE_REASON:
        return problem(Code.DRIVE_NOT_FOUND, drives=[drive], node=drive.place.node)
    is_local = isinstance(inputs.metadata, LocalMetadata)
    path = drive.report.path.removeprefix("" if is_local else f"{drive.place.node}:")
    machine = "" if is_local else drive.place.host
    if may_replace and path in inputs.self_created_paths:
        command: tuple[str, ...] = ("mkdir", path)
        if drive.report.condition is DriveCondition.FAILED:  # something is at that path
            aside = shlex.join(("mv", path, f"{path}.old"))
            command = ("sh", "-c", f"{aside}; {shlex.join(command)}")
        return problem(Code.DRIVE_DIRECTORY_LOST, drives=[drive], command=command)
    empty = inputs.empty_directories.get(drive.place.drive_id)
    if empty is None or not may_replace:
        return problem(Code.DRIVE_OFFLINE, drives=[drive], machine=machine, path=path)
    if not empty.is_mount and not empty.is_on_same_filesystem:
        return problem(Code.DRIVE_UNMOUNTED, drives=[drive], machine=machine, path=path)
    options = () if empty.is_mount else ("--no-mount",)
    command = admin_command(inputs, "drive", "adopt", path, *options)
    return problem(Code.DRIVE_EMPTY, drives=[drive], machine=machine, command=command)


def _slowness_problems(inputs: HealthInputs, drives: Sequence[Drive]) -> Iterator[Problem]:
    online = [drive for drive in drives if not drive.is_lost and not drive.is_declared_lost]
    for node in inputs.slow_hardware.nodes:
        if own := [drive for drive in online if drive.place.node == node]:
            yield problem(Code.NODE_SLOW, drives=own, node=node, host=own[0].place.host)
    for drive in online:
        if drive.place.drive_id in inputs.slow_hardware.drives:
            yield problem(Code.DRIVE_SLOW, drives=[drive])


def _offline_node_problems(inputs: HealthInputs, silent: Sequence[Drive]) -> Iterator[Problem]:
    by_node = sorted(silent, key=lambda drive: drive.place.node)
    for node, group in groupby(by_node, lambda drive: drive.place.node):
        drives = list(group)
        code = Code.NODE_UNREACHABLE if node in inputs.node_runs.by_node else Code.NODE_OFFLINE
        yield problem(code, drives=drives, node=node, host=drives[0].place.host)


def _node_replacement_advice(
    inputs: HealthInputs, cluster: ClusterMap, lost: Sequence[Drive], silent: Sequence[Drive]
) -> Iterator[Problem]:
    """Yield advice on replacing offline nodes: add a machine, or run `drive out`.

    `drive out` is recommended only if the nodes are no longer registered and the other drives can
    hold their shards.
    """
    if any(drive.place.node in inputs.node_runs.by_node for drive in silent):
        return
    lost_ids = {drive.place.drive_id for drive in lost}
    left = _count_remaining_drives(cluster, lost)
    if left < cluster.scheme.width:
        yield problem(Code.MACHINE_NEEDED, left=left, scheme=str(cluster.scheme))
    elif why_cannot_mark_out(cluster, lost_ids) is None:
        command = admin_command(inputs, "drive", "out", *_short_ids(silent))
        yield problem(Code.DRIVES_REPLACEABLE, drives=silent, command=command)


def _drive_out_advice(inputs: HealthInputs, cluster: ClusterMap, lost: Sequence[Drive]) -> Problem:
    """Return the alternative to replacing lost drives: `drive out`, if enough drives remain."""
    left = _count_remaining_drives(cluster, lost)
    if left < cluster.scheme.width:
        scheme = cluster.scheme
        return problem(Code.DRIVE_NEEDED, left=left, needed=scheme.width, scheme=str(scheme))
    command = admin_command(inputs, "drive", "out", *_short_ids(lost))
    return problem(Code.DRIVES_OPTIONAL, drives=lost, command=command)


def _count_remaining_drives(cluster: ClusterMap, lost: Sequence[Drive]) -> int:
    lost_ids = {drive.place.drive_id for drive in lost}
    return sum(d.state is DriveState.UP and d.drive_id not in lost_ids for d in cluster.drives)


def _space_problems(
    inputs: HealthInputs, cluster: ClusterMap, drives: Sequence[Drive]
) -> Iterator[Problem]:
    in_use = [drive for drive in drives if drive.place.state is DriveState.UP]
    full = [drive for drive in in_use if drive.report.condition is DriveCondition.FULL]
    writable, needed = sum(drive.is_writable for drive in drives), cluster.scheme.m + 1
    can_add = inputs.unused_drives and not cluster.open_epochs
    command = admin_command(inputs, "drive", "add", "--all") if can_add else ()
    if writable + len(full) < needed:
        yield problem(Code.TOO_FEW_WRITABLE_DRIVES, count=writable, needed=needed)
    if full:
        code = Code.OUT_OF_SPACE if writable < needed <= writable + len(full) else Code.DRIVES_FULL
        yield problem(code, drives=full, command=command, total=len(in_use))


def _drive_removal_problems(
    inputs: HealthInputs, cluster: ClusterMap, drives: Sequence[Drive], *, is_readable: bool
) -> Iterator[Problem]:
    draining = [drive for drive in drives if drive.place.state is DriveState.DRAINING]
    is_copied = (
        not isinstance(inputs.metadata, LocalMetadata) or inputs.metadata.is_copied_to_drives
    )
    emptied = [d for d in draining if d.is_readable and not d.report.shards and is_copied]
    if cluster.open_epochs:
        emptied = []
    if unfinished := [drive for drive in draining if drive not in emptied]:
        shards = sum(drive.summary.shards for drive in unfinished)
        yield problem(Code.DRIVES_DRAINING, drives=unfinished, shards=shards)
        widest, left = cluster.widest_stored_scheme, _count_remaining_drives(cluster, ())
        if shards and left < widest.width:
            ids = [drive.summary.id for drive in unfinished]
            # `serve` takes one drive at a time.
            named = ids[:1] if isinstance(inputs.metadata, LocalMetadata) else ids
            yield problem(
                Code.DRAIN_BLOCKED,
                drives=unfinished,
                command=admin_command(inputs, "drive", "add", *named),
                left=left,
                needed=widest.width,
                scheme=str(widest),
            )
    elif cluster.open_epochs:
        yield problem(Code.SHARDS_MOVING)
    rebuilt = [
        d for d in drives if d.is_declared_lost and d.is_lost and not inputs.keeper.repairs_pending
    ]
    if (removable := [*emptied, *rebuilt]) and is_readable and not cluster.open_epochs:
        command = admin_command(inputs, "drive", "remove", *_short_ids(removable))
        yield problem(Code.DRIVES_REMOVABLE, drives=removable, command=command)


def _short_ids(drives: Sequence[Drive]) -> list[str]:
    return [drive.summary.id[:12] for drive in drives]
