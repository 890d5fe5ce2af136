"""Adds a seventh drive to a store and removes it again, which moves shards both ways."""

import shutil

from ops.admin.status import StatusResponse
from ops.health.result import State
from ops.store.map_store import MapStore
from placement.cluster_map import DriveState
from tests.bench.large.store import Store


def _wait_for_moves(store: Store) -> StatusResponse:
    with store.open_metadata() as call:

        def read_if_done(status: StatusResponse) -> StatusResponse | None:
            cluster_map, _ = call(lambda metastore: MapStore(metastore).current())
            is_done = not (cluster_map.open_epochs or status.moving) and status.state is State.OK
            return status if is_done else None

        return store.wait_for("the shards to move", read_if_done)


def add_spare_drive(store: Store) -> int:
    """Return the number of shards that have moved. The store must run with `has_spare_drive`."""
    store.admin("drive", "add", "--all" if store.is_cluster else store.spare_drive)
    drives = _wait_for_moves(store).drives
    return sum(one.shards for one in drives if one.path.endswith(str(store.spare_drive)))


def remove_spare_drive(store: Store) -> None:
    """Drain and remove the spare drive, starting from any state in which a run may have left it."""
    drives = _wait_for_moves(store).drives
    ids = [one.id for one in drives if one.path.endswith(str(store.spare_drive))]
    with store.open_metadata() as call:
        cluster_map, _ = call(lambda metastore: MapStore(metastore).current())
    for drive in (one for one in cluster_map.drives if one.drive_id.hex() in ids):
        if drive.state is DriveState.UP:
            store.admin("drive", "drain", ids[0])
        _wait_for_moves(store)
        store.wait_for(
            "the drained drive to be empty",
            lambda status: not any(one.shards for one in status.drives if one.id in ids),
        )
        store.admin("drive", "remove", ids[0])
        _wait_for_moves(store)
    store.save(has_spare_drive=False)
    store.stop()
    shutil.rmtree(store.spare_drive)
