"""Fuzz targets: every parser of client input, as a function of bytes.

A target returns if the input is accepted or rejected with a documented error. Any other exception
is a failure. Accepted input is then used as the server would use it: evaluated, verified,
serialized and parsed again.
"""

import asyncio
import base64
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from gateway.domain.identity.iam import IamError
from gateway.domain.policy.access_request import AccessRequest, PolicyCaller
from gateway.domain.policy.actions import reject_unknown_actions
from gateway.domain.policy.document import Policy, read_bucket_policy, read_policy
from gateway.domain.policy.errors import MalformedPolicy
from gateway.domain.policy.evaluation import evaluate
from gateway.domain.policy.public_access import is_public
from gateway.domain.transitions import find_transition_error
from gateway.http.chunked import ChunkedDecoder as HttpChunkedDecoder
from gateway.http.error_responses import InvalidHttpError
from gateway.http.proxy_protocol import read_proxy_header
from gateway.http.request_head import HeadParser
from gateway.http.trusted_proxies import (
    UNKNOWN_ADDRESS,
    ClientInfo,
    TrustedProxies,
    parse_ip_address,
)
from gateway.iam.request_form import parse_form as read_iam_form
from gateway.operations.buckets.lifecycle import build_lifecycle_rule, lifecycle_rule_to_fields
from gateway.operations.buckets.website import build_website, website_to_fields
from gateway.operations.objects.post_object import decode_form_fields, form_fields_to_headers
from gateway.s3.addressing import parse_address, parse_query, split_path_and_query
from gateway.s3.authentication import parse_unverified_signature
from gateway.s3.chunked import AwsChunkedDecoder
from gateway.s3.documents import access as access_documents
from gateway.s3.documents import cors as cors_documents
from gateway.s3.documents import encryption as encryption_documents
from gateway.s3.documents import lifecycle as lifecycle_documents
from gateway.s3.documents import lock as lock_documents
from gateway.s3.documents import requests as documents
from gateway.s3.documents import website as website_documents
from gateway.s3.errors import ErrorCode, S3Error, render_error
from gateway.s3.form import parse_boundary, read_form
from gateway.s3.message import S3Request
from gateway.s3.payload import BytesBody, make_payload
from gateway.s3.post_policy import BUCKET_FIELD, parse_policy
from gateway.s3.post_signature import parse_form_signature
from gateway.s3.signature import (
    STREAMING_SIGNED,
    STREAMING_SIGNED_TRAILER,
    STREAMING_UNSIGNED_TRAILER,
    VerifiedSignature,
)
from tests.fuzz import seeds
from tests.support.doubles.post_forms import PlainBody
from tests.support.doubles.s3_requests import NoBody

NOW_SECONDS: Final = 1_700_000_000
REGION: Final = "us-east-1"
_HEADERS_MAX: Final = 100


@dataclass(frozen=True, slots=True)
class Target:
    """A parser, and valid or nearly valid seed inputs for it."""

    name: str
    feed: Callable[[bytes], None]
    seeds: tuple[bytes, ...]


class _ConditionValues:
    """A source of arbitrary values for every condition key."""

    def values(self, key: str) -> tuple[str, ...] | None:
        """Return values of every type, or None for about a third of the keys."""
        kind = len(key) % 3
        if kind == 0:
            return None
        return ("10.1.2.3",) if kind == 1 else ("2023-11-14T22:13:20Z", "true", "1e3", "é*")


def _check_error(error: S3Error) -> None:
    """Check that the error can be returned to a client."""
    assert error.code is not ErrorCode.INTERNAL_ERROR, error
    render_error(error, "/bucket/key", "request", "host")


def _tolerant(parse: Callable[[bytes], object]) -> Callable[[bytes], None]:
    def feed(data: bytes) -> None:
        try:
            parse(data)
        except S3Error as error:
            _check_error(error)
        except MalformedPolicy as error:
            str(error).encode()
        except IamError, InvalidHttpError:
            return

    return feed


def _evaluate(policy: Policy) -> None:
    is_public(policy)
    for caller in (
        PolicyCaller("", ""),
        PolicyCaller("123456789012", "arn:aws:iam::123456789012:user/ann"),
    ):
        for action, resource in (
            ("s3:GetObject", "arn:aws:s3:::bucket/a/b é"),
            ("s3:ListBucket", "arn:aws:s3:::bucket"),
        ):
            evaluate([policy], AccessRequest(caller, action, resource, _ConditionValues()))


