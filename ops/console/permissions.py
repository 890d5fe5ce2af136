"""Probes the signed-in user's permissions, so that pages offer only actions that will work.

Each write probe carries a precondition that cannot hold, so it changes nothing. The store responds
with AccessDenied only if the user lacks the permission.
"""

import asyncio
from typing import Final, NamedTuple

from ops.console.handlers import breadcrumbs
from ops.console.store import ConsoleError, StoreClient

FAILING_PRECONDITION: Final = {"if-match": '"0"'}
"""A precondition that always fails, because no object has this ETag."""
PROBE_NAME: Final = ".ostraka-console"
"""The object name that is used to probe the permissions of a folder."""


class Permissions(NamedTuple):
    """Whether the user may upload, delete, and view the bucket's settings."""

    can_upload: bool = True
    can_delete: bool = True
    can_configure: bool = True


async def probe_permissions(store: StoreClient, bucket: str, key: str) -> Permissions:
    """Probe the user's permissions on a key, or on a folder if `key` is "" or ends in a slash."""
    if store.is_root:
        return Permissions()
    if not key or key.endswith("/"):
        key += PROBE_NAME
    return Permissions(
        *await asyncio.gather(
            _is_allowed(store, "PUT", bucket, key),
            _is_allowed(store, "DELETE", bucket, key),
            _can_read_settings(store, bucket),
        )
    )


async def unlistable_parents(store: StoreClient, bucket: str, prefix: str) -> frozenset[str]:
    """Return a folder's parent prefixes that the user cannot list. "" is the bucket itself."""
    if store.is_root:
        return frozenset()
    parents = ["", *(each for _, each in breadcrumbs(prefix)[:-1])] if prefix else []
    listable = await asyncio.gather(*(can_list(store, bucket, each) for each in parents))
    return frozenset(
        each for each, is_listable in zip(parents, listable, strict=True) if not is_listable
    )


async def can_list(store: StoreClient, bucket: str, prefix: str, *, deleted: bool = False) -> bool:
    """Return whether the user can list a folder, including its versions if `deleted` is set."""
    if store.is_root:
        return True
    try:
        await store.list_folder(bucket, prefix, "", deleted=deleted, limit=1)
    except ConsoleError:
        return False
    return True


async def _is_allowed(store: StoreClient, method: str, bucket: str, key: str) -> bool:
    try:
        await store.request(method, bucket, key, headers=FAILING_PRECONDITION)
    except ConsoleError as error:
        return error.status != 403
    return True


async def _can_read_settings(store: StoreClient, bucket: str) -> bool:
    try:
        await store.get_versioning(bucket)
    except ConsoleError:
        return False
    return True
