"""Computes how many more failures a store survives, or a lower bound if that is uncertain."""

from collections.abc import Collection, Sequence

from ops.health.drives import Drive
from ops.health.inputs import HealthInputs, LocalMetadata, ObservedEtcdState
from ops.health.keeper_findings import KeeperFindings
from ops.health.result import Tolerance
from placement.cluster_map import ClusterMap, DriveState
from placement.failure_margins import DriveLocation, FailureMargins, margins_of, weakest_margins
from placement.ids import DriveId


def placement_margins(
    inputs: HealthInputs, cluster: ClusterMap, offline: Collection[DriveId], drive_class: str = ""
) -> FailureMargins:
    """Return how many more failures the store survives, judging by where the cluster maps place
    shards.

    Unlike the keeper's count, this also covers objects that were written after the last scan. With
    a `drive_class`, only the objects on that class count.
    """
    keeper, locations = inputs.keeper, _locations_of(inputs, cluster)
    # Once a scan has run under the current map, its count covers whatever was not moved.
    is_scan_current = keeper.scanned_epoch is None or keeper.scanned_epoch >= cluster.epoch
    maps = [cluster, *(() if is_scan_current else inputs.earlier_maps)]
    known = {drive.drive_id for drive in cluster.drives}
    replaced = {drive.drive_id for one in maps for drive in one.drives} - known
    margins = weakest_margins(
        [margins_of(one, frozenset(offline) | replaced, locations, drive_class) for one in maps]
    )
    written_off = {d.drive_id for d in cluster.drives if d.slot in keeper.written_off_slots}
    # A scan also writes off drives whose shards it could not rebuild.
    is_rebuilt = not keeper.unreadable_blobs
    if not (is_scan_current and is_rebuilt) or written_off.isdisjoint(offline):
        return margins
    # The shards of these drives are on spares now, and each other offline drive costs at most one shard.
    others = sum(d.drive_id in offline and d.drive_id not in written_off for d in cluster.drives)
    drives = max(margins.drives, margins_of(cluster, frozenset(), (), drive_class).drives - others)
    floor = 0 if drives >= 0 else -1
    return FailureMargins(drives, max(margins.machines, floor), max(margins.zones, floor))


def locate_drives(inputs: HealthInputs, cluster: ClusterMap) -> list[DriveLocation]:
    """Return the physical machine and zone in which each drive is registered, or else mapped."""
    now = {one.drive: (one.zone, one.machine or one.host) for one in inputs.registered_drives}
    return [
        DriveLocation(drive.drive_id, *now.get(drive.drive_id, (drive.zone, drive.host)))
        for drive in cluster.drives
    ]


def _locations_of(inputs: HealthInputs, cluster: ClusterMap) -> list[DriveLocation]:
    """Return the locations of the drives in use."""
    places = zip(cluster.drives, locate_drives(inputs, cluster), strict=True)
    return [location for drive, location in places if drive.state is not DriveState.OUT]


def drive_loss_margin_for_restart(cluster: ClusterMap, drives: Sequence[Drive]) -> int:
    """Return how many more drives `serve` can lose and still start again.

    Each record of the metadata log is on m + 1 drives of any partition, so only the number of lost drives matters.
    """
    members = [drive for drive in drives if not drive.is_declared_lost]
    return min(cluster.scheme.m, len(members) - 1) - sum(drive.is_lost for drive in members)


def cap_by_restart_margin(
    inputs: HealthInputs, cluster: ClusterMap, drives: Sequence[Drive], of_data: int
) -> int:
    """Lower the data's tolerance of drives to what the next start of `serve` tolerates."""
    if not isinstance(inputs.metadata, LocalMetadata):
        return of_data
    return min(of_data, max(drive_loss_margin_for_restart(cluster, drives), 0))


def compute_failure_tolerance(
    inputs: HealthInputs, cluster: ClusterMap, drives: Sequence[Drive], margins: FailureMargins
) -> Tolerance:
    """Return how many more failures the data survives.

    The result combines the shard placement, the keeper's last scan and etcd's redundancy.
    """
    keeper, metadata = inputs.keeper, inputs.metadata
    spare = margins.drives
    if keeper.counted_tolerance is not None:
        spare = min(spare, keeper.counted_tolerance)
    if keeper.unreadable_blobs:
        spare = min(spare, -1)
    if isinstance(metadata, LocalMetadata):
        return Tolerance(drives=spare)
    in_use = _locations_of(inputs, cluster)
    # Shards that are missing or not on their preferred drives may leave an object on fewer domains
    # than the map says.
    is_settled = spare == margins.drives and not keeper.misplaced_shards

    def of_domains(margin: int, count: int) -> int | None:
        if count < 2:
            return None
        if spare < 0:
            return -1
        if has_unverified_drives(keeper, drives):
            return 0
        if count == len(in_use):
            return spare
        return margin if is_settled else 0

    hosts = {place.host for place in in_use}
    machines = of_domains(margins.machines, len(hosts))
    zones = of_domains(margins.zones, len({place.zone for place in in_use}))
    if (quorum := metadata.quorum_margin) is not None:
        zone_of = {place.host: place.zone for place in in_use}
        known = hosts | {member.machine for member in metadata.members if member.machine}
        machines = _cap_by_etcd_quorum(machines, metadata, quorum, {host: host for host in known})
        zones = _cap_by_etcd_quorum(zones, metadata, quorum, zone_of)
    return Tolerance(drives=spare, machines=machines, zones=zones, etcd_members=quorum)


def tolerance_if_restarted_drives_are_lost(
    inputs: HealthInputs, cluster: ClusterMap, drives: Sequence[Drive], presumed: int
) -> int:
    """Return how many drives can fail if the restarted ones turn out to have lost their shards.

    `presumed` is the tolerance if they have lost none. A restart alone is no sign of unreadable
    objects, so it never makes the result negative.
    """
    if inputs.keeper.has_rebuilt_shards and not inputs.keeper.has_scanned:
        return min(presumed, 0)  # shards were lost during the stop, and nobody knows yet how many
    restarted = {drive.place.drive_id for drive in drives if drive.has_restarted}
    for earlier in inputs.earlier_maps:  # the node of a new drive is new, and has not restarted
        restarted &= {drive.drive_id for drive in earlier.drives}
    if not restarted or presumed <= 0:
        return presumed
    whole, without = margins_of(cluster, frozenset()), margins_of(cluster, frozenset(restarted))
    return max(presumed - (whole.drives - without.drives), 0)


def has_unverified_drives(keeper: KeeperFindings, drives: Sequence[Drive]) -> bool:
    """Return whether a drive came online after the last scan, and so may lack its shards."""
    if any(drive.has_restarted for drive in drives):
        return True
    verified = keeper.verified_slots
    return verified is not None and any(
        drive.is_writable and drive.place.slot not in verified for drive in drives
    )


def _cap_by_etcd_quorum(
    margin: int | None, etcd: ObservedEtcdState, quorum: int, domain_of: dict[str, str]
) -> int | None:
    """Cap `margin` at the number of machines or zones that can fail before etcd loses its quorum.

    Only etcd members on the machines in `domain_of` count.
    """
    if margin is None:
        return None
    voters = [m.machine or m.name for m in etcd.members if m.is_voter and m.is_online]
    domains = [domain_of[machine] for machine in voters if machine in domain_of]
    for lost, members in enumerate(sorted(map(domains.count, set(domains)), reverse=True)):
        quorum -= members
        if quorum < 0:
            return min(margin, lost)
    return margin
