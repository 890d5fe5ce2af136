"""Valid and invalid request heads."""

import httptools
import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.http import error_responses
from gateway.http.error_responses import ErrorResponse, InvalidHttpError
from gateway.http.request_head import HeadParser, RequestHead, is_invalid_head_prefix


def parse(text: bytes, *, headers_max: int = 100) -> RequestHead:
    return HeadParser(headers_max).parse(text)


def parse_error(text: bytes) -> ErrorResponse:
    with pytest.raises(InvalidHttpError) as caught:
        parse(text)
    return caught.value.response


def with_headers(*lines: bytes, start: bytes = b"PUT /b/k HTTP/1.1") -> bytes:
    return b"\r\n".join([start, b"Host: h", *lines, b"", b""])


def test_a_plain_head_keeps_target_bytes_and_header_values() -> None:
    head = parse(
        b"PUT /b/a%20b+c?x=%2F&uploads HTTP/1.1\r\nHost: b.example:9000\r\n"
        b"X-Amz-Meta-A:  v\xc3\xa9  \r\nx-amz-meta-b:\r\nContent-Length: 12\r\n\r\n"
    )
    assert head.method == "PUT"
    assert head.target == b"/b/a%20b+c?x=%2F&uploads"
    assert head.headers["host"] == "b.example:9000"
    assert head.headers["x-amz-meta-a"].encode("latin-1") == b"v\xc3\xa9"
    assert head.headers["x-amz-meta-b"] == ""
    assert head.content_length == 12
    assert head.keep_alive
    assert not head.chunked
    assert not head.expects_continue


def test_repeated_headers_are_joined_in_order() -> None:
    head = parse(with_headers(b"x-amz-meta-a: 1", b"X-Amz-Meta-A: 2"))
    assert head.headers["x-amz-meta-a"] == "1,2"


@pytest.mark.parametrize(
    "line",
    [
        b"Host: a\r\n b",
        b"X: a\nY: b",
        b"X: a\rY: b",
        b"X: a\x00b",
        b"X: a\x07",
        b"X : a",
        b": a",
        b"X(: a",
        b"X",
        b" X: leading space",
    ],
)
def test_malformed_header_lines_are_bad_requests(line: bytes) -> None:
    assert parse_error(with_headers(line)) is error_responses.BAD_REQUEST


@pytest.mark.parametrize(
    ("start", "expected"),
    [
        (b"GET / HTTP/2.0", error_responses.UNSUPPORTED_HTTP_VERSION),
        (b"GET / HTTP/0.9", error_responses.UNSUPPORTED_HTTP_VERSION),
        (b"GET / ICE/1.0", error_responses.BAD_REQUEST),
        (b"GET / HTTP/1.1 ", error_responses.BAD_REQUEST),
        (b"GET  / HTTP/1.1", error_responses.BAD_REQUEST),
        (b"GET /a b HTTP/1.1", error_responses.BAD_REQUEST),
        (b"GET /\xff HTTP/1.1", error_responses.BAD_REQUEST),
        (b"get / HTTP/1.1", error_responses.BAD_REQUEST),
        (b"NONSENSE / HTTP/1.1", error_responses.BAD_REQUEST),
        (b"GET /", error_responses.BAD_REQUEST),
        (b"OPTIONS * HTTP/1.1", error_responses.BAD_TARGET),
        (b"CONNECT h:443 HTTP/1.1", error_responses.BAD_TARGET),
        (b"GET ftp://h/ HTTP/1.1", error_responses.BAD_TARGET),
        (b"GET http:///k HTTP/1.1", error_responses.BAD_TARGET),
        (b"GET /k#part HTTP/1.1", error_responses.BAD_TARGET),
        (b"GET http://u@h/k HTTP/1.1", error_responses.BAD_HOST),
    ],
)
def test_invalid_request_lines_are_rejected(start: bytes, expected: ErrorResponse) -> None:
    assert parse_error(with_headers(start=start)) is expected


@pytest.mark.parametrize(
    ("target", "path", "host"),
    [
        (b"http://b.example:80/k?x", b"/k?x", "b.example:80"),
        (b"HTTPS://b.example", b"/", "b.example"),
        (b"http://b.example?x=/", b"/?x=/", "b.example"),
    ],
)
def test_absolute_target_is_reduced_to_a_path_and_overrides_host(
    target: bytes, path: bytes, host: str
) -> None:
    head = parse(b"GET " + target + b" HTTP/1.1\r\nHost: other\r\n\r\n")
    assert (head.target, head.headers["host"]) == (path, host)


