"""Checks whether Ostraka would accept imported data, in both dry runs and real imports."""

from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from gateway.domain.encryption import CUSTOMER_ALGORITHM_HEADER
from gateway.domain.storage.write_plan import FULL_COPY_SIZE_BYTES_MAX
from gateway.domain.tags import OBJECT_TAGS_MAX, TagError, Tags, check_tags
from gateway.minio.admin.import_items import (
    KMS_CHECK_PATH,
    POLICY_CHECK_PATH,
    SPACE_PATH,
    StoreSpace,
)
from gateway.operations.objects.headers import parse_object_headers
from gateway.s3.errors import ErrorCode, S3Error
from ops.importing.entries import Entry, Outcome
from ops.importing.report import Phase, Report, SpaceEstimate
from ops.importing.stores import ImportFailure, Query, Store
from ops.importing.versions import LEGAL_HOLD_HEADER, LOCK_MODE_HEADER, SourceVersion
from ops.store.drive_reports import RESERVED_BYTES
from ops.text.units import size_text
from placement.schemes import Scheme

_KEY_SIZE_BYTES_MAX: Final = 1024
_SHARD_OVERHEAD_BYTES: Final = 256
"""An estimate of a shard's header, checksums and index entry."""


class BucketFeatures(NamedTuple):
    """The settings that a bucket has in Ostraka, or would have, when its objects are copied."""

    is_versioned: bool
    has_lock: bool


def require_valid_version(version: SourceVersion, features: BucketFeatures) -> None:
    """Raise ImportFailure if Ostraka would refuse a version, whatever its attributes are."""
    if version.token and not features.is_versioned:
        reason = "The bucket has no versioning in Ostraka. Enable it, and repeat the import."
        raise ImportFailure(reason, is_transient=True)
    if len(version.key.encode()) > _KEY_SIZE_BYTES_MAX:
        raise ImportFailure("Its key exceeds S3's limit of 1,024 bytes. Rename it in the source.")


def require_valid_attributes(
    headers: Mapping[str, str], tags: Tags, features: BucketFeatures
) -> None:
    """Raise ImportFailure if Ostraka would refuse a version with these headers and tags."""
    if CUSTOMER_ALGORITHM_HEADER in headers:
        raise ImportFailure(
            "It is encrypted with a client's key (SSE-C). Copy it with a client that has the key."
        )
    if headers.get("x-amz-missing-meta", "0") != "0":
        raise ImportFailure("The source cannot send all of its metadata. Replace that there.")
    if not features.has_lock and (headers.get(LOCK_MODE_HEADER) or headers.get(LEGAL_HOLD_HEADER)):
        raise ImportFailure(
            "It has a lock, but the bucket has no Object Lock in Ostraka. Enable that, or give "
            "--skip lock."
        )
    try:
        check_tags(tags, count_max=OBJECT_TAGS_MAX)
        parse_object_headers(headers)
    except TagError as error:
        advice = "Change them in the source, or give --skip object-tags."
        raise ImportFailure(f"S3 does not allow its tags: {error.args[0]}. {advice}") from None
    except S3Error as error:
        is_large = error.code is ErrorCode.METADATA_TOO_LARGE
        problem = "Its user metadata exceeds S3's limit of 2 KiB" if is_large else error.message
        raise ImportFailure(f"{problem.rstrip('.')}. Change it in the source.") from None


def size_with_parity(size_bytes: int, scheme: Scheme) -> int:
    """Estimate the space that an object takes on the drives."""
    if size_bytes <= FULL_COPY_SIZE_BYTES_MAX:
        scheme = scheme.copies
    return size_bytes and (size_bytes // scheme.k + _SHARD_OVERHEAD_BYTES) * scheme.width


class DestinationChecks:
    """Asks Ostraka whether it has enough space, and accepts an import's KMS keys and policies."""

    def __init__(self, store: Store, report: Report) -> None:
        self._store = store
        self._report = report
        self._schemes: dict[str, Scheme] = {}
        self._kms_problems: dict[str, str] = {}
        self._is_limit_reported = False

    async def measure_space(self) -> None:
        if response := await self._request("GET", SPACE_PATH):
            space = msgspec.json.decode(response, type=StoreSpace)
            self._schemes = {name: Scheme.parse(text) for name, text in space.schemes.items()}
            free_bytes = sum(max(0, each - RESERVED_BYTES) for each in space.free_bytes_of_disks)
            self._report.space = SpaceEstimate(0, free_bytes)

    def add_needed_space(self, version: SourceVersion, replaced_bytes: int) -> None:
        if space := self._report.space:
            scheme = self._schemes.get(version.storage_class, self._schemes[""])
            space.needed_bytes += size_with_parity(
                max(0, version.size_bytes - replaced_bytes), scheme
            )

    def report_missing_space(self) -> None:
        if (space := self._report.space) and space.needed_bytes > space.free_bytes:
            missing = size_text(space.needed_bytes - space.free_bytes)
            reason = f"They do not fit, by {missing}. Add drives, or import fewer buckets."
            self._report.add(Entry("objects", "all", Outcome.LEFT_BEHIND, reason))

    async def require_kms_key(self, name: str) -> None:
        """Raise ImportFailure if Ostraka cannot encrypt with this key."""
        if name not in self._kms_problems:
            try:
                await self._request("PUT", KMS_CHECK_PATH, [("name", name)])
            except ImportFailure as failure:
                if failure.is_transient:
                    raise
                advice = f"Create the key with `ostraka admin kms-key create {name}`."
                self._kms_problems[name] = f"{failure} {advice}"
                self._report.add(Entry("KMS key", name, Outcome.NOTE, f"Objects use it. {advice}"))
        if problem := self._kms_problems.setdefault(name, ""):
            raise ImportFailure(problem)

    async def require_valid_policy(self, bucket: str, document: bytes) -> None:
        """Raise ImportFailure if Ostraka would refuse a bucket policy."""
        await self._request("PUT", POLICY_CHECK_PATH, [("bucket", bucket)], document)

    async def _request(self, method: str, path: str, query: Query = (), body: bytes = b"") -> bytes:
        """Return Ostraka's response, or b"" if it does not offer these checks."""
        try:
            return await self._store.admin(method, path, query, body)
        except ImportFailure as failure:
            if failure.code and not (failure.is_denied or failure.is_unsupported):
                raise
        if self._report.phase is Phase.PLAN and not self._is_limit_reported:
            self._is_limit_reported = True
            reason = "These checks need root's keys, and a current Ostraka with /minio/admin open."
            self._report.add_unverifiable_item("checks", "of space, KMS keys and policies", reason)
        return b""
