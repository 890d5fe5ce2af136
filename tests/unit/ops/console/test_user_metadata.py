"""The console shows user metadata as text."""

from gateway.s3.headers import encode_rfc2047
from ops.console.pages.objects import headers_not_shown_elsewhere


def test_metadata_is_decoded_unless_it_is_malformed() -> None:
    text = "Jürgen 日本" * 9  # some characters span two encoded words
    malformed = ("=?UTF-8?B?/w==?=", "=?UTF-8?B?A?=", "=?ISO-8859-99?Q?a?=", "a =? b")
    for sent, expected in (
        (encode_rfc2047(text.encode().decode("latin-1")), text),
        (encode_rfc2047("Jürgen"), "Jürgen"),
        ("=?utf-8?q?J=C3=BCrgen_=E6=97=A5=E6=9C=AC?=", "Jürgen 日本"),
        *((each, each) for each in malformed),
    ):
        headers = {"x-amz-meta-a": sent, "x-other": sent}
        assert dict(headers_not_shown_elsewhere(headers)) == headers | {"x-amz-meta-a": expected}
