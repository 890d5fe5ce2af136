"""The drives as the admin port shows and changes them: what each holds by the cluster map, what a change would do,
and the change itself, with the guards that `ostraka admin drive` has."""

import asyncio
import contextlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal

from ops.admin import map_edits
from ops.admin.cluster import (
    DriveView,
    Plan,
    choose,
    drives_of,
    plan_of,
    progress_of,
    warnings_of,
)
from ops.admin.drive_out import give_up, plan_out
from ops.admin.drive_shares import (
    examples_of,
    homes_of,
    shares_of,
    unreadable_without,
    with_another_machine,
)
from ops.admin.drive_successor import AdoptionRefused
from ops.admin.errors import AdminError
from ops.admin.map_edits import Edit
from ops.admin.stored_size import estimate_stored_bytes
from ops.errors import Refused
from ops.health.assess import assess
from ops.health.inputs import Etcd, HealthInputs, LocalMetadata
from ops.health.keeper_facts import keeper_facts_of
from ops.store.clients import Clients
from ops.store.drive_reports import SERVED
from placement.cluster_map import ClusterMap
from placement.errors import MetastoreUnavailable, PeerUnavailable
from placement.hashing import Placement
from placement.map_changes import MapChangeError, mark_out
from storage_node.interface import DriveCondition, DriveReport
from storage_node.rpc.client import NodeClient

SHARDS_A_SECOND: Final = 100
BYTES_A_SECOND: Final = 50 * 10**6
"""What the keeper moves or rebuilds, about, beside clients."""


@dataclass(frozen=True, slots=True)
class DriveChange:
    """What is asked for. `drives` are ids, or what else `ostraka admin drive` takes; `new` replaces the first.
    grow and lose only say what would be: with one more machine, and without these drives. `no_mount` is about
    adopt: the folder never was a mount point."""

    change: Literal["add", "drain", "remove", "out", "replace", "adopt", "reweight", "grow", "lose"]
    drives: tuple[str, ...] = ()
    new: str = ""
    no_mount: bool = False


