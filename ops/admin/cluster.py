"""Cluster commands that use the metadata store and nodes directly, with the cluster key."""

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import msgspec

from gateway.metadata.errors import MetadataError
from gateway.metadata.sealing import SealingKey
from gateway.metadata.store import Metadata
from ops.admin.free_space import DriveSpace, Shortfall, describe_shortfalls, find_shortfalls
from ops.config.credentials import Credentials
from ops.config.process_settings import ClusterSettings
from ops.errors import Refused
from ops.health.inputs import NODE_AWAY
from ops.keeper.repair.drive_last_seen import NAME as SIGHTINGS
from ops.store.clients import Clients, connect_cluster
from ops.store.cluster_settings import open_cluster
from ops.store.drive_reports import REPORT_TIMEOUT_SECONDS, SERVED, reports_of_nodes
from ops.store.map_store import MapStore
from placement.cluster_map import PARTITIONS_DEFAULT, ClusterMap, DriveState, MapDrive
from placement.errors import MetastoreUnavailable, PeerUnavailable
from placement.hashing import Placement
from placement.ids import DriveId, Partition
from placement.map_changes import DRIVE_DOMAIN_LENGTH, MapChangeError, domain_of, first_map
from placement.membership.records import PROGRESS, DriveRecord, MembershipError
from placement.membership.view import MembershipView
from placement.metastore.interface import Range, prefix_end
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.schemes import Scheme
from storage_node.interface import READABLE, DriveCondition, DriveReport

REACH_SECONDS = 2.0
"""How long a command waits for the nodes that are registered."""
_TELLING = frozenset(condition.value for condition in READABLE)
"""Conditions of drives that know all that they hold."""


@dataclass(frozen=True, slots=True)
class DriveView:
    """A drive as operators see it: what the map says, and what is seen of it."""

    drive: DriveId
    slot: int | None
    node: str
    host: str
    zone: str
    path: str
    state: str
    """By the map: up, draining, out; "new": registered and not in the map."""
    condition: str
    """As its node reports; "away": nobody serves it now."""
    capacity_bytes: int
    free_bytes: int
    shards: int
    reason: str = ""
    mended: str = ""
    device: int = 0
    """Identifies its filesystem on its host; 0 if unknown."""

    def shown(self) -> dict[str, Any]:
        """For JSON."""
        return {
            "id": self.drive.hex(),
            "slot": self.slot,
            "node": self.node,
            "host": self.host,
            "zone": self.zone,
            "path": self.path,
            "state": self.state,
            "condition": self.condition,
            "capacity_bytes": self.capacity_bytes,
            "free_bytes": self.free_bytes,
            "shards": self.shards,
            "reason": self.reason,
            "mended": self.mended,
        }


@asynccontextmanager
async def session(settings: ClusterSettings) -> AsyncIterator[Clients]:
    """Everything a command needs of a cluster that was initialised. Raises Refused."""
    clients = await connect_cluster(settings, "admin", buffers=1, patient=False)
    try:
        loop = asyncio.get_running_loop()
        end = loop.time() + REACH_SECONDS
        while loop.time() < end and not await _all_answer(clients):  # noqa: ASYNC110 - no event
            await asyncio.sleep(0.05)
        await clients.topology.poll()
        yield clients
    finally:
        await clients.close()


async def _all_answer(clients: Clients) -> bool:
    for node in clients.live_nodes.values():
        try:
            async with asyncio.timeout(REPORT_TIMEOUT_SECONDS):
                await node.reports()
        except (PeerUnavailable, TimeoutError):
            return False
    return True


