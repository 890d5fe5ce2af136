"""Probes the signed-in user's permissions, so that pages offer only actions that will work.

Each write probe carries a precondition that cannot hold, so it changes nothing. The store responds
with AccessDenied only if the user lacks the permission.
"""

import asyncio
from typing import Final, NamedTuple

from ops.console.handlers import path_of
from ops.console.store import Refused, Store

IMPOSSIBLE: Final = {"if-match": '"0"'}
"""A precondition that always fails, because no object has this ETag."""
PROBE: Final = ".ostraka-console"
"""The object name that is used to probe the permissions of a folder."""


class Rights(NamedTuple):
    """Whether the user may upload, delete, and view the bucket's settings."""

    store: bool = True
    delete: bool = True
    configure: bool = True


async def rights_in(store: Store, bucket: str, key: str) -> Rights:
    """Probe the user's permissions on a key, or on a folder if `key` is "" or ends in a slash."""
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
    """Return the parent prefixes of a folder that the user cannot list. "" stands for the
    bucket.
    """
    if store.is_root:
        return frozenset()
    above = ["", *(each for _, each in path_of(prefix)[:-1])] if prefix else []
    seen = await asyncio.gather(*(may_see(store, bucket, each) for each in above))
    return frozenset(each for each, is_seen in zip(above, seen, strict=True) if not is_seen)


async def may_see(store: Store, bucket: str, prefix: str, *, deleted: bool = False) -> bool:
    """Return whether the user can list a folder, including its versions if `deleted` is set."""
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
