"""Asks a destination bucket what it is and what it holds. No request here changes anything.

The remote's key may lack the permission for any of these requests, and a store may not implement
them. The answer is then unknown, which is None.
"""

from http import HTTPStatus
from typing import Final, NamedTuple

import msgspec

from gateway.domain.replication import DESTINATION_HEADER, REPLICA_HEADER, parse_destination_header
from gateway.domain.versions import ENABLED, NULL_VERSION, format_version_id
from gateway.http.response_head import SERVER_NAME
from gateway.http_client.documents import parse_entries, parse_error
from gateway.http_client.object_writer import Query
from gateway.http_client.s3_client import RemoteRequestError, RemoteResponse
from gateway.metadata.buckets.replica_state import is_replica
from gateway.metadata.records import ObjectRecord
from gateway.operations.objects.versions import VERSION_ID
from gateway.s3.headers import parse_iso8601
from ops.keeper.replication import requests
from ops.keeper.replication.responses import (
    STORE_ERROR_CODES,
    RemoteStoreClient,
    not_s3_error,
    require_healthy,
)

_LISTED_VERSIONS_MAX: Final = 200


class BucketDescription(NamedTuple):
    """The result of HeadBucket. Only Ostraka 0.4.0 and later give an id and the versioning."""

    is_ostraka: bool
    bucket_id: str = ""
    is_versioned: bool | None = None

    @property
    def orders_changes(self) -> bool:
        """Whether the store ignores a change of an attribute that is older than its own."""
        return bool(self.bucket_id)


class LearnedTraits(msgspec.Struct):
    """A destination's behavior, as the responses to earlier requests have shown it."""

    drops_version_ids: bool = False
    encrypts_by_default: bool | None = None
    has_checked_encryption: bool = False
    sse_rejected_until: float = 0.0
    """The monotonic time before which SSE-S3 is not requested again."""
    dropped_changes: int = 0
    """How often a change to a version's tags or locks could not be applied there."""
    stores_plaintext: bool = False
    """Whether the last object that is encrypted at rest here was stored without encryption."""


