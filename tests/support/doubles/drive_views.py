"""Drive views for tests of the admin rules."""

from ops.admin.drives.views import DriveView
from placement.cluster_map import ClusterMap


def views(cluster: ClusterMap, conditions: dict[int, str]) -> list[DriveView]:
    return [
        DriveView(
            drive=place.drive_id,
            slot=place.slot,
            node=place.node,
            host=place.host,
            zone=place.zone,
            path="/d",
            state=place.state.value,
            condition=conditions.get(place.slot, "up"),
            capacity_bytes=0,
            free_bytes=0,
            shards=0,
        )
        for place in cluster.drives
    ]
