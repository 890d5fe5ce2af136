"""MinIO's `metadata=true`, which adds each object's metadata and tags to a listing.

What the caller may not read is omitted, as in MinIO. The listing must not fail instead: `mc mirror`
requests metadata too, and would then copy nothing but exit with status 0.
"""

import asyncio
import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import quote, urlencode

from gateway.access.authorization import get_authorizer
from gateway.domain.encryption import CUSTOMER_ALGORITHM_HEADER
from gateway.domain.imports import public_version_id
from gateway.domain.version_listing import VersionItem
from gateway.domain.versions import format_version_id
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.record_authorization import check_object_access
from gateway.metadata.records import ListedVersion, ObjectRecord
from gateway.metadata.unreadable import attributes_of_listed_version, require_readable
from gateway.operation import get_principal
from gateway.operations.objects.encryption import encryption_headers
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument
from gateway.s3.headers import (
    DEFAULT_CONTENT_TYPE,
    METADATA_PREFIX,
    capitalize_header,
    metadata_to_text,
)
from gateway.s3.message import S3Request
from gateway.s3.unrepresentable import replace_forbidden_characters
from gateway.s3.xml import element

_OBJECTS_PER_EVENT_LOOP_TURN: Final = 50
"""How many objects are rendered before other requests get a turn."""
_INVALID_IN_NAME: Final = re.compile(r"[^A-Za-z0-9._-]")


def wants_metadata(request: S3Request) -> bool:
    """Return whether a listing has `metadata=true`. Raises InvalidArgument for unknown values."""
    text = request.query.get("metadata", "")
    if text.lower() not in ("", "false", "true"):
        raise invalid_argument("metadata", text, "The metadata parameter must be true or false.")
    return text.lower() == "true"


class MetadataRenderer:
    """Authorizes and renders the metadata and tags of the objects on one page of a listing."""

    def __init__(self, request: S3Request, bucket: BucketEntry) -> None:
        self._bucket = bucket
        self._principal = get_principal(request)
        self._authorizer = get_authorizer(self._principal)
        self._count = 0

    async def render(
        self,
        key: str,
        record: ObjectRecord,
        *,
        versions: Sequence[str | None] = (None,),
        later: Sequence[ObjectRecord] = (),
    ) -> str:
        """Render an object's UserMetadata and UserTags elements.

        `versions` are the version IDs with which a read would find the object, of which one must be
        allowed. `later` are other states of the object that must allow the read too. Raises
        NotBucketOwner or ObjectRecordDamaged.
        """
        self._count += 1
        if self._count % _OBJECTS_PER_EVENT_LOOP_TURN == 0:
            await asyncio.sleep(0)
        record_key = self._bucket.object_key(key)
        states = [ObjectEntry(record_key, each, 0) for each in (record, *later)]
        require_readable(states[0])

        def is_allowed(action: str) -> bool:
            return any(self._is_allowed(action, key, version, states) for version in versions)

        rendered = _render_metadata(record) if is_allowed("s3:GetObject") else ""
        if record.tags and is_allowed("s3:GetObjectTagging"):
            rendered += element("UserTags", urlencode(record.tags, quote_via=quote))
        return rendered

    async def render_version(self, item: VersionItem[ListedVersion]) -> str:
        """Render a version's UserMetadata and UserTags elements. A delete marker has none."""
        if item.value.delete_marker:
            return ""
        version = format_version_id(public_version_id(item.value.version_id, item.value.imported))
        return await self.render(
            item.key.decode(),
            attributes_of_listed_version(item.value),
            versions=(None, version) if item.latest else (version,),
        )

    def _is_allowed(
        self, action: str, key: str, version: str | None, states: Sequence[ObjectEntry]
    ) -> bool:
        principal = self._principal
        if self._authorizer is not None:
            principal = self._authorizer.for_key(key, action, version)
        try:
            for state in states:
                check_object_access(self._bucket, state, principal)
        except S3Error as error:
            if error.code is not ErrorCode.ACCESS_DENIED:
                raise
            return False
        return True


def _render_metadata(record: ObjectRecord) -> str:
    """Render UserMetadata with MinIO's spelling: content headers in lowercase, others capitalized."""
    encryption = encryption_headers(record.encryption) if record.encryption else []
    content = [("content-type", record.content_type or DEFAULT_CONTENT_TYPE), *record.headers]
    others = [*encryption, *((METADATA_PREFIX + name, value) for name, value in record.metadata)]
    if encryption and encryption[0][0] == CUSTOMER_ALGORITHM_HEADER:  # the rest requires the key
        others, content = encryption[:1], []
    fields = "".join(
        element(
            _INVALID_IN_NAME.sub(lambda match: f"_x{ord(match[0]):04X}_", name),
            replace_forbidden_characters(metadata_to_text(value)),
        )
        for name, value in (*content, *((capitalize_header(name), value) for name, value in others))
    )
    return f"<UserMetadata>{fields}</UserMetadata>"