def _policy(data: bytes) -> None:
    readings: tuple[Callable[[], Policy], ...] = (
        lambda: read_bucket_policy(data, "bucket"),
        lambda: read_policy(data, with_principals=False),
        lambda: read_policy(data, with_principals=True, with_resources=False),
    )
    policies: list[Policy] = []
    for read in readings:
        try:
            policies.append(read())
        except MalformedPolicy:
            continue
    for policy in policies:
        _evaluate(policy)
        reject_unknown_actions(policy)


_DOCUMENTS: Final[tuple[Callable[[bytes], object], ...]] = (
    documents.parse_delete_objects_body,
    documents.parse_completed_parts,
    documents.parse_create_bucket,
    documents.parse_versioning,
    documents.parse_tagging,
    access_documents.parse_acl,
    access_documents.parse_ownership,
    access_documents.parse_public_access_block,
    encryption_documents.parse_encryption,
    lock_documents.parse_lock_configuration,
    lock_documents.parse_retention,
    lock_documents.parse_legal_hold,
)


def _xml(data: bytes) -> None:
    for parse in _DOCUMENTS:
        _tolerant(parse)(data)
    website = build_website(website_documents.parse_website(data))
    rendered = "".join(website_documents.website_elements(website_to_fields(website)))
    again = f"<WebsiteConfiguration>{rendered}</WebsiteConfiguration>".encode()
    assert build_website(website_documents.parse_website(again)) == website


def _lifecycle(data: bytes) -> None:
    rules = [build_lifecycle_rule(fields) for fields in lifecycle_documents.parse_lifecycle(data)]
    rendered = "".join(
        lifecycle_documents.rule_element(lifecycle_rule_to_fields(rule)) for rule in rules
    )
    again = lifecycle_documents.parse_lifecycle(
        f"<LifecycleConfiguration>{rendered}</LifecycleConfiguration>".encode()
    )
    assert [build_lifecycle_rule(fields) for fields in again] == rules
    for rule in rules:
        find_transition_error(rule)


def _cors(data: bytes) -> None:
    rules = cors_documents.parse_cors(data)
    rendered = "".join(map(cors_documents.rule_element, rules))
    again = f"<CORSConfiguration>{rendered}</CORSConfiguration>".encode()
    assert cors_documents.parse_cors(again) == rules


