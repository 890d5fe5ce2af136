"""Decides which shards of a blob can move to their preferred drives together. Pure."""

from collections.abc import Collection, Mapping

from placement.ids import DriveId

DrivesByShard = Mapping[int, Collection[DriveId]]
"""The drives that hold a copy of each shard, by shard index."""


def relocatable_shards(held: DrivesByShard, preferred: Mapping[int, DriveId]) -> list[int]:
    """Return the shard indexes that can each end up alone on their preferred drive.

    `preferred` lists the preferred drives that accept writes or already hold their shard. Any other
    shard on such a drive must move to its own preferred drive too. This covers chains that end at a
    free drive, swapped shards, and duplicates on a drive that has returned. Once all returned
    indexes are stored on their preferred drives, their other copies can be deleted. An index is
    excluded if its preferred drive holds a shard that cannot move.
    """
    movable = {index for index, drives in held.items() if drives and index in preferred}
    while True:
        at = {drive for index, drives in held.items() if index not in movable for drive in drives}
        barred = {index for index in movable if preferred[index] in at}
        if not barred:
            return sorted(movable)
        movable -= barred
