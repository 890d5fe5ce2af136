"""Values that earlier releases accepted keep their meaning."""

import pytest

from gateway.domain.policy.operators import parse_time
from placement.runtime.lenient_parsers import decode_base64, parse_iso_time


@pytest.mark.parametrize(
    ("stored", "meaning"),
    [
        ("2030-01-01T10:20:30:250Z", "2030-01-01T10:20:30.25Z"),
        ("2030-01-01T10:20:30.Z", "2030-01-01T10:20:30Z"),
        ("2030-01-01 10:20:30 +01:00", "2030-01-01T09:20:30Z"),
        ("2030-01-01T10:20.5", "2030-01-01T10:20:00.5Z"),
        ("2030-01-01T10:20:30-00:99", "2030-01-01T11:59:30Z"),
        ("20300101T10203025Z", "2030-01-01T10:20:30.25Z"),
    ],
)
def test_a_time_that_was_accepted_means_the_same(stored, meaning):
    assert parse_time(stored) == parse_time(meaning)


@pytest.mark.parametrize(
    "text", ["tomorrow", "2030-13-01T00:00Z", "2030-01-01T25:00Z", "2030-01-01T10:", "2030-01-01T"]
)
def test_other_text_is_not_a_time(text):
    with pytest.raises(ValueError):  # noqa: PT011 - the messages are Python's
        parse_time(text)


def test_a_malformed_time_without_a_zone_gets_none():
    assert parse_iso_time("2030-01-01T10:20:30:250").tzinfo is None


def test_only_padding_after_a_complete_group_is_ignored():
    assert (decode_base64("YWJj="), decode_base64("YQ==")) == (b"abc", b"a")
    for text in ("=", "YQ===", "YQ"):
        with pytest.raises(ValueError, match=r"(?i)padding"):
            decode_base64(text)
