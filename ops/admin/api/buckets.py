"""Admin routes for buckets, quotas, schemes and the store's settings."""

import dataclasses
from collections.abc import Callable
from functools import partial
from typing import Literal

import msgspec
from pydantic import BaseModel, Field

from gateway.domain.encryption import AES256
from gateway.domain.quotas import QUOTA_MAX, Quota
from gateway.domain.storage.compression import CompressionMode
from gateway.domain.storage_classes import (
    reason_class_cannot_have_scheme,
    scheme_from_record,
    scheme_to_record,
)
from gateway.metadata import limit_changes
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import BucketBusy, NoSuchBucket
from gateway.metadata.limit_records import StoreSettings
from gateway.s3.history_names import KEEP_SECONDS_MAX
from ops.admin.api.routing import Backend, signed_router
from ops.admin.backend.backend import AdminBackend
from ops.admin.bucket_sizes import BucketSizes, StoreUsage, bucket_sizes, store_usage
from ops.admin.compression import prepare_compression
from ops.admin.drives.bucket_schemes import update_bucket_schemes
from ops.admin.errors import AdminError, invalid_input, no_such_bucket, unavailable
from ops.admin.limits import (
    BUCKET_METRICS_MAX,
    NO_ENCRYPTION,
    AccountView,
    BucketPage,
    BucketView,
    SettingsView,
    settings_view,
)
from ops.admin.sites.pairing import require_finished_upgrade
from ops.admin.storage_schemes import BucketScheme, ClassSchemes, ValidScheme
from ops.errors import OperationFailed
from ops.keeper.bucket_history.account_limits import read_change_limit
from ops.keeper.gc.orphan_rules import RETENTION_HOURS_MAX
from ops.store.clients import Clients
from ops.store.map_store import MapStore
from ops.store.metadata_room import measure_metadata_room
from placement.class_changes import with_bucket_scheme_added, with_small_objects_on_ssd
from placement.cluster_map import ClusterMap
from placement.drive_classes import SMALL_OBJECT_BYTES_MAX
from placement.map_changes import (
    MapChangeError,
    require_scheme_fits,
    with_storage_class_retired,
    with_storage_class_scheme,
)
from placement.recovery_speed import RecoverySpeed
from placement.schemes import Scheme

router = signed_router("buckets")


class SetQuotaRequest(BaseModel, extra="forbid"):
    """The request body that sets a quota. An omitted field means no limit."""

    max_bytes: int | None = Field(default=None, ge=0, le=QUOTA_MAX)
    max_objects: int | None = Field(default=None, ge=0, le=QUOTA_MAX)


class UpdateSettingsRequest(BaseModel, extra="forbid"):
    """The request body that changes settings. An omitted field is left unchanged."""

    default_encryption: str | None = None
    bucket_metrics: int | None = None
    orphan_retention_hours: float | None = None
    recovery_speed: RecoverySpeed | None = None
    default_keep_seconds: int | None = Field(default=None, ge=0, le=KEEP_SECONDS_MAX, strict=True)
    history_max_bytes: int | None = Field(default=None, ge=0, le=QUOTA_MAX, strict=True)
    history_max_changes: int | None = Field(default=None, ge=0, le=QUOTA_MAX, strict=True)
    default_compression: CompressionMode | None = None
    small_objects_on_ssd_bytes: int | None = Field(default=None, ge=0, strict=True)
    minio_compatibility: bool | None = Field(default=None, strict=True)


class SetSchemeRequest(BaseModel, extra="forbid"):
    """The request body that sets a K+M scheme. For a bucket, "" selects the default."""

    scheme: str = Field(max_length=5)
    drive_class: Literal["", "ssd", "hdd"] = ""


@router.get("/buckets")
async def list_buckets(backend: Backend, after: str = "") -> BucketPage:
    """List a page of all accounts' buckets, starting after the given name."""
    return await backend.limits.buckets(after)


@router.get("/buckets/{name}")
async def get_bucket(backend: Backend, name: str) -> BucketView:
    """Return a bucket and its usage."""
    return await backend.limits.bucket(name, may_count=True)


@router.get("/bucket-sizes")
async def list_bucket_sizes(backend: Backend, buckets: str = "") -> BucketSizes:
    """Return the size and growth of the comma-separated buckets, or else of the largest."""
    names = buckets.split(",") if buckets else ()
    return await bucket_sizes(backend.clients.metadata, backend.clients.clock.now_ns() / 1e9, names)


@router.get("/usage")
async def get_usage(backend: Backend) -> StoreUsage:
    """Return the total size and the numbers of objects and buckets."""
    return await store_usage(backend.clients.metadata)


@router.get("/buckets/{name}/quota")
async def get_bucket_quota(backend: Backend, name: str) -> BucketView:
    """Return a bucket's quota, and its usage once the keeper has counted it."""
    return await backend.limits.bucket(name, may_count=False)