class RemoteBucket:
    """A bucket of a remote store. All methods raise RemoteRequestError if it is unavailable."""

    def __init__(self, store: RemoteStoreClient, name: str, traits: LearnedTraits) -> None:
        self._store = store
        self._name = name
        self.traits = traits
        self._description: BucketDescription | None = None

    async def describe(self) -> BucketDescription:
        """Return the bucket's description, which is cached for the life of this object."""
        if self._description is None:
            response = await self._store.request(
                "HEAD", self._name, headers={DESTINATION_HEADER: "describe"}
            )
            require_healthy(response)
            if response.status == HTTPStatus.NOT_FOUND:
                raise RemoteRequestError(f"the remote store has no bucket {self._name} (404)")
            headers = response.headers
            # Check both headers, because many proxies replace the Server header.
            is_ostraka = REPLICA_HEADER in headers or headers.get("server") == SERVER_NAME
            details = parse_destination_header(headers.get(DESTINATION_HEADER, ""))
            self._description = BucketDescription(is_ostraka, *details)
        return self._description

    async def preserves_version_ids(self) -> bool:
        """Return whether versions keep their ids, so that they may arrive in any order."""
        found = await self.describe()
        if found.is_versioned is not None:
            return found.is_versioned
        return found.is_ostraka and not self.traits.drops_version_ids

    async def is_versioned(self) -> bool | None:
        found = await self.describe()
        if found.is_versioned is not None:
            return found.is_versioned
        root = await self._get(self._name, (("versioning", ""),), "VersioningConfiguration", ".")
        if root is not None:
            return root[0].get("Status") == ENABLED
        return False if found.is_ostraka and self.traits.drops_version_ids else None

    async def creation_date(self) -> str | None:
        buckets = await self._get("", (), "ListAllMyBucketsResult", "{*}Buckets/{*}Bucket")
        return {each.get("Name"): each.get("CreationDate") for each in buckets or ()}.get(
            self._name
        )

    async def encrypts_by_default(self) -> bool | None:
        traits = self.traits
        if not traits.has_checked_encryption:
            response = await self._store.request("GET", self._name, "", (("encryption", ""),))
            traits.has_checked_encryption = True
            if parse_error(response.body)[0] == "ServerSideEncryptionConfigurationNotFoundError":
                traits.encrypts_by_default = False
        return traits.encrypts_by_default

    async def head(self, key: str, version: str = "") -> RemoteResponse:
        query = requests.version_query(version)
        found = await self._store.request("HEAD", self._name, key, query)
        require_healthy(found)
        if found.status < 300 and "etag" not in found.headers:
            raise not_s3_error(found)
        return found

    async def find_version(self, key: str, record: ObjectRecord) -> str:
        """Return a version's id in a bucket that preserves ids, or "" if it is not found."""
        version = format_version_id(requests.replica_version_id(record))
        if (await self.head(key, version)).headers.get(VERSION_ID) == version:
            return version
        if is_replica(record) and requests.is_replica_of_null_version(record):
            found = await self.head(key, NULL_VERSION)
            if record.delete_marker:
                return NULL_VERSION if found.status == HTTPStatus.METHOD_NOT_ALLOWED else ""
            return NULL_VERSION if requests.is_same_object(record, found.headers) else ""
        return ""

    async def find_by_etag(self, key: str, record: ObjectRecord) -> list[str]:
        """Return the ids of a key's recent versions that have a version's ETag, newest first."""
        query = (("versions", ""), ("max-keys", str(_LISTED_VERSIONS_MAX)), ("prefix", key))
        listed = await self._get(self._name, query, "ListVersionsResult", "{*}Version")
        return [
            each["VersionId"]
            for each in listed or ()
            if each.get("Key") == key
            and each.get("VersionId") not in (None, "", NULL_VERSION)
            and requests.has_etag(record, each.get("ETag", ""))
        ]

    async def has_key(self, key: str) -> bool | None:
        listed = await self._list_key(key)
        return None if listed is None else bool(listed)

    async def shows(self, key: str, record: ObjectRecord, *, is_strict: bool = False) -> bool:
        """Return whether a GET of the key is known to give the same result as this version.

        Set `is_strict` if the key may show a later version, which can have the same data.
        """
        found = await self.head(key)
        if found.status == HTTPStatus.NOT_FOUND:
            return record.delete_marker
        if found.status < 300 and is_strict:
            if await self.preserves_version_ids():  # Later changes find their replica by its id.
                own = format_version_id(requests.replica_version_id(record))
                return found.headers.get(VERSION_ID) == own
            return requests.is_interchangeable(record, found.headers)
        if found.status < 300:
            return requests.is_same_object(record, found.headers)
        listed = await self._list_key(key)
        if not listed:
            return listed is not None and record.delete_marker
        # A listing has no metadata, so the date must rule out another version with the same data.
        ours = record.modified_ms // 1000
        theirs = (parse_iso8601(listed[0].get("LastModified", "")) or 0) // 1000
        return requests.has_etag(record, listed[0].get("ETag", "")) and (
            theirs == ours
            if await self.preserves_version_ids()
            else theirs >= ours and not is_strict
        )

    async def _list_key(self, key: str) -> list[dict[str, str]] | None:
        query = (("list-type", "2"), ("max-keys", "1"), ("prefix", key))
        listed = await self._get(self._name, query, "ListBucketResult", "{*}Contents")
        return None if listed is None else [each for each in listed if each.get("Key") == key]

    async def _get(
        self, bucket: str, query: Query, root: str, path: str
    ) -> list[dict[str, str]] | None:
        response = await self._store.request("GET", bucket, "", query)
        if bucket:  # Some endpoints serve only buckets.
            require_healthy(response)
            if (code := parse_error(response.body)[0]) in STORE_ERROR_CODES:
                raise RemoteRequestError(f"the remote store returned {response.status} {code}")
        return parse_entries(response.body, root, path)
