"""PostObject: an HTML form uploads a file under a signed policy."""

import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final
from urllib.parse import quote, urlencode, urlsplit

from gateway.access.authorization import (
    ANONYMOUS,
    EXPECTED_OWNER_HEADER,
    PUT_OBJECT,
    attach_authorizer,
)
from gateway.access.caller_identity import is_identity_unchanged, look_up_identity
from gateway.blobs.content.body_staging import stage_body
from gateway.context import Context
from gateway.domain.tags import OBJECT_TAGS_MAX, Tags, check_tags
from gateway.metadata.objects.preconditions import check_write_conditions
from gateway.metadata.records import ObjectRecord
from gateway.operation import (
    Operation,
    ResourceKind,
    RouteMatch,
    build_event_cause,
    get_bucket_name,
)
from gateway.operations.acl_grants import new_object_ownership, parse_acl_headers
from gateway.operations.leading_slashes import resolve_key
from gateway.operations.objects.encryption import (
    encryption_headers,
    new_encryption_key,
    parse_encryption_headers,
)
from gateway.operations.objects.expiration import expiration_headers
from gateway.operations.objects.headers import (
    checksum_headers,
    parse_object_headers,
    parse_write_conditions,
    quoted_etag,
)
from gateway.operations.objects.lock_headers import (
    parse_lock_headers,
    require_checksum_if_locked,
    resolve_version_lock,
)
from gateway.operations.objects.object_writes import (
    OBJECT_SIZE_BYTES_MAX,
    ObjectWrite,
    commit_object,
    get_payload,
)
from gateway.operations.objects.versions import version_headers, written_version_id
from gateway.operations.storage_class import parse_storage_class, resolve_storage
from gateway.s3.addressing import check_key_length, object_url
from gateway.s3.checksums import ChecksumAlgorithm, Digests
from gateway.s3.documents.requests import parse_tagging
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument
from gateway.s3.form import FormFile, is_form, parse_boundary, read_form
from gateway.s3.headers import TAGGING, text_to_header_value
from gateway.s3.message import Principal, S3Request, S3Response
from gateway.s3.payload import (
    declared_checksum,
    declared_md5,
    verify_body_checksum,
    verify_body_md5,
)
from gateway.s3.post_policy import BUCKET_FIELD, parse_policy
from gateway.s3.post_signature import (
    AUTHENTICATION_FIELDS,
    form_session_token,
    missing_field_error,
    parse_form_signature,
)
from gateway.s3.unsupported_headers import reject_unsupported_headers
from gateway.s3.xml import DECLARATION, element

_OPERATION_NAME: Final = "PostObject"
_FILE_NAME_PLACEHOLDER: Final = "${filename}"
_HEADER_FIELDS: Final = frozenset(
    {
        *("cache-control", "content-disposition", "content-encoding", "content-language"),
        *("content-md5", "content-type", "expires", "if-match", "if-none-match"),
    }
)
_HEADER_NAMES: Final = {"acl": "x-amz-acl"}
"""Maps form field names to the header names that they stand for, where the two differ."""
_SUCCESS_ACTION_STATUSES: Final = {"200": 200, "201": 201}
_NANOSECONDS_PER_SECOND: Final = 1_000_000_000


