"""Lists and changes drives.

The admin API calls this service, and so does a command that connects to a cluster's etcd directly.
"""

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from ops.admin.drives import edits
from ops.admin.drives.adoption import DriveReplacementError
from ops.admin.drives.models import ChangeResult, DriveChange, DriveList, SchemeWidths
from ops.admin.drives.out import find_lost_drives, map_with_drives_out, plan_declaring_drives_lost
from ops.admin.drives.plans import MapChangePlan, StoredBytes, plan_change, redundancy_warnings
from ops.admin.drives.shares import (
    example_placements,
    map_with_extra_machine,
    preferred_drives,
    shard_fraction_by_drive,
    unreadable_object_fraction,
)
from ops.admin.drives.stored_size import estimate_stored_bytes
from ops.admin.drives.views import DriveView, cluster_drives, find_drives
from ops.admin.errors import AdminError, Notice, notice
from ops.admin.feature_support import enable_stored_format, require_format_support
from ops.health.assess import assess_health
from ops.health.inputs import HealthInputs, LocalMetadata, ObservedEtcdState
from ops.health.keeper_findings import keeper_findings_of
from ops.keeper.buckets.schemes import read_bucket_schemes
from ops.keeper.job_status import JobStatuses, read_job_statuses
from ops.store.clients import Clients
from ops.store.drive_reports import USABLE_CONDITIONS
from ops.store.map_store import MapStore
from ops.text.units import size_text
from placement.class_changes import with_bucket_schemes, with_drive_classes
from placement.cluster_map import EXTENDED_OBJECTS_FORMAT, ClusterMap, DriveState
from placement.drive_classes import DRIVE_CLASSES
from placement.errors import MetastoreUnavailable, PeerUnavailable
from placement.hashing import Placement
from placement.ids import DriveId
from placement.map_changes import MapChangeError, mark_out
from placement.membership.drive_paths import release_drive_paths
from storage_node.interface import DriveCondition, DriveReport
from storage_node.rpc.client import NodeClient

# The approximate pace at which the keeper moves or rebuilds shards while clients are served.
ESTIMATED_SHARDS_PER_SECOND: Final = 100
ESTIMATED_BYTES_PER_SECOND: Final = 50 * 10**6


class _CachedMapLayout(NamedTuple):
    """A cluster map's cached shard distribution and warnings, which are slow to compute."""

    map: ClusterMap
    shares: dict[DriveId, float]
    examples: list[list[str]]
    warnings: list[Notice]


