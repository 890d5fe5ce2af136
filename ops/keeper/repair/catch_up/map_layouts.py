"""Decides whether a shard scan under an earlier cluster map also holds for the current map.

A blob's drives follow from its id, the scheme in its own record, and the map's layout. The map's
schemes only say how new blobs are written, so a scan would check the same places after they change.
"""

from gateway.metadata import keys
from placement.cluster_map import ClusterMap
from placement.errors import MetadataFormatTooNew
from placement.ids import Epoch
from placement.metastore.interface import Metastore


async def is_layout_unchanged_since(metastore: Metastore, epoch: int, cluster: ClusterMap) -> bool:
    """Return whether `cluster` is the map of `epoch`, or only schemes have changed since that map.

    Every map in between is compared, because shards may have moved under a change that was undone.
    While shards are moving, any change counts, so that only a scan of the current map ends the move.
    """
    if epoch >= cluster.epoch or cluster.open_epochs:
        return epoch == cluster.epoch
    layout = cluster.encode_layout()
    for earlier in range(epoch, cluster.epoch):
        (found,) = await metastore.get_many([keys.map_epoch_key(Epoch(earlier))])
        try:
            if found is None or ClusterMap.decode(found.value).encode_layout() != layout:
                return False
        except ValueError, MetadataFormatTooNew:
            return False  # a damaged map proves nothing
    return True
