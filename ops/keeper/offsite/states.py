"""Reads the state that a store has published in the copy's bucket."""

from msgspec.structs import replace

from ops.keeper.offsite.layout import STATES, CopyState
from ops.keeper.offsite.provider import Provider, version_at


async def read_state(provider: Provider) -> CopyState | None:
    """Return the newest state, or None if the bucket has no copy. Raises CopyDamaged."""
    names = await provider.list_names(STATES, limit=1)
    return await provider.read_record(names[0], CopyState) if names else None


async def read_state_at(provider: Provider, at_ms: int) -> CopyState | None:
    """Return the state of a time. Its `complete_ms` is 0 if versions of that time may have expired.

    They cannot have if no state has followed, or if one still exists that was replaced even earlier.
    """
    state, has_successor = None, False
    async for versions in provider.list_versions(STATES):
        has_successor |= versions[0].modified_ms > at_ms
        is_older = state is not None
        if state is None and (version := version_at(versions, at_ms)):
            state = await provider.read_record(versions[0].name, CopyState, version)
        if state and (not has_successor or sum(v.modified_ms <= at_ms for v in versions) > 1):
            return state
        if is_older:
            break
    return state and replace(state, complete_ms=0)
