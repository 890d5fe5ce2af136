"""The policies that the console generates to grant access to a folder."""

import json
import re

import pytest

from ops.console.access_grants import (
    Grant,
    folder_policy,
    folder_prefix,
    grant_policy_name,
    parse_grant,
)
from ops.console.handlers import date_in_days
from ops.console.pages import principals as pages
from ops.console.store import ConsoleError
from tests.support.doubles.metadata_doubles import TestClock


def test_folder_grant_expires_at_the_end_of_its_day() -> None:
    files, listing = json.loads(folder_policy("b", "a*/", "read", "2026-01-31"))["Statement"]
    assert files["Resource"] == "arn:aws:s3:::b/a${*}/*"
    ends = {"aws:CurrentTime": "2026-01-31T23:59:59Z"}
    assert files["Condition"] == {"DateLessThanEquals": ends}
    assert listing["Condition"]["StringLike"] == {"s3:prefix": "a${*}/*"}
    assert listing["Condition"]["DateLessThanEquals"] == ends


def test_upload_only_grant_does_not_allow_listing() -> None:
    (only,) = json.loads(folder_policy("b", "", "store"))["Statement"]
    assert (only["Action"], "Condition" in only) == (["s3:PutObject"], False)


def test_typed_folder_names_are_normalized() -> None:
    for typed in ("a/b", "/a/b/", " a/b/* "):
        assert folder_prefix(typed) == "a/b/"
    for typed in ("", "/", "*", "/*"):
        assert folder_prefix(typed) == ""
    assert folder_prefix("a*") == "a*/"


def test_each_folder_has_a_distinct_policy_name() -> None:
    folders = ("", "x/a b/", "x/a-b/", "x-a/b/", "x/ä b/", "отчёты/", "фото/", "x" * 500, "x" * 501)
    names = {grant_policy_name("b", folder, may) for folder in folders for may in ("read", "write")}
    assert len(names) == 2 * len(folders)
    for name in names:
        assert re.fullmatch(r"[A-Za-z0-9+=,.@_-]{1,128}", name), name


def test_grant_round_trips_through_its_policy() -> None:
    for grant in (
        Grant("b", "", "read"),
        Grant("b", "a*$/b/", "write", "2026-01-31"),
        Grant("b", "a/", "store"),
    ):
        assert parse_grant(folder_policy(*grant)) == grant
    for other in ("", "[]", '{"Statement": [{"Resource": "*"}]}'):
        assert parse_grant(other) is None


def test_expiry_date_must_be_today_or_later() -> None:
    clock = TestClock()
    today = date_in_days(clock)
    for day in ("", date_in_days(clock, -1)):
        with pytest.raises(ConsoleError, match="today or later"):
            pages._last_valid_day({"days": ["until"], "until": [day]}, clock)
    assert pages._last_valid_day({"days": ["until"], "until": [today]}, clock) == today
    assert pages._last_valid_day({"days": ["ever"], "until": [today]}, clock) == ""
    assert pages._last_valid_day({"days": ["7"], "until": [""]}, clock) == date_in_days(clock, 7)
