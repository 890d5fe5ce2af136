"""Website rules and documents."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.domain.website import (
    Website,
    build_redirect_url,
    directory_redirect_location,
    find_routing_rule,
    object_key_for_website_path,
)
from gateway.metadata.buckets.website import pack_website, unpack_website
from gateway.operations.buckets.website import build_website, website_to_fields
from gateway.s3.documents.website import parse_website, website_elements
from gateway.s3.errors import S3Error

INDEX = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>"
EVERYTHING = (
    f"{INDEX}<ErrorDocument><Key>error.html</Key></ErrorDocument><RoutingRules>"
    "<RoutingRule><Condition><KeyPrefixEquals>docs/</KeyPrefixEquals></Condition>"
    "<Redirect><ReplaceKeyPrefixWith>documents/</ReplaceKeyPrefixWith></Redirect></RoutingRule>"
    "<RoutingRule><Condition><HttpErrorCodeReturnedEquals>404</HttpErrorCodeReturnedEquals>"
    "<KeyPrefixEquals>img/</KeyPrefixEquals></Condition><Redirect><HostName>other.test</HostName>"
    "<Protocol>https</Protocol><HttpRedirectCode>302</HttpRedirectCode>"
    "<ReplaceKeyWith>none.png</ReplaceKeyWith></Redirect></RoutingRule></RoutingRules>"
)


def _read(inside: str) -> Website:
    document = f"<WebsiteConfiguration>{inside}</WebsiteConfiguration>"
    return build_website(parse_website(document.encode()))


@pytest.mark.parametrize(
    ("key", "document"),
    [("", "index.html"), ("a/", "a/index.html"), ("a", "a"), ("/", "/index.html")],
)
def test_directory_path_resolves_to_its_index_document(key: str, document: str) -> None:
    assert object_key_for_website_path(_read(INDEX), key) == document


@pytest.mark.parametrize(
    ("key", "status", "location"),
    [
        ("docs/a b?", None, "http://here.test/documents/a%20b%3F"),
        ("img/x", 404, "https://other.test/none.png"),
        ("img/x", 403, None),
        ("img/x", None, None),
        ("docs/a", 404, None),
        ("x", 404, None),
    ],
)
def test_routing_rules_redirect_matching_requests(
    key: str, status: int | None, location: str | None
) -> None:
    rule = find_routing_rule(_read(EVERYTHING), key, status)
    if location is None:
        assert rule is None
    else:
        assert rule is not None
        assert build_redirect_url(rule, key, protocol="http", host="here.test") == location


@pytest.mark.parametrize(
    ("redirect", "location"),
    [
        ("<ReplaceKeyPrefixWith>#!/</ReplaceKeyPrefixWith>", "http://h/#!/a/b%3F%23c"),
        (
            "<ReplaceKeyPrefixWith>resize?key=</ReplaceKeyPrefixWith>",
            "http://h/resize?key=a/b%3F%23c",
        ),
        (
            "<ReplaceKeyWith>found.html?from=404 #top</ReplaceKeyWith>",
            "http://h/found.html?from=404%20#top",
        ),
    ],
)
def test_redirect_may_have_a_query_or_fragment(redirect: str, location: str) -> None:
    condition = (
        "<Condition><HttpErrorCodeReturnedEquals>404</HttpErrorCodeReturnedEquals></Condition>"
    )
    rules = f"<RoutingRule>{condition}<Redirect>{redirect}</Redirect></RoutingRule>"
    rule = find_routing_rule(_read(f"{INDEX}<RoutingRules>{rules}</RoutingRules>"), "a/b?#c", 404)
    assert rule is not None
    assert build_redirect_url(rule, "a/b?#c", protocol="http", host="h") == location


def test_location_has_no_raw_control_characters() -> None:
    assert directory_redirect_location("a\r\nb é") == "/a%0D%0Ab%20%C3%A9/"
    assert directory_redirect_location("/other.test") == "/%2Fother.test/"


@pytest.mark.parametrize(
    "inside",
    [
        "<RedirectAllRequestsTo><HostName>a.test</HostName></RedirectAllRequestsTo>",
        INDEX,
        EVERYTHING,
    ],
)
def test_website_document_round_trips(inside: str) -> None:
    website = _read(inside)
    assert unpack_website(pack_website(website), "bucket") == website
    rendered = "".join(website_elements(website_to_fields(website)))
    assert _read(rendered) == website
    assert rendered.count("HttpRedirectCode") == inside.count("HttpRedirectCode")


REDIRECT = "<Redirect><HostName>h</HostName></Redirect>"


@pytest.mark.parametrize(
    ("inside", "code"),
    [
        ("", "InvalidArgument"),
        ("<ErrorDocument><Key>e</Key></ErrorDocument>", "InvalidArgument"),
        ("<IndexDocument><Suffix>a/b</Suffix></IndexDocument>", "InvalidArgument"),
        ("<IndexDocument><Suffix/></IndexDocument>", "InvalidArgument"),
        ("<IndexDocument><Other/></IndexDocument>", "MalformedXML"),
        (f"{INDEX}{INDEX}", "MalformedXML"),
        (f"{INDEX}<ErrorDocument/>", "InvalidArgument"),
        (
            f"{INDEX}<RedirectAllRequestsTo><HostName>h</HostName></RedirectAllRequestsTo>",
            "InvalidArgument",
        ),
        ("<RedirectAllRequestsTo/>", "MalformedXML"),
        (
            "<RedirectAllRequestsTo><HostName>h</HostName><Protocol>ftp</Protocol>"
            "</RedirectAllRequestsTo>",
            "InvalidRequest",
        ),
        (f"{INDEX}<RoutingRules><RoutingRule/></RoutingRules>", "MalformedXML"),
        (
            f"{INDEX}<RoutingRules><RoutingRule><Redirect/></RoutingRule></RoutingRules>",
            "MalformedXML",
        ),
        (
            f"{INDEX}<RoutingRules>{f'<RoutingRule>{REDIRECT}</RoutingRule>' * 51}</RoutingRules>",
            "InvalidRequest",
        ),
        (
            f"{INDEX}<RoutingRules><RoutingRule><Redirect><HttpRedirectCode>200</HttpRedirectCode>"
            "</Redirect></RoutingRule></RoutingRules>",
            "InvalidRequest",
        ),
        (
            f"{INDEX}<RoutingRules><RoutingRule><Redirect><ReplaceKeyWith>a</ReplaceKeyWith>"
            "<ReplaceKeyPrefixWith>b</ReplaceKeyPrefixWith></Redirect></RoutingRule></RoutingRules>",
            "InvalidRequest",
        ),
        (
            f"{INDEX}<RoutingRules><RoutingRule><Condition><HttpErrorCodeReturnedEquals>200"
            f"</HttpErrorCodeReturnedEquals></Condition>{REDIRECT}</RoutingRule></RoutingRules>",
            "InvalidRequest",
        ),
    ],
)
def test_invalid_document_is_rejected(inside: str, code: str) -> None:
    with pytest.raises(S3Error) as raised:
        _read(inside)
    assert raised.value.code.code == code


@given(st.lists(st.sampled_from([*EVERYTHING.replace(">", ">\0").split("\0"), "x", INDEX])))
def test_random_documents_are_parsed_or_rejected(pieces: list[str]) -> None:
    with contextlib.suppress(S3Error):
        _read("".join(pieces))
