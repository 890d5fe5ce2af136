"""Schemes of storage classes and buckets, as the admin port shows and changes them."""

from collections.abc import Callable

import msgspec

from gateway.domain.storage_classes import unmappable_reason
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import BucketBusy, NoSuchBucket
from gateway.metadata.records import BucketRecord
from ops.admin.errors import AdminError, no_such_bucket, unavailable
from ops.errors import OperationFailed
from ops.store.clients import Clients
from ops.store.map_store import MapStore
from placement.cluster_map import ClusterMap
from placement.errors import MetastoreUnavailable
from placement.map_changes import MapChangeError, require_scheme_fits, with_class, without_class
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


class StorageSchemes:
    """Reads and changes them; gateways follow the cluster map and the buckets by themselves."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients

    async def classes(self) -> ClassSchemes:
        """The default scheme, and those of the storage classes that have one."""
        cluster = await self._map()
        return _shown(cluster)

    async def set_class(self, name: str, scheme: str) -> ClassSchemes:
        """Give a storage class a scheme. Raises AdminError."""
        reason = unmappable_reason(name)
        if reason is not None:
            raise AdminError(400, "InvalidInput", f"{reason}.", "invalid_storage_class", name=name)
        wanted = _parsed(scheme)
        return _shown(await self._change(lambda now: with_class(now, name, wanted)))

    async def unset_class(self, name: str) -> ClassSchemes:
        """Take new objects into the class no more. Raises AdminError."""
        if (await self._map()).schemes.for_class(name) is None:
            raise AdminError(
                404,
                "NoSuchEntity",
                f"Storage class {name} has no scheme.",
                "class_without_scheme",
                name=name,
            )
        return _shown(await self._change(lambda now: without_class(now, name)))

    async def fitting(self, scheme: str) -> ValidScheme:
        """The scheme, when there are drives enough for it. Raises AdminError."""
        return ValidScheme(str(await self._fitting(scheme)))

    async def _fitting(self, scheme: str) -> Scheme:
        wanted = _parsed(scheme)
        try:
            require_scheme_fits(await self._map(), wanted)
        except MapChangeError as error:
            raise AdminError.from_coded(409, "SchemeRefused", error, "scheme_rejected") from error
        return wanted

    async def bucket(self, name: str) -> BucketScheme:
        """The scheme of a bucket's STANDARD objects. Raises AdminError."""
        try:
            entry = await self._clients.metadata.buckets.read_unchecked(name)
        except NoSuchBucket as error:
            raise no_such_bucket(name) from error
        return await self._of_bucket(entry)

    async def set_bucket(self, name: str, scheme: str) -> BucketScheme:
        """Store new STANDARD objects of a bucket under that scheme; "" for the default one. Raises
        AdminError."""
        named: tuple[int, int] | None = None
        if scheme:
            wanted = await self._fitting(scheme)
            named = (wanted.k, wanted.m)

        def change(record: BucketRecord) -> BucketRecord:
            return msgspec.structs.replace(record, scheme=named)

        try:
            entry = await self._clients.metadata.buckets.change_unchecked(name, change)
        except NoSuchBucket as error:
            raise no_such_bucket(name) from error
        except BucketBusy as error:
            raise AdminError(
                409, "OperationAborted", f"Bucket {name} keeps changing.", "contended", bucket=name
            ) from error
        return await self._of_bucket(entry)

    async def _of_bucket(self, entry: BucketEntry) -> BucketScheme:
        own = entry.record.scheme
        default = str((await self._map()).scheme)
        scheme = default if own is None else str(Scheme(*own))
        return BucketScheme(entry.name, scheme, own is not None)

    async def _map(self) -> ClusterMap:
        cluster, _ = await MapStore(self._clients.metastore).current()
        if cluster is None:
            raise AdminError(503, "ServiceUnavailable", "There is no cluster map yet.", "no_map")
        return cluster

    async def _change(self, edit: Callable[[ClusterMap], ClusterMap]) -> ClusterMap:
        try:
            new = await MapStore(self._clients.metastore).change(edit)
            # This process shows it at once; the others within moments, by their watches.
            await self._clients.topology.refresh()
        except MapChangeError as error:
            raise AdminError.from_coded(409, "SchemeRefused", error, "scheme_rejected") from error
        except (OperationFailed, MetastoreUnavailable) as error:
            raise unavailable(error) from error
        return new


def _parsed(text: str) -> Scheme:
    try:
        return Scheme.parse(text)
    except ValueError as error:
        raise AdminError(400, "InvalidInput", f"{error}.", "invalid_scheme", scheme=text) from error


def _shown(cluster: ClusterMap) -> ClassSchemes:
    classes = {name: str(scheme) for name, scheme in cluster.classes}
    return ClassSchemes(str(cluster.scheme), classes)
