"""Signatures of requests to other stores, with the example of the S3 API Reference."""

import hashlib

from gateway.s3.signing import SigningCredentials, authorization_header

EXAMPLE = SigningCredentials(
    "AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", "us-east-1"
)
HEADERS = {
    "x-amz-date": "20130524T000000Z",
    "host": "examplebucket.s3.amazonaws.com",
    "x-amz-content-sha256": hashlib.sha256(b"").hexdigest(),
}


def test_signatures_match_the_documented_examples() -> None:
    for target, more, signature in (
        (
            "/test.txt",
            {"range": "bytes=0-9"},
            "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41",
        ),
        (
            "/?lifecycle",
            {},
            "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543",
        ),
        (
            "/?max-keys=2&prefix=J",
            {},
            "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7",
        ),
    ):
        header = authorization_header(EXAMPLE, "GET", target, {**HEADERS, **more})
        assert header.endswith(f",Signature={signature}")
    assert header.startswith(
        "AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request,"
        "SignedHeaders=host;x-amz-content-sha256;x-amz-date,"
    )
    assert "wJalr" not in repr(EXAMPLE)