def test_host_is_required_once_and_checked() -> None:
    assert parse_error(b"GET / HTTP/1.1\r\n\r\n") is error_responses.BAD_HOST
    assert parse_error(with_headers(b"Host: again")) is error_responses.BAD_HOST
    assert parse_error(b"GET / HTTP/1.1\r\nHost: a b\r\n\r\n") is error_responses.BAD_HOST
    assert parse_error(b"GET / HTTP/1.1\r\nHost: a/b\r\n\r\n") is error_responses.BAD_HOST
    assert parse(b"GET / HTTP/1.1\r\nHost: [::1]:9000\r\n\r\n").headers["host"] == "[::1]:9000"
    assert not parse(b"GET / HTTP/1.0\r\n\r\n").keep_alive


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ([b"Content-Length: 5", b"Content-Length: 5"], error_responses.BAD_REQUEST),
        ([b"Content-Length: 5, 5"], error_responses.BAD_REQUEST),
        ([b"Content-Length: -1"], error_responses.BAD_REQUEST),
        ([b"Content-Length: +1"], error_responses.BAD_REQUEST),
        ([b"Content-Length:"], error_responses.BAD_REQUEST),
        ([b"Content-Length: 0x10"], error_responses.BAD_REQUEST),
        ([b"Content-Length: 9223372036854775808"], error_responses.BAD_CONTENT_LENGTH),
        ([b"Content-Length: 00000000000000000000000001"], error_responses.BAD_CONTENT_LENGTH),
        ([b"Content-Length: 5", b"Transfer-Encoding: chunked"], error_responses.BAD_REQUEST),
        ([b"Transfer-Encoding: chunked", b"Content-Length: 5"], error_responses.BAD_REQUEST),
        ([b"Transfer-Encoding: gzip"], error_responses.UNSUPPORTED_TRANSFER_ENCODING),
        ([b"Transfer-Encoding: gzip, chunked"], error_responses.UNSUPPORTED_TRANSFER_ENCODING),
        ([b"Transfer-Encoding: identity"], error_responses.UNSUPPORTED_TRANSFER_ENCODING),
    ],
)
def test_invalid_body_framing_is_rejected(lines: list[bytes], expected: ErrorResponse) -> None:
    assert parse_error(with_headers(*lines)) is expected


def test_chunked_is_rejected_before_http_1_1() -> None:
    text = with_headers(b"Transfer-Encoding: chunked", start=b"PUT / HTTP/1.0")
    assert parse_error(text) is error_responses.BAD_REQUEST


def test_only_100_continue_with_a_framed_body_is_an_expectation() -> None:
    def expects(*lines: bytes, start: bytes = b"PUT / HTTP/1.1") -> bool:
        return parse(with_headers(*lines, start=start)).expects_continue

    assert expects(b"Expect: 100-Continue", b"Content-Length: 5")
    assert expects(b"Expect: 100-continue", b"Transfer-Encoding: chunked")
    assert expects(b"Expect: 100-continue", b"Content-Length: 0")
    assert not expects(b"Expect: 100-continue")
    assert not expects(b"Expect: 200", b"Content-Length: 5")
    assert not expects(b"Expect: 100-continue", b"Content-Length: 5", start=b"PUT / HTTP/1.0")


def test_close_is_one_of_the_connection_options() -> None:
    assert not parse(with_headers(b"Connection: TE, Close")).keep_alive
    assert parse(with_headers(b"Connection: keep-alive")).keep_alive


def test_an_upgrade_is_ignored() -> None:
    head = parse(with_headers(b"Connection: upgrade", b"Upgrade: h2c", b"Content-Length: 3"))
    assert head.content_length == 3


def test_too_many_headers_are_rejected() -> None:
    lines = [b"x-%d: v" % number for number in range(9)]
    assert len(parse(with_headers(*lines), headers_max=10).headers) == 10
    with pytest.raises(InvalidHttpError) as caught:
        parse(with_headers(*lines), headers_max=9)
    assert caught.value.response is error_responses.HEAD_TOO_LARGE


def test_invalid_head_prefix_is_detected_early() -> None:
    assert is_invalid_head_prefix(b"\x16\x03\x01")
    assert is_invalid_head_prefix(b"GET / HTTP/1.1\nHost: h\n\n")
    assert not is_invalid_head_prefix(b"GET / HT")


