"""Error messages match S3's exactly, because users search for them and programs match them."""

from base64 import b64encode
from collections.abc import Callable

import pytest

from gateway.metadata.errors import BucketNotEmpty
from gateway.operations.error_map import to_s3_error
from gateway.s3 import sigv4
from gateway.s3.documents.cors import parse_cors
from gateway.s3.documents.website import parse_website
from gateway.s3.errors import S3Error
from gateway.s3.post_policy import parse_policy
from tests.support.doubles.s3_requests import request_of

SCOPE = "A/20260101/r/s3/aws4_request"
AUTHORIZATION = "The authorization header is malformed; "
POLICY = '{"expiration": "2030-01-01T00:00:00Z", "conditions": '


def signed(fields: str) -> object:
    headers = {"authorization": f"AWS4-HMAC-SHA256 {fields}", "x-amz-date": "20260101T000000Z"}
    return sigv4.parse_header(request_of("GET", "http://h/b", headers), "r")


def presigned(**changed: str) -> object:
    query = {
        "Algorithm": "AWS4-HMAC-SHA256",
        "Credential": SCOPE,
        "Date": "20260102T000000Z",
        "Expires": "1",
        "SignedHeaders": "host",
        "Signature": "x",
        **changed,
    }
    text = "&".join(f"X-Amz-{name}={value}" for name, value in query.items())
    return sigv4.parse_query(request_of("GET", f"http://h/b?{text}", {}), "r")


def policy(text: str) -> object:
    return parse_policy(b64encode(text.encode()).decode())


def cors(rule: str) -> object:
    allowed = "<AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod>"
    text = f"<CORSConfiguration><CORSRule>{allowed}{rule}</CORSRule></CORSConfiguration>"
    return parse_cors(text.encode())


def routed(condition: str, redirect: str) -> object:
    index = "<IndexDocument><Suffix>i</Suffix></IndexDocument>"
    rule = f"<Condition>{condition}</Condition><Redirect>{redirect}</Redirect>"
    text = f"{index}<RoutingRules><RoutingRule>{rule}</RoutingRule></RoutingRules>"
    return parse_website(f"<WebsiteConfiguration>{text}</WebsiteConfiguration>".encode())


PREFIX = "<KeyPrefixEquals>k</KeyPrefixEquals>"


@pytest.mark.parametrize(
    ("failing_call", "message"),
    [
        (
            lambda: signed(f"Credential={SCOPE}, SignedHeaders=host"),
            f"{AUTHORIZATION}the authorization header requires three components: Credential, "
            "SignedHeaders, and Signature.",
        ),
        (
            lambda: signed("X=a, SignedHeaders=h, Signature=s"),
            f"{AUTHORIZATION}missing Credential.",
        ),
        (
            lambda: signed(f"Credential={SCOPE}, SignedHeaders=h, X=s"),
            f"{AUTHORIZATION}missing Signature.",
        ),
        (
            lambda: signed("Credential, SignedHeaders=h, Signature=s"),
            f'{AUTHORIZATION}the authorization component "Credential" is malformed.',
        ),
        (
            presigned,
            'Invalid credential date "20260101". This date is not the same as X-Amz-Date: "20260102".',
        ),
        (
            lambda: presigned(Algorithm="x"),
            'X-Amz-Algorithm only supports "AWS4-HMAC-SHA256 and AWS4-ECDSA-P256-SHA256"',
        ),
        (lambda: parse_policy("?"), "Invalid Policy: invalid Base64 encoding."),
        (lambda: policy("{"), "Invalid Policy: Invalid JSON."),
        (
            lambda: policy(f"{POLICY}[1]}}"),
            "Invalid Policy: Invalid condition test: must be a List or Object.",
        ),
        (
            lambda: policy(f'{POLICY}[["like", "$key", "a"]]}}'),
            "Invalid Policy: Invalid Condition: unknown operation 'like'.",
        ),
        (
            lambda: policy(f'{POLICY}[["eq", "$key"]]}}'),
            "Invalid Policy: Invalid eq: wrong number of arguments.",
        ),
        (
            lambda: cors("<AllowedHeader>Bad/Header</AllowedHeader>"),
            'AllowedHeader "Bad/Header" contains invalid character.',
        ),
        (
            lambda: routed(PREFIX, "<HttpRedirectCode>306</HttpRedirectCode>"),
            "The provided HTTP redirect code (306) is not valid. Valid codes are 3XX except 300.",
        ),
        (
            lambda: routed(
                "<HttpErrorCodeReturnedEquals>418</HttpErrorCodeReturnedEquals>",
                "<HostName>h</HostName>",
            ),
            "The provided HTTP error code (418) is not valid. Valid codes are 4XX or 5XX.",
        ),
    ],
)
def test_error_messages_match_s3(failing_call: Callable[[], object], message: str) -> None:
    with pytest.raises(S3Error) as caught:
        failing_call()
    assert caught.value.message == message


def test_bucket_not_empty_message_mentions_versions() -> None:
    plain, versioned = (
        to_s3_error(BucketNotEmpty("b", versioned=versioned)) for versioned in (False, True)
    )
    assert plain is not None
    assert versioned is not None
    assert plain.message == "The bucket you tried to delete is not empty"
    assert versioned.message == (
        "The bucket you tried to delete is not empty. You must delete all versions in the bucket."
    )
