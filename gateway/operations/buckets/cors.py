"""CORS configurations, preflight requests, and the CORS headers of other responses."""

from typing import Final

import msgspec

from gateway.context import Context
from gateway.domain.cors import (
    CorsRule,
    find_cors_rule,
    headers_for_rule,
    requested_headers,
)
from gateway.metadata.buckets.cors import pack_cors
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import MetadataError, NoSuchBucket
from gateway.operation import Operation
from gateway.operations.bucket_settings import BucketSetting, required_document, set_bucket_fields
from gateway.operations.history.past_objects import find_source_bucket
from gateway.s3.documents.cors import (
    CORS_DOCUMENT_LIMIT_BYTES,
    HEADER_NAME,
    METHODS,
    parse_cors,
    rule_element,
)
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.history_names import parse_history_bucket_name
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import xml_response
from placement.errors import PlacementError

PREFLIGHT: Final = "Preflight"
"""The operation label for CORS preflight requests in logs and metrics."""
_REQUESTED_METHOD: Final = "access-control-request-method"
_REQUESTED_HEADERS: Final = "access-control-request-headers"
_EXPOSED_BY_DEFAULT: Final = (
    "Accept-Ranges",
    "Content-Disposition",
    "Content-Encoding",
    "Content-Range",
    "Date",
    "ETag",
    "*",
)
"""Browsers ignore the wildcard for requests with cookies."""


def _rules_in_effect(
    context: Context, entry: BucketEntry | None, origin: str
) -> tuple[CorsRule, ...]:
    """Return the CORS rules for a request. `entry` is None if it names no existing bucket."""
    stored = () if entry is None else entry.cors
    if stored or not context.dialect.allows_any_origin:
        return stored
    return (
        CorsRule(
            origins=(origin,),
            methods=tuple(sorted(METHODS)),
            headers=("*",),
            expose=_EXPOSED_BY_DEFAULT,
        ),
    )


async def _resolve_alias(context: Context, bucket: str) -> str:
    """Return the bucket whose CORS rules apply, which for a snapshot is its source bucket."""
    alias = parse_history_bucket_name(bucket)
    return bucket if alias is None else await find_source_bucket(context.metadata, alias) or bucket


async def _put_cors(context: Context, request: S3Request) -> None:
    rules = tuple(CorsRule(**rule) for rule in parse_cors(required_document(request)))
    await set_bucket_fields(context, request, cors=pack_cors(rules) if rules else b"")


def _render_cors(entry: BucketEntry) -> S3Response:
    if not (rules := entry.cors):
        raise S3Error(ErrorCode.NO_SUCH_CORS, details={"BucketName": entry.name})
    elements = [rule_element(msgspec.structs.asdict(rule)) for rule in rules]
    return xml_response("CORSConfiguration", elements)


async def handle_preflight(context: Context, request: S3Request) -> S3Response:
    """Respond to a CORS preflight request using the first rule that matches.

    Preflight requests are never signed, so no authorization is needed. Raises BadRequest if the
    request is not a valid preflight, and AccessForbidden if no rule allows it.
    """
    origin = request.headers.get("origin")
    if not origin:
        raise S3Error(
            ErrorCode.BAD_REQUEST, "Insufficient information. Origin request header needed."
        )
    method = request.headers.get(_REQUESTED_METHOD)
    if method is not None and method not in METHODS:
        raise S3Error(ErrorCode.BAD_REQUEST, f"Invalid Access-Control-Request-Method: {method}")
    details = {
        "Method": method or "OPTIONS",
        "ResourceType": "BUCKET" if request.key is None else "OBJECT",
    }
    bucket = await _resolve_alias(context, request.bucket or "")
    try:
        entry = await context.metadata.buckets.read_unchecked(bucket) if bucket else None
    except NoSuchBucket:
        entry = None
    if not (rules := _rules_in_effect(context, entry, origin)):
        if entry is None:
            raise S3Error(
                ErrorCode.ACCESS_FORBIDDEN, "CORSResponse: Bucket not found", details=details
            )
        raise S3Error(ErrorCode.ACCESS_FORBIDDEN, details=details)
    if method is None:
        raise S3Error(ErrorCode.BAD_REQUEST, "Invalid Access-Control-Request-Method: null")
    header_list = request.headers.get(_REQUESTED_HEADERS, "")
    headers = requested_headers(header_list)
    for name in headers:
        if HEADER_NAME.fullmatch(name) is None:
            raise S3Error(
                ErrorCode.BAD_REQUEST,
                f'Access-Control-Request-Headers "{name}" contains invalid character.',
            )
    rule = find_cors_rule(rules, origin, method, headers)
    if rule is None:
        raise S3Error(
            ErrorCode.ACCESS_FORBIDDEN,
            "CORSResponse: This CORS request is not allowed. This is usually because the evalution "
            "of Origin, request method / Access-Control-Request-Method or "
            "Access-Control-Request-Headers are not whitelisted by the resource's CORS spec.",
            details=details,
        )
    return S3Response(200, headers_for_rule(rule, origin, headers))


async def cors_response_headers(
    context: Context, bucket: str, method: str, headers: dict[str, str]
) -> list[tuple[str, str]]:
    """Return the CORS headers to add to the response to a request that has an Origin header.

    If the bucket cannot be read, no headers are added, because the response is already complete.
    """
    try:
        bucket = await _resolve_alias(context, bucket)
        entry = await context.metadata.buckets.get_cached_or_read(bucket) if bucket else None
    except NoSuchBucket:
        entry = None
    except MetadataError, PlacementError:
        return []
    if not (rules := _rules_in_effect(context, entry, headers["origin"])):
        return []
    # AWS honors the preflight headers on other requests too.
    method = headers.get(_REQUESTED_METHOD, method)
    header_names = requested_headers(headers.get(_REQUESTED_HEADERS, ""))
    origin = headers["origin"]
    rule = find_cors_rule(rules, origin, method, header_names)
    return [] if rule is None else headers_for_rule(rule, origin)


_CORS = BucketSetting("cors", CORS_DOCUMENT_LIMIT_BYTES)
OPERATIONS: tuple[Operation, ...] = (
    _CORS.put("PutBucketCors", "s3:PutBucketCORS", _put_cors),
    _CORS.get("GetBucketCors", "s3:GetBucketCORS", _render_cors),
    _CORS.delete("DeleteBucketCors", "s3:PutBucketCORS", cors=b""),
)
