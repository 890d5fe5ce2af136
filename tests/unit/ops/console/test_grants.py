"""Policies that the console makes for access to a folder."""

import json
import re

import pytest

from ops.console.access_grants import Grant, folder_policy, folder_prefix, grant_name, parse_grant
from ops.console.pages.principals import PrincipalPages
from ops.console.store import ConsoleError
from tests.support.doubles.metadata_doubles import TestClock


def test_a_folder_is_opened_until_a_day() -> None:
    files, listing = json.loads(folder_policy("b", "a*/", "read", "2026-01-31"))["Statement"]
    assert files["Resource"] == "arn:aws:s3:::b/a${*}/*"
    ends = {"aws:CurrentTime": "2026-01-31T23:59:59Z"}
    assert files["Condition"] == {"DateLessThanEquals": ends}
    assert listing["Condition"]["StringLike"] == {"s3:prefix": "a${*}/*"}
    assert listing["Condition"]["DateLessThanEquals"] == ends


def test_who_may_only_store_cannot_list() -> None:
    (only,) = json.loads(folder_policy("b", "", "store"))["Statement"]
    assert (only["Action"], "Condition" in only) == (["s3:PutObject"], False)


def test_folders_are_understood_as_people_write_them() -> None:
    for typed in ("a/b", "/a/b/", " a/b/* "):
        assert folder_prefix(typed) == "a/b/"
    for typed in ("", "/", "*", "/*"):
        assert folder_prefix(typed) == ""
    assert folder_prefix("a*") == "a*/"


def test_each_folder_has_a_policy_of_its_own() -> None:
    folders = ("", "x/a b/", "x/a-b/", "x-a/b/", "x/ä b/", "отчёты/", "фото/", "x" * 500, "x" * 501)
    names = {grant_name("b", folder, may) for folder in folders for may in ("read", "write")}
    assert len(names) == 2 * len(folders)
    for name in names:
        assert re.fullmatch(r"[A-Za-z0-9+=,.@_-]{1,128}", name), name


def test_a_policy_tells_what_it_was_made_of() -> None:
    for grant in (
        Grant("b", "", "read"),
        Grant("b", "a*$/b/", "write", "2026-01-31"),
        Grant("b", "a/", "store"),
    ):
        assert parse_grant(folder_policy(*grant)) == grant
    for other in ("", "[]", '{"Statement": [{"Resource": "*"}]}'):
        assert parse_grant(other) is None


def test_access_until_a_day_needs_that_day() -> None:
    clock = TestClock()
    pages = PrincipalPages(None, clock)  # type: ignore[arg-type]
    today = pages._date_in_days()
    for day in ("", pages._date_in_days(-1)):
        with pytest.raises(ConsoleError, match="today or later"):
            pages._last_valid_day({"days": ["until"], "until": [day]})
    assert pages._last_valid_day({"days": ["until"], "until": [today]}) == today
    assert pages._last_valid_day({"days": ["ever"], "until": [today]}) == ""
    assert pages._last_valid_day({"days": ["7"], "until": [""]}) == pages._date_in_days(7)
