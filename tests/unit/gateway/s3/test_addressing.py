"""Parsing of bucket, key, query arguments and copy sources from raw paths."""

from collections.abc import Callable
from urllib.parse import quote, urlencode

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.s3.addressing import (
    ObjectAddress,
    bucket_of_host,
    is_bucket_name,
    parse_address,
    parse_query,
    split_path_and_query,
)
from gateway.s3.errors import ErrorCode, S3Error

HOST = "localhost:9000"


@pytest.mark.parametrize(
    ("path", "bucket", "key"),
    [
        (b"/", None, None),
        (b"/b", "b", None),
        (b"/b/", "b", None),
        (b"/b/k", "b", "k"),
        (b"/b/k/", "b", "k/"),
        (b"/b//k", "b", "/k"),
        (b"/b/../c/./d", "b", "../c/./d"),
        (b"/b/a%2Fb%20c%2Bd", "b", "a/b c+d"),
        (b"/b/a+b%2B", "b", "a b+"),
        (b"/b/%E2%82%AC", "b", "€"),
        ("/b/€".encode(), "b", "€"),
        (b"/b/%00", "b", "\0"),
        (b"/b/%2525", "b", "%25"),
    ],
)
def test_path_style(path: bytes, bucket: str | None, key: str | None) -> None:
    assert parse_address(path, HOST) == ObjectAddress(bucket, key)


@pytest.mark.parametrize("path", [b"b/k", b"", b"/b/%", b"/b/%4", b"/b/%zz", b"/b/%ff", b"//k"])
def test_invalid_path_is_rejected(path: bytes) -> None:
    with pytest.raises(S3Error) as caught:
        parse_address(path, HOST)
    assert caught.value.code is ErrorCode.INVALID_URI


def test_keys_are_limited_to_1024_bytes() -> None:
    assert parse_address(b"/b/" + b"k" * 1024, HOST).key == "k" * 1024
    assert parse_address(b"/b/" + b"%C3%A9" * 512, HOST).key == "é" * 512
    for path in (b"k" * 1025, b"%C3%A9" * 513):
        with pytest.raises(S3Error) as caught:
            parse_address(b"/b/" + path, HOST)
        assert caught.value.code is ErrorCode.KEY_TOO_LONG


DOMAINS = ("s3.example.com", "example.org")


@pytest.mark.parametrize("order", [1, -1])
def test_longest_matching_domain_wins(order: int) -> None:
    domains = ("example.com", "eu.example.com", "s3.eu.example.com")[::order]
    for domain in domains:
        assert bucket_of_host(domain, domains) is None
        assert bucket_of_host(f"a.b.{domain}:9000", domains) == "a.b"


@pytest.mark.parametrize(
    ("host", "bucket"),
    [
        ("b.s3.example.com", "b"),
        ("B.S3.Example.com:9000", "b"),
        ("a.b.example.org", "a.b"),
        ("s3.example.com", None),
        ("s3.example.com:80", None),
        ("xs3.example.com", None),
        (".example.org", None),
        ("localhost", None),
        ("[::1]:9000", None),
        ("", None),
    ],
)
def test_virtual_hosts(host: str, bucket: str | None) -> None:
    assert bucket_of_host(host, DOMAINS) == bucket
    if bucket is not None:
        assert parse_address(b"/k/l", host, DOMAINS) == ObjectAddress(
            bucket, "k/l", virtual_host=True
        )
        assert parse_address(b"/", host, DOMAINS) == ObjectAddress(bucket, None, virtual_host=True)
        assert parse_address(b"//k", host, DOMAINS).key == "/k"


@given(st.text(min_size=1, max_size=300))
def test_any_encoded_key_round_trips(key: str) -> None:
    key = key.encode("utf-8", "replace").decode()
    assert parse_address(b"/b/" + quote(key, safe="").encode(), HOST).key == key


@given(st.binary(max_size=60))
def test_random_paths_never_crash(path: bytes) -> None:
    expected = (ErrorCode.INVALID_URI, ErrorCode.KEY_TOO_LONG, None)
    assert code_of(lambda: parse_address(b"/" + path, HOST)) in expected
    assert code_of(lambda: parse_query(path)) in expected


def code_of(call: Callable[[], object]) -> ErrorCode | None:
    try:
        call()
    except S3Error as error:
        return error.code
    return None


def test_query_arguments() -> None:
    assert split_path_and_query(b"/b/k?a=b?c") == (b"/b/k", b"a=b?c")
    assert parse_query(b"") == {}
    assert parse_query(b"uploads") == {"uploads": ""}
    assert parse_query(b"a=1&a=2&&b=x%3Dy%26&c=d+e%2B&=z") == {
        "a": "1",
        "b": "x=y&",
        "c": "d e+",
        "": "z",
    }
    with pytest.raises(S3Error):
        parse_query(b"a=%ff")
    with pytest.raises(S3Error) as caught:
        parse_query(b"&".join(b"a%d=1" % i for i in range(129)))
    assert caught.value.code is ErrorCode.INVALID_ARGUMENT


@given(st.dictionaries(st.text(max_size=5), st.text(max_size=10), max_size=10))
def test_any_encoded_query_round_trips(arguments: dict[str, str]) -> None:
    def clean(text: str) -> str:
        return text.encode("utf-8", "replace").decode()

    arguments = {clean(name): clean(value) for name, value in arguments.items()}
    assert parse_query(urlencode(arguments).encode()) == arguments


@pytest.mark.parametrize("name", ["abc", "a-b.c", "0" * 63, "1.2.3", "a.b-c"])
def test_valid_bucket_names_are_accepted(name: str) -> None:
    assert is_bucket_name(name)


@pytest.mark.parametrize(
    "name",
    [
        *("", "ab", "a" * 64, "Abc", "a_b", "-abc", "abc-", ".abc", "abc.", "a..b", "a.-b", "a-.b"),
        *("192.168.1.1", "xn--a", "sthree-a", "amzn-s3-demo-a", "a-s3alias", "a--ol-s3", "a.mrap"),
        *("a--x-s3", "a--table-s3", "abc\n", "é" * 5, "٣٣٣"),
    ],
)
def test_invalid_bucket_names_are_rejected(name: str) -> None:
    assert not is_bucket_name(name)
