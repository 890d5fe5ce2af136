"""Object lock headers of writes and reads."""

from collections.abc import Mapping

from gateway.domain.object_lock import MODES, UNLOCKED, ObjectLock, Retention, default_retention
from gateway.metadata.records import BucketRecord, ObjectRecord, UploadRecord
from gateway.operations.objects.headers import Headers
from gateway.s3.errors import invalid_argument, invalid_request
from gateway.s3.headers import format_iso8601, parse_iso8601
from placement.runtime.clock import Clock

LOCK_MODE_HEADER = "x-amz-object-lock-mode"
RETAIN_UNTIL_HEADER = "x-amz-object-lock-retain-until-date"
LEGAL_HOLD_HEADER = "x-amz-object-lock-legal-hold"
BYPASS_GOVERNANCE_HEADER = "x-amz-bypass-governance-retention"


def parse_lock_headers(headers: Mapping[str, str]) -> ObjectLock:
    """Parse the Object Lock headers of a write. Raises InvalidArgument."""
    mode, until, hold = (
        headers.get(LOCK_MODE_HEADER),
        headers.get(RETAIN_UNTIL_HEADER),
        headers.get(LEGAL_HOLD_HEADER),
    )
    if mode is None and until is None and hold is None:
        return UNLOCKED
    if (mode is None) != (until is None):
        raise invalid_argument(
            LOCK_MODE_HEADER if mode is None else RETAIN_UNTIL_HEADER,
            "",
            f"{RETAIN_UNTIL_HEADER} and {LOCK_MODE_HEADER} must both be supplied",
        )
    retention = None
    if mode is not None and until is not None:
        if mode not in MODES:
            raise invalid_argument(LOCK_MODE_HEADER, mode, "Unknown wormMode directive.")
        until_ms = parse_iso8601(until)
        if until_ms is None:
            raise invalid_argument(
                RETAIN_UNTIL_HEADER,
                until,
                "The retain until date must be provided in ISO 8601 format",
            )
        retention = (mode, until_ms)
    if hold not in (None, "ON", "OFF"):
        raise invalid_argument(
            LEGAL_HOLD_HEADER, hold or "", "Legal Hold must be either of 'ON' or 'OFF'"
        )
    return ObjectLock(retention, None if hold is None else hold == "ON")


def resolve_version_lock(bucket: BucketRecord, requested: ObjectLock, clock: Clock) -> ObjectLock:
    """Return the lock for a new version: the requested lock, or else the bucket's default.

    Raises InvalidRequest if the bucket does not have Object Lock, and InvalidArgument if the
    retain-until date is not in the future.
    """
    if not bucket.object_lock:
        if requested.retention is not None or requested.is_held:
            raise invalid_request("Bucket is missing ObjectLockConfiguration")
        return UNLOCKED
    if requested.retention is None:
        return ObjectLock(_default_retention(bucket, clock), requested.legal_hold)
    require_future_date(requested.retention[1], clock.machine_ms())
    return requested


def _default_retention(bucket: BucketRecord, clock: Clock) -> Retention | None:
    return default_retention(bucket.lock_default, clock.lock_start_ms(clock.now_ms()))


def require_checksum_if_locked(
    lock: ObjectLock, operation_name: str, *, has_checksum: bool
) -> None:
    """Raise InvalidRequest if data that will be locked was sent without a checksum.

    A version corrupted in transit could not be replaced. `operation_name` is used in the
    error message.
    """
    if not has_checksum and lock != UNLOCKED:
        raise invalid_request(
            "Content-MD5 OR x-amz-checksum- HTTP header is required for "
            f"{operation_name} requests with Object "
            "Lock parameters"
        )


def resolve_upload_lock(bucket: BucketRecord, upload: UploadRecord, clock: Clock) -> ObjectLock:
    """Return the lock for a completed upload: the one it was created with, or else the default."""
    retention = upload.retention or _default_retention(bucket, clock)
    return ObjectLock(retention, upload.hold)


def require_future_date(until_ms: int, now_ms: int) -> None:
    """Raise InvalidArgument unless the retain-until date is in the future."""
    if until_ms <= now_ms:
        raise invalid_argument(
            RETAIN_UNTIL_HEADER,
            format_iso8601(until_ms),
            "The retain until date must be in the future!",
        )


def lock_headers(record: ObjectRecord) -> Headers:
    """Return the Object Lock headers of a version for GET and HEAD responses."""
    headers: Headers = []
    if record.retention is not None:
        mode, until_ms = record.retention
        headers += [(LOCK_MODE_HEADER, mode), (RETAIN_UNTIL_HEADER, format_iso8601(until_ms))]
    if record.hold is not None:
        headers.append((LEGAL_HOLD_HEADER, format_legal_hold(record.hold)))
    return headers


def format_legal_hold(hold: bool) -> str:
    return "ON" if hold else "OFF"


def bypasses_governance(headers: Mapping[str, str]) -> bool:
    return headers.get(BYPASS_GOVERNANCE_HEADER, "").lower() == "true"