async def _post_object(context: Context, request: S3Request) -> S3Response:
    bucket = get_bucket_name(request)
    content_type = request.headers.get("content-type", "")
    if not is_form(content_type):
        raise S3Error(
            ErrorCode.PRECONDITION_FAILED,
            details={"Condition": "Bucket POST must be of the enclosure-type multipart/form-data"},
        )
    parser, file = await read_form(get_payload(request), parse_boundary(content_type))
    fields = decode_form_fields(parser.fields, parser.file_name)
    principal, policy_text = await _authenticate(context, fields)
    request.principal = principal
    reject_unsupported_headers(_OPERATION_NAME, fields, {})
    size_range: tuple[int, int] | None = None
    if policy_text is not None:
        policy = parse_policy(policy_text)
        now_ms = context.clock.machine_ms()
        policy.check({**fields, BUCKET_FIELD: bucket}, now_ms)
        size_range = policy.size_range
        if request.on_authenticated is not None:
            token = form_session_token(fields, principal.access_key)
            await request.on_authenticated(
                principal, partial(is_identity_unchanged, context.metadata, principal, token)
            )
    key = _parse_key(fields)
    if request.dialect.drops_leading_slashes:
        key = await resolve_key(context, bucket, key)
    request.key = key
    headers, tags = form_fields_to_headers(fields), _parse_tags(fields)
    # Policies must see the form's fields. Discard real headers and parameters about the object.
    request.headers = {**_without_object_fields(request.headers), **headers}
    request.query = _without_object_fields(request.query)
    request.headers.pop(TAGGING, None)  # only the field `tagging` sets tags
    if tags:
        request.headers[TAGGING] = urlencode(tags)
    request.headers.pop("x-amz-date", None)
    if "x-amz-algorithm" in fields:  # a SigV2 form ignores the date
        request.headers["x-amz-date"] = fields["x-amz-date"]
    request.principal = principal = attach_authorizer(
        context, request, principal, PUT_OBJECT, name=_OPERATION_NAME
    )
    minimum, maximum = size_range or (0, OBJECT_SIZE_BYTES_MAX)
    file.bounds = (minimum, min(maximum, OBJECT_SIZE_BYTES_MAX))

    lookup = partial(context.metadata.lookup, bucket, key, principal)
    entry, previous = await (request.throttle.run(lookup) if request.throttle else lookup())
    upload = ObjectWrite(
        entry,
        previous,
        key,
        build_event_cause(request, "ObjectCreated:Post"),
        await new_object_ownership(context, entry, principal, parse_acl_headers(headers)),
        parse_object_headers(headers),
        parse_write_conditions(headers),
        tags,
        resolve_version_lock(entry.record, parse_lock_headers(headers), context.clock),
        encryption_key=await new_encryption_key(
            context, parse_encryption_headers(request, headers), entry
        ),
        storage=resolve_storage(context, entry, parse_storage_class(headers)),
    )
    check_write_conditions(upload.conditions, entry.object_key(key), previous)
    has_checksum = declared_md5(headers) is not None or declared_checksum(headers) is not None
    require_checksum_if_locked(
        upload.lock, "Put Object", has_checksum=has_checksum or request.trusts_transport
    )
    record = await _store_form_file(context, upload, file, headers)
    return _encode_response(upload, record, fields, object_url(request))


def decode_form_fields(
    fields: Sequence[tuple[str, bytes]], file_name: str | None
) -> dict[str, str]:
    """Decode the form's fields by lowercase name, substituting `${filename}`.

    Repeated fields are joined with commas. Only the part of the file name after the last slash or
    backslash is used. As in S3, nothing is substituted if the file has no name at all. Raises
    InvalidArgument if a field is not UTF-8.
    """
    name = _FILE_NAME_PLACEHOLDER if file_name is None else re.split(r"[/\\]", file_name)[-1]
    decoded: dict[str, str] = {}
    for field, value in fields:
        try:
            text = value.decode("utf-8")
        except UnicodeDecodeError:
            raise invalid_argument(field, "", "A form field must be UTF-8 text.") from None
        if field not in AUTHENTICATION_FIELDS:
            text = text.replace(_FILE_NAME_PLACEHOLDER, name)
        decoded[field] = f"{decoded[field]},{text}" if field in decoded else text
    return decoded


def _is_object_attribute_field(name: str) -> bool:
    """Return whether a header or form field describes the object being created."""
    return name.startswith("x-amz-") or name in _HEADER_FIELDS


def _without_object_fields(values: Mapping[str, str]) -> dict[str, str]:
    """Return the headers or query parameters that do not describe the object."""
    return {
        name: text
        for name, text in values.items()
        if name.lower() == EXPECTED_OWNER_HEADER or not _is_object_attribute_field(name.lower())
    }


def form_fields_to_headers(fields: Mapping[str, str]) -> dict[str, str]:
    """Convert the form fields that act as headers to headers. Raises InvalidArgument."""
    headers: dict[str, str] = {}
    for field, text in fields.items():
        name = _HEADER_NAMES.get(field, field)
        if field in AUTHENTICATION_FIELDS or not _is_object_attribute_field(name):
            continue
        headers[name] = text_to_header_value(name, text)
    return headers


async def _authenticate(
    context: Context, fields: Mapping[str, str]
) -> tuple[Principal, str | None]:
    """Verify the form's signature and return (principal, policy), or (ANONYMOUS, None)."""
    claim = parse_form_signature(fields, context.signing_region)
    if claim is None:
        return ANONYMOUS, None
    token = form_session_token(fields, claim.access_key)
    principal, secret = await look_up_identity(context.metadata, claim.access_key, token)
    claim.verify(secret, context.clock.machine_ns() / _NANOSECONDS_PER_SECOND)
    return principal, claim.policy