@router.put("/buckets/{name}/quota")
async def set_bucket_quota(backend: Backend, name: str, new: SetQuotaRequest) -> BucketView:
    """Set a bucket's quota."""
    return await backend.limits.set_bucket_quota(name, Quota(new.max_bytes, new.max_objects))


@router.delete("/buckets/{name}/quota")
async def clear_bucket_quota(backend: Backend, name: str) -> BucketView:
    """Remove a bucket's quota."""
    return await backend.limits.set_bucket_quota(name, None)


@router.get("/accounts/{name}/quota")
async def get_account_quota(backend: Backend, name: str) -> AccountView:
    """Return an account's quota and the usage of its buckets."""
    return await backend.limits.account_quota(name)


@router.put("/accounts/{name}/quota")
async def set_account_quota(backend: Backend, name: str, new: SetQuotaRequest) -> AccountView:
    """Set the quota for all buckets of an account together."""
    return await backend.limits.set_account_quota(name, Quota(new.max_bytes, new.max_objects))


@router.delete("/accounts/{name}/quota")
async def clear_account_quota(backend: Backend, name: str) -> AccountView:
    """Remove an account's quota."""
    return await backend.limits.set_account_quota(name, None)


@router.get("/settings")
async def get_settings(backend: Backend) -> SettingsView:
    """Return the store-wide settings."""
    settings = await limit_changes.read_store_settings(backend.clients.metadata)
    return await _describe_settings(backend, settings)


@router.put("/settings")
async def change_settings(backend: Backend, new: UpdateSettingsRequest) -> SettingsView:
    """Change the given store-wide settings."""
    if new.default_keep_seconds:
        await backend.bucket_history.prepare_default_history()
    _check_settings(new)
    if new.minio_compatibility:
        await require_finished_upgrade(backend.clients, "this setting")
    await prepare_compression(backend.clients, new.default_compression)
    given = new.model_dump(mode="json", exclude_none=True)
    if (size_bytes := given.pop("small_objects_on_ssd_bytes", None)) is not None:
        await _edit_map(
            backend,
            lambda now: with_small_objects_on_ssd(now, size_bytes),
            names_drive_class=size_bytes > 0,
        )
    if new.default_encryption == NO_ENCRYPTION:
        given["default_encryption"] = ""
    change = partial(msgspec.structs.replace, **given)
    settings = await limit_changes.change_settings(backend.clients.metadata, change)
    return await _describe_settings(backend, settings)


async def _describe_settings(backend: AdminBackend, settings: StoreSettings) -> SettingsView:
    measure_room = partial(measure_metadata_room, backend.clients)
    changes_max = await read_change_limit(backend.clients.metastore, settings, measure_room)
    view = settings_view(settings, changes_max)
    size_bytes = backend.clients.topology.map.small_object_bytes
    return dataclasses.replace(view, small_objects_on_ssd_bytes=size_bytes)


def _check_settings(new: UpdateSettingsRequest) -> None:
    if new.default_encryption not in (None, NO_ENCRYPTION, AES256):
        raise invalid_input("default_encryption must be AES256 or none.", "invalid_encryption")
    if (new.small_objects_on_ssd_bytes or 0) > SMALL_OBJECT_BYTES_MAX:
        message = (
            f"The limit for small objects must be at most {SMALL_OBJECT_BYTES_MAX >> 10} KiB. For"
            " larger objects, give a bucket or a storage class the drive class ssd."
        )
        raise invalid_input(message, "invalid_small_object_size", most=SMALL_OBJECT_BYTES_MAX)
    if not 0 <= (new.bucket_metrics or 0) <= BUCKET_METRICS_MAX:
        message = f"bucket_metrics must be between 0 and {BUCKET_METRICS_MAX}."
        raise invalid_input(message, "invalid_bucket_metrics", most=BUCKET_METRICS_MAX)
    if not 0 <= (new.orphan_retention_hours or 0) <= RETENTION_HOURS_MAX:
        message = f"The orphan retention must be between 0 and {RETENTION_HOURS_MAX} hours."
        raise invalid_input(message, "invalid_orphan_retention", most=int(RETENTION_HOURS_MAX))


@router.get("/storage-classes")
async def list_class_schemes(backend: Backend) -> ClassSchemes:
    """Return the default scheme and the schemes of storage classes."""
    return _to_class_schemes(await _read_cluster_map(backend.clients))


@router.put("/storage-classes/{name}")
async def set_class_scheme(backend: Backend, name: str, new: SetSchemeRequest) -> ClassSchemes:
    """Set the scheme for new objects of a storage class."""
    if (reason := reason_class_cannot_have_scheme(name)) is not None:
        raise invalid_input(f"{reason}.", "invalid_storage_class", name=name)
    wanted = _parse_scheme(new.scheme).on(new.drive_class)
    changed = await _edit_map(
        backend,
        lambda now: with_storage_class_scheme(now, name, wanted),
        names_drive_class=bool(new.drive_class),
    )
    return _to_class_schemes(changed)


