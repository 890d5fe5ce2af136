"""Manages the schemes of storage classes and buckets for the admin API."""

from collections.abc import Callable

import msgspec

from gateway.domain.storage_classes import reason_class_cannot_have_scheme
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import BucketBusy, NoSuchBucket
from gateway.metadata.records import BucketRecord
from ops.admin.errors import AdminError, no_such_bucket, unavailable
from ops.errors import OperationFailed
from ops.store.clients import Clients
from ops.store.map_store import MapStore
from placement.cluster_map import ClusterMap
from placement.errors import MetastoreUnavailable
from placement.map_changes import (
    MapChangeError,
    require_scheme_fits,
    with_storage_class_retired,
    with_storage_class_scheme,
)
from placement.schemes import Scheme


class ClassSchemes(msgspec.Struct, frozen=True):
    """The default scheme, and the scheme of each storage class that has one."""

    default: str
    classes: dict[str, str]


class BucketScheme(msgspec.Struct, frozen=True):
    """The scheme of a bucket's new STANDARD objects. `own` is false if it is the default."""

    bucket: str
    scheme: str
    own: bool


class ValidScheme(msgspec.Struct, frozen=True):
    """A scheme, in the form K+M, for which the store has enough drives."""

    scheme: str


class StorageSchemeService:
    """Reads and changes schemes, which gateways then pick up. All methods raise AdminError."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients

    async def classes(self) -> ClassSchemes:
        cluster = await self._read_cluster_map()
        return _to_class_schemes(cluster)

    async def set_class_scheme(self, name: str, scheme: str) -> ClassSchemes:
        reason = reason_class_cannot_have_scheme(name)
        if reason is not None:
            raise AdminError(400, "InvalidInput", f"{reason}.", "invalid_storage_class", name=name)
        wanted = _parse_scheme(scheme)
        return _to_class_schemes(
            await self._edit_cluster_map(lambda now: with_storage_class_scheme(now, name, wanted))
        )

    async def unset_class(self, name: str) -> ClassSchemes:
        """Stop accepting new objects in a storage class."""
        if (await self._read_cluster_map()).schemes.for_class(name) is None:
            raise AdminError(
                404,
                "NoSuchEntity",
                f"Storage class {name} has no scheme.",
                "class_without_scheme",
                name=name,
            )
        return _to_class_schemes(
            await self._edit_cluster_map(lambda now: with_storage_class_retired(now, name))
        )

    async def validate(self, scheme: str) -> ValidScheme:
        """Parse a scheme, and check that the store has enough drives for it."""
        return ValidScheme(str(await self._parse_and_check(scheme)))

    async def _parse_and_check(self, scheme: str) -> Scheme:
        wanted = _parse_scheme(scheme)
        try:
            require_scheme_fits(await self._read_cluster_map(), wanted)
        except MapChangeError as error:
            raise AdminError.from_coded_error(
                409, "SchemeRefused", error, "scheme_rejected"
            ) from error
        return wanted

    async def bucket(self, name: str) -> BucketScheme:
        try:
            entry = await self._clients.metadata.buckets.read_unchecked(name)
        except NoSuchBucket as error:
            raise no_such_bucket(name) from error
        return await self._bucket_scheme(entry)

    async def set_bucket_scheme(self, name: str, scheme: str) -> BucketScheme:
        """Set the scheme of a bucket's new STANDARD objects. "" selects the default."""
        named: tuple[int, int] | None = None
        if scheme:
            wanted = await self._parse_and_check(scheme)
            named = (wanted.k, wanted.m)

        def change(record: BucketRecord) -> BucketRecord:
            return msgspec.structs.replace(record, scheme=named)

        try:
            entry = await self._clients.metadata.buckets.change_unchecked(name, change)
        except NoSuchBucket as error:
            raise no_such_bucket(name) from error
        except BucketBusy as error:
            raise AdminError(
                409,
                "OperationAborted",
                f"Bucket {name} is being changed by other requests. Try again.",
                "contended",
                bucket=name,
            ) from error
        return await self._bucket_scheme(entry)

    async def _bucket_scheme(self, entry: BucketEntry) -> BucketScheme:
        own = entry.record.scheme
        default = str((await self._read_cluster_map()).scheme)
        scheme = default if own is None else str(Scheme(*own))
        return BucketScheme(entry.name, scheme, own is not None)

    async def _read_cluster_map(self) -> ClusterMap:
        cluster, _ = await MapStore(self._clients.metastore).current()
        if cluster is None:
            raise AdminError(503, "ServiceUnavailable", "There is no cluster map yet.", "no_map")
        return cluster

    async def _edit_cluster_map(self, edit: Callable[[ClusterMap], ClusterMap]) -> ClusterMap:
        try:
            new = await MapStore(self._clients.metastore).change(edit)
            # This process sees the change at once, and the others through their watches.
            await self._clients.topology.refresh()
        except MapChangeError as error:
            raise AdminError.from_coded_error(
                409, "SchemeRefused", error, "scheme_rejected"
            ) from error
        except (OperationFailed, MetastoreUnavailable) as error:
            raise unavailable(error) from error
        return new


def _parse_scheme(text: str) -> Scheme:
    try:
        return Scheme.parse(text)
    except ValueError as error:
        raise AdminError(400, "InvalidInput", f"{error}.", "invalid_scheme", scheme=text) from error


def _to_class_schemes(cluster: ClusterMap) -> ClassSchemes:
    classes = {name: str(scheme) for name, scheme in cluster.classes}
    return ClassSchemes(str(cluster.scheme), classes)
