"""Object Lock operations: bucket configuration, and retention and legal holds of versions."""

from dataclasses import dataclass

import msgspec

from gateway.authorization import is_action_allowed
from gateway.context import Context
from gateway.domain.object_lock import (
    PERIOD_MAX,
    DefaultRetention,
    Retention,
    may_change_retention,
)
from gateway.domain.versions import ENABLED
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.records import BucketRecord, ObjectRecord
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import (
    BucketNamed,
    bucket_named,
    change_bucket,
    find_bucket,
    required_document,
)
from gateway.operations.objects.lock_headers import bypasses_governance, demand_future, hold_text
from gateway.operations.objects.metadata_update import change_object
from gateway.operations.objects.versions import ObjectNamed, find_version, object_named
from gateway.s3.documents.lock import parse_legal_hold, parse_lock, parse_retention
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.headers import format_iso8601
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import element, xml_response

# Bucket configuration


@dataclass(frozen=True, slots=True)
class Configure:
    """Input of PutObjectLockConfiguration. `default` is the default retention, if any."""

    named: BucketNamed
    default: DefaultRetention | None


def _decode_configure(request: S3Request) -> Configure:
    rule = parse_lock(required_document(request))
    if rule is not None and rule[1] < 1:
        raise S3Error(ErrorCode.INVALID_RETENTION_PERIOD)
    if rule is not None and rule[1] > PERIOD_MAX[rule[2]]:
        raise S3Error(ErrorCode.INVALID_RETENTION_PERIOD, "Default retention period too large.")
    return Configure(bucket_named(request), rule)


async def _configure(context: Context, asked: Configure) -> None:
    def change(record: BucketRecord) -> BucketRecord:
        if record.versioning != ENABLED:
            raise S3Error(
                ErrorCode.INVALID_BUCKET_STATE,
                "Versioning must be 'Enabled' on the bucket to apply a Object Lock configuration",
            )
        return msgspec.structs.replace(record, object_lock=True, lock_default=asked.default)

    await change_bucket(context, asked.named, change)


async def _configuration(context: Context, asked: BucketNamed) -> BucketEntry:
    entry = await find_bucket(context, asked)
    if not entry.record.object_lock:
        raise S3Error(ErrorCode.NO_SUCH_OBJECT_LOCK, details={"BucketName": asked.bucket})
    return entry


def _encode_configuration(entry: BucketEntry) -> S3Response:
    children = [element("ObjectLockEnabled", "Enabled")]
    if entry.record.lock_default is not None:
        mode, count, unit = entry.record.lock_default
        children.append(
            f"<Rule><DefaultRetention>{element('Mode', mode)}{element(unit, str(count))}"
            "</DefaultRetention></Rule>"
        )
    return xml_response("ObjectLockConfiguration", children)


# Retention and legal hold of a version


@dataclass(frozen=True, slots=True)
class SetRetention:
    """Input of PutObjectRetention. A `retention` of None removes the retention."""

    named: ObjectNamed
    retention: Retention | None
    bypass: bool


@dataclass(frozen=True, slots=True)
class SetHold:
    """Input of PutObjectLegalHold."""

    named: ObjectNamed
    hold: bool


def _decode_retention(request: S3Request) -> SetRetention:
    return SetRetention(
        object_named(request),
        parse_retention(request.document),
        bypasses_governance(request.headers),
    )


async def _set_retention(context: Context, asked: SetRetention) -> None:
    named = asked.named
    entry = await _demand_lock(context, named)
    bypass = asked.bypass and is_action_allowed(
        named.principal, entry, "s3:BypassGovernanceRetention", named.key
    )
    now_ms = context.clock.now_ms()
    if asked.retention is not None:
        demand_future(asked.retention[1], now_ms)

    def change(record: ObjectRecord) -> ObjectRecord:
        if not may_change_retention(
            record.retention, asked.retention, now_ms=now_ms, bypass=bypass
        ):
            raise S3Error(
                ErrorCode.ACCESS_DENIED, "Access Denied because object protected by object lock."
            )
        return msgspec.structs.replace(record, retention=asked.retention)

    await change_object(context, named, change)


async def _set_hold(context: Context, asked: SetHold) -> None:
    await _demand_lock(context, asked.named)
    await change_object(
        context,
        asked.named,
        lambda record: msgspec.structs.replace(
            record, legal_hold=asked.hold, hold_lifted=not asked.hold
        ),
    )


async def _find(context: Context, named: ObjectNamed) -> ObjectRecord:
    return (await _locking_version(context, named))[1].record


async def _demand_lock(context: Context, named: ObjectNamed) -> BucketEntry:
    """Check that the version can be modified and that its bucket has Object Lock enabled."""
    return (await _locking_version(context, named, changing="PUT"))[0]


async def _locking_version(
    context: Context, named: ObjectNamed, *, changing: str = ""
) -> tuple[BucketEntry, ObjectEntry]:
    entry, found = await find_version(
        context, named.bucket, named.key, named.principal, named.version, changing=changing
    )
    if not entry.record.object_lock:
        raise S3Error(ErrorCode.INVALID_REQUEST, "Bucket is missing Object Lock Configuration")
    return entry, found


def _encode_retention(record: ObjectRecord) -> S3Response:
    if record.retention is None:
        raise S3Error(ErrorCode.NO_SUCH_VERSION_LOCK)
    mode, until_ms = record.retention
    return xml_response(
        "Retention",
        [element("Mode", mode), element("RetainUntilDate", format_iso8601(until_ms))],
    )


def _encode_hold(record: ObjectRecord) -> S3Response:
    if record.hold is None:
        raise S3Error(ErrorCode.NO_SUCH_VERSION_LOCK)
    return xml_response("LegalHold", [element("Status", hold_text(record.hold))])


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutObjectLockConfiguration",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("object-lock",)),
        permission="s3:PutBucketObjectLockConfiguration",
        decode=_decode_configure,
        handle=_configure,
        encode=lambda _: S3Response(200),
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
    ),
    Operation(
        name="GetObjectLockConfiguration",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("object-lock",)),
        permission="s3:GetBucketObjectLockConfiguration",
        decode=bucket_named,
        handle=_configuration,
        encode=_encode_configuration,
    ),
    Operation(
        name="PutObjectRetention",
        match=RouteMatch("PUT", ResourceKind.OBJECT, ("retention",)),
        permission="s3:PutObjectRetention",
        decode=_decode_retention,
        handle=_set_retention,
        encode=lambda _: S3Response(200),
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
        authorize_after_body=True,
    ),
    Operation(
        name="GetObjectRetention",
        match=RouteMatch("GET", ResourceKind.OBJECT, ("retention",)),
        permission="s3:GetObjectRetention",
        decode=object_named,
        handle=_find,
        encode=_encode_retention,
    ),
    Operation(
        name="PutObjectLegalHold",
        match=RouteMatch("PUT", ResourceKind.OBJECT, ("legal-hold",)),
        permission="s3:PutObjectLegalHold",
        decode=lambda request: SetHold(object_named(request), parse_legal_hold(request.document)),
        handle=_set_hold,
        encode=lambda _: S3Response(200),
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
        authorize_after_body=True,
    ),
    Operation(
        name="GetObjectLegalHold",
        match=RouteMatch("GET", ResourceKind.OBJECT, ("legal-hold",)),
        permission="s3:GetObjectLegalHold",
        decode=object_named,
        handle=_find,
        encode=_encode_hold,
    ),
)
