"""Probes the signed-in user's permissions, so that pages offer only actions that will work.

Each write probe carries a precondition that cannot hold, so it changes nothing. The store responds
with AccessDenied only if the user lacks the permission.

The simulator of `own_permissions` cannot replace the probes. It knows neither ACLs nor a bucket's
owner, and it knows a bucket's policy only if the user may read that policy.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final, NamedTuple
from urllib.parse import unquote

from gateway.domain.policy.named_folders import Folder
from gateway.s3.history_names import history_bucket_name, time_label
from ops.console.handlers import breadcrumbs
from ops.console.store import ConsoleError, StoreClient, result_or_default

FAILING_PRECONDITION: Final = {"if-match": '"0"'}
"""A precondition that always fails, because no object has this ETag."""
PROBE_NAME: Final = ".ostraka-console"
"""The object name that is used to probe the permissions of a folder."""
CONCURRENCY: Final = 8
_HISTORY_PROBE_AGE_US: Final = 1_000_000
"""How far in the past the probe of history access reads, to allow for clock skew."""
_UNPROBED_ACTIONS: Final = (
    *("s3:CreateBucket", "s3:PutBucketVersioning", "s3:PutBucketObjectLockConfiguration"),
    *("s3:PutEncryptionConfiguration", "s3:PutObject", "s3:PutObjectTagging"),
    *("s3:PutObjectRetention", "s3:PutObjectLegalHold", "s3:DeleteObjectVersion"),
)
"""The actions that cannot be probed without side effects, so the user's policies decide."""


class UserAccess(NamedTuple):
    """A summary of the user's own policies. The defaults stand for root, or for unknown policies.

    `has_bucket_wildcard` is true if the user may have access to more than `folders`.
    """

    folders: tuple[Folder, ...] = ()
    has_bucket_wildcard: bool = True
    actions: frozenset[str] = frozenset(_UNPROBED_ACTIONS)


class Permissions(NamedTuple):
    """The actions that the user may take on a folder or an object.

    `can_configure` is for viewing the bucket's settings, and `can_copy` for writing anywhere.
    """

    can_read: bool = True
    can_upload: bool = True
    can_delete: bool = True
    can_configure: bool = True
    can_copy: bool = True
    can_tag: bool = True
    can_lock: bool = True
    can_delete_versions: bool = True

    @property
    def can_move(self) -> bool:
        return self.can_copy and self.can_delete


async def describe_own_access(store: StoreClient) -> UserAccess:
    """Ask the store for a summary of the user's policies, which earlier releases do not give."""
    if store.is_root:
        return UserAccess()
    names = {
        f"ActionNames.member.{number}": name for number, name in enumerate(_UNPROBED_ACTIONS, 1)
    }
    access = (await store.iam("GetCallerIdentity", DescribeAccess="true", **names)).get("Access")
    if not access:
        return UserAccess()
    return UserAccess(
        tuple(
            Folder(unquote(each["Bucket"]), unquote(each["Prefix"])) for each in access["Folders"]
        ),
        access["HasBucketWildcard"] == "true",
        frozenset(access["Actions"]),
    )


async def probe_concurrently[T, R](
    probe: Callable[[T], Awaitable[R]], items: Iterable[T]
) -> list[R]:
    """Return the result for each item, running at most `CONCURRENCY` probes at a time."""
    semaphore = asyncio.Semaphore(CONCURRENCY)

    async def run(item: T) -> R:
        async with semaphore:
            return await probe(item)

    return await asyncio.gather(*map(run, items))


async def accessible_folders(store: StoreClient, access: UserAccess) -> list[Folder]:
    """Return the folders from the user's policies that exist and can be opened now."""
    results = await probe_concurrently(lambda folder: can_open(store, *folder), access.folders)
    return [folder for folder, is_open in zip(access.folders, results, strict=True) if is_open]


async def can_open(store: StoreClient, bucket: str, prefix: str) -> bool:
    """Return whether the user can list a folder or upload to it."""
    try:
        await store.list_folder(bucket, prefix, "", limit=1)
    except ConsoleError as error:
        return error.status == 403 and await _is_allowed(store, "PUT", bucket, prefix + PROBE_NAME)
    return True


