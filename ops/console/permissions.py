"""Finds out what the signed-in user may do, so that pages offer nothing that would only be refused.

The store is asked with conditions that nothing meets: it refuses before it does anything, and says
AccessDenied only to those who may not."""

import asyncio
from typing import Final, NamedTuple

from ops.console.handlers import path_of
from ops.console.store import Refused, Store

IMPOSSIBLE: Final = {"if-match": '"0"'}
"""No object has such an entity tag."""
PROBE: Final = ".ostraka-console"
"""Stands for the files of a folder."""


class Rights(NamedTuple):
    """`configure`: the settings can be seen."""

    store: bool = True
    delete: bool = True
    configure: bool = True


async def rights_in(store: Store, bucket: str, key: str) -> Rights:
    """What may be done with a key, or with those of a folder when it ends in a slash or is ""."""
    if store.is_root:
        return Rights()
    if not key or key.endswith("/"):
        key += PROBE
    return Rights(
        *await asyncio.gather(
            _may(store, "PUT", bucket, key),
            _may(store, "DELETE", bucket, key),
            _may_configure(store, bucket),
        )
    )


async def shut_above(store: Store, bucket: str, prefix: str) -> frozenset[str]:
    """Of the folders that lead to one, the prefixes of those that the user may not see; "" is the bucket."""
    if store.is_root:
        return frozenset()
    above = ["", *(each for _, each in path_of(prefix)[:-1])] if prefix else []
    seen = await asyncio.gather(*(may_see(store, bucket, each) for each in above))
    return frozenset(each for each, is_seen in zip(above, seen, strict=True) if not is_seen)


async def may_see(store: Store, bucket: str, prefix: str, *, deleted: bool = False) -> bool:
    """Whether the user may see what lies in a folder; `deleted`: also what was deleted there."""
    if store.is_root:
        return True
    try:
        await store.folder(bucket, prefix, "", deleted=deleted, limit=1)
    except Refused:
        return False
    return True


async def _may(store: Store, method: str, bucket: str, key: str) -> bool:
    try:
        await store.ask(method, bucket, key, headers=IMPOSSIBLE)
    except Refused as refused:
        return refused.status != 403
    return True


async def _may_configure(store: Store, bucket: str) -> bool:
    try:
        await store.versioning(bucket)
    except Refused:
        return False
    return True