class DriveMap:
    """Of a cluster. Everything raises AdminError."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._known: tuple[ClusterMap | None, dict[str, Any]] = (None, {})

    async def told(self) -> dict[str, Any]:
        """All drives, with the part of all shards that belongs on each, and where some objects' shards are."""
        now = self._clients.topology.map
        if self._known[0] is not now:
            placement = self._clients.topology.placement
            self._known = (now, await asyncio.to_thread(_by_placement, placement))
        placed = self._known[1]
        return {
            "drives": [
                drive.shown() | {"share": placed["shares"].get(drive.drive, 0.0)}
                for drive in await self._seen()
            ],
            "examples": placed["examples"],
            "warnings": placed["warnings"],
            "scheme": {"k": now.scheme.k, "m": now.scheme.m},
            "epoch": now.epoch,
            "is_cluster": self._clients.member is not None,
            "is_moving": bool(now.open_epochs),
        }

    async def plan(self, asked: DriveChange) -> dict[str, Any]:
        """What the change would do."""
        return await self._answered(asked, dry_run=True)

    async def change(self, asked: DriveChange) -> dict[str, Any]:
        """Do it."""
        if asked.change in ("grow", "lose"):
            raise AdminError(400, "InvalidArgument", "That is nothing that can be done.")
        told = await self._answered(asked, dry_run=False)
        with contextlib.suppress(MetastoreUnavailable):  # it is done; who looks next shall see it
            await self._clients.topology.refresh()
        return told

    async def _answered(self, asked: DriveChange, *, dry_run: bool) -> dict[str, Any]:
        if not asked.drives and asked.change not in ("add", "reweight", "grow"):
            raise AdminError(400, "InvalidArgument", "Name the drives.")
        try:
            seen = await self._seen()
            match asked.change:
                case "grow":
                    return await self._foreseen(self._grown, seen)
                case "lose":
                    return await self._foreseen_loss(asked, seen)
                case "adopt":
                    return await self._adopt(asked, seen, dry_run=dry_run)
            return await self._shown(await self._applied(asked, seen, dry_run=dry_run), seen)
        except (MapChangeError, AdoptionRefused) as error:
            raise AdminError(409, "DriveChangeRefused", f"{_sentence(error)}") from error
        except Refused as error:
            raise AdminError(503, "ServiceUnavailable", _sentence(error)) from error

    async def _applied(
        self, asked: DriveChange, seen: Sequence[DriveView], *, dry_run: bool
    ) -> Plan:
        """Of what changes the map."""
        clients = self._clients
        match asked.change:
            case "out" if dry_run:
                return plan_out(
                    clients.topology.map, seen, asked.drives, await self._stored_bytes(seen)
                )
            case "out":
                return await give_up(clients, seen, asked.drives)
            case "add":
                edit = map_edits.added(asked.drives)
            case "drain":
                edit = map_edits.drained(asked.drives)
            case "remove":
                edit = map_edits.removed(asked.drives)
            case "reweight":
                edit = map_edits.reweighted
            case _:
                edit = map_edits.replaced(asked.drives[0], asked.new)
        return await self._edited(edit, seen, dry_run=dry_run)

    async def _edited(self, edit: Edit, seen: Sequence[DriveView], *, dry_run: bool) -> Plan:
        return await map_edits.change(self._clients, edit, dry_run=dry_run)

    # What would be

    def _grown(self, now: ClusterMap) -> ClusterMap:
        return with_another_machine(now)

    async def _foreseen(
        self, edit: Callable[[ClusterMap], ClusterMap], seen: Sequence[DriveView]
    ) -> dict[str, Any]:
        now, stored = self._clients.topology.map, await self._stored_bytes(seen)
        before = self._clients.topology.placement
        plan = await asyncio.to_thread(lambda: plan_of(now, edit(now), seen, stored, before))
        known = {drive.drive_id for drive in now.drives}
        new = sum(part for drive, part in plan.taken.items() if drive not in known)
        return await self._shown(plan, seen) | {"to_new_share": new}

    async def _foreseen_loss(self, asked: DriveChange, seen: Sequence[DriveView]) -> dict[str, Any]:
        now = self._clients.topology.map
        lost = frozenset(drive.drive for drive in choose(seen, asked.drives))
        told = await self._foreseen(lambda now: mark_out(now, lost), seen)
        homes = homes_of(self._clients.topology.placement)
        return told | {"unreadable_share": unreadable_without(homes, lost, now.scheme.m)}

    # What depends on where we are

    async def _seen(self) -> list[DriveView]:
        return await drives_of(self._clients)

    async def _stored_bytes(self, seen: Sequence[DriveView]) -> int | None:
        return await estimate_stored_bytes(self._clients, seen, await self._told_progress())

    async def _told_progress(self) -> Mapping[str, Mapping[str, Any]]:
        return await progress_of(self._clients)

    async def _adopt(
        self, asked: DriveChange, seen: Sequence[DriveView], *, dry_run: bool
    ) -> dict[str, Any]:
        """A new drive lies where this one was. Its node looks whether that is so."""
        (dead,) = choose(seen, asked.drives[:1])
        if not dry_run:
            node = self._clients.live_nodes.get(dead.node)
            if not isinstance(node, NodeClient):
                raise AdoptionRefused(f"{dead.node} does not answer: start its node first")
            try:
                reason = await node.adopt(dead.drive, no_mount=asked.no_mount)
            except PeerUnavailable as error:
                raise AdoptionRefused(str(error)) from error
            if reason:
                raise AdoptionRefused(str(reason), reason.code, **reason.values)
        return await self._refilled(dead, seen, await self._stored_bytes(seen))

    async def _refilled(
        self, dead: DriveView, seen: Sequence[DriveView], stored_bytes: int | None
    ) -> dict[str, Any]:
        """What is rebuilt on a drive that takes the place of another: what that one held."""
        now = self._clients.topology.map
        share = shares_of(homes_of(self._clients.topology.placement)).get(dead.drive, 0.0)
        placed = [drive for drive in seen if drive.slot is not None]
        used = sum(drive.capacity_bytes - drive.free_bytes for drive in placed)
        moved = int(share * (used if stored_bytes is None else stored_bytes))
        plan = Plan(share, moved, now, warnings_of(now), is_upper_bound=stored_bytes is None)
        return await self._shown(plan, seen)

    async def _shown(self, plan: Plan, seen: Sequence[DriveView]) -> dict[str, Any]:
        told: Mapping[str, Mapping[str, Any]] = {}
        with contextlib.suppress(MetastoreUnavailable):  # what was asked for may be done
            told = await self._told_progress()
        inputs = HealthInputs(
            metadata=LocalMetadata() if self._clients.member is None else Etcd(),
            map=self._clients.topology.map,
            earlier_maps=self._clients.topology.earlier_maps,
            reports=[
                DriveReport(one.drive, one.path, DriveCondition(one.condition), 0, 0, 0, 0, 0)
                for one in seen
                if one.condition in SERVED
            ],
            keeper=keeper_facts_of(told),
        )
        health = await asyncio.to_thread(assess, inputs)
        shards = int(plan.moved_share * sum(drive.shards for drive in seen))
        return {
            "moved_share": plan.moved_share,
            "moved_bytes": plan.moved_bytes,
            "moved_shards": shards,
            "seconds": shards / SHARDS_A_SECOND + plan.moved_bytes / BYTES_A_SECOND,
            "is_upper_bound": plan.is_upper_bound,
            "warnings": plan.warnings,
            "tolerance": max(health.tolerance.drives or 0, 0),
            "shares": {drive.hex(): share for drive, share in plan.shares.items()},
            "epoch": plan.new.epoch,
        }


def _by_placement(placement: Placement) -> dict[str, Any]:
    homes = homes_of(placement)
    return {
        "shares": shares_of(homes),
        "examples": examples_of(homes),
        "warnings": warnings_of(placement.map, placement),
    }


def _sentence(error: Exception) -> str:
    text = str(error)
    return f"{text[:1].upper()}{text[1:]}{'' if text.endswith('.') else '.'}"
