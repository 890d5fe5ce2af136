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

    If no scheme survives the loss of a machine, return the default unchanged.
    """
    usual = default_scheme(len(records))
    if len({record.host for record in records}) < 2:
        return usual
    for data in range(usual.k, 0, -1):
        scheme = Scheme(data, usual.m)
        # The spread over machines is the same for any partition count, and the smallest is fastest.
        if max_shards_per_domain(first_map(records, scheme, PARTITIONS_MIN)) <= scheme.m:
            return scheme
    return usual
