"""SigV4 verification against botocore's signers."""

import hashlib
import hmac
import time
from typing import Any

import pytest
from botocore.auth import S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from hypothesis import given
from hypothesis import strategies as st

from gateway.s3 import sigv4
from gateway.s3.addressing import parse_address
from gateway.s3.authentication import parse_unverified_signature
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request
from gateway.s3.signature import VerifiedSignature
from tests.support.doubles.s3_requests import request_of

ACCESS_KEY = "AKIAEXAMPLE/WITH/SLASH"
SECRET = "secret/example+key"


def signed(
    method: str, url: str, headers: dict[str, str] | None = None, data: bytes = b""
) -> S3Request:
    request = AWSRequest(method=method, url=url, headers=headers or {}, data=data)
    S3SigV4Auth(Credentials(ACCESS_KEY, SECRET), "s3", "us-east-1").add_auth(request)
    return request_of(method, url, {k: str(v) for k, v in request.headers.items()})


def presigned(
    method: str, url: str, expires: int = 600, headers: dict[str, str] | None = None
) -> S3Request:
    request = AWSRequest(method=method, url=url, headers=headers or {})
    S3SigV4QueryAuth(Credentials(ACCESS_KEY, SECRET), "s3", "us-east-1", expires=expires).add_auth(
        request
    )
    return request_of(method, str(request.url), {k: str(v) for k, v in request.headers.items()})


def verify(
    request: S3Request, *, secret: str = SECRET, now: float | None = None, region: str = "us-east-1"
) -> VerifiedSignature:
    claim = parse_unverified_signature(request, region=region)
    assert claim is not None
    assert claim.access_key == ACCESS_KEY
    return claim.verify(secret, time.time() if now is None else now)


def code_of(request: S3Request, **options: Any) -> ErrorCode:
    with pytest.raises(S3Error) as caught:
        verify(request, **options)
    return caught.value.code


URLS = [
    "http://localhost:9000/",
    "http://localhost/bucket?list-type=2&prefix=a%20b%2Fc&delimiter=%2F&a-b=1&a=2",
    "http://localhost:9000/bucket/key?uploads",
    "http://localhost:9000/bucket//a/../b/./c%20d%2B%C3%A9~",
    "http://localhost:9000/bucket/k?uploadId=abc%3D%3D&partNumber=3",
    "https://b.example.com/key?versionId=null&response-content-type=text%2Fplain",
]


@pytest.mark.parametrize("url", URLS)
@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
def test_request_signed_by_botocore_verifies(method: str, url: str) -> None:
    result = verify(signed(method, url, {"x-amz-meta-a": "  two   words ", "Content-MD5": "x"}))
    assert len(result.seed_signature) == 64
    assert "secret" not in repr(result)


@pytest.mark.parametrize("url", URLS)
def test_url_presigned_by_botocore_verifies(url: str) -> None:
    assert verify(presigned("GET", url)).content_sha256 == "UNSIGNED-PAYLOAD"


@given(key=st.text(min_size=1, max_size=40), prefix=st.text(max_size=20))
def test_any_key_and_query_that_botocore_signs_verifies(key: str, prefix: str) -> None:
    from botocore.utils import percent_encode

    key, prefix = (t.encode("utf-8", "replace").decode() for t in (key, prefix))
    url = f"http://h/b/{percent_encode(key, safe='/~')}?prefix={percent_encode(prefix)}"
    request = signed("GET", url)
    assert request.key == key
    assert request.query["prefix"] == prefix
    verify(request)


@given(
    key=st.text(st.sampled_from("/~-_.%+ !'()*:=&;,@$?#[]\"<>\\^`{|}\x7f\n0aZé€𝄞"), min_size=1),
    data=st.data(),
)
def test_signature_verifies_however_the_path_is_escaped(key: str, data: st.DataObject) -> None:
    """The Java SDKs send `//` as `/%2F`. Other clients over-escape or use lowercase hex digits."""
    from botocore.utils import percent_encode

    request = signed("GET", f"http://h/b/{percent_encode(key, safe='/~')}")
    plain = "/~-_.!'()*:=&;,@$0aZ"
    wire = [
        character
        if character in plain and data.draw(st.booleans())
        else "".join(f"%{byte:02{data.draw(st.sampled_from('xX'))}}" for byte in character.encode())
        for character in key
    ]
    request.raw_path = b"/b/" + "".join(wire).encode()
    assert parse_address(request.raw_path, "h").key == key
    verify(request)


