"""Changes of a cluster's drives that operators ask for, with their guards: for commands and for the admin port."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from ops.admin.cluster import (
    DriveView,
    Plan,
    choose,
    demand_empty,
    drives_of,
    plan_of,
    progress_of,
    why_moves_wait,
)
from ops.admin.free_space import describe_shortfalls
from ops.admin.stored_size import estimate_stored_bytes
from ops.store.clients import Clients
from ops.store.drive_reports import SERVED
from ops.store.map_store import MapStore
from placement.cluster_map import ClusterMap, DriveState
from placement.ids import DriveId
from placement.map_changes import MapChangeError, add_drives, drain, remove, replace, reweight
from placement.membership.records import DriveRecord

Records = Mapping[DriveId, DriveRecord]
Edit = Callable[[ClusterMap, Sequence[DriveView], Records], ClusterMap]
"""The next map, of the present one, the drives that are seen, and those that are registered. Raises
MapRefused."""


def added(wanted: Sequence[str]) -> Edit:
    """With these registered drives; without names, with all that are not in the map."""

    def edit(now: ClusterMap, seen: Sequence[DriveView], records: Records) -> ClusterMap:
        if wanted:
            return add_drives(now, _records_of(seen, records, wanted))
        new = [records[drive.drive] for drive in seen if drive.state == "new"]
        if not new:
            raise MapChangeError("no drive is registered that is not in the map already")
        return add_drives(now, new)

    return edit


def drained(wanted: Sequence[str]) -> Edit:
    """These drives take no writes, and their shards move away."""
    return lambda now, seen, _: drain(now, [drive.drive for drive in choose(seen, wanted)])


def removed(wanted: Sequence[str]) -> Edit:
    """Without drives that are empty."""

    def edit(now: ClusterMap, seen: Sequence[DriveView], _: Records) -> ClusterMap:
        chosen = choose(seen, wanted)
        for drive in chosen:
            demand_empty(drive)
        return remove(now, [drive.drive for drive in chosen])

    return edit


def replaced(old: str, new: str) -> Edit:
    """A registered drive takes the place of another."""

    def edit(now: ClusterMap, seen: Sequence[DriveView], records: Records) -> ClusterMap:
        (gone,) = choose(seen, [old])
        (record,) = _records_of(seen, records, [new])
        return replace(now, gone.drive, record)

    return edit


def reweighted(now: ClusterMap, seen: Sequence[DriveView], _: Records) -> ClusterMap:
    """Weight all drives by their present size."""
    return reweight(now, {d.drive: d.capacity_bytes for d in seen if d.condition in SERVED})


def require_room(now: ClusterMap, plan: Plan, seen: Sequence[DriveView]) -> None:
    """Raise MapRefused if a change would fill drives.

    A change that brings a drive into use, without retiring a working one, is only warned about: it is the remedy for
    full or dead drives.
    """
    before, after = (
        {drive.drive_id for drive in cluster.drives if drive.state is DriveState.UP}
        for cluster in (now, plan.new)
    )
    working = {drive.drive for drive in seen if drive.condition in SERVED}
    is_remedy = after - before and not (before - after) & working
    if plan.shortfalls and not is_remedy:
        raise MapChangeError(describe_shortfalls(plan.shortfalls))


def _records_of(
    seen: Sequence[DriveView], records: Records, wanted: Sequence[str]
) -> list[DriveRecord]:
    chosen = choose(seen, wanted)
    for drive in chosen:
        if drive.drive not in records:
            raise MapChangeError(
                f"drive {drive.drive.hex()} is not registered: start its node first"
            )
    return [records[drive.drive] for drive in chosen]


async def change(clients: Clients, edit: Edit, *, dry_run: bool) -> Plan:
    """Apply a change to a cluster's map, or only say what it would do. Raises MapRefused."""
    seen = await drives_of(clients)
    assert clients.member is not None
    records = dict(clients.member.view.drives)
    progress = await progress_of(clients)
    return await change_seen(clients, edit, seen, records, progress, dry_run=dry_run)


async def change_seen(
    clients: Clients,
    edit: Edit,
    seen: Sequence[DriveView],
    records: Records,
    progress: Mapping[str, Mapping[str, Any]],
    *,
    dry_run: bool,
) -> Plan:
    """The same where the drives, and what the keeper tells, were read before. Raises MapRefused."""
    now, before = clients.topology.map, clients.topology.placement
    stored = await estimate_stored_bytes(clients, seen, progress)
    try:
        # To place all partitions anew takes a moment, and others are to be answered meanwhile.
        plan = await asyncio.to_thread(
            lambda: plan_of(now, edit(now, seen, records), seen, stored, before)
        )
        require_room(now, plan, seen)
        if not dry_run:
            await MapStore(clients.metastore).change(lambda current: edit(current, seen, records))
    except MapChangeError as refused:
        raise MapChangeError(f"{refused}{why_moves_wait(now, seen, progress)}") from None
    return plan
