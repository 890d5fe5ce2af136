"""Copies, updates and deletes single versions. Every request to the source is a GET or a HEAD."""

import asyncio
import re
from collections.abc import Mapping
from functools import partial
from http import HTTPStatus
from typing import Final

from gateway.domain.encryption import AES256, ENCRYPTION_HEADER, KEY_ID_HEADER
from gateway.domain.imports import (
    IMPORT_HEADER,
    ImportedVersion,
    ImportRequest,
    format_import_header,
)
from gateway.domain.replication import REPLICA_HEADER, ReplicaVersionStamp, format_replica_header
from gateway.domain.versions import is_minio_version_id, make_version_id
from gateway.http_client.documents import legal_hold_body, retention_body, tagging_body
from gateway.http_client.object_writer import BUFFERED_SIZE_BYTES_MAX
from gateway.operations.objects.lock_headers import BYPASS_GOVERNANCE_HEADER
from gateway.s3.checksums import encode_base64
from gateway.s3.headers import METADATA_PREFIX
from ops.importing import multipart
from ops.importing.destination import (
    BucketFeatures,
    DestinationChecks,
    require_valid_attributes,
    require_valid_version,
)
from ops.importing.entries import Entry, Outcome
from ops.importing.listings import BucketPair
from ops.importing.plan import WRITTEN_IN_OSTRAKA, Action, Step
from ops.importing.quotas import QUOTA_ADVICE, ImportedQuota
from ops.importing.report import Report
from ops.importing.setting_rules import LOCK
from ops.importing.source.attributes import AttributeReader, TagsAndLock
from ops.importing.source.listing import is_version_confirmed_absent
from ops.importing.stores import RETRY_DELAYS_SECONDS, ImportFailure
from ops.importing.throttle import Throttle
from ops.importing.versions import (
    LEGAL_HOLD_HEADER,
    LOCK_MODE_HEADER,
    RETAIN_UNTIL_HEADER,
    STORAGE_CLASS,
    SourceVersion,
    StoredVersion,
    checksum_of,
    headers_for_copy,
    multipart_checksums,
    part_count,
)

_MD5_PATTERN: Final = re.compile("[0-9a-fA-F]{32}")
_DIGEST_ERRORS: Final = ("BadDigest", "InvalidDigest")
_ADVICE_BY_ERROR_CODE: Final = {
    "InvalidObjectState": "It is archived, as in GLACIER. Restore it, and repeat the import.",
    "QuotaExceeded": QUOTA_ADVICE,
}
_READ_DENIED_ADVICE: Final = (
    "The key needs s3:GetObject, s3:GetObjectVersion and, for SSE-KMS, kms:Decrypt."
)
_RESTORE_REJECTED_MESSAGE: Final = (
    "Its data is lost in Ostraka, and the copy differs in its bytes, parts, checksum or encryption. "
    "Check the bucket's default encryption, or delete the version in Ostraka. Then repeat the import."
)
_MINIO_METADATA_PREFIX: Final = "x-minio-meta-"
_DROPPED_METADATA_MESSAGE: Final = "S3 has no x-minio-meta-* headers, so they are not copied."
_ENCODED_METADATA_MESSAGE: Final = (
    "Ostraka returns metadata values outside ASCII in RFC 2047 encoding, as AWS does. Applications "
    "must decode them, unless MinIO compatibility is on."
)
_OVER_QUOTA_MESSAGE: Final = (
    "The source holds more than its quota, which is lifted during the copy."
)