@pytest.mark.parametrize("wire", ["prefix=til%7Ede%2Df", "prefix=til~de-f", "prefix=til%7ede%2df"])
def test_query_arguments_are_decoded_and_reencoded_for_signing(wire: str) -> None:
    request = signed("GET", "http://h/b?prefix=til~de-f")
    request.raw_query = wire.encode()
    verify(request)


@pytest.mark.parametrize("target", ["b/a%2Fb", "b/til%7Ede", "b?prefix=til%7Ede&delimiter=%2F"])
def test_escapes_may_be_signed_as_they_are_sent(target: str) -> None:
    """S3 rejects this, but clients that sign a URL as given, such as curl, depend on it."""
    verify(signed("GET", f"http://h/{target}"))


@pytest.mark.parametrize("target", ["b/a+b", "b?prefix=a+b", "b/a%2Fb+c"])
def test_plus_signed_unescaped_is_rejected(target: str) -> None:
    """The client means a literal plus, but it decodes to a space, so the key would be wrong."""
    with pytest.raises(S3Error):
        verify(signed("GET", f"http://h/{target}"))


def test_escapes_signed_as_sent_may_mix_with_unescaped_characters() -> None:
    request = signed("GET", "http://h/b/a%2Fb?prefix=x%2Fy")
    request.raw_query = b"prefix=x/y"
    verify(request)


def test_characters_that_need_no_escape_in_a_path_are_signed_escaped() -> None:
    request = signed("GET", "http://h/b/a%20%28b%29%3D")
    request.raw_path = b"/b/a%20(b)="
    verify(request)


def test_plus_in_a_path_is_signed_as_a_space() -> None:
    request = signed("GET", "http://h/b/a%20b%2B")
    request.raw_path = b"/b/a+b%2B"
    verify(request)
    request.raw_path = b"/b/a+b+"
    assert code_of(request) is ErrorCode.SIGNATURE_DOES_NOT_MATCH


def test_utf8_header_values_verify() -> None:
    request = AWSRequest(method="PUT", url="http://h/b/k", headers={"x-amz-meta-a": "é€"})
    S3SigV4Auth(Credentials(ACCESS_KEY, SECRET), "s3", "us-east-1").add_auth(request)
    headers = {k: str(v).encode().decode("latin-1") for k, v in request.headers.items()}
    verify(request_of("PUT", "http://h/b/k", headers))


def test_latin1_header_values_that_were_signed_as_utf8_verify() -> None:
    # botocore signs the UTF-8 bytes, but http.client sends the value as Latin-1.
    request = signed("PUT", "http://h/b/k", {"x-amz-meta-a": "Hello World\xe9"})
    request.headers["x-amz-meta-a"] = "Hello World\xe9"
    verify(request)
    request.headers["x-amz-meta-a"] = "Hello World\xe8"
    assert code_of(request) is ErrorCode.SIGNATURE_DOES_NOT_MATCH


def test_values_of_a_repeated_argument_may_be_signed_as_they_are_sent() -> None:
    """MinIO's clients sort query arguments by name only."""

    def signed_as_sent(url: str) -> dict[str, str]:
        request = AWSRequest(method="GET", url=url)
        auth = S3SigV4Auth(Credentials(ACCESS_KEY, SECRET), "s3", "us-east-1")
        auth.canonical_query_string = lambda _: url.partition("?")[2]
        auth.add_auth(request)
        return {name: str(value) for name, value in request.headers.items()}

    url = "http://h/b?events=s3%3AB&events=s3%3AA&ping=10&prefix="
    headers = signed_as_sent(url)
    verify(request_of("GET", url, headers))
    for other in (url.replace("AA", "AC"), url.replace("=10", "=11"), url + "&events=c"):
        assert code_of(request_of("GET", other, headers)) is ErrorCode.SIGNATURE_DOES_NOT_MATCH


