"""Lifecycle rules and documents."""

import contextlib
import random
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.domain.lifecycle import (
    DAY_MS,
    Expiry,
    LifecycleRule,
    current_expiry,
    is_lone_marker_expired,
    is_noncurrent_expired,
    midnight_after_days_ms,
    upload_expiry,
)
from gateway.metadata.buckets.lifecycle import pack_lifecycle
from gateway.operations.buckets.lifecycle import PACKED_SIZE_BYTES_MAX, build_lifecycle_rule
from gateway.s3.documents.lifecycle import (
    LIFECYCLE_DOCUMENT_LIMIT_BYTES,
    parse_lifecycle,
    rule_element,
)
from gateway.s3.errors import S3Error
from gateway.s3.headers import format_http_date, format_iso8601

EXPIRE = "<Expiration><Days>1</Days></Expiration>"
STATUS = "<Status>Enabled</Status>"
FILTER = "<Filter><Prefix>a/</Prefix></Filter>"


def _document(*rules: str) -> bytes:
    text = "".join(f"<Rule>{rule}</Rule>" for rule in rules)
    return f"<LifecycleConfiguration>{text}</LifecycleConfiguration>".encode()


def _rule(**overrides: Any) -> LifecycleRule:
    return LifecycleRule(**{"id": "r", "enabled": True, **overrides})


def test_thousand_rules_with_long_prefixes_and_tags_fit() -> None:
    letters = random.Random(1)

    def rule(number: int) -> str:
        prefix, tag = (f"{letters.getrandbits(4 * length):x}" for length in (1000, 100))
        tags = f"<Tag><Key>{tag}</Key><Value>{tag}</Value></Tag>"
        return (
            f"<ID>{number}</ID><Filter><And><Prefix>{prefix}</Prefix>{tags}</And></Filter>"
            f"{STATUS}{EXPIRE}"
        )

    document = _document(*map(rule, range(1000)))
    assert len(document) <= LIFECYCLE_DOCUMENT_LIMIT_BYTES
    packed = pack_lifecycle(tuple(map(build_lifecycle_rule, parse_lifecycle(document))))
    assert len(packed) <= PACKED_SIZE_BYTES_MAX


def test_object_expires_at_the_midnight_after_its_days() -> None:
    assert midnight_after_days_ms(0, 1) == DAY_MS
    assert midnight_after_days_ms(1, 1) == 2 * DAY_MS
    assert midnight_after_days_ms(1, 3, day_ms=10) == 31