async def init(
    settings: ClusterSettings,
    credentials: Credentials,
    *,
    scheme: Scheme | None,
    drives: int,
    wait_seconds: float,
    partition_count: int = PARTITIONS_DEFAULT,
    discard_data: bool = False,
) -> ClusterMap:
    """The first cluster map of the drives registered (at least `drives`), and the root account. Drives that
    hold shards had a map, which is lost: only with `discard_data` they get another.

    Raises Refused, MapRefused.
    """
    clock, randomness = SystemClock(), SystemRandomness()
    try:
        metastore, _ = await open_cluster(settings, clock, randomness)
    except (MembershipError, MetastoreUnavailable) as error:
        raise Refused(str(error)) from error
    try:
        maps = MapStore(metastore)
        if (await maps.current())[0] is not None:
            raise Refused("the cluster has a map already")
        view = MembershipView(metastore, clock)
        try:
            async with asyncio.timeout(wait_seconds):
                while await view.load() and len(view.drives) < max(drives, 1):  # noqa: ASYNC110
                    await asyncio.sleep(0.2)
        except TimeoutError:
            raise Refused(_missed(view, drives, wait_seconds)) from None
        if not discard_data:
            _refuse_lost_map(view)
        new = first_map(list(view.drives.values()), scheme, partition_count)
        metadata = Metadata(
            metastore,
            clock=clock,
            randomness=randomness,
            sealing_key=SealingKey(settings.cluster_key),
        )
        try:
            await metadata.accounts.ensure_root(credentials.access_key, credentials.secret_key)
        except MetadataError as error:
            raise Refused(str(error)) from error
        if not await maps.replace(new, 0):
            raise Refused("the cluster has a map already")
        return new
    finally:
        await metastore.close()


def _refuse_lost_map(view: MembershipView) -> None:
    holding = [drive for drive in view.drives.values() if drive.holds_shards]
    if holding:
        places = ", ".join(f"{drive.node} {drive.path}" for drive in holding[:3])
        more = f" and {len(holding) - 3} more" if len(holding) > 3 else ""
        raise Refused(
            f"{len(holding)} drives hold data of a cluster whose metadata is gone ({places}{more}): bring back"
            " its etcd, or rebuild the metadata with `ostraka admin rebuild cluster`; with --discard-data"
            " a new map is made, and what they hold is deleted"
        )


def _missed(view: MembershipView, drives: int, wait_seconds: float) -> str:
    counts = Counter(drive.node for drive in view.drives.values())
    nodes = ", ".join(f"{name} with {counts[name]}" for name in sorted(view.nodes)) or "none"
    return (
        f"{len(view.drives)} of {max(drives, 1)} drives are registered after {wait_seconds:g} s"
        f" (nodes: {nodes})"
    )


def warnings_of(cluster: ClusterMap, placement: Placement | None = None) -> list[str]:
    """What an operator should know of how drives lie. `placement` is that of the map, if it is known."""
    warnings = []
    scheme = cluster.scheme
    up = [drive for drive in cluster.drives if drive.state is DriveState.UP]
    if scheme.m == 0:
        warnings.append("no redundancy: losing one drive loses data")
    for name, own in cluster.classes:
        if own.width > len(up):
            warnings.append(
                f"storage class {name}: {len(up)} drives are in use, fewer than the {own.width} of"
                f" scheme {own}: its writes go on narrower ones"
            )
    domains = Counter(domain_of(cluster, drive) for drive in up)
    for domain, count in sorted(domains.items()):
        if len(up) - count < scheme.width:
            name = "/".join(domain) if len(domain) < DRIVE_DOMAIN_LENGTH else "one more drive"
            warnings.append(
                f"without {name} {len(up) - count} drives are left, too few for scheme {scheme}:"
                " new objects would be less safe until it returns"
            )
    warnings = list(dict.fromkeys(warnings))
    worst = shards_in_one_domain(cluster, placement)
    if worst > scheme.m:
        warnings.append(
            f"one failure domain holds up to {worst} of {scheme.width} shards of an object: losing"
            f" it makes objects unreadable until it returns (tolerance {scheme.m})"
        )
    return warnings


def shards_in_one_domain(cluster: ClusterMap, placement: Placement | None = None) -> int:
    """The most shards of an object that lie in one failure domain."""
    placement = placement or Placement(cluster)
    domains = {drive.slot: domain_of(cluster, drive) for drive in cluster.drives}
    worst = 0
    for partition in range(cluster.partition_count):
        order = placement.write_order_of(Partition(partition))[: cluster.scheme.width]
        counts = Counter([domains[drive.slot] for drive in order])
        worst = max(worst, *counts.values()) if counts else worst
    return worst