def _chunked(data: bytes) -> None:
    """Decode a chunked body.

    The first byte selects the body type and how it is split. The second sets the declared size.
    """
    if len(data) < 2:
        return
    kind, declared, wire = data[0], data[1], data[2:]
    if kind % 4 == 3:
        _http_chunked(wire, 1 + kind // 4)
        return
    forms = (STREAMING_SIGNED, STREAMING_SIGNED_TRAILER, STREAMING_UNSIGNED_TRAILER)
    verified = VerifiedSignature(
        forms[kind % 4], True, b"k" * 32, "0" * 64, "20231114T221320Z", "20231114/us-east-1/s3"
    )
    trailer = None if kind % 4 == 0 else "x-amz-checksum-crc32"
    decoder = AwsChunkedDecoder(declared * 64, verified, trailer)
    target = memoryview(bytearray(declared * 64 + 64))
    step = 1 + kind // 4
    produced_bytes = 0
    for start in range(0, len(wire), step):
        piece = memoryview(wire[start : start + step])
        while piece:
            consumed, produced = decoder.decode_into(piece, target[produced_bytes:])
            assert consumed, "no progress"
            produced_bytes += produced
            piece = piece[consumed:]
    decoder.finish()
    assert produced_bytes == declared * 64


def _http_chunked(wire: bytes, step: int) -> None:
    decoder = HttpChunkedDecoder()
    for start in range(0, len(wire), step):
        if decoder.finished:
            return
        decoder.decode(wire[start : start + step])


def _post_form(data: bytes) -> None:
    asyncio.run(_post(data))


async def _post(data: bytes) -> None:
    boundary = parse_boundary(f"multipart/form-data; boundary={seeds.BOUNDARY}")
    parser, file = await read_form(PlainBody(data), boundary)
    buffer = memoryview(bytearray(512))
    read_bytes = 0
    while count := await file.read_into(buffer):
        read_bytes += count
        assert read_bytes <= file.size_bytes
    fields = decode_form_fields(parser.fields, parser.file_name)
    form_fields_to_headers(fields)
    _post_policy(fields.get("policy", ""), fields)
    claim = parse_form_signature(fields, REGION)
    if claim is not None:
        claim.verify("secret", NOW_SECONDS)


def _post_policy(text: str, fields: dict[str, str]) -> None:
    policy = parse_policy(text)
    policy.check({**fields, BUCKET_FIELD: "bucket"}, NOW_SECONDS * 1000)


def _post_document(data: bytes) -> None:
    fields = {"key": "a/b", "content-type": "image/jpeg", "acl": "private"}
    _post_policy(base64.b64encode(data).decode(), fields)


def _request(data: bytes) -> None:
    """Parse a request head: framing, address, query, every signature form and payload headers."""
    head = HeadParser(_HEADERS_MAX).parse(data + b"\r\n\r\n")
    raw_path, raw_query = split_path_and_query(head.target)
    host = head.headers.get("host", "")
    address = parse_address(raw_path, host, ("s3.test",))
    request = S3Request(
        method=head.method,
        bucket=address.bucket,
        key=address.key,
        query=parse_query(raw_query),
        headers=head.headers,
        raw_path=raw_path,
        raw_query=raw_query,
        body=NoBody(),
        request_id="R",
        virtual_host=address.virtual_host,
    )
    claim = parse_unverified_signature(request, region=REGION)
    if claim is None:
        return
    try:
        verified = claim.verify("secret", NOW_SECONDS)
    except S3Error as error:
        _check_error(error)
        # Authentication failed. Parse the payload headers anyway.
        form = head.headers.get("x-amz-content-sha256", "UNSIGNED-PAYLOAD")
        verified = VerifiedSignature(form, form.startswith("STREAMING-"), b"k" * 32)
        if verified.content_sha256 not in (STREAMING_SIGNED, STREAMING_UNSIGNED_TRAILER):
            verified = VerifiedSignature("UNSIGNED-PAYLOAD")
    make_payload(head.headers, BytesBody(b""), verified)


def _proxy_header(data: bytes) -> None:
    """Parse the PROXY protocol header that precedes a connection's data."""
    try:
        header = read_proxy_header(data)
    except ValueError:
        return
    if header is not None:
        assert header.size_bytes <= len(data)
        client = header.client(ClientInfo("10.0.0.1", False))
        assert parse_ip_address(client.remote) is not None


def _forwarded(data: bytes) -> None:
    """Parse the same text in every forwarding header, alone and together with another header."""
    text, connection = data.decode("latin-1"), ClientInfo("10.0.0.1", False)
    proxies = TrustedProxies(["10.0.0.0/8"])
    names = ("forwarded", "x-forwarded-for", "x-forwarded-proto", "x-forwarded-host")
    for headers in (*({name: text} for name in names), dict.fromkeys(names, text)):
        try:
            client = proxies.origin({"host": "h", **headers}, connection)
        except InvalidHttpError:
            continue
        assert client.remote == UNKNOWN_ADDRESS or parse_ip_address(client.remote) is not None


TARGETS: Final = {
    target.name: target
    for target in (
        Target("policy", _tolerant(_policy), seeds.POLICIES),
        Target("xml", _tolerant(_xml), seeds.DOCUMENTS),
        Target("lifecycle", _tolerant(_lifecycle), seeds.LIFECYCLES),
        Target("cors", _tolerant(_cors), seeds.CORS),
        Target("chunked", _tolerant(_chunked), seeds.CHUNKED),
        Target("post-form", _tolerant(_post_form), seeds.FORMS),
        Target("post-policy", _tolerant(_post_document), seeds.POST_POLICIES),
        Target("request", _tolerant(_request), seeds.REQUESTS),
        Target("proxy-header", _proxy_header, seeds.PROXY_HEADERS),
        Target("forwarded", _forwarded, seeds.FORWARDED),
        Target("iam-form", _tolerant(read_iam_form), seeds.IAM_FORMS),
    )
}