async def probe_permissions(store: StoreClient, bucket: str, key: str) -> Permissions:
    """Probe the user's permissions on a key, or on a folder if `key` is "" or ends in a slash."""
    if store.is_root:
        return Permissions()
    probed = key + PROBE_NAME if not key or key.endswith("/") else key
    can_read, can_upload, can_delete, can_configure, access = await asyncio.gather(
        _can_read(store, bucket, key, is_folder=probed != key),
        _is_allowed(store, "PUT", bucket, probed),
        _is_allowed(store, "DELETE", bucket, probed),
        _request_succeeds(store.get_versioning(bucket)),
        describe_own_access(store),
    )
    # If the user's own policies allow no uploads, then a bucket policy does, and may allow more.
    actions = (
        _UNPROBED_ACTIONS if can_upload and "s3:PutObject" not in access.actions else access.actions
    )
    return Permissions(
        can_read=can_read,
        can_upload=can_upload,
        can_delete=can_delete,
        can_configure=can_configure,
        can_copy=can_read and (can_upload or await _can_upload_somewhere(store, access)),
        can_tag=can_upload and "s3:PutObjectTagging" in actions,
        can_lock=can_upload
        and ("s3:PutObjectRetention" in actions or "s3:PutObjectLegalHold" in actions),
        can_delete_versions=can_delete and "s3:DeleteObjectVersion" in actions,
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
    return await _request_succeeds(store.list_folder(bucket, prefix, "", deleted=deleted, limit=1))


async def can_open_history(store: StoreClient, bucket: str, prefix: str) -> bool:
    """Return whether the user can read a folder's history or, as the operator, turn it on."""
    if store.is_operator:
        return True
    label = time_label(store.clock.now_ns() // 1000 - _HISTORY_PROBE_AGE_US)
    past_bucket = history_bucket_name(bucket, label)
    return await _request_succeeds(store.list_folder(past_bucket, prefix, "", limit=0))


async def _is_allowed(store: StoreClient, method: str, bucket: str, key: str) -> bool:
    try:
        await store.request(method, bucket, key, headers=FAILING_PRECONDITION)
    except ConsoleError as error:
        return error.status != 403 and error.code != "NoSuchBucket"
    return True


async def _can_upload_somewhere(store: StoreClient, access: UserAccess) -> bool:
    """Return whether the user can upload to some folder. With many folders, assume so."""
    if "s3:PutObject" not in access.actions:
        return False
    if access.has_bucket_wildcard or len(access.folders) > CONCURRENCY:
        return True
    probes = (
        _is_allowed(store, "PUT", bucket, prefix + PROBE_NAME) for bucket, prefix in access.folders
    )
    return any(await asyncio.gather(*probes))


async def _can_read(store: StoreClient, bucket: str, key: str, *, is_folder: bool) -> bool:
    """Return whether the user can read an object, or a sample of a folder's objects."""
    samples = await _sample_keys(store, bucket, key) if is_folder else {key}
    return await can_read_any(store, dict.fromkeys(sorted(samples), bucket))


async def can_read_any(store: StoreClient, buckets_by_key: Mapping[str, str]) -> bool:
    """Return False only if there are objects, and access to each of them is denied."""
    for key, bucket in buckets_by_key.items():
        try:
            await store.head_object(bucket, key, "")
        except ConsoleError as error:
            if error.status == 403:
                continue
        return True
    return not buckets_by_key


async def _sample_keys(store: StoreClient, bucket: str, prefix: str) -> set[str]:
    """Return the first and last key of a folder's first page, or else of its subfolders."""
    with contextlib.suppress(ConsoleError):
        for is_flat in (False, True):
            if objects := (await store.list_folder(bucket, prefix, "", is_flat=is_flat)).objects:
                return {objects[0].key, objects[-1].key}
    return set()


async def _request_succeeds(read: Awaitable[object]) -> bool:
    return await result_or_default(read, None) is not None
