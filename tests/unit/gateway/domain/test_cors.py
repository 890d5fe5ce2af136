"""CORS rules and documents."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.domain.cors import CorsRule, find_cors_rule, headers_for_rule, requested_headers
from gateway.metadata.buckets.cors import pack_cors, unpack_cors
from gateway.s3.documents.cors import ID_LENGTH_MAX, RULES_MAX, parse_cors, rule_element
from gateway.s3.errors import S3Error

_RULE = (
    "<CORSRule><AllowedMethod>GET</AllowedMethod><AllowedOrigin>{origin}</AllowedOrigin>"
    "{more}</CORSRule>"
)


def _document(*rules: str) -> bytes:
    return f"<CORSConfiguration>{''.join(rules)}</CORSConfiguration>".encode()


def _rule(origin: str = "http://a", more: str = "") -> str:
    return _RULE.format(origin=origin, more=more)


@pytest.mark.parametrize(
    ("pattern", "origin", "allowed"),
    [
        ("*", "http://a", True),
        ("http://a", "http://a", True),
        ("http://a", "HTTP://a", False),
        ("http://*.a", "http://b.a", True),
        ("http://*.a", "http://.a", True),
        ("http://*.a", "http://a", False),
        ("*suffix", "a.suffix", True),
        ("*suffix", "suffix.a", False),
        ("ab*ba", "aba", False),
        ("ab*ba", "abba", True),
    ],
)
def test_origin_pattern_matching(pattern: str, origin: str, allowed: bool) -> None:
    rules = (CorsRule(origins=(pattern,), methods=("GET",)),)
    assert (find_cors_rule(rules, origin, "GET") is not None) is allowed


def test_first_fully_matching_rule_is_used() -> None:
    rules = (
        CorsRule(origins=("http://a",), methods=("PUT",), id="no method"),
        CorsRule(origins=("http://a",), methods=("GET",), headers=("x-b",), id="no header"),
        CorsRule(origins=("http://a",), methods=("GET",), headers=("X-Amz-*",), id="this"),
        CorsRule(origins=("*",), methods=("GET",), headers=("*",), id="later"),
    )
    requested = requested_headers(" X-Amz-Date, x-amz-acl,")
    assert requested == ("x-amz-date", "x-amz-acl")
    found = find_cors_rule(rules, "http://a", "GET", requested)
    assert found is not None
    assert found.id == "this"
    assert find_cors_rule(rules[:2], "http://a", "GET", requested) is None


def test_wildcard_origin_does_not_allow_credentials() -> None:
    wildcard_headers = dict(
        headers_for_rule(CorsRule(origins=("*",), methods=("GET", "PUT")), "http://a")
    )
    assert wildcard_headers["Access-Control-Allow-Origin"] == "*"
    assert wildcard_headers["Access-Control-Allow-Methods"] == "GET, PUT"
    assert "Access-Control-Allow-Credentials" not in wildcard_headers
    named = dict(headers_for_rule(CorsRule(origins=("http://*",), methods=("GET",)), "http://a"))
    assert named["Access-Control-Allow-Origin"] == "http://a"
    assert named["Access-Control-Allow-Credentials"] == "true"
    assert named["Vary"].startswith("Origin")


@pytest.mark.parametrize(
    ("document", "code", "message"),
    [
        (b"<CORSConfiguration/>", "MalformedXML", ""),
        (b"<Other/>", "MalformedXML", ""),
        (_document("<CORSRule/>"), "MalformedXML", ""),
        (_document(_rule(more="<Foo>1</Foo>")), "MalformedXML", ""),
        (_document(_rule(more="<ID>a</ID><ID>b</ID>")), "MalformedXML", ""),
        (_document(_rule(more="<MaxAgeSeconds>soon</MaxAgeSeconds>")), "MalformedXML", ""),
        (_document(_rule(more="<AllowedHeader><a/></AllowedHeader>")), "MalformedXML", ""),
        (_document(*[_rule()] * (RULES_MAX + 1)), "InvalidRequest", "100 rules"),
        (
            _document(_rule(more="<AllowedMethod>PATCH</AllowedMethod>")),
            "InvalidRequest",
            "Unsupported method is PATCH",
        ),
        (_document(_rule("*.a.*")), "InvalidRequest", "more than one wildcard"),
        (
            _document(_rule(more="<AllowedHeader>*-*</AllowedHeader>")),
            "InvalidRequest",
            "more than one wildcard",
        ),
        (
            _document(_rule(more="<ExposeHeader>x-*</ExposeHeader>")),
            "InvalidRequest",
            "contains wildcard",
        ),
        (_document(_rule(more="<ExposeHeader>a\nb: c</ExposeHeader>")), "InvalidRequest", ""),
        (_document(_rule(more=f"<ID>{'i' * (ID_LENGTH_MAX + 1)}</ID>")), "InvalidRequest", "255"),
    ],
)
def test_invalid_document_is_rejected_as_by_aws(document: bytes, code: str, message: str) -> None:
    with pytest.raises(S3Error) as raised:
        parse_cors(document)
    assert raised.value.code.code == code
    assert message in raised.value.message


def test_rules_round_trip_through_xml_and_storage() -> None:
    more = (
        "<ID>i</ID><AllowedHeader>*</AllowedHeader><ExposeHeader>ETag</ExposeHeader>"
        "<MaxAgeSeconds>60</MaxAgeSeconds>"
    )
    read = parse_cors(_document(_rule(more=more), _rule("http://&lt;")))
    assert parse_cors(_document(*map(rule_element, read))) == read
    rules = tuple(CorsRule(**rule) for rule in read)
    assert unpack_cors(pack_cors(rules), "b") == rules


def test_corrupt_stored_rules_allow_nothing() -> None:
    assert unpack_cors(b"damaged", "b") == ()


@given(st.text(max_size=300), st.text(max_size=40))
def test_random_documents_raise_only_s3_errors(text: str, value: str) -> None:
    for document in (text.encode(), _document(_rule(value)), _document(_rule(more=text))):
        with contextlib.suppress(S3Error):
            parse_cors(document)