def test_changing_any_signed_part_fails_verification() -> None:
    def fresh() -> S3Request:
        return signed("PUT", "http://h/b/k?partNumber=1&uploadId=2", {"x-amz-meta-a": "1"})

    verify(fresh())
    changed = fresh()
    changed.method = "GET"
    assert code_of(changed) is ErrorCode.SIGNATURE_DOES_NOT_MATCH
    changed = fresh()
    changed.raw_path = b"/b/K"
    assert code_of(changed) is ErrorCode.SIGNATURE_DOES_NOT_MATCH
    changed = fresh()
    changed.raw_query = b"partNumber=2&uploadId=2"
    assert code_of(changed) is ErrorCode.SIGNATURE_DOES_NOT_MATCH
    changed = fresh()
    changed.headers["x-amz-meta-a"] = "2"
    assert code_of(changed) is ErrorCode.SIGNATURE_DOES_NOT_MATCH
    changed = fresh()
    changed.headers["host"] = "other"
    assert code_of(changed) is ErrorCode.SIGNATURE_DOES_NOT_MATCH
    changed = fresh()
    changed.headers["x-amz-content-sha256"] = "UNSIGNED-PAYLOAD"
    assert code_of(changed) is ErrorCode.SIGNATURE_DOES_NOT_MATCH
    assert code_of(fresh(), secret="other") is ErrorCode.SIGNATURE_DOES_NOT_MATCH
    changed = fresh()
    changed.headers["authorization"] = changed.headers["authorization"][:-64] + "é" * 64
    assert code_of(changed) is ErrorCode.SIGNATURE_DOES_NOT_MATCH


def test_unsigned_amz_header_is_rejected() -> None:
    request = signed("PUT", "http://h/b/k")
    request.headers["x-amz-acl"] = "public-read"
    assert code_of(request) is ErrorCode.HEADERS_NOT_SIGNED
    request = presigned("PUT", "http://h/b/k")
    request.headers["x-amz-acl"] = "public-read"
    assert code_of(request) is ErrorCode.HEADERS_NOT_SIGNED


def test_headers_in_a_presigned_query_apply_after_verification() -> None:
    request = presigned(
        "PUT",
        "http://h/b/k?x-amz-meta-a=%C3%A9&x-amz-acl=public-read&prefix=p&x-amz-checksum-crc32=AAAAAA%3D%3D"
        "&x-amz-sdk-checksum-algorithm=CRC32&x-amz-checksum-algorithm=SHA1",
    )
    before = dict(request.headers)
    with pytest.raises(S3Error):
        verify(request, secret="other")
    assert request.headers == before
    verify(request)
    added = {k: v for k, v in request.headers.items() if k not in before}
    assert added == {
        "x-amz-meta-a": "é".encode().decode("latin-1"),
        "x-amz-acl": "public-read",
        "x-amz-checksum-algorithm": "SHA1",
    }


def test_conditions_in_a_presigned_query_apply() -> None:
    request = presigned("PUT", "http://h/b/k?If-None-Match=%2A&If-Match=%22aa%22")
    verify(request)
    assert (request.headers["if-none-match"], request.headers["if-match"]) == ("*", '"aa"')


def test_a_presigned_url_may_come_with_a_payload_hash_that_it_does_not_sign() -> None:
    for payload_hash in ("UNSIGNED-PAYLOAD", "any text, with which the body will be compared"):
        request = presigned("PUT", "http://h/b/k")
        request.headers["x-amz-content-sha256"] = payload_hash
        assert verify(request) == VerifiedSignature(payload_hash)
    request = signed("PUT", "http://h/b/k")
    names = request.headers["authorization"]
    request.headers["authorization"] = names.replace("x-amz-content-sha256;", "")
    assert code_of(request) is ErrorCode.HEADERS_NOT_SIGNED


def signed_at(request: S3Request) -> int:
    stamp = request.headers.get("x-amz-date") or request.query["X-Amz-Date"]
    seconds = sigv4.parse_sigv4_timestamp(stamp)
    assert seconds is not None
    return seconds


def test_clock_skew_and_expiry_are_enforced() -> None:
    request = signed("GET", "http://h/b/k")
    at = signed_at(request)
    verify(request, now=at + 899)
    assert code_of(request, now=at + 901) is ErrorCode.REQUEST_TIME_TOO_SKEWED
    assert code_of(request, now=at - 901) is ErrorCode.REQUEST_TIME_TOO_SKEWED
    request = presigned("GET", "http://h/b/k", 5000)
    at = signed_at(request)
    verify(request, now=at + 4999)
    assert code_of(request, now=at + 5001) is ErrorCode.REQUEST_EXPIRED
    assert code_of(request, now=at - 901) is ErrorCode.REQUEST_NOT_YET_VALID


