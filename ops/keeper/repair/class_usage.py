"""Updates the cluster map's list of the schemes that may have blobs.

A scheme enters the list when a setting names it or a count finds it. Only a complete count that began
under the current map removes it. No blob commits on a drive class after the map has stopped naming
its scheme. A running PUT whose scheme leaves the list is encoded again with another one, and an open
multipart upload keeps its scheme in the list.
"""

import logging
from collections.abc import Callable
from typing import NamedTuple

from ops.errors import OperationFailed
from ops.store.map_store import MapStore
from placement.class_changes import with_counted_schemes
from placement.cluster_map import ClusterMap
from placement.map_changes import MapChangeError
from placement.schemes import Scheme

log = logging.getLogger("ostraka.keeper.repair")


class ClassUsage(NamedTuple):
    """The schemes that a count of all blobs found."""

    epoch: int
    """The epoch of the cluster map when the count began."""
    schemes: frozenset[Scheme]
    is_complete: bool
    """Whether the count saw every record and every part table."""


async def record_class_usage(
    maps: MapStore, known: ClusterMap, usage: ClassUsage, on_change: Callable[[int, int], None]
) -> None:
    """Store the result of a count in the map, if it differs from what the map `known` lists.

    `on_change` gets the old and the new epoch, which have the same placement.
    """

    def edit(current: ClusterMap) -> ClusterMap:
        if current.epoch != known.epoch:
            raise MapChangeError("the cluster map has just changed")
        may_remove = usage.is_complete and current.epoch == usage.epoch
        return with_counted_schemes(current, usage.schemes, is_complete=may_remove)

    if edit(known).stored_schemes == known.stored_schemes:
        return
    try:
        new = await maps.change(edit)
    except (MapChangeError, OperationFailed) as error:
        log.info("the stored schemes are recorded after the next count: %s", error)
        return
    on_change(known.epoch, new.epoch)
