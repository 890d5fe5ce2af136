"""Chooses a new cluster's scheme: the widest one that survives the loss of a machine."""

from collections.abc import Sequence

from ops.admin.drives.plans import max_shards_per_domain
from placement.cluster_map import PARTITIONS_MIN
from placement.map_changes import first_map
from placement.membership.records import DriveRecord
from placement.schemes import Scheme, default_scheme


def scheme_for_machines(records: Sequence[DriveRecord]) -> Scheme:
    """Return the default scheme for these drives, with fewer data shards if needed to survive a
    lost machine.

    A scheme that also survives the loss of a zone is preferred. If no scheme survives the loss of a
    machine, return the default unchanged.
    """
    usual = default_scheme(len(records))
    if len({record.host for record in records}) < 2:
        return usual
    without_zones: Scheme | None = None
    for data in range(usual.k, 0, -1):
        scheme = Scheme(data, usual.m)
        # The spread over machines is the same for any partition count, and the smallest is fastest.
        cluster = first_map(records, scheme, PARTITIONS_MIN)
        if max_shards_per_domain(cluster) <= scheme.m:
            if not cluster.drives[0].is_zone_ignored:
                return scheme
            without_zones = without_zones or scheme
    return without_zones or usual
