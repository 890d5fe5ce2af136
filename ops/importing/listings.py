"""Lists a bucket in Ostraka, and merges that with the source's ordered listing key by key.

Memory holds two pages of each listing and the versions of one key.
"""

from collections.abc import AsyncIterator
from typing import NamedTuple
from urllib.parse import unquote_plus
from xml.etree.ElementTree import Element

from gateway.domain.imports import (
    CHECK_DATA_HEADER,
    IMPORT_HEADER,
    DataState,
    ImportRequest,
    VersionOrigin,
    format_import_header,
)
from gateway.domain.replication import ReplicationStatus
from gateway.domain.versions import RANDOM_SIZE_BYTES, version_bytes
from gateway.http_client.object_writer import ObjectWriter
from ops.importing.pages import group_by_key, items_of, list_pages, listing_options
from ops.importing.plan import Step, plan_current_object, plan_key
from ops.importing.source.bucket import SourceBucket
from ops.importing.stores import ImportFailure, Store
from ops.importing.versions import SourceVersion, StoredVersion


class BucketPair(NamedTuple):
    """A bucket in the source, and its `name` in Ostraka.

    `source_id` marks the versions that come from that bucket. Earlier runs used `former_ids`.
    With `checks_data`, listings in Ostraka also check that the drives hold each version's data.
    """

    name: str
    source: SourceBucket
    destination: Store
    source_id: bytes
    former_ids: frozenset[bytes] = frozenset()
    checks_data: bool = False

    def import_headers(self, source_id: bytes = b"") -> dict[str, str]:
        """Return the headers that limit a request to the versions imported from `source_id`."""
        return {IMPORT_HEADER: format_import_header(ImportRequest(source_id or self.source_id))}

    def writer(self, key: str) -> ObjectWriter:
        """Return an object that uploads `key` to Ostraka. Its methods raise ImportFailure."""
        return ObjectWriter(self.destination.send, self.name, key, self.destination.retry)

    def plan(
        self,
        source: list[SourceVersion],
        stored: list[StoredVersion],
        *,
        is_versioned: bool = False,
    ) -> list[Step]:
        """Return the import steps for one key. `is_versioned` describes the bucket in Ostraka."""
        if self.source.lists_versions:
            return plan_key(source, stored)
        is_hidden = bool(self.source.why_versions_are_hidden)
        return plan_current_object(
            source, stored, may_delete=not is_hidden, may_replace=not (is_hidden and is_versioned)
        )


async def merged_keys(
    bucket: BucketPair, source_keys: AsyncIterator[list[SourceVersion]]
) -> AsyncIterator[tuple[list[SourceVersion], list[StoredVersion]]]:
    """Yield the versions that each key has in the source and in Ostraka, newest first."""
    stored_keys = group_by_key(destination_pages(bucket))
    stored, last_key = await anext(stored_keys, None), ""
    async for versions in source_keys:
        key = versions[0].key
        if key <= last_key:  # some stores do not sort by bytes
            yield versions, await stored_versions_of(bucket, key)
            continue
        last_key = key
        while stored is not None and stored[0].key < key:
            yield [], stored
            stored = await anext(stored_keys, None)
        if stored is not None and stored[0].key == key:
            same_key, stored = stored, await anext(stored_keys, None)
            yield versions, same_key
        else:
            yield versions, []
    while stored is not None:
        yield [], stored
        stored = await anext(stored_keys, None)


async def stored_versions_of(bucket: BucketPair, key: str) -> list[StoredVersion]:
    """Return the versions that one key has in Ostraka, newest first."""
    found: list[StoredVersion] = await anext(group_by_key(destination_pages(bucket, key)), [])
    return [each for each in found if each.key == key]


async def destination_pages(
    bucket: BucketPair, prefix: str = ""
) -> AsyncIterator[list[StoredVersion]]:
    query = [("versions", ""), *listing_options(prefix or bucket.source.prefix)]
    headers = bucket.import_headers() | ({CHECK_DATA_HEADER: "true"} if bucket.checks_data else {})
    try:
        async for page in list_pages(bucket.destination, bucket.name, "", query, headers):
            if page.find("ImportSource") is None:
                raise ImportFailure("A gateway runs an earlier release of Ostraka. Upgrade it.")
            yield [_parse_stored_version(item, bucket.former_ids) for item in items_of(page)]
    except ImportFailure as failure:
        if failure.code != "NoSuchBucket":  # a dry run creates no bucket
            raise


def _parse_stored_version(item: Element, former_ids: frozenset[bytes]) -> StoredVersion:
    details = item.find("Import")
    assert details is not None
    fields = details.attrib
    source_id = bytes.fromhex(fields.get("source", ""))
    return StoredVersion(
        key=unquote_plus(item.findtext("Key", "")),
        version_id=item.findtext("VersionId", ""),
        full_id=fields["id"],
        token=version_bytes(fields["id"])[-RANDOM_SIZE_BYTES:],
        order=int(fields["order"]),
        modified_ms=int(fields["modified"]),
        origin=VersionOrigin.IMPORT if source_id in former_ids else VersionOrigin(fields["origin"]),
        etag=fields.get("etag") or item.findtext("ETag", "").strip('"'),
        size_bytes=int(item.findtext("Size", "0")),
        is_marker=item.tag == "DeleteMarker",
        state=bytes.fromhex(fields["state"]),
        imported_state=bytes.fromhex(fields.get("imported-state", "")),
        has_new_etag=bool(fields.get("etag")),
        source_id=source_id,
        is_replicated=fields.get("replication") not in (None, ReplicationStatus.REPLICA),
        data_state=DataState(text) if (text := item.findtext("ImportData")) else None,
    )