async def drives_of(clients: Clients) -> list[DriveView]:
    """Every drive of the map, and every other one that is registered."""
    reports = await reports_of(clients)
    assert clients.member is not None
    records = clients.member.view.drives
    shown = [
        _shown(place.drive_id, place, records.get(place.drive_id), reports)
        for place in clients.topology.map.drives
    ]
    placed = {place.drive_id for place in clients.topology.map.drives}
    shown += [
        _shown(drive, None, record, reports)
        for drive, record in sorted(records.items())
        if drive not in placed
    ]
    return shown


async def reports_of(clients: Clients) -> dict[DriveId, DriveReport]:
    """What the registered nodes report, by drive; nodes that do not answer are left out."""
    assert clients.member is not None
    records = clients.member.view.drives
    return {
        report.drive: report
        for name, report in await reports_of_nodes(clients.live_nodes)
        if (record := records.get(report.drive)) is not None and record.node == name
    }


async def named_reports(clients: Clients) -> tuple[DriveReport, ...]:
    """What is reported of every drive in the map, its path told with its node; those that nobody
    reports are missing."""
    reports = await reports_of(clients)
    return tuple(
        _named(drive, reports.get(drive.drive_id)) for drive in clients.topology.map.drives
    )


def _named(drive: MapDrive, report: DriveReport | None) -> DriveReport:
    if report is None:
        # Its path is not known; two drives of one node must not have one name.
        name = f"{drive.node}:{drive.drive_id.hex()[:12]}"
        return DriveReport(drive.drive_id, name, DriveCondition.MISSING, 0, 0, 0, 0, 0, NODE_AWAY)
    return msgspec.structs.replace(report, path=f"{drive.node}:{report.path}")


def _shown(
    drive: DriveId,
    place: MapDrive | None,
    record: DriveRecord | None,
    reports: dict[DriveId, DriveReport],
) -> DriveView:
    report = reports.get(drive)
    if report is not None:
        condition = report.condition.value
    else:
        condition = "away" if record is None else "silent"
    where = record or place
    assert where is not None
    return DriveView(
        drive=drive,
        slot=None if place is None else place.slot,
        node=where.node,
        host=where.host,
        zone=where.zone,
        path=record.path if record else "",
        state="new" if place is None else place.state.value,
        condition=condition,
        capacity_bytes=report.capacity_bytes if report else record.capacity_bytes if record else 0,
        free_bytes=report.free_bytes if report else record.free_bytes if record else 0,
        shards=report.shards if report else 0,
        reason=report.reason if report else "",
        mended=report.repairs if report else "",
        device=report.device if report else 0,
    )


async def progress_of(clients: Clients) -> dict[str, dict[str, Any]]:
    """What the leaders of the keepers' duties last said."""
    found = await clients.metastore.range(Range(PROGRESS, prefix_end(PROGRESS)))
    told = {kv.key[len(PROGRESS) :].decode(): json.loads(kv.value) for kv in found.kvs}
    told.pop(SIGHTINGS, None)
    return told


def why_moves_wait(
    now: ClusterMap, seen: Sequence[DriveView], progress: Mapping[str, Mapping[str, Any]]
) -> str:
    """To be added to a refusal while moves cannot end because drives are away; else nothing."""
    waits_for = progress.get("moves", {}).get("waits_for", [])
    if not now.open_epochs or not waits_for:
        return ""
    paths = {drive.drive.hex(): drive.path for drive in seen if not drive.node}
    names = ", ".join(paths.get(drive, drive[:12]) for drive in waits_for)
    return (
        f" (it waits for drives that are away: {names}; those that are gone for good are given up with"
        " `ostraka admin drive out`)"
    )


def choose(drives: Sequence[DriveView], wanted: Sequence[str]) -> list[DriveView]:
    """The drives that operators name: by the beginning of the id, by slot, or NODE:PATH. Raises
    MapRefused."""
    chosen = []
    for text in wanted:
        matches = [
            d
            for d in drives
            if (len(text) >= 4 and d.drive.hex().startswith(text.lower()))
            or text == str(d.slot)
            or text == (f"{d.node}:{d.path}" if d.node else d.path)
        ]
        if len(matches) != 1:
            raise MapChangeError(
                f"{text!r} names {len(matches) or 'no'} drive{'s' if len(matches) > 1 else ''}: give an id of"
                " `ostraka admin drive list`"
            )
        chosen.append(matches[0])
    return chosen