def test_expiration_is_clamped_to_the_last_representable_date() -> None:
    due = current_expiry((_rule(expire_days=2**31 - 1),), "k", tags=(), size_bytes=1, modified_ms=1)
    assert due is not None
    assert format_iso8601(due.at_ms) == "9999-12-31T00:00:00.000Z"
    assert format_http_date(due.at_ms // 1000) == "Fri, 31 Dec 9999 00:00:00 GMT"


def test_earliest_expiring_rule_is_reported() -> None:
    rules = (
        _rule(id="late", expire_days=3),
        _rule(id="first", expire_days=1),
        _rule(id="off", expire_days=1, enabled=False),
        _rule(id="dated", expire_at_ms=2 * DAY_MS),
        _rule(id="elsewhere", expire_at_ms=1, prefix="b/"),
    )
    due = current_expiry(rules, "a/k", tags=(), size_bytes=1, modified_ms=0)
    assert due == (DAY_MS, "first")


@pytest.mark.parametrize(
    ("fields", "ends"),
    [
        ({"expire_days": 1}, True),
        ({"expire_days": 2}, False),
        ({"expire_days": 1, "enabled": False}, False),
        ({"expire_days": 1, "prefix": "a/"}, True),
        ({"expire_days": 1, "prefix": "b/"}, False),
        ({"expire_days": 1, "tags": (("t", "1"),)}, True),
        ({"expire_days": 1, "tags": (("t", "1"), ("u", "1"))}, False),
        ({"expire_days": 1, "size_above_bytes": 9}, True),
        ({"expire_days": 1, "size_above_bytes": 10}, False),
        ({"expire_days": 1, "size_below_bytes": 10}, False),
        ({"expire_days": 1, "size_below_bytes": 11}, True),
        ({"expire_at_ms": DAY_MS}, True),
        ({"expire_at_ms": 2 * DAY_MS}, False),
        ({"noncurrent_days": 1}, False),
        ({"abort_days": 1}, False),
        ({"expire_lone_markers": True}, False),
    ],
)
def test_current_object_expires_by_matching_rules(fields: dict[str, Any], ends: bool) -> None:
    arguments: dict[str, Any] = {
        "tags": (("t", "1"),),
        "size_bytes": 10,
        "modified_ms": 0,
    }
    due = current_expiry((_rule(**fields),), "a/k", **arguments)
    assert (due is not None and due.at_ms <= DAY_MS) is ends


@pytest.mark.parametrize(
    ("newer", "now_ms", "ends"), [(1, DAY_MS, False), (2, DAY_MS, True), (2, DAY_MS - 1, False)]
)
def test_noncurrent_versions_expire_beyond_the_retained_count(
    newer: int, now_ms: int, ends: bool
) -> None:
    rules = (_rule(noncurrent_days=1, noncurrent_kept=2),)
    arguments: dict[str, Any] = {
        "tags": (),
        "size_bytes": 1,
        "succeeded_ms": 0,
        "newer": newer,
        "now_ms": now_ms,
    }
    assert is_noncurrent_expired(rules, "k", **arguments) is ends


def test_lone_delete_marker_expires_immediately_or_by_age() -> None:
    at_once, by_age = _rule(expire_lone_markers=True), _rule(expire_days=1)
    assert is_lone_marker_expired((at_once,), "k", modified_ms=0, now_ms=0)
    assert not is_lone_marker_expired((by_age,), "k", modified_ms=0, now_ms=DAY_MS - 1)
    assert is_lone_marker_expired((by_age,), "k", modified_ms=0, now_ms=DAY_MS)
    tagged = _rule(expire_days=1, tags=(("t", "1"),))
    assert not is_lone_marker_expired((tagged,), "k", modified_ms=0, now_ms=DAY_MS)


def test_size_filter_does_not_limit_the_explicit_expiration_of_markers() -> None:
    rules = (_rule(expire_lone_markers=True, size_above_bytes=5, prefix="a"),)
    assert is_lone_marker_expired(rules, "a", modified_ms=0, now_ms=0)
    assert not is_lone_marker_expired(rules, "b", modified_ms=0, now_ms=0)


def test_incomplete_upload_is_aborted_after_its_days() -> None:
    rules = (_rule(abort_days=1, prefix="a"),)
    assert upload_expiry(rules, "a", begun_ms=0) == Expiry(DAY_MS, rules[0].id)
    assert upload_expiry(rules, "b", begun_ms=0) is None


@pytest.mark.parametrize(
    ("rule", "code"),
    [
        (FILTER + EXPIRE, "MalformedXML"),
        (STATUS + EXPIRE, "MalformedXML"),
        ("<Status>enabled</Status>" + FILTER + EXPIRE, "MalformedXML"),
        (STATUS + FILTER + "<Prefix/>" + EXPIRE, "MalformedXML"),
        (STATUS + FILTER, "InvalidRequest"),
        (
            f"{STATUS}{FILTER}<Expiration><Days>1</Days><ExpiredObjectDeleteMarker>false"
            "</ExpiredObjectDeleteMarker></Expiration>",
            "MalformedXML",
        ),
        (STATUS + FILTER + "<Expiration><Days>0</Days></Expiration>", "InvalidArgument"),
        (STATUS + FILTER + "<Expiration><Days>x</Days></Expiration>", "MalformedXML"),
        (STATUS + FILTER + "<Expiration><Date>20200101</Date></Expiration>", "MalformedXML"),
        (
            STATUS + FILTER + "<Expiration><Date>2020-01-01T01:00:00Z</Date></Expiration>",
            "InvalidArgument",
        ),
        (
            STATUS + FILTER + "<NoncurrentVersionExpiration/>",
            "MalformedXML",
        ),
        (STATUS + FILTER + "<Transition/>", "MalformedXML"),
        (STATUS + FILTER + EXPIRE + f"<ID>{'i' * 256}</ID>", "InvalidArgument"),
        (STATUS + "<Filter><And><Prefix>a</Prefix></And></Filter>" + EXPIRE, "MalformedXML"),
        (
            STATUS
            + "<Filter><Tag><Key>a</Key><Value>b</Value></Tag></Filter>"
            + "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>",
            "InvalidRequest",
        ),
    ],
)
def test_invalid_rule_is_rejected_as_by_aws(rule: str, code: str) -> None:
    with pytest.raises(S3Error) as raised:
        parse_lifecycle(_document(rule))
    assert raised.value.code.code == code


ALL_VERSIONS = "<ExpiredObjectAllVersions>true</ExpiredObjectAllVersions>"
MARKERS = "<DelMarkerExpiration><Days>3</Days></DelMarkerExpiration>"


@pytest.mark.parametrize(
    "action",
    [
        f"<Expiration><Days>2</Days>{ALL_VERSIONS}</Expiration>",
        MARKERS,
        "<NoncurrentVersionExpiration><NewerNoncurrentVersions>2</NewerNoncurrentVersions>"
        "</NoncurrentVersionExpiration>",
    ],
)
def test_minio_actions_are_returned_as_sent(action: str) -> None:
    rule = f"<Rule><ID>i</ID>{FILTER}{STATUS}{action}</Rule>"
    exported = f"{rule}<ExpiryUpdatedAt>2026-01-02T03:04:05Z</ExpiryUpdatedAt>"
    (fields,) = parse_lifecycle(
        f"<LifecycleConfiguration>{exported}</LifecycleConfiguration>".encode()
    )
    assert rule_element(msgspec.structs.asdict(LifecycleRule(**fields))) == rule


@pytest.mark.parametrize(
    ("rule", "reason"),
    [
        (f"{FILTER}<Expiration>{ALL_VERSIONS}</Expiration>", "AllVersions must contain Days"),
        (f"{FILTER}<DelMarkerExpiration/>", "DelMarkerExpiration must contain Days"),
        (f"{FILTER}{EXPIRE}<Unknown/>", "Unknown is not expected"),
        (f"<Filter><Tag><Key>a</Key><Value/></Tag></Filter>{MARKERS}", "with Tags"),
        (f"<Filter><ObjectSizeLessThan>1</ObjectSizeLessThan></Filter>{MARKERS}", "Object Size"),
    ],
)
def test_message_of_a_rejection_gives_the_reason(rule: str, reason: str) -> None:
    with pytest.raises(S3Error, match=reason):
        parse_lifecycle(_document(STATUS + rule))


def test_duplicate_rule_ids_are_rejected() -> None:
    rule = STATUS + FILTER + EXPIRE + "<ID>same</ID>"
    with pytest.raises(S3Error) as raised:
        parse_lifecycle(_document(rule, rule))
    assert raised.value.code.code == "InvalidArgument"


def test_rules_round_trip() -> None:
    everything = (
        "<ID>i</ID><Filter><And><Prefix>a</Prefix><Tag><Key>t</Key><Value/></Tag>"
        "<ObjectSizeGreaterThan>0</ObjectSizeGreaterThan></And></Filter>" + STATUS + EXPIRE
    )
    dated = (
        "<ID>d</ID><Prefix>b</Prefix><Status>Disabled</Status>"
        "<Expiration><Date>2030-01-01T00:00:00Z</Date></Expiration>"
        "<NoncurrentVersionExpiration><NoncurrentDays>3</NoncurrentDays><NewerNoncurrentVersions>2"
        "</NewerNoncurrentVersions></NoncurrentVersionExpiration><AbortIncompleteMultipartUpload>"
        "<DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>"
    )
    read = parse_lifecycle(_document(everything, dated))
    rules = [msgspec.structs.asdict(LifecycleRule(**fields)) for fields in read]
    rendered = "".join(map(rule_element, rules))
    again = parse_lifecycle(f"<LifecycleConfiguration>{rendered}</LifecycleConfiguration>".encode())
    assert [msgspec.structs.asdict(LifecycleRule(**fields)) for fields in again] == rules


@pytest.mark.parametrize(
    "inside", ["", "<ExpiredObjectDeleteMarker>false</ExpiredObjectDeleteMarker>"]
)
def test_no_op_expiration_is_returned_as_sent(inside: str) -> None:
    """Terraform sends both forms, and reports a diff if the response differs."""
    expiration = f"<Expiration>{inside}</Expiration>"
    (fields,) = parse_lifecycle(_document(STATUS + FILTER + expiration))
    rule = LifecycleRule(**fields)
    assert expiration in rule_element(msgspec.structs.asdict(rule))
    assert not is_lone_marker_expired((rule,), "a/k", modified_ms=0, now_ms=9 * DAY_MS)
    assert current_expiry((rule,), "a/k", tags=(), size_bytes=1, modified_ms=0) is None


@given(st.text(max_size=200), st.text(max_size=30))
def test_random_documents_raise_only_s3_errors(text: str, value: str) -> None:
    dated = f"{STATUS}{FILTER}<Expiration><Date>{value}</Date></Expiration>"
    for document in (text.encode(), _document(text), _document(dated)):
        with contextlib.suppress(S3Error):
            parse_lifecycle(document)


def test_a_date_may_have_a_colon_before_the_milliseconds() -> None:
    def parse(date: str) -> object:
        action = f"<Expiration><Date>{date}</Date></Expiration>"
        return parse_lifecycle(_document(f"<ID>a</ID>{STATUS}{FILTER}{action}"))

    assert parse("2040-01-01T00:00:00:000Z") == parse("2040-01-01T00:00:00Z")
