"""The tokens of listings that are sorted by name."""

import pytest

from gateway.operations.continuation_tokens import decode_token, encode_token
from gateway.s3.errors import S3Error


def test_a_truncated_token_is_rejected_instead_of_naming_an_earlier_page():
    token = encode_token("bucket-name")
    assert decode_token(token) == "bucket-name"
    with pytest.raises(S3Error):
        decode_token(token[:-2])