def name_of(drive: DriveView) -> str:
    """As operators know it: on one machine by its folder."""
    return drive.drive.hex() if drive.node or not drive.path else drive.path


def demand_empty(drive: DriveView) -> None:
    """Before a drive is forgotten. Raises MapRefused while it holds shards, or may: they may be the last
    of their objects. One that was put out and is not there has been given up with what it held."""
    name = name_of(drive)
    if drive.state == DriveState.UP.value:
        raise MapChangeError(f"drive {name} is in use: drain it first")
    if drive.shards:
        raise MapChangeError(
            f"drive {name} still holds {drive.shards} shards: wait until they have moved, as `ostraka admin status"
            " --watch` shows"
        )
    if drive.condition == DriveCondition.RECOVERING.value:
        raise MapChangeError(
            f"drive {name} does not know yet what it holds: its index is made anew"
        )
    if drive.state == DriveState.DRAINING.value and drive.condition not in _TELLING:
        raise MapChangeError(f"drive {name} cannot be asked whether it is empty")


@dataclass(frozen=True, slots=True)
class Plan:
    """What a change of the map would do."""

    moved_share: float
    """Of all shards, those that change their drive."""
    moved_bytes: int
    """An estimate: that share of what is used on the drives."""
    new: ClusterMap
    warnings: list[str]
    is_upper_bound: bool = False
    """What is stored was not counted yet: others' files on the drives are in `moved_bytes`, too."""
    shares: Mapping[DriveId, float] = field(default_factory=dict)
    """The part of all shards that each drive holds then."""
    taken: Mapping[DriveId, float] = field(default_factory=dict)
    """And what of it comes from other drives."""
    shortfalls: Sequence[Shortfall] = ()
    """The filesystems that have no room for what they would receive."""


def plan_of(
    now: ClusterMap,
    new: ClusterMap,
    drives: Sequence[DriveView],
    stored_bytes: int | None = None,
    before: Placement | None = None,
) -> Plan:
    """Dry run. `stored_bytes`: what all shards take, where that was counted; what else lies on the
    drives does not move. `before` is the placement of the present map, if it is known."""
    before, after = before or Placement(now), Placement(new)
    width = now.scheme.width
    held, taken, gained = Counter[DriveId](), Counter[DriveId](), Counter[DriveId]()
    for partition in map(Partition, range(now.partition_count)):
        old = before.write_order_of(partition)[:width]
        fresh = after.write_order_of(partition)[:width]
        before_there = {drive.drive_id for drive in old}
        held.update([drive.drive_id for drive in fresh])
        taken.update([d.drive_id for d in fresh if d.drive_id not in before_there])
        gained.subtract(before_there)
    gained.update(held)
    total = now.partition_count * width
    share = taken.total() / total
    placed = [drive for drive in drives if drive.slot is not None]
    used = sum(drive.capacity_bytes - drive.free_bytes for drive in placed)
    if stored_bytes is not None:
        used = stored_bytes
    elif placed and not any(drive.shards for drive in placed):
        used = 0
    shortfalls = find_shortfalls(
        [
            DriveSpace(
                f"{drive.node}:{drive.path}" if drive.node else drive.path,
                (drive.host, drive.device) if drive.device else drive.drive,
                drive.free_bytes,
                gained[drive.drive] * used // total,
            )
            for drive in drives
            if drive.capacity_bytes and drive.condition in SERVED
        ]
    )
    return Plan(
        share,
        int(share * used),
        new,
        warnings_of(new, after) + ([describe_shortfalls(shortfalls)] if shortfalls else []),
        stored_bytes is None and used > 0,
        {drive: count / total for drive, count in held.items()},
        {drive: count / total for drive, count in taken.items()},
        shortfalls,
    )


def stored_bytes_of(scheme: Scheme, progress: Mapping[str, Mapping[str, Any]]) -> int | None:
    """What the shards of all objects take, by the keeper's newest count; None before the first."""
    stored = progress.get("repair", {}).get("stored")
    if not stored:
        return None
    plain = sum(int(amount["bytes"]) for amount in stored["by_tolerance"].values())
    return plain * scheme.width // scheme.k
