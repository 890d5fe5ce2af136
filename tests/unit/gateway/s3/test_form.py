"""Parsing of multipart/form-data: whole, in pieces, truncated and oversized."""

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.form import (
    FORM_LIMIT_BYTES,
    FormFile,
    FormParser,
    is_form,
    parse_boundary,
    read_form,
)
from tests.support.doubles.post_forms import BOUNDARY, FORM_TYPE, PlainBody, form

DELIMITER = b"\r\n--" + BOUNDARY.encode()


async def drain(file: FormFile, piece_bytes: int) -> bytes:
    out = b""
    buffer = bytearray(piece_bytes)
    while count := await file.read_into(memoryview(buffer)):
        out += buffer[:count]
        if count < piece_bytes:
            break
    assert await file.read_into(memoryview(buffer)) == 0
    return out


def read(data: bytes, piece_bytes: int = 1000) -> tuple[list[tuple[str, bytes]], str | None, bytes]:
    async def main() -> tuple[list[tuple[str, bytes]], str | None, bytes]:
        parser, file = await read_form(PlainBody(data), parse_boundary(FORM_TYPE))
        content = await drain(file, piece_bytes)
        assert len(content) <= file.size_bytes
        return parser.fields, parser.file_name, content

    return asyncio.run(main())


def parse_error_code(data: bytes, piece_bytes: int = 1000) -> ErrorCode:
    with pytest.raises(S3Error) as raised:
        read(data, piece_bytes)
    return raised.value.code


nasty = st.one_of(
    st.binary(max_size=300),
    st.lists(
        st.sampled_from([b"\r", b"\n", b"-", b"--", DELIMITER[:-1], DELIMITER[2:], b"x"]),
        max_size=12,
    ).map(b"".join),
).filter(lambda data: DELIMITER not in b"\r\n" + data)


@given(
    fields=st.lists(
        st.tuples(st.from_regex(r"[a-z][a-z-]{0,9}", fullmatch=True), nasty), max_size=5
    ),
    data=nasty,
    piece_bytes=st.integers(1, 700),
    after=st.sampled_from([(), (("submit", "Upload"),)]),
    end=st.sampled_from([b"--\r\n", b"--", b"--\r\nepilogue"]),
)
def test_fields_and_file_round_trip_with_any_content(
    fields: list[tuple[str, bytes]],
    data: bytes,
    piece_bytes: int,
    after: tuple[tuple[str, str], ...],
    end: bytes,
) -> None:
    fields = [(name, value) for name, value in fields if name != "file"]
    whole = form(fields, data, after=after, end=end)
    assert read(whole, piece_bytes) == (fields, "photo.jpg", data)


@given(data=nasty, size=st.integers(1, 9))
def test_parser_gives_the_same_result_for_any_split(data: bytes, size: int) -> None:
    whole = form([("key", "a"), ("Acl", b"private")], data)
    parser = FormParser(BOUNDARY.encode())
    fed = 0
    while not parser.stopped:
        parser.feed(whole[fed : fed + size])
        fed += size
    assert parser.fields == [("key", b"a"), ("acl", b"private")]
    assert parser.unparsed + whole[fed:] == data + DELIMITER + b"--\r\n"


def test_large_file_is_read_in_large_and_odd_sized_pieces() -> None:
    data = bytes(range(256)) * 5000
    for piece_bytes in (len(data) + 1, len(data), 4096, 77_777):
        assert read(form([("key", "k")], data), piece_bytes)[2] == data


def test_form_truncated_anywhere_is_rejected() -> None:
    whole = form([("key", "k"), ("b", "")], b"content", end=b"--")
    for length in range(len(whole)):
        assert parse_error_code(whole[:length]) is ErrorCode.MALFORMED_POST_REQUEST, length


def test_everything_but_the_file_has_a_size_limit() -> None:
    big = "v" * FORM_LIMIT_BYTES
    assert parse_error_code(form([("a", big)], b"x")) is ErrorCode.MAX_POST_PRE_DATA_LENGTH_EXCEEDED
    many = [(f"f{i}", "") for i in range(400)]
    assert parse_error_code(form(many, b"x")) is ErrorCode.MAX_POST_PRE_DATA_LENGTH_EXCEEDED
    assert read(form([("a", "v" * (FORM_LIMIT_BYTES - 400))], b"x"))[2] == b"x"
    late = form([], b"x", after=[("submit", big)])
    assert parse_error_code(late) is ErrorCode.MAX_POST_PRE_DATA_LENGTH_EXCEEDED
    assert (
        parse_error_code(b"p" * (FORM_LIMIT_BYTES + 1))
        is ErrorCode.MAX_POST_PRE_DATA_LENGTH_EXCEEDED
    )


