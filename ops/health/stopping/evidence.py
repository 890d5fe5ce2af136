"""Works out from the observations where shards and etcd's members are, and what is still in doubt.

The cluster map says where shards belong. They are known to be there only after a shard scan,
because writes use other drives while a node is offline.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from ops.health.drives import Drive, drives_of
from ops.health.inputs import HealthInputs, ObservedEtcdState
from ops.health.node_traffic import has_upload_that_missed_a_node, node_lacking_gateways
from ops.health.tolerance import has_unverified_drives, locate_drives
from placement.cluster_map import ClusterMap
from placement.failure_margins import DriveLocation
from placement.ids import DriveId
from storage_node.interface import DriveCondition


class Voter(NamedTuple):
    """A voting member of etcd. `machine` is "" if it is unknown where the member runs."""

    name: str
    machine: str
    is_online: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class StopEvidence:
    """Everything that decides whether a machine of a cluster may stop."""

    map: ClusterMap
    locations: tuple[DriveLocation, ...]
    """The zone and the physical machine of every drive in the map."""
    drives_by_name: Mapping[str, frozenset[DriveId]]
    """The drives of each machine, host label and node."""
    offline: frozenset[DriveId]
    """The drives whose shards cannot be read."""
    unreachable: frozenset[DriveId]
    """The offline drives whose node is still registered. They may be serving other processes."""
    full: frozenset[DriveId]
    """The drives that are readable, but whose newer shards may be on other drives."""
    doubt: str
    """Why the shards of the other drives may not be where the map puts them, or "" if they are."""
    has_unreadable_objects: bool
    node_lacking_gateways: str
    voters: tuple[Voter, ...]
    are_voters_missing: bool
    writer_machines: frozenset[str]
    """The keepers that can be the metadata writer, which `ostraka up` names after their machines."""
    machines_by_service: Mapping[str, frozenset[str]]
    """The machines of each stateless service that requests need, if all of them are known."""

    @property
    def machines(self) -> frozenset[str]:
        """The physical machines that have drives or are known to run a member of etcd."""
        names = [*(one.host for one in self.locations), *(one.machine for one in self.voters)]
        return frozenset(filter(None, names))

    @property
    def names(self) -> frozenset[str]:
        """Every name that something which can be stopped has."""
        members = (voter.name for voter in self.voters)
        services = self.machines_by_service.values()
        return self.machines.union(self.drives_by_name, members, self.writer_machines, *services)


def gather_stop_evidence(inputs: HealthInputs) -> StopEvidence:
    """Return the evidence of a cluster whose metadata can be read."""
    cluster, etcd = inputs.map, inputs.metadata
    assert cluster is not None
    assert isinstance(etcd, ObservedEtcdState)
    drives, locations = drives_of(inputs, cluster), tuple(locate_drives(inputs, cluster))
    records = {record.drive: record for record in inputs.registered_drives}
    by_name: dict[str, set[DriveId]] = {}
    nodes_in_use = set()
    for drive, location in zip(drives, locations, strict=True):
        owner = records.get(location.drive, drive.place)
        for name in (location.host, owner.host, owner.node):
            by_name.setdefault(name, set()).add(location.drive)
        if not drive.is_declared_lost:
            nodes_in_use.add(owner.node)
    traffic = {name: report for name, report in inputs.traffic.items() if name in nodes_in_use}
    doubt = _why_shards_may_be_elsewhere(inputs, cluster, drives)
    if not doubt and has_upload_that_missed_a_node(traffic):
        doubt = "an upload that began while a node was offline is still running"
    machines = {location.host for location in locations}
    writers = inputs.database.writers if inputs.database.holds_records else ()
    return StopEvidence(
        map=cluster,
        locations=locations,
        drives_by_name={name: frozenset(own) for name, own in by_name.items()},
        offline=frozenset(one.place.drive_id for one in drives if not one.is_readable),
        unreachable=frozenset(
            one.place.drive_id
            for one in drives
            if one.is_on_offline_node and one.place.drive_id in records
        ),
        full=frozenset(
            one.place.drive_id for one in drives if one.report.condition is DriveCondition.FULL
        ),
        doubt=doubt,
        has_unreadable_objects=bool(inputs.keeper.unreadable_blobs),
        node_lacking_gateways=node_lacking_gateways(traffic),
        voters=tuple(
            Voter(
                one.name, one.machine or (one.name if one.name in machines else ""), one.is_online
            )
            for one in etcd.members
            if one.is_voter
        ),
        are_voters_missing=sum(one.is_voter for one in etcd.members) < etcd.intended_voters,
        writer_machines=frozenset(one.keeper for one in writers if not one.is_failing),
        machines_by_service=_locate_services(inputs),
    )


def _locate_services(inputs: HealthInputs) -> dict[str, frozenset[str]]:
    reports = inputs.traffic.values()
    found = {"gateway": frozenset[str]().union(*(one.gateway_machines for one in reports))}
    if inputs.database.holds_records:  # a keeper runs the metadata writer
        found["keeper"] = frozenset[str]().union(*(one.keeper_machines for one in reports))
    return {service: names for service, names in found.items() if names and all(names)}


def _why_shards_may_be_elsewhere(
    inputs: HealthInputs, cluster: ClusterMap, drives: Sequence[Drive]
) -> str:
    keeper = inputs.keeper
    in_use = [drive for drive in drives if not drive.is_declared_lost]
    if offline_nodes := [drive.place.node for drive in in_use if drive.is_on_offline_node]:
        return f"node {min(offline_nodes)} is offline"
    if not keeper.is_running:
        return "no keeper is running"
    if any(drive.place.is_auto_out and not drive.is_lost for drive in drives):
        return "drives have returned after a long absence, and are not in use again yet"
    if any(drive.report.condition is DriveCondition.RECOVERING for drive in in_use):
        return "a drive is rebuilding its index"
    if (
        keeper.is_scan_due
        or (keeper.scanned_epoch is not None and keeper.scanned_epoch < cluster.epoch)
        or inputs.has_skipped_drives
        or has_unverified_drives(keeper, drives)
    ):
        return "the keeper has not finished checking the shards"
    if keeper.misplaced_shards:
        return "shards are still being moved"
    # With an offline drive or an unreadable object, some shards stay missing however long we wait.
    can_be_complete = not keeper.unreadable_blobs and all(drive.is_readable for drive in in_use)
    return "shards are still being rebuilt" if keeper.missing_shards and can_be_complete else ""