class DriveService:
    """Lists and changes the drives of a cluster. `ServeDriveService` adapts it to `serve`.

    A change raises MapChangeError, DriveReplacementError or StoreDirectoryError if it is not allowed,
    OperationFailed if it cannot be made at the moment, and AdminError if the request is malformed.
    """

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._layout: _CachedMapLayout | None = None

    async def list_drives(self) -> DriveList:
        topology = self._clients.topology
        if self._layout is None or self._layout.map is not topology.map:
            self._layout = await asyncio.to_thread(
                _compute_layout, topology.map, topology.placement
            )
        current, shares, examples, warnings = self._layout
        return DriveList(
            drives=[
                drive.to_info(shares.get(drive.drive, 0.0))
                for drive in await self._read_drive_views()
            ],
            examples=examples,
            warnings=[warning.message for warning in warnings],
            notices=warnings,
            scheme=SchemeWidths(current.scheme.k, current.scheme.m),
            epoch=current.epoch,
            is_cluster=self._clients.member is not None,
            is_moving=bool(current.open_epochs),
        )

    async def apply(self, request: DriveChange, *, dry_run: bool) -> ChangeResult:
        """Make a drive change, or with `dry_run` only report what it would do."""
        kind = request.change
        if kind in ("grow", "lose") and not dry_run:
            message = f"The change {kind} can only be planned."
            raise AdminError(400, "InvalidArgument", message, "plan_only", change=kind)
        if not request.drives and kind not in ("add", "reweight", "grow"):
            raise AdminError(400, "InvalidArgument", "Name at least one drive.", "drives_required")
        if kind == "set-class" and request.drive_class not in DRIVE_CLASSES:
            message = "The drive class must be ssd or hdd."
            raise AdminError(400, "InvalidArgument", message, "invalid_drive_class")
        drives = await self._read_drive_views()
        if kind in ("grow", "lose"):
            return await self._simulate(request, drives)
        plan = await self._apply_drive_change(request, drives, dry_run=dry_run)
        result = await self._build_change_result(plan, drives, done=not dry_run)
        if kind == "remove":
            result = replace(result, result=_removal_notice(done=not dry_run))
        elif kind == "out":
            out = {entry.drive_id for entry in plan.new.drives if entry.state is DriveState.OUT}
            result = replace(result, out=[drive.name for drive in drives if drive.drive in out])
        if not dry_run:
            # Let the next request see the new map. The change stands even if this fails.
            with contextlib.suppress(MetastoreUnavailable):
                await self._clients.topology.refresh()
        return result

    async def edit_map(self, edit: edits.Edit, *, dry_run: bool) -> ChangeResult:
        """Apply an edit to the cluster map, after checking that the moved shards will fit."""
        drives = await self._read_drive_views()
        plan = await self._apply_map_edit(edit, drives, dry_run=dry_run)
        return await self._build_change_result(plan, drives, done=not dry_run)

    async def change_use_of_classes(self, edit: Callable[[ClusterMap], ClusterMap]) -> ClusterMap:
        """Apply an edit that names a drive class and moves no shards, and return the new map.

        The first such edit gives the drives their detected classes, and shuts out earlier releases.
        """
        detected = edits.detected_classes(await self._read_drive_views())

        def edit_with_classes(current: ClusterMap) -> ClusterMap:
            return edit(with_drive_classes(current, detected))

        await self._clients.topology.refresh()
        # Nodes of earlier releases report no classes, so the edit would take their drives for offline.
        await require_format_support(self._clients, EXTENDED_OBJECTS_FORMAT, "drive classes")
        # The edit itself raises the stored format, so a rejected edit leaves the format as it is.
        return await MapStore(self._clients.metastore).change(edit_with_classes)

    async def _apply_drive_change(
        self, request: DriveChange, drives: Sequence[DriveView], *, dry_run: bool
    ) -> MapChangePlan:
        match request.change:
            case "out":
                return await self._declare_out(request.drives, drives, dry_run=dry_run)
            case "adopt":
                (dead,) = find_drives(drives, request.drives[:1])
                if not dry_run:
                    await self._replace_dead_drive(dead, no_mount=request.no_mount)
                return await self._plan_replacement_rebuild(dead, drives)
            case "recreate":
                message = "only a directory that `ostraka serve` created can be recreated"
                raise MapChangeError(message, "drive_not_self_created")
            case "add":
                edit = edits.plan_add(request.drives)
            case "drain":
                edit = edits.plan_drain(request.drives)
            case "remove":
                edit = edits.plan_remove(request.drives)
            case "set-class":
                await require_format_support(
                    self._clients, EXTENDED_OBJECTS_FORMAT, "drive classes"
                )
                edit = edits.plan_class_change(request.drives, request.drive_class)
            case "reweight":
                edit = edits.reweight_by_size
            case _:
                edit = edits.plan_replace(request.drives[0], request.new)
        return await self._apply_map_edit(edit, drives, dry_run=dry_run)

    async def _apply_map_edit(
        self, edit: edits.Edit, drives: Sequence[DriveView], *, dry_run: bool
    ) -> MapChangePlan:
        clients = self._clients
        records = {} if clients.member is None else dict(clients.member.view.drives)
        current = clients.topology.map
        # The map's list of schemes may still include those of deleted buckets.
        uses_classes = current.uses_drive_classes
        schemes = await read_bucket_schemes(clients.metastore) if uses_classes else None

        def change(before: ClusterMap) -> ClusterMap:
            checked = before if schemes is None else with_bucket_schemes(before, schemes)
            return edit(checked, drives, records)

        try:
            plan = await self._plan_map_edit(change, drives)
            edits.require_space_for_moves(current, plan, drives)
            if not dry_run:
                if plan.new.uses_drive_classes:
                    await enable_stored_format(clients, EXTENDED_OBJECTS_FORMAT, "drive classes")
                await MapStore(clients.metastore).change(change)
        except MapChangeError as error:
            moves = (await self._read_job_statuses()).moves
            if current.open_epochs and moves and moves.waits_for:
                raise edits.error_with_blocking_drives(error, drives, moves.waits_for) from None
            raise
        return plan

    async def _plan_map_edit(
        self, edit: Callable[[ClusterMap], ClusterMap], drives: Sequence[DriveView]
    ) -> MapChangePlan:
        current, placement = self._clients.topology.map, self._clients.topology.placement
        stored = await self._stored_bytes(drives)
        # Placing all partitions takes long enough to delay other requests.
        return await asyncio.to_thread(
            lambda: plan_change(current, edit(current), drives, stored, placement)
        )

    async def _declare_out(
        self, names: Sequence[str], drives: Sequence[DriveView], *, dry_run: bool
    ) -> MapChangePlan:
        """Declare the named drives permanently lost."""
        lost = [drive.drive for drive in find_lost_drives(drives, names)]
        stored = await self._stored_bytes(drives)
        plan = plan_declaring_drives_lost(self._clients.topology.map, drives, names, stored)
        if not dry_run:
            await self.retire_lost_drives(lost)
        return plan

    async def retire_lost_drives(self, lost: Sequence[DriveId]) -> None:
        """Mark drives as out, and release their paths for new drives. Raises MapChangeError."""
        maps = MapStore(self._clients.metastore)
        current, _ = await maps.current()
        if current is not None and map_with_drives_out(current, lost) != current:
            await maps.change(lambda newest: map_with_drives_out(newest, lost))
        await release_drive_paths(self._clients.membership, lost)

    async def _simulate(self, request: DriveChange, drives: Sequence[DriveView]) -> ChangeResult:
        """Report the effect of one more machine (`grow`) or of losing drives (`lose`)."""
        current, placement = self._clients.topology.map, self._clients.topology.placement
        if request.change == "grow":
            plan = await self._plan_map_edit(self._simulate_grown_map, drives)
            result = await self._build_change_result(plan, drives, done=False)
        else:
            lost = frozenset(drive.drive for drive in find_drives(drives, request.drives))
            plan = await self._plan_map_edit(lambda before: mark_out(before, lost), drives)
            share = unreadable_object_fraction(preferred_drives(placement), lost, current.scheme.m)
            result = replace(
                await self._build_change_result(plan, drives, done=False), unreadable_share=share
            )
        known = {drive.drive_id for drive in current.drives}
        to_new = sum(share for drive, share in plan.received.items() if drive not in known)
        return replace(result, to_new_share=to_new)

    async def _plan_replacement_rebuild(
        self, dead: DriveView, drives: Sequence[DriveView]
    ) -> MapChangePlan:
        """Return the plan for rebuilding a dead drive's shards on its successor."""
        current, placement = self._clients.topology.map, self._clients.topology.placement
        share = shard_fraction_by_drive(preferred_drives(placement)).get(dead.drive, 0.0)
        stored = await self._stored_bytes(drives)
        used = sum(d.capacity_bytes - d.free_bytes for d in drives if d.slot is not None)
        moved = 0
        for name, size_bytes in ({"": used} if stored is None else stored).items():
            width = current.usual_scheme_on(name).width
            rows = placement.of_class(name).top_drives_per_partition(width)
            moved += int(shard_fraction_by_drive(rows).get(dead.drive, 0.0) * size_bytes)
        return MapChangePlan(
            share, moved, current, redundancy_warnings(current), is_upper_bound=stored is None
        )

    async def _build_change_result(
        self, plan: MapChangePlan, drives: Sequence[DriveView], *, done: bool
    ) -> ChangeResult:
        shards = int(plan.moved_share * sum(drive.shards for drive in drives))
        result = ChangeResult(
            moved_share=plan.moved_share,
            moved_bytes=plan.moved_bytes,
            moved_shards=shards,
            seconds=shards / ESTIMATED_SHARDS_PER_SECOND
            + plan.moved_bytes / ESTIMATED_BYTES_PER_SECOND,
            is_upper_bound=plan.is_upper_bound,
            warnings=[warning.message for warning in plan.warnings],
            notices=plan.warnings,
            tolerance=await self._drive_failure_tolerance(drives),
            shares={drive.hex(): share for drive, share in plan.shares.items()},
            epoch=plan.new.epoch,
            done=done,
        )
        return replace(result, result=movement_notice(result))

    async def _drive_failure_tolerance(self, drives: Sequence[DriveView]) -> int:
        jobs = JobStatuses()
        with contextlib.suppress(MetastoreUnavailable):  # the change may have been made already
            jobs = await self._read_job_statuses()
        inputs = HealthInputs(
            metadata=LocalMetadata() if self._clients.member is None else ObservedEtcdState(),
            map=self._clients.topology.map,
            earlier_maps=self._clients.topology.earlier_maps,
            reports=[
                DriveReport(one.drive, one.path, DriveCondition(one.condition), 0, 0, 0, 0, 0)
                for one in drives
                if one.condition in USABLE_CONDITIONS
            ],
            keeper=keeper_findings_of(jobs),
        )
        return max((await asyncio.to_thread(assess_health, inputs)).tolerance.drives or 0, 0)

    async def _stored_bytes(self, drives: Sequence[DriveView]) -> StoredBytes | None:
        jobs = await self._read_job_statuses()
        return await estimate_stored_bytes(self._clients, drives, jobs)

    # `ServeDriveService` overrides the following methods.

    def _simulate_grown_map(self, current: ClusterMap) -> ClusterMap:
        return map_with_extra_machine(current)

    async def _read_drive_views(self) -> list[DriveView]:
        return await cluster_drives(self._clients)

    async def _read_job_statuses(self) -> JobStatuses:
        return await read_job_statuses(self._clients.membership)

    async def _replace_dead_drive(self, dead: DriveView, *, no_mount: bool) -> None:
        """Have the dead drive's node check the empty drive at the same path, and use it."""
        node = self._clients.live_nodes.get(dead.node)
        if not isinstance(node, NodeClient):
            message = f"node {dead.node} does not respond: start it first"
            raise DriveReplacementError(message, "node_unreachable", node=dead.node)
        try:
            rejection = await node.adopt(dead.drive, no_mount=no_mount)
        except PeerUnavailable as error:
            raise DriveReplacementError(str(error), "node_unreachable", node=dead.node) from error
        if rejection is not None:
            raise DriveReplacementError(str(rejection), rejection.code, **rejection.values)


def movement_notice(result: ChangeResult) -> Notice:
    """Describe in one line how much data a change moves."""
    count = result.tolerance
    return notice(
        "shards_move" if result.done else "shards_would_move",
        f"{'moves' if result.done else 'would move'} {result.moved_share:.1%} of all shards,"
        f" {'at most' if result.is_upper_bound else 'about'} {size_text(result.moved_bytes)};"
        f" meanwhile {count} drive{'' if count == 1 else 's'} may fail (epoch {result.epoch})",
        moved_shards=result.moved_shards,
        moved_bytes=result.moved_bytes,
        tolerance=count,
        epoch=result.epoch,
    )


def _removal_notice(*, done: bool) -> Notice:
    if done:
        return notice("drives_removed", "the drive is out of use: you can unmount and detach it")
    return notice("drives_removable", "nothing would move: the drive is empty")


def _compute_layout(cluster: ClusterMap, placement: Placement) -> _CachedMapLayout:
    homes = preferred_drives(placement)
    return _CachedMapLayout(
        cluster,
        shard_fraction_by_drive(homes),
        example_placements(homes),
        redundancy_warnings(cluster, placement),
    )