@router.delete("/storage-classes/{name}")
async def unset_class_scheme(backend: Backend, name: str) -> ClassSchemes:
    """Stop accepting new objects in a storage class."""
    if (await _read_cluster_map(backend.clients)).schemes.for_class(name) is None:
        message = f"Storage class {name} has no scheme."
        raise AdminError(404, "NoSuchEntity", message, "class_without_scheme", name=name)
    return _to_class_schemes(
        await _edit_map(backend, lambda now: with_storage_class_retired(now, name))
    )


@router.get("/schemes")
async def check_scheme(backend: Backend, scheme: str) -> ValidScheme:
    """Check that the store has enough drives for a scheme."""
    return ValidScheme(str(await _parse_and_check_scheme(backend.clients, scheme)))


@router.get("/bucket-schemes/{bucket}")
async def get_bucket_scheme(backend: Backend, bucket: str) -> BucketScheme:
    """Return the scheme of a bucket's new STANDARD objects."""
    try:
        entry = await backend.clients.metadata.buckets.read_unchecked(bucket)
    except NoSuchBucket as error:
        raise no_such_bucket(bucket) from error
    return await _bucket_scheme(backend.clients, entry)


@router.put("/bucket-schemes/{bucket}")
async def set_bucket_scheme(backend: Backend, bucket: str, new: SetSchemeRequest) -> BucketScheme:
    """Set the scheme of a bucket's new STANDARD objects."""
    wanted = await _parse_and_check_scheme(backend.clients, new.scheme) if new.scheme else None
    if new.drive_class:
        default = (await _read_cluster_map(backend.clients)).scheme
        wanted = (wanted or Scheme(default.k, default.m)).on(new.drive_class)
    if wanted is not None:
        await get_bucket_scheme(backend, bucket)  # a mistyped name must not change the map
        edit = partial(with_bucket_scheme_added, scheme=wanted)
        await _edit_map(backend, edit, names_drive_class=bool(new.drive_class))
    recorded = scheme_to_record(wanted)
    try:
        entry = await backend.clients.metadata.buckets.change_unchecked(
            bucket, lambda record: msgspec.structs.replace(record, scheme=recorded)
        )
    except NoSuchBucket as error:
        raise no_such_bucket(bucket) from error
    except BucketBusy as error:
        message = f"Bucket {bucket} is being changed by other requests. Try again."
        raise AdminError(409, "OperationAborted", message, "contended", bucket=bucket) from error
    try:
        await update_bucket_schemes(backend.clients)
    except OperationFailed as error:
        raise unavailable(error) from error
    return await _bucket_scheme(backend.clients, entry)


async def _parse_and_check_scheme(clients: Clients, scheme: str) -> Scheme:
    wanted = _parse_scheme(scheme)
    try:
        require_scheme_fits(await _read_cluster_map(clients), wanted)
    except MapChangeError as error:
        raise AdminError.from_coded_error(409, "SchemeRefused", error, "scheme_rejected") from error
    return wanted


async def _bucket_scheme(clients: Clients, entry: BucketEntry) -> BucketScheme:
    own = scheme_from_record(entry.record.scheme)
    scheme = own or (await _read_cluster_map(clients)).scheme
    return BucketScheme(entry.name, str(scheme), own is not None, scheme.drive_class)


async def _read_cluster_map(clients: Clients) -> ClusterMap:
    cluster, _ = await MapStore(clients.metastore).current()
    if cluster is None:
        raise AdminError(503, "ServiceUnavailable", "There is no cluster map yet.", "no_map")
    return cluster


async def _edit_map(
    backend: AdminBackend,
    edit: Callable[[ClusterMap], ClusterMap],
    *,
    names_drive_class: bool = False,
) -> ClusterMap:
    clients = backend.clients
    try:
        if names_drive_class:
            new = await backend.deployment.drives.change_use_of_classes(edit)
        else:
            new = await MapStore(clients.metastore).change(edit)
        # This process sees the change at once, and the others through their watches.
        await clients.topology.refresh()
    except MapChangeError as error:
        raise AdminError.from_coded_error(409, "SchemeRefused", error, "scheme_rejected") from error
    except OperationFailed as error:
        raise unavailable(error) from error
    return new


def _parse_scheme(text: str) -> Scheme:
    try:
        return Scheme.parse(text)
    except ValueError as error:
        raise invalid_input(f"{error}.", "invalid_scheme", scheme=text) from error


def _to_class_schemes(cluster: ClusterMap) -> ClassSchemes:
    classes = {name: str(scheme) for name, scheme in cluster.classes}
    named = {name: scheme.drive_class for name, scheme in cluster.classes if scheme.drive_class}
    return ClassSchemes(str(cluster.scheme), classes, named)
