"""Tag sets: validation, the XML document and the x-amz-tagging header."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.domain.tags import BUCKET_TAGS_MAX, OBJECT_TAGS_MAX, TagError, Tags, check_tags
from gateway.operations.objects.tag_headers import parse_tagging_header, parse_tags_for_copy
from gateway.s3.documents.requests import parse_tagging
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request
from gateway.s3.xml import document, element
from tests.support.doubles.s3_requests import request_of

LETTERS = st.text(st.sampled_from("abcXYZ019 +-=._:/@é中"), min_size=1, max_size=20)


def put_request(query: str = "", **headers: str) -> S3Request:
    """Return a PUT request with x-amz-* headers, which are passed without the prefix."""
    named = {f"x-amz-{name.replace('_', '-')}": text for name, text in headers.items()}
    return request_of("PUT", f"http://localhost/bucket/key?{query}", named)


def numbered(count: int) -> Tags:
    return tuple((f"key-{number}", "value") for number in range(count))


@pytest.mark.parametrize("count_max", [OBJECT_TAGS_MAX, BUCKET_TAGS_MAX])
def test_tag_count_limit_is_enforced(count_max: int) -> None:
    assert check_tags(numbered(count_max), count_max=count_max) == tuple(
        sorted(numbered(count_max))
    )
    with pytest.raises(TagError, match=f"greater than {count_max}"):
        check_tags(numbered(count_max + 1), count_max=count_max)


@pytest.mark.parametrize(
    "tag",
    [
        ("k" * 128, "v" * 256),
        ("k", ""),
        ("\U00010400" * 64, "\U00010400" * 128),
        ("Über straße/प्रजाति:a.b_c-d=e+f@g", "中文"),
        ("awsome", "aws:value"),
    ],
)
def test_maximum_length_and_unicode_tags_are_accepted(tag: tuple[str, str]) -> None:
    assert check_tags([tag], count_max=10) == (tag,)


@pytest.mark.parametrize(
    ("tags", "reason"),
    [
        ([("", "v")], "TagKey"),
        ([("k" * 129, "v")], "TagKey"),
        ([("\U00010400" * 65, "v")], "TagKey"),
        ([("k", "v" * 257)], "TagValue"),
        ([("k", "\U00010400" * 129)], "TagValue"),
        ([("a;b", "v")], "TagKey"),
        ([("k", "<v>")], "TagValue"),
        ([("k", "a\x00b")], "TagValue"),
        ([("aws:k", "v")], "System tags"),
        ([("AWS:k", "v")], "System tags"),
        ([("k", "1"), ("k", "2")], "same key"),
    ],
)
def test_invalid_tags_are_rejected(tags: list[tuple[str, str]], reason: str) -> None:
    with pytest.raises(TagError, match=reason):
        check_tags(tags, count_max=10)


@given(st.lists(st.tuples(LETTERS, LETTERS), max_size=10))
def test_tagging_document_round_trips(tags: list[tuple[str, str]]) -> None:
    lines = [f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>" for key, value in tags]
    text = document("Tagging", ["<TagSet>", *lines, "</TagSet>"])
    assert parse_tagging(text) == tuple(tags)


@pytest.mark.parametrize(
    "text",
    [
        b"",
        b"<Tagging><TagSet/><TagSet/></Tagging>",
        b"<Tagging><Other/></Tagging>",
        b"<TagSet/>",
        b"<Tagging><TagSet><Other/></TagSet></Tagging>",
        b"<Tagging><TagSet><Tag/></TagSet></Tagging>",
        b"<Tagging><TagSet><Tag><Key>k</Key></Tag></TagSet></Tagging>",
        b"<Tagging><TagSet><Tag><Key>k</Key><Key>k</Key><Value/></Tag></TagSet></Tagging>",
        b"<Tagging><TagSet><Tag><Key><a/></Key><Value/></Tag></TagSet></Tagging>",
        b"<Tagging><TagSet></TagSet></Tagging>trailing",
    ],
)
def test_invalid_documents_are_malformed_xml(text: bytes) -> None:
    with pytest.raises(S3Error) as caught:
        parse_tagging(text)
    assert caught.value.code is ErrorCode.MALFORMED_XML


@pytest.mark.parametrize(
    ("text", "tags"),
    [
        ("", ()),
        ("k=v", (("k", "v"),)),
        ("k", (("k", ""),)),
        ("&", ()),
        ("a=1&&b=2&", (("a", "1"), ("b", "2"))),
        ("a=b=c&d=%2B+%20", (("a", "b=c"), ("d", "+  "))),
        ("%C3%A9=\xc3\xa9", (("é", "é"),)),
    ],
)
def test_the_header_is_read_as_a_query(text: str, tags: Tags) -> None:
    assert parse_tagging_header(put_request(tagging=text)) == tags


def test_a_presigned_query_may_carry_the_header() -> None:
    request = put_request("x-amz-tagging=k%3Dv&x-amz-tagging-directive=REPLACE")
    assert parse_tagging_header(request) == (("k", "v"),)
    assert parse_tags_for_copy(request) == (("k", "v"),)


@pytest.mark.parametrize("text", ["k=1&k=2", "k=%", "k=%zz", "%ff=1", "k=\xff"])
def test_malformed_header_is_an_invalid_argument(text: str) -> None:
    with pytest.raises(S3Error) as caught:
        parse_tagging_header(put_request(tagging=text))
    assert caught.value.code is ErrorCode.INVALID_ARGUMENT


@pytest.mark.parametrize("text", ["a=1&=", "=v", "aws:k=v"])
def test_tags_in_the_header_are_validated(text: str) -> None:
    with pytest.raises(TagError):
        parse_tagging_header(put_request(tagging=text))


def test_copy_uses_request_tags_only_with_replace_directive() -> None:
    assert parse_tags_for_copy(put_request(tagging="k=v")) is None
    assert parse_tags_for_copy(put_request(tagging="k=v", tagging_directive="COPY")) is None
    assert parse_tags_for_copy(put_request(tagging="k=v", tagging_directive="REPLACE")) == (
        ("k", "v"),
    )
    assert parse_tags_for_copy(put_request(tagging_directive="REPLACE")) == ()
    with pytest.raises(S3Error) as caught:
        parse_tags_for_copy(put_request(tagging_directive="replace"))
    assert caught.value.code is ErrorCode.INVALID_ARGUMENT