def test_wrong_region_error_names_the_expected_region() -> None:
    with pytest.raises(S3Error) as caught:
        verify(signed("GET", "http://h/b/k"), region="eu-west-1")
    assert caught.value.code is ErrorCode.AUTHORIZATION_HEADER_MALFORMED
    assert caught.value.details["Region"] == "eu-west-1"
    verify(signed("GET", "http://h/b?location"), region="eu-west-1")


@pytest.mark.parametrize(
    ("authorization", "code"),
    [
        ("AWS4-HMAC-SHA256", ErrorCode.AUTHORIZATION_HEADER_MALFORMED),
        ("AWS4-HMAC-SHA256 Credential=a/20250101/us-east-1/s3/aws4_request", None),
        ("AWS4-HMAC-SHA256 Credential=a, SignedHeaders=host, Signature=b", None),
        (
            "AWS4-HMAC-SHA256 Credential=a/x/us-east-1/s3/aws4_request,SignedHeaders=host,Signature=b",
            None,
        ),
        (
            "AWS4-HMAC-SHA256 Credential=a/20250101/us-east-1/sts/aws4_request,SignedHeaders=host,Signature=b",
            None,
        ),
        (
            "AWS4-HMAC-SHA256 Credential=a/20250101/us-east-1/s3/aws5,SignedHeaders=host,Signature=b",
            None,
        ),
        (
            "AWS4-HMAC-SHA256 Credential=a/20250101/us-east-1/s3/aws4_request,SignedHeaders=host,Signature=b",
            None,
        ),
        ("AWS4-HMAC-SHA256 " + "," * 5000, None),
        ("AWS4-ECDSA-P256-SHA256 Credential=a", ErrorCode.NOT_IMPLEMENTED),
        ("Bearer x", ErrorCode.INVALID_ARGUMENT),
        ("AWS HAHAHA", ErrorCode.INVALID_ARGUMENT),
    ],
)
def test_malformed_authorization(authorization: str, code: ErrorCode | None) -> None:
    request = signed("GET", "http://h/b/k")
    request.headers["authorization"] = authorization
    with pytest.raises(S3Error) as caught:
        parse_unverified_signature(request, region="us-east-1")
    assert caught.value.code is (code or ErrorCode.AUTHORIZATION_HEADER_MALFORMED)


@given(st.text(max_size=200), st.text(max_size=30))
def test_random_authorization_never_crashes(text: str, date: str) -> None:
    request = signed("GET", "http://h/b/k")
    request.headers["authorization"] = "AWS4-HMAC-SHA256 " + text
    request.headers["x-amz-date"] = date
    with pytest.raises(S3Error):
        parse_unverified_signature(request, region="us-east-1")


def test_no_signature_is_anonymous_and_two_are_rejected() -> None:
    request = signed("GET", "http://h/b/k")
    request.query["X-Amz-Algorithm"] = "AWS4-HMAC-SHA256"
    assert code_of(request) is ErrorCode.INVALID_ARGUMENT
    assert (
        parse_unverified_signature(request_of("GET", "http://h/b", {}), region="us-east-1") is None
    )
    anonymous = request_of("GET", "http://h/b", {"Authorization": ""})
    assert parse_unverified_signature(anonymous, region="us-east-1") is None


def test_missing_signature_parts_are_rejected() -> None:
    request = signed("GET", "http://h/b/k")
    del request.headers["x-amz-date"]
    assert code_of(request) is ErrorCode.DATE_MISSING
    request = signed("GET", "http://h/b/k")
    del request.headers["x-amz-content-sha256"]
    assert code_of(request) is ErrorCode.INVALID_REQUEST
    request = signed("GET", "http://h/b/k")
    request.headers["x-amz-content-sha256"] = "nonsense"
    assert code_of(request) is ErrorCode.INVALID_ARGUMENT
    request = signed("GET", "http://h/b/k")
    request.headers["x-amz-security-token"] = "t"
    assert code_of(request) is ErrorCode.HEADERS_NOT_SIGNED
    request = presigned("GET", "http://h/b/k")
    request.query["X-Amz-Security-Token"] = "t"
    assert code_of(request) is ErrorCode.INVALID_TOKEN
    for name in ("X-Amz-Date", "X-Amz-Expires", "X-Amz-Credential", "X-Amz-Signature"):
        request = presigned("GET", "http://h/b/k")
        del request.query[name]
        assert code_of(request) is ErrorCode.AUTHORIZATION_QUERY_PARAMETERS_ERROR
    for expires in ("604801", "-1", "x", ""):
        request = presigned("GET", "http://h/b/k")
        request.query["X-Amz-Expires"] = expires
        assert code_of(request) is ErrorCode.AUTHORIZATION_QUERY_PARAMETERS_ERROR


