"""Object Lock operations: bucket configuration, and retention and legal holds of versions."""

import msgspec

from gateway.access.authorization import is_action_allowed
from gateway.context import Context
from gateway.domain.object_lock import PERIOD_MAX, may_change_retention
from gateway.domain.replication import Attribute
from gateway.domain.versions import ENABLED
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.records import BucketRecord, ObjectRecord
from gateway.operation import Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import (
    BucketSetting,
    required_document,
    update_bucket_record,
)
from gateway.operations.objects.lock_headers import (
    bypasses_governance,
    format_legal_hold,
    require_future_date,
)
from gateway.operations.objects.metadata_update import (
    decode_attribute_change,
    update_version_record,
)
from gateway.operations.objects.versions import ObjectTarget, decode_object_target, find_version
from gateway.s3.documents.lock import parse_legal_hold, parse_lock_configuration, parse_retention
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error, invalid_request
from gateway.s3.headers import format_iso8601
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import element, xml_response

# Bucket configuration


async def _put_configuration(context: Context, request: S3Request) -> None:
    rule = parse_lock_configuration(required_document(request))
    if rule is not None and rule[1] < 1:
        raise S3Error(ErrorCode.INVALID_RETENTION_PERIOD)
    if rule is not None and rule[1] > PERIOD_MAX[rule[2]]:
        raise S3Error(ErrorCode.INVALID_RETENTION_PERIOD, "Default retention period too large.")

    def change(record: BucketRecord) -> BucketRecord:
        if record.versioning != ENABLED:
            raise S3Error(
                ErrorCode.INVALID_BUCKET_STATE,
                "Versioning must be 'Enabled' on the bucket to apply a Object Lock configuration",
            )
        return msgspec.structs.replace(record, object_lock=True, lock_default=rule)

    await update_bucket_record(context, request, change)


def _render_configuration(entry: BucketEntry) -> S3Response:
    if not entry.record.object_lock:
        raise S3Error(ErrorCode.NO_SUCH_OBJECT_LOCK, details={"BucketName": entry.name})
    children = [element("ObjectLockEnabled", "Enabled")]
    if entry.record.lock_default is not None:
        mode, count, unit = entry.record.lock_default
        children.append(
            f"<Rule><DefaultRetention>{element('Mode', mode)}{element(unit, str(count))}"
            "</DefaultRetention></Rule>"
        )
    return xml_response("ObjectLockConfiguration", children)


# Retention and legal hold of a version


async def _set_retention(context: Context, request: S3Request) -> S3Response:
    target, retention = decode_object_target(request), parse_retention(request.document)
    entry = await _require_object_lock(context, target)
    bypass = bypasses_governance(request.headers) and is_action_allowed(
        target.principal, entry, "s3:BypassGovernanceRetention", target.key
    )
    now_ms = context.clock.confirmed_ms()
    if retention is not None and target.imported is None:
        require_future_date(retention[1], context.clock.machine_ms())

    def check(record: ObjectRecord) -> None:
        if not may_change_retention(record.retention, retention, now_ms=now_ms, bypass=bypass):
            raise S3Error(
                ErrorCode.ACCESS_DENIED, "Access Denied because object protected by object lock."
            )

    await update_version_record(
        context,
        target,
        lambda record: msgspec.structs.replace(record, retention=retention),
        attribute=decode_attribute_change(request, Attribute.RETENTION),
        check=check,
    )
    return S3Response(200)


async def _set_legal_hold(context: Context, request: S3Request) -> S3Response:
    target, hold = decode_object_target(request), parse_legal_hold(request.document)
    await _require_object_lock(context, target)
    await update_version_record(
        context,
        target,
        lambda record: msgspec.structs.replace(record, legal_hold=hold, hold_lifted=not hold),
        attribute=decode_attribute_change(request, Attribute.LEGAL_HOLD),
    )
    return S3Response(200)


async def _require_object_lock(context: Context, target: ObjectTarget) -> BucketEntry:
    """Check that the version can be modified and that its bucket has Object Lock enabled."""
    return (await _find_lockable_version(context, target, changing="PUT"))[0]


async def _find_lockable_version(
    context: Context, target: ObjectTarget, *, changing: str = ""
) -> tuple[BucketEntry, ObjectEntry]:
    entry, current = await find_version(
        context, target.bucket, target.key, target.principal, target.version, changing=changing
    )
    if not entry.record.object_lock:
        raise invalid_request("Bucket is missing Object Lock Configuration")
    return entry, current


async def _get_retention(context: Context, request: S3Request) -> S3Response:
    _, current = await _find_lockable_version(context, decode_object_target(request))
    if current.record.retention is None:
        raise S3Error(ErrorCode.NO_SUCH_VERSION_LOCK)
    mode, until_ms = current.record.retention
    return xml_response(
        "Retention", [element("Mode", mode), element("RetainUntilDate", format_iso8601(until_ms))]
    )


async def _get_legal_hold(context: Context, request: S3Request) -> S3Response:
    _, current = await _find_lockable_version(context, decode_object_target(request))
    if current.record.hold is None:
        raise S3Error(ErrorCode.NO_SUCH_VERSION_LOCK)
    return xml_response("LegalHold", [element("Status", format_legal_hold(current.record.hold))])


_OBJECT_LOCK_SETTING = BucketSetting("object-lock")
OPERATIONS: tuple[Operation, ...] = (
    _OBJECT_LOCK_SETTING.put(
        "PutObjectLockConfiguration",
        "s3:PutBucketObjectLockConfiguration",
        _put_configuration,
    ),
    _OBJECT_LOCK_SETTING.get(
        "GetObjectLockConfiguration", "s3:GetBucketObjectLockConfiguration", _render_configuration
    ),
    Operation(
        name="PutObjectRetention",
        match=RouteMatch("PUT", ResourceKind.OBJECT, ("retention",)),
        permission="s3:PutObjectRetention",
        handle=_set_retention,
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
        authorize_after_body=True,
    ),
    Operation(
        name="GetObjectRetention",
        match=RouteMatch("GET", ResourceKind.OBJECT, ("retention",)),
        permission="s3:GetObjectRetention",
        handle=_get_retention,
    ),
    Operation(
        name="PutObjectLegalHold",
        match=RouteMatch("PUT", ResourceKind.OBJECT, ("legal-hold",)),
        permission="s3:PutObjectLegalHold",
        handle=_set_legal_hold,
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
        authorize_after_body=True,
    ),
    Operation(
        name="GetObjectLegalHold",
        match=RouteMatch("GET", ResourceKind.OBJECT, ("legal-hold",)),
        permission="s3:GetObjectLegalHold",
        handle=_get_legal_hold,
    ),
)
