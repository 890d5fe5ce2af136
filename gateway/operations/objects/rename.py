"""RenameObject, which changes an object's key within its bucket without moving any data.

S3 supports it only in directory buckets, and Ostraka in all buckets. A client token is recorded in
the renamed object, so a retry does nothing while that object exists. A token reused with different
parameters is treated as new, whereas S3 returns IdempotencyParameterMismatch.

Source: S3 API Reference, RenameObject.
"""

import re
from dataclasses import dataclass
from hashlib import sha256
from typing import Final
from urllib.parse import unquote

from gateway.access.authorization import get_authorizer
from gateway.context import Context
from gateway.domain.conditions import (
    ConditionOutcome,
    ReadConditions,
    WriteConditions,
    evaluate_read,
)
from gateway.domain.notifications import EventCause
from gateway.metadata.entries import BucketEntry, ObjectEntry, etag_text
from gateway.metadata.errors import NoSuchKey, PreconditionFailed
from gateway.metadata.objects.preconditions import check_write_conditions
from gateway.metadata.objects.renames import RenameRequest
from gateway.metadata.record_authorization import check_object_access
from gateway.operation import (
    Operation,
    ResourceKind,
    RouteMatch,
    build_event_cause,
    get_principal,
)
from gateway.operations.objects.headers import (
    DATE_CONDITIONS,
    parse_etag_conditions,
    parse_read_conditions,
)
from gateway.operations.objects.versions import version_headers, written_version_id
from gateway.s3.errors import UNEXPECTED_BODY_MESSAGE, ErrorCode, S3Error, invalid_argument
from gateway.s3.message import Principal, S3Request, S3Response

RENAME_SOURCE: Final = "x-amz-rename-source"
CLIENT_TOKEN: Final = "x-amz-client-token"  # noqa: S105 - the header's name
_CLIENT_TOKEN_PATTERN: Final = re.compile(r"[!-~]{1,64}")
_COMMIT_ID_SIZE_BYTES: Final = 8
_SOURCE_ACTIONS: Final = ("s3:GetObject", "s3:DeleteObject")
"""Permissions required on the old key. The new key requires s3:PutObject."""


@dataclass(frozen=True, slots=True)
class RenameObjectInput:
    """Input of RenameObject. `existing` and `since` are conditions on the destination object."""

    bucket: str
    source: str
    key: str
    principal: Principal
    cause: EventCause
    source_conditions: ReadConditions | None
    existing: WriteConditions | None
    since: ReadConditions | None
    token: str | None


def _decode_request(request: S3Request) -> RenameObjectInput:
    assert request.bucket is not None
    assert request.key is not None
    headers = request.headers
    if request.body.size_bytes:
        raise S3Error(ErrorCode.INVALID_REQUEST, UNEXPECTED_BODY_MESSAGE)
    source = _parse_source(headers.get(RENAME_SOURCE))
    if source == request.key:
        raise S3Error(ErrorCode.INVALID_REQUEST, "An object cannot be renamed to its own key.")
    if source.endswith("/") or request.key.endswith("/"):
        raise S3Error(
            ErrorCode.INVALID_REQUEST, "The source and destination keys must not end in a slash."
        )
    token = headers.get(CLIENT_TOKEN)
    if token is not None and _CLIENT_TOKEN_PATTERN.fullmatch(token) is None:
        raise invalid_argument(
            CLIENT_TOKEN, token, "The client token must be 1 to 64 ASCII characters."
        )
    date_headers: dict[str, str] = {
        name: headers[name] for name in DATE_CONDITIONS if name in headers
    }
    return RenameObjectInput(
        request.bucket,
        source,
        request.key,
        get_principal(request),
        build_event_cause(request, "ObjectCreated:Copy"),
        parse_read_conditions(headers, f"{RENAME_SOURCE}-"),
        parse_etag_conditions(headers),
        parse_read_conditions(date_headers),
        token,
    )


def _parse_source(text: str | None) -> str:
    """Decode the old key from x-amz-rename-source, ignoring a leading slash."""
    if not text:
        raise invalid_argument(RENAME_SOURCE, text or "", "The rename source must be specified.")
    try:
        # Headers are decoded as latin-1, so first recover any unescaped UTF-8.
        key = unquote(text.encode("latin-1").decode("utf-8"), errors="strict").removeprefix("/")
    except UnicodeError:
        raise invalid_argument(RENAME_SOURCE, text, "Invalid rename source encoding.") from None
    if not key:
        raise invalid_argument(RENAME_SOURCE, text, "The rename source must be specified.")
    return key


async def _rename_object(context: Context, request: S3Request) -> S3Response:
    params = _decode_request(request)
    entry = await context.metadata.buckets.read_unchecked(params.bucket)  # see `_authorize`
    rename = RenameRequest(
        entry.object_key(params.source),
        entry.object_key(params.key),
        _rename_commit_id(context, entry, params),
        lambda *entries: _authorize(params, *entries),
        lambda *entries: _check_conditions(params, *entries),
        params.cause,
    )
    record = await context.metadata.renames.run(entry, rename)
    return S3Response(200, version_headers(written_version_id(record)))


def _rename_commit_id(context: Context, entry: BucketEntry, params: RenameObjectInput) -> bytes:
    if params.token is None:
        return context.randomness.token(_COMMIT_ID_SIZE_BYTES)
    identity = (
        entry.bucket_id.hex(),
        params.principal.account_id,
        params.token,
        params.source,
        params.key,
    )
    return sha256(repr(identity).encode()).digest()[:_COMMIT_ID_SIZE_BYTES]


def _authorize(
    params: RenameObjectInput,
    entry: BucketEntry,
    source: ObjectEntry | None,
    existing: ObjectEntry | None,
) -> None:
    """Raise AccessDenied unless the caller may read and delete the source and write the new key."""
    authorizer = get_authorizer(params.principal)
    renamed = source or existing  # a retry finds the object under its new key
    if authorizer is not None and renamed is not None:
        authorizer.inherit_attributes(renamed.record)
    check_object_access(entry, existing, params.principal)
    for action in _SOURCE_ACTIONS:
        principal = params.principal
        if authorizer is not None:
            principal = authorizer.for_key(params.source, action)
        check_object_access(entry, source, principal)


def _check_conditions(
    params: RenameObjectInput,
    entry: BucketEntry,
    source: ObjectEntry | None,
    existing: ObjectEntry | None,
) -> None:
    """Evaluate the conditions on both keys of a rename. Raises NoSuchKey or PreconditionFailed."""
    if source is None:
        raise NoSuchKey(params.source.encode())
    _check_read_conditions(params.source_conditions, source, f"{RENAME_SOURCE}-")
    check_write_conditions(params.existing, entry.object_key(params.key), existing)
    if params.since is None:
        return
    if existing is not None:
        _check_read_conditions(params.since, existing, "")
    elif params.since.if_modified_since is not None:
        raise PreconditionFailed("If-Modified-Since")  # the condition requires an existing object


def _check_read_conditions(
    conditions: ReadConditions | None, current: ObjectEntry, prefix: str
) -> None:
    if conditions is None:
        return
    record = current.record
    outcome = evaluate_read(conditions, etag=etag_text(record), modified_ms=record.modified_ms)
    if outcome.outcome is not ConditionOutcome.PROCEED:
        raise PreconditionFailed(f"{prefix}{outcome.header}")


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="RenameObject",
        match=RouteMatch("PUT", ResourceKind.OBJECT, ("renameObject",)),
        permission="s3:PutObject",
        handle=_rename_object,
    ),
)
