"""Applies the scheme of `serve --scheme` to an existing store."""

from ops.errors import Refused
from ops.store.map_store import MapStore
from placement.cluster_map import ClusterMap
from placement.map_changes import MapChangeError, with_scheme
from placement.schemes import Scheme


async def apply_scheme(maps: MapStore, asked: Scheme, *, less_redundancy: bool) -> None:
    """Set the scheme for new objects. Stored objects keep theirs.

    Raises Refused if the scheme tolerates fewer lost drives, unless `less_redundancy` is set.
    """

    def edit(now: ClusterMap) -> ClusterMap:
        if asked.m < now.scheme.m and not less_redundancy:
            raise Refused(
                f"new objects of this store survive the loss of {_drives(now.scheme.m)} "
                f"({now.scheme}), but with --scheme {asked} only of {_drives(asked.m)}: leave "
                "--scheme out, or add --less-redundancy"
            )
        return with_scheme(now, asked)

    now, _ = await maps.current()
    if now is None or now.scheme == asked:
        return
    try:
        await maps.change(edit)
    except MapChangeError as error:
        raise Refused(str(error)) from error


def _drives(count: int) -> str:
    return "1 drive" if count == 1 else f"{count} drives"