class Transfers:
    """Changes the versions of one bucket in Ostraka. All methods raise ImportFailure."""

    def __init__(
        self,
        bucket: BucketPair,
        features: BucketFeatures,
        checks: DestinationChecks,
        quota: ImportedQuota,
        throttle: Throttle,
        report: Report,
    ) -> None:
        self.features = features
        self.uploads = multipart.Uploads(bucket, throttle)
        self.attributes = AttributeReader(
            bucket, partial(report.count_for_summary, Outcome.UNVERIFIED)
        )
        self._bucket = bucket
        self._checks = checks
        self._quota = quota
        self._throttle = throttle
        self._report = report
        self._missing_classes: set[str] = set()

    async def dry_run_copy(self, version: SourceVersion, replaced: StoredVersion | None) -> None:
        """Raise the failure that `copy` would, as far as that is known without the data."""
        require_valid_version(version, self.features)
        if version.is_marker:
            return
        try:
            if version.headers is not None and version.tags is not None:
                await self._headers_for_copy(version, version.headers)
            else:
                headers = await self._read_first_byte(version)
                lock, tags = await self.attributes.read_state(version, None)
                version = version._replace(tags=tags) if tags else version
                await self._headers_for_copy(version, {**headers, **lock})
        except ImportFailure as failure:
            raise self._with_clearer_message(failure) from None
        self._checks.add_needed_space(version, replaced.size_bytes if replaced else 0)

    async def copy(self, version: SourceVersion, step: Step) -> None:
        """Copy a version, its lost data or a delete marker, retrying with a workaround after known errors."""
        require_valid_version(version, self.features)
        is_restore = step.action is Action.RESTORE
        if step.stored is not None and not is_restore and self.features.is_versioned:
            await self.dry_run_copy(version, step.stored)
            await self.delete(step.stored)
        identity, delays = self._version_id_headers(version, step), list(RETRY_DELAYS_SECONDS[:4])
        while True:
            try:
                return await self._copy(version, identity)
            except multipart.MissingStorageClass as missing:
                self._missing_classes.add(missing.name)
                reason = (
                    "Ostraka has no scheme for this class, so its objects are stored as STANDARD."
                )
                self._report.add(Entry("storage class", missing.name, Outcome.NOTE, reason))
            except ImportFailure as failure:
                is_altered = (
                    isinstance(failure, multipart.SourceDataMismatch)
                    or failure.code in _DIGEST_ERRORS
                )
                if is_altered and not version.accepts_gzip:
                    # GCS and R2 decompress otherwise. It is not the default, since proxies compress.
                    version = version._replace(accepts_gzip=True)
                elif (
                    failure.code == "QuotaExceeded"
                    and delays
                    and await self._quota.remove_temporarily()
                ):
                    self._report.add(
                        Entry("bucket", self._bucket.name, Outcome.NOTE, _OVER_QUOTA_MESSAGE)
                    )
                    await asyncio.sleep(delays.pop(0))  # until every worker knows
                elif (
                    is_restore
                    and failure.status == HTTPStatus.PRECONDITION_FAILED
                    and not self._is_from_source(failure)
                ):
                    raise ImportFailure(_RESTORE_REJECTED_MESSAGE) from None
                else:
                    raise self._with_clearer_message(failure) from None

    async def update(
        self, stored: StoredVersion, state: TagsAndLock, *, is_rehearsal: bool
    ) -> None:
        """Give a stored version these tags and this lock."""
        headers, tags = state
        require_valid_attributes(headers, tags, self.features)
        if is_rehearsal:
            return
        await self._put(stored, "tagging", tagging_body(tags))
        if not self.features.has_lock:
            return
        lock = headers_for_copy(headers, ())
        if LEGAL_HOLD_HEADER not in lock and await self.attributes.has_legal_hold_in_ostraka(
            stored
        ):
            lock[LEGAL_HOLD_HEADER] = "OFF"
        if LEGAL_HOLD_HEADER in lock:
            await self._put(stored, "legal-hold", legal_hold_body(lock[LEGAL_HOLD_HEADER]))
        await self._put(
            stored,
            "retention",
            retention_body(lock.get(LOCK_MODE_HEADER, ""), lock.get(RETAIN_UNTIL_HEADER, "")),
        )

    async def is_deleted_in_source(self, stored: StoredVersion) -> bool:
        """Return whether the source confirms that it no longer has an imported version.

        A listing is not proof: MinIO's omits `a/b` while an object `a` exists, and any listing can
        skip versions of a key that changes between two pages.
        """
        source = self._bucket.source
        is_hashed = (
            stored.token and stored.version_id == stored.full_id and not source.store.is_ostraka
        )
        if (is_hashed and source.lists_versions) or source.has_generations:
            # Its id in the source is not known, so only a dependable listing can tell.
            return await is_version_confirmed_absent(source, stored.key, stored.token)
        query = [("versionId", stored.version_id)] if source.lists_versions else []
        try:
            # With a range, SeaweedFS would deny that it has `a` while `a/b` exists.
            headers = await source.store.read_headers(source.name, stored.key, query, {})
        except ImportFailure as failure:
            if failure.code in ("NoSuchKey", "NoSuchVersion"):
                return True
            # These are the responses for a delete marker and an archived object.
            if failure.code not in ("MethodNotAllowed", "InvalidObjectState"):
                raise
            return False
        is_directory = (headers.get("etag"), headers.get("content-length")) == ('""', "0")
        return source.store.is_seaweedfs and is_directory and not stored.key.endswith("/")

    async def delete(self, stored: StoredVersion) -> None:
        """Delete an imported version. Only a retention in compliance mode prevents this."""
        headers = {
            **self._bucket.import_headers(stored.source_id),
            BYPASS_GOVERNANCE_HEADER: "true",
        }
        writer, version = self._bucket.writer(stored.key), (("versionId", stored.full_id),)
        try:
            await writer.delete(version, headers)
        except ImportFailure as failure:
            if "object lock" not in str(failure):
                raise self._with_clearer_message(failure) from None
            # The source could delete the version, so its legal hold was lifted there.
            await self._put(stored, "legal-hold", legal_hold_body("OFF"))
            await writer.delete(version, headers)

    async def _copy(self, version: SourceVersion, identity: Mapping[str, str]) -> None:
        if version.is_marker:
            await self._bucket.writer(version.key).delete((), identity)
        elif part_count(version.etag) or version.size_bytes > multipart.PART_SIZE_BYTES_MAX:
            await self._copy_in_parts(version, identity)
        elif version.size_bytes <= BUFFERED_SIZE_BYTES_MAX:
            await self._copy_whole(version, identity)
        else:
            async with self._throttle.streams:
                await self._copy_whole(version, identity)

    async def _copy_whole(self, version: SourceVersion, identity: Mapping[str, str]) -> None:
        bucket = self._bucket

        async def attempt() -> None:
            async with bucket.source.store.download(
                bucket.source.name, version.key, version.query, multipart.read_headers(version)
            ) as (response, pieces):
                headers = {**await self._headers_for_copy(version, response.headers), **identity}
                checksum = checksum_of(response.headers)
                if checksum is not None and not part_count(checksum[1]):
                    headers[checksum[0].header] = checksum[1]
                # Ostraka then verifies the data against what the source's client uploaded.
                if (
                    _MD5_PATTERN.fullmatch(version.etag)
                    and headers.get(ENCRYPTION_HEADER, AES256) == AES256
                ):
                    headers["content-md5"] = encode_base64(bytes.fromhex(version.etag))
                body, size_bytes = self._throttle.iter_throttled(pieces), version.size_bytes
                multipart.require_unchanged(response, version)
                multipart.require_size(response, size_bytes)
                if "content-length" not in response.headers:
                    body = multipart.iter_checking_size(body, size_bytes)
                with multipart.detect_missing_storage_class(headers):
                    await bucket.writer(version.key).put(headers, body, size_bytes)

        await bucket.destination.retry(attempt)

    async def _copy_in_parts(self, version: SourceVersion, identity: Mapping[str, str]) -> None:
        headers = await self._head(version)
        attributes = await self._headers_for_copy(version, headers)
        count, is_minio = part_count(version.etag), self._bucket.source.store.is_minio
        checksums = multipart_checksums(headers, count, is_minio=is_minio)
        try:
            await self.uploads.copy(version, attributes, next(iter(checksums), None), identity)
        except ImportFailure as failure:
            if failure.code != "BadDigest" or len(checksums) < 2:
                raise
            await self.uploads.copy(version, attributes, checksums[1], identity)

    async def _headers_for_copy(
        self, version: SourceVersion, response: Mapping[str, str]
    ) -> dict[str, str]:
        """Return the headers that give a copy its attributes, if Ostraka would accept them."""
        listed = (version.headers or {}).items()
        headers = {name: value for name, value in listed if name.startswith(METADATA_PREFIX)}
        headers.update(response)
        for name in (
            (LOCK_MODE_HEADER, RETAIN_UNTIL_HEADER, LEGAL_HOLD_HEADER)
            if LOCK.name in self._bucket.source.skipped
            else ()
        ):
            headers.pop(name, None)
        tags = await self.attributes.read_tags_if_present(version, headers)
        require_valid_attributes(headers, tags, self.features)
        copied = headers_for_copy(headers, tags)
        if KEY_ID_HEADER in copied:
            await self._checks.require_kms_key(copied[KEY_ID_HEADER])
        if copied.get(STORAGE_CLASS) in self._missing_classes:
            del copied[STORAGE_CLASS]
        if _MINIO_METADATA_PREFIX in " ".join(headers):
            self._report.count_for_summary(
                Outcome.NOTE, "MinIO's metadata", _DROPPED_METADATA_MESSAGE, version.key
            )
        if any(not copied[name].isascii() and name.startswith(METADATA_PREFIX) for name in copied):
            self._report.count_for_summary(
                Outcome.NOTE, "metadata", _ENCODED_METADATA_MESSAGE, version.key
            )
        return copied

    async def _read_first_byte(self, version: SourceVersion) -> dict[str, str]:
        """Return the headers of a GET, which fails for an archived version, unlike a HEAD."""
        source, headers = self._bucket.source, {"range": "bytes=0-0"} if version.size_bytes else {}
        return await source.store.read_headers(source.name, version.key, version.query, headers)

    async def _head(self, version: SourceVersion) -> dict[str, str]:
        source, headers = self._bucket.source, multipart.read_headers(version)
        try:
            response = await source.store.request(
                "HEAD", source.name, version.key, version.query, headers
            )
        except ImportFailure as failure:
            if not failure.is_transient:
                await self._read_first_byte(version)  # raises an error that names the cause
            raise
        return response.headers

    async def _put(self, stored: StoredVersion, attribute: str, body: bytes) -> None:
        headers = {
            **self._bucket.import_headers(stored.source_id),
            BYPASS_GOVERNANCE_HEADER: "true",
        }
        version = (("versionId", stored.full_id),)
        await self._bucket.writer(stored.key).put_attribute(attribute, version, body, headers)

    def _version_id_headers(self, version: SourceVersion, step: Step) -> dict[str, str]:
        order, source_id = step.order, step.source_id or self._bucket.source_id
        is_restore = step.action is Action.RESTORE
        token = version.token
        if is_restore and step.stored is not None:
            order, token = step.stored.order, step.stored.token
        version_id = make_version_id(order, token) if token else b""
        stamp = ReplicaVersionStamp(version_id, version.modified_ms)
        has_uuid = token == version.token and is_minio_version_id(version.version_id)
        imported = ImportedVersion(*stamp, order, has_uuid, version.etag)
        return {
            REPLICA_HEADER: format_replica_header(stamp),
            IMPORT_HEADER: format_import_header(
                ImportRequest(source_id, imported, is_restore=is_restore)
            ),
        }

    def _is_from_source(self, failure: ImportFailure) -> bool:
        return str(failure).startswith(self._bucket.source.store.name)

    def _with_clearer_message(self, failure: ImportFailure) -> ImportFailure:
        """Replace the errors whose S3 messages would mislead the user."""
        is_from_source = self._is_from_source(failure)
        if failure.status == HTTPStatus.PRECONDITION_FAILED:
            if is_from_source:
                return ImportFailure(multipart.CHANGED_IN_SOURCE, is_transient=True)
            return ImportFailure(WRITTEN_IN_OSTRAKA)
        if failure.code in _ADVICE_BY_ERROR_CODE:
            return failure.with_advice(_ADVICE_BY_ERROR_CODE[failure.code])
        if is_from_source and failure.is_denied:
            return failure.with_advice(_READ_DENIED_ADVICE)
        if is_from_source and failure.code in ("InvalidRequest", "InvalidArgument"):
            return failure.with_advice("If it uses SSE-C, copy it with a client that has the key.")
        if failure.code in _DIGEST_ERRORS:
            return ImportFailure(multipart.DAMAGED_IN_SOURCE)
        if failure.code.startswith("KMS.") and not is_from_source:
            return failure.with_advice("Create the key with `ostraka admin kms-key create`.")
        return failure