def _parse_key(fields: Mapping[str, str]) -> str:
    key = fields.get("key")
    if key is None:
        raise missing_field_error("key")
    if not key:
        raise invalid_argument("key", "", "User key must have a length greater than 0.")
    check_key_length(key)
    return key


def _parse_tags(fields: Mapping[str, str]) -> Tags:
    """Parse the form's `tagging` field, which holds a Tagging document."""
    text = fields.get("tagging")
    if not text:
        return ()
    return check_tags(parse_tagging(text.encode()), count_max=OBJECT_TAGS_MAX)


async def _store_form_file(
    context: Context, upload: ObjectWrite, file: FormFile, headers: Mapping[str, str]
) -> ObjectRecord:
    """Receive the form's file, verify its checksums and commit it as the object."""
    md5 = declared_md5(headers)
    checksum = declared_checksum(headers)
    algorithm = ChecksumAlgorithm.CRC64NVME if checksum is None else checksum[0]
    encryption_key = upload.encryption_key
    digests = Digests(
        algorithm, md5=encryption_key is None or encryption_key.has_md5_etag or md5 is not None
    )
    size_bytes_max = min(file.size_bytes, file.bounds[1])
    cipher = None if encryption_key is None else encryption_key.cipher
    staged = await stage_body(
        context.objects,
        file,
        size_bytes_max,
        digests,
        cipher,
        scheme=upload.storage.scheme,
        may_compress=context.may_compress(upload.entry.record, is_encrypted=cipher is not None),
        may_end_early=True,
    )
    try:
        if md5 is not None:
            verify_body_md5(md5, digests)
        if checksum is not None:
            algorithm, expected = checksum
            assert expected is not None, "forms have no trailers"
            verify_body_checksum(algorithm, expected, digests)
    except S3Error:
        await context.objects.discard(staged.blob)
        raise
    return await commit_object(context, upload, staged, digests)


def build_success_redirect_url(target: str, bucket: str, key: str, etag: str) -> str | None:
    """Return the redirect URL for a successful upload, or None if the URL is invalid, as in S3."""
    if not target.isascii() or re.search(r"[\x00-\x20\x7f]", target) is not None:
        return None
    try:
        parts = urlsplit(target)
    except ValueError:
        return None
    if parts.scheme.lower() not in ("http", "https") or not parts.netloc:
        return None
    parameters = "&".join(
        f"{name}={quote(value, safe='')}"
        for name, value in (("bucket", bucket), ("key", key), ("etag", etag))
    )
    query = f"{parts.query}&{parameters}" if parts.query else parameters
    return parts._replace(query=query).geturl()


def _encode_response(
    upload: ObjectWrite, record: ObjectRecord, fields: Mapping[str, str], location: str
) -> S3Response:
    """Build the response, with the status or redirect that the form's fields request."""
    status = _SUCCESS_ACTION_STATUSES.get(fields.get("success_action_status", ""), 204)
    target = fields.get("success_action_redirect") or fields.get("redirect", "")
    etag = quoted_etag(record)
    headers = [
        ("ETag", etag),
        *checksum_headers(record.checksum),
        *version_headers(written_version_id(record)),
        *encryption_headers(record.encryption, created=True),
        *expiration_headers(upload.entry, upload.key, record),
    ]
    redirect = build_success_redirect_url(target, upload.entry.name, upload.key, etag)
    if redirect is not None:
        return S3Response(303, [*headers, ("Location", redirect)])
    headers.append(("Location", location))
    if status != 201:
        return S3Response(status, headers)
    body = "".join(
        element(name, text)
        for name, text in (
            ("Location", location),
            ("Bucket", upload.entry.name),
            ("Key", upload.key),
            ("ETag", etag),
        )
    )
    return S3Response(
        201,
        [*headers, ("Content-Type", "application/xml")],
        f"{DECLARATION}<PostResponse>{body}</PostResponse>".encode(),
    )


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name=_OPERATION_NAME,
        match=RouteMatch("POST", ResourceKind.BUCKET),
        permission="s3:PutObject",
        handle=_post_object,
        authenticates_itself=True,
    ),
)