@given(st.binary(max_size=300))
def test_random_bytes_are_parsed_or_rejected(data: bytes) -> None:
    try:
        head = parse(data + b"\r\n\r\n")
    except InvalidHttpError:
        return
    assert head.target.startswith(b"/")


_PIECES = st.sampled_from(
    (
        b"GET |PUT |/|http://h/| HTTP/1.1| HTTP/1.0|\r\n|\n|\r| |Host: h|Content-Length: |5|a|:|,|"
        b"Transfer-Encoding: |chunked|\t|\x00|\xff|Expect: 100-continue|Connection: close"
    ).split(b"|")
)


@given(st.lists(_PIECES, max_size=30))
def test_plausible_heads_are_rejected_or_have_one_framing(
    pieces: list[bytes],
) -> None:
    try:
        head = parse(b"".join(pieces) + b"\r\n\r\n")
    except InvalidHttpError:
        return
    assert head.target.startswith(b"/")
    assert not (head.chunked and head.content_length is not None)
    assert not ("transfer-encoding" in head.headers and "content-length" in head.headers)


class _HeaderRecorder:
    def __init__(self) -> None:
        self.headers: list[tuple[bytes, bytes]] = []

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers.append((name, value))


_VALUES = st.text("ab:, \t;=\xe9\xff", max_size=12).map(lambda text: text.encode("latin-1"))


@given(st.lists(st.tuples(st.sampled_from([b"a", b"X-b", b"x-B", b"c!~"]), _VALUES), max_size=8))
def test_headers_match_httptools(pairs: list[tuple[bytes, bytes]]) -> None:
    text = with_headers(*(name + b":" + value for name, value in pairs))
    witness = _HeaderRecorder()
    httptools.HttpRequestParser(witness).feed_data(text)
    expected: dict[str, list[str]] = {}
    for name, value in witness.headers:
        expected.setdefault(name.decode().lower(), []).append(value.decode("latin-1").strip(" \t"))
    assert parse(text).headers == {name: ",".join(found) for name, found in expected.items()}


@pytest.mark.parametrize(
    "line",
    ["Connection: close", "connection: Close", "Connection: keep-alive, close", "Upgrade: h2c"],
)
def test_connection_close_does_not_affect_the_next_head(line: str) -> None:
    """All connections share one parser, so no state may carry over between heads."""
    parser = HeadParser(100)
    plain = b"GET /b HTTP/1.1\r\nHost: x\r\n\r\n"
    for version in ("1.1", "1.0"):
        parser.parse(f"GET /a HTTP/{version}\r\nHost: x\r\n{line}\r\n\r\n".encode())
        assert parser.parse(plain).headers == {"host": "x"}
        assert parser.parse(plain).headers == {"host": "x"}


_LINES = st.sampled_from(
    [
        *(b"Connection: close", b"Connection: keep-alive", b"connection: Keep-Alive, Close"),
        *(b"Connection: upgrade", b"Proxy-Connection: close", b"Upgrade: websocket"),
        *(b"Content-Length: 0", b"Content-Length: 5", b"Content-Length: x"),
        *(b"Transfer-Encoding: chunked", b"Transfer-Encoding: gzip", b"Expect: 100-continue"),
        *(b"a: b", b"a b: c", b" folded", b"a: \x00"),
    ]
)
_STARTS = st.sampled_from(
    [
        *(b"GET / HTTP/1.1", b"HEAD / HTTP/1.1", b"PUT /b/k HTTP/1.1", b"POST / HTTP/1.1"),
        *(b"GET / HTTP/1.0", b"CONNECT /h HTTP/1.1", b"PRI * HTTP/2.0", b"nonsense"),
    ]
)


@given(
    st.lists(
        st.builds(
            lambda s, lines: with_headers(*lines, start=s), _STARTS, st.lists(_LINES, max_size=3)
        ),
        max_size=6,
    )
)
def test_parser_keeps_no_state_between_heads(heads: list[bytes]) -> None:
    shared = HeadParser(100)

    def outcome(parser: HeadParser, text: bytes) -> object:
        try:
            return msgspec.structs.astuple(parser.parse(text))
        except InvalidHttpError as error:
            return error.response

    for text in heads:
        assert outcome(shared, text) == outcome(HeadParser(100), text)