def test_a_form_has_exactly_one_file() -> None:
    assert parse_error_code(form([("key", "k")], None)) is ErrorCode.INCORRECT_NUMBER_OF_FILES
    assert (
        parse_error_code(form([], b"1", after=[("file", "2")]))
        is ErrorCode.INCORRECT_NUMBER_OF_FILES
    )


@pytest.mark.parametrize(
    "broken",
    [
        b"--" + BOUNDARY.encode() + b"x\r\n",
        b"--" + BOUNDARY.encode() + b"\r\n\r\nvalue",
        b"--" + BOUNDARY.encode() + b"\r\nContent-Type: a/b\r\n\r\nvalue",
        b"--" + BOUNDARY.encode() + b"\r\nnonsense\r\n\r\nvalue",
        b"--" + BOUNDARY.encode() + b"\r\nContent-Disposition: form-data; name=\xff\r\n\r\nvalue",
        b"--" + BOUNDARY.encode() + b"\r\nContent-Disposition: attachment; name=a\r\n\r\nvalue",
        b"--" + BOUNDARY.encode() + b'\r\nContent-Disposition: form-data; name=""\r\n\r\nvalue',
        b"--" + BOUNDARY.encode() + b'\r\nContent-Disposition: form-data; name="a\r\n\r\nvalue',
        b"key=value",
        b"",
    ],
)
def test_malformed_form_is_rejected(broken: bytes) -> None:
    assert (
        parse_error_code(broken + form([], b"x")[:0] + DELIMITER)
        is ErrorCode.MALFORMED_POST_REQUEST
    )


@pytest.mark.parametrize(
    ("parameters", "name"),
    [
        ('filename="a b.txt"', "a b.txt"),
        ("filename=plain.txt", "plain.txt"),
        (r'filename="C:\dir\a.txt"', r"C:\dir\a.txt"),
        (r'filename="say \"hi\".txt"', 'say "hi".txt'),
        ('filename="semi;colon.txt"', "semi;colon.txt"),
        ('filename="é.txt"', "é.txt"),
        ("filename*=utf-8''%C3%A9.txt", "é.txt"),
        ('FileName="x"', "x"),
        ('filename=""', ""),
        ("a=b", None),
    ],
)
def test_file_names_from_various_clients_are_parsed(parameters: str, name: str | None) -> None:
    whole = form([], b"x").replace(b'filename="photo.jpg"', parameters.encode())
    assert read(whole)[1] == name


def test_the_boundary_is_taken_from_the_content_type() -> None:
    assert parse_boundary('Multipart/Form-Data; charset=utf-8; boundary="a b"') == b"a b"
    assert is_form(" Multipart/Form-Data ; boundary=x")
    assert not is_form("application/x-www-form-urlencoded")
    for text in (
        "multipart/form-data",
        "multipart/form-data; boundary=",
        "m; boundary=" + "x" * 300,
    ):
        with pytest.raises(S3Error) as raised:
            parse_boundary(text)
        assert raised.value.code is ErrorCode.MALFORMED_POST_REQUEST


@given(
    size=st.integers(0, 40),
    minimum=st.integers(0, 40),
    maximum=st.integers(0, 40),
    piece_bytes=st.integers(1, 50),
)
def test_file_size_limits_are_enforced(
    size: int, minimum: int, maximum: int, piece_bytes: int
) -> None:
    async def main() -> ErrorCode | None:
        _, file = await read_form(PlainBody(form([], b"x" * size)), BOUNDARY.encode())
        file.bounds = (minimum, maximum)
        try:
            assert await drain(file, piece_bytes) == b"x" * size
        except S3Error as error:
            return error.code
        return None

    outcome = asyncio.run(main())
    if size > maximum:
        assert outcome is ErrorCode.ENTITY_TOO_LARGE
    elif size < minimum:
        assert outcome is ErrorCode.ENTITY_TOO_SMALL
    else:
        assert outcome is None
