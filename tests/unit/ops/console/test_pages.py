"""Console sessions, addresses, and parsing of store responses."""

import pytest

from ops.config.errors import ConfigError
from ops.config.gateway import check_base_url
from ops.console.forms import safe_redirect_path
from ops.console.responses import format_setting, parse_folder
from ops.console.session import SESSION_SECONDS, Session, SessionCookies
from ops.console.store import StoreEndpoints
from tests.support.doubles.metadata_doubles import SeededRandomness, TestClock


def test_session_expires_and_opens_only_with_its_key() -> None:
    clock, randomness = TestClock(), SeededRandomness(0)
    sessions = SessionCookies(bytes(32), clock, randomness)
    cookie = sessions.begin(Session("AKIA", "secret", 0))
    found = sessions.find(cookie)
    assert found is not None
    assert (found.access_key, found.secret_key) == ("AKIA", "secret")
    assert "secret" not in repr(found)
    assert SessionCookies(b"k" * 32, clock, randomness).find(cookie) is None
    for broken in ("", "é", cookie[:-4], cookie[4:], "AAAA"):
        assert sessions.find(broken) is None
    clock.wall_ms += SESSION_SECONDS * 1000
    assert sessions.find(cookie) is None


def test_redirect_after_sign_in_stays_within_the_console() -> None:
    own = "/objects?bucket=b&prefix=a%20b/#c"
    assert safe_redirect_path(own) == own
    for elsewhere in ("//h/x", "/\\h/x", "/\t/h/x", "\n//h/x", " / /h/x", "/\r\\\t/h/x"):
        assert safe_redirect_path(elsewhere) == "/h/x"


@pytest.mark.parametrize(
    ("body", "formatted"),
    [
        (b'{"a":[1]}', '{\n  "a": [\n    1\n  ]\n}'),
        (b'<?xml version="1.0"?>\n<A xmlns="x"><B>1 &lt; 2</B><C/><D><E>2</E></D></A>',
         '<A xmlns="x">\n  <B>1 &lt; 2</B>\n  <C/>\n  <D>\n    <E>2</E>\n  </D>\n</A>'),
        (b'<?xml version="1.0"?>\n<A xmlns="x"></A>', ""),
        (b"<A/>", ""),
    ],
)  # fmt: skip
def test_settings_documents_are_pretty_printed(body: bytes, formatted: str) -> None:
    assert format_setting(body) == formatted


def test_listed_keys_are_url_decoded() -> None:
    body = (
        b"<ListBucketResult><CommonPrefixes><Prefix>a+b%2B%2F</Prefix></CommonPrefixes>"
        b"<Contents><Key>%01</Key><LastModified>now</LastModified><Size>3</Size></Contents>"
        b"<NextContinuationToken>t</NextContinuationToken></ListBucketResult>"
    )
    folder = parse_folder(body)
    assert (folder.prefixes, folder.next_token) == (("a b+/",), "t")
    assert (folder.objects[0].key, folder.objects[0].size_bytes) == ("\x01", 3)


@pytest.mark.parametrize(
    ("endpoint", "host", "public"),
    [
        ("http://127.0.0.1:9000", "store.example", "http://store.example:9000"),
        ("https://[::1]:9000/", "fd00::1", "https://[fd00::1]:9000"),
        ("http://gateway:9000", "store.example", "http://gateway:9000"),
    ],
)
def test_links_use_an_endpoint_that_the_browser_can_reach(
    endpoint: str, host: str, public: str
) -> None:
    assert StoreEndpoints(endpoint, "", "us-east-1").public_endpoint(host) == public
    fixed = StoreEndpoints(endpoint, "", "us-east-1", public_endpoint="https://s3.example")
    assert fixed.public_endpoint(host) == "https://s3.example"


@pytest.mark.parametrize("url", ["", "https://s3.example.com/", "http://[::1]:9000", "http://h"])
def test_valid_base_url_is_accepted(url: str) -> None:
    check_base_url("--endpoint", url)


@pytest.mark.parametrize(
    "url",
    ["s3.example.com", "ftp://h", "http://", "http://h:99999", "http://h:0", "http://h/s3", "http://h?a",
     "http://a:b@h", "http://[::1", "http://h\n"],
)  # fmt: skip
def test_invalid_base_url_is_rejected(url: str) -> None:
    with pytest.raises(ConfigError, match="endpoint must be like"):
        check_base_url("--endpoint", url)
