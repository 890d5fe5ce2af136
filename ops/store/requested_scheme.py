"""Applies the scheme of `serve --scheme` to an existing store."""

from ops.errors import OperationFailed, convert_errors
from ops.store.map_store import MapStore
from ops.text.units import count_text
from placement.cluster_map import ClusterMap
from placement.map_changes import MapChangeError, with_scheme
from placement.schemes import Scheme


async def apply_scheme(maps: MapStore, requested: Scheme, *, less_redundancy: bool) -> None:
    """Set the scheme for new objects. Stored objects keep theirs.

    Raises OperationFailed if the scheme tolerates fewer lost drives, unless `less_redundancy` is
    set.
    """

    def edit(current: ClusterMap) -> ClusterMap:
        if requested.m < current.scheme.m and not less_redundancy:
            raise OperationFailed(
                f"new objects of this store survive the loss of {count_text(current.scheme.m, 'drive')} "
                f"({current.scheme}), but with --scheme {requested} only of "
                f"{count_text(requested.m, 'drive')}: leave --scheme out, or add --less-redundancy"
            )
        return with_scheme(current, requested)

    current, _ = await maps.current()
    if current is None or current.scheme == requested:
        return
    with convert_errors(MapChangeError, to=OperationFailed):
        await maps.change(edit)
