"""Drives and Hypothesis strategies for tests of placement."""

from hypothesis import strategies as st

from placement.cluster_map import MapDrive
from placement.ids import DriveId, Slot


def drive(slot: int, *, host: str = "host", zone: str = "zone", weight: float = 1.0) -> MapDrive:
    return MapDrive(Slot(slot), DriveId(slot.to_bytes(16)), "node", host, zone, weight)


@st.composite
def topologies(draw: st.DrawFn) -> tuple[MapDrive, ...]:
    """Generate up to 30 drives on uneven hosts and zones, with uneven weights."""
    places = draw(
        st.lists(st.tuples(st.integers(0, 4), st.integers(0, 3)), min_size=1, max_size=30)
    )
    weights = st.sampled_from([0.5, 1.0, 2.0, 8.0])
    return tuple(
        drive(slot, zone=f"zone{zone}", host=f"host{host}", weight=draw(weights))
        for slot, (zone, host) in enumerate(places)
    )