def test_signing_key_matches_the_documented_example() -> None:
    """The values are from AWS's "Authenticating Requests: Using the Authorization Header"."""
    key = sigv4.signing_key("wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", "20130524", "us-east-1")
    assert key.hex() == "dbb893acc010964918f1fd433add87c70e8b0db6be30c1fbeafefa5ec6ba8378"


@pytest.mark.parametrize("value", ["à", "\u0645a\u0645", "a  à", "x\u00a0 y", "\u00a0x"])
def test_utf8_bytes_are_not_treated_as_whitespace(value: str) -> None:
    """Clients sign the UTF-8 bytes. Decoded as Latin-1, 0x85 and 0xA0 would be whitespace."""
    day = time.strftime("%Y%m%d", time.gmtime())
    moment = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    scope = f"{day}/us-east-1/s3/aws4_request"
    names = "host;x-amz-content-sha256;x-amz-date;x-amz-meta-a"
    collapsed = " ".join(word for word in value.split(" ") if word)
    canonical = (
        f"PUT\n/b/k\n\nhost:h\nx-amz-content-sha256:UNSIGNED-PAYLOAD\nx-amz-date:{moment}\n"
        f"x-amz-meta-a:{collapsed}\n\n{names}\nUNSIGNED-PAYLOAD"
    )
    digest = hashlib.sha256(canonical.encode()).hexdigest()
    text = f"AWS4-HMAC-SHA256\n{moment}\n{scope}\n{digest}"
    key = sigv4.signing_key(SECRET, day, "us-east-1")
    signature = hmac.digest(key, text.encode(), "sha256").hex()
    headers = {
        "x-amz-content-sha256": "UNSIGNED-PAYLOAD",
        "x-amz-date": moment,
        "x-amz-meta-a": value.encode().decode("latin-1"),
        "Authorization": f"AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{scope}, "
        f"SignedHeaders={names}, Signature={signature}",
    }
    verify(request_of("PUT", "http://h/b/k", headers))


def presigned_as(canonical: str, url: str, names: str) -> S3Request:
    """Presign `url` with `names` as the signed headers.

    `canonical` is the part of the canonical request after the method, path and query lines.
    """
    request = AWSRequest(method="PUT", url=url)
    signer = S3SigV4QueryAuth(Credentials(ACCESS_KEY, SECRET), "s3", "us-east-1", expires=600)
    signer.headers_to_sign = lambda _: dict.fromkeys(names.split(";"), "")
    signer.signed_headers = lambda _: names
    signer.canonical_headers = lambda _: canonical
    signer.add_auth(request)
    return request_of("PUT", str(request.url), {})


def test_signed_header_present_only_in_the_query_applies() -> None:
    """Version 2 of the JavaScript SDK presigns this way."""
    names = "content-type;host;x-amz-acl;x-amz-checksum-crc32"
    lines = "content-type:text/plain\nhost:h\nx-amz-acl:public-read\nx-amz-checksum-crc32:AAAAAA=="
    query = "Content-Type=text%2Fplain&x-amz-acl=public-read&x-amz-checksum-crc32=AAAAAA%3D%3D"
    request = presigned_as(lines, f"http://h/b/k?{query}", names)
    verify(request)
    assert request.headers["x-amz-acl"] == "public-read"
    assert request.headers["content-type"] == "text/plain"
    assert request.headers["x-amz-checksum-crc32"] == "AAAAAA=="
    request = presigned_as(lines, f"http://h/b/k?{query}", names)
    # a real header takes precedence, and its value was not signed
    request.headers["x-amz-acl"] = "private"
    assert code_of(request) is ErrorCode.SIGNATURE_DOES_NOT_MATCH


@pytest.mark.parametrize("argument", ["x-amz-meta-a=a%0D%0AX-B%3Ac", "x-amz-meta-%0D%0A=a"])
def test_invalid_header_in_the_query_is_rejected(argument: str) -> None:
    request = presigned("PUT", f"http://h/b/k?{argument}")
    assert code_of(request) is ErrorCode.INVALID_ARGUMENT
