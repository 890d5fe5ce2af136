"""The rules by which the replay tells a break from a permitted difference."""

import pytest

from tests.compatibility.replay_comparison import (
    KnownDifference,
    Outcome,
    find_differences,
    find_unexplained,
    normalize_event,
)


@pytest.mark.parametrize(
    ("old", "new", "differs"),
    [
        ("200", "200", False),
        ("501 NotImplemented", "200", False),
        ("501 NotImplemented", "403 AccessDenied", False),
        ("501 NotImplemented", "500 InternalError", True),
        ("200", "501 NotImplemented", True),
        ("403 AccessDenied", "200", True),
        ("404 NoSuchKey", "404 NoSuchVersion", True),
    ],
)
def test_only_an_unimplemented_request_may_change_its_result(old, new, differs):
    found = find_differences({"case": Outcome(old, [])}, {"case": Outcome(new, [])})
    assert found == ([f"case: {old} -> {new}"] if differs else [])


@pytest.mark.parametrize(
    ("old", "new", "change"),
    [
        ([{"Key": "a"}, {"Key": "b"}], [{"Key": "b"}, {"Key": "a"}], None),
        ([{"sequencer": "1" * 16}], [{"sequencer": "A" * 16}], None),
        ([{"Time": "2026-01-01T00:00:00.000Z"}], [{"Time": "noon"}], "Time VARYING -> 'noon'"),
        ([{"a": [{"size": 1}]}], [{"a": [{"size": "1"}]}], "a.0.size 1 -> '1'"),
        ([{"Key": "a", "size": 1}], [{"Key": "a"}], "size 1 -> absent"),
        ([{"Key": "a"}], [], "1 events -> 0 events"),
    ],
)
def test_events_are_compared_by_value_without_times_and_ids(old, new, change):
    runs = ({"case": Outcome("200", [*map(normalize_event, each)])} for each in (old, new))
    assert find_differences(*runs) == ([f"case: {change}"] if change else [])


def test_an_entry_explains_only_whole_lines_of_its_releases_and_must_match():
    known = [KnownDifference(["first"], "case: 200 -> 400", "A correction.")]
    listed, other = "case: 200 -> 400", "case: 200 -> 400 BadDigest"
    assert find_unexplained([listed, other], known, "first") == [other]
    assert find_unexplained([listed], known, "second") == [listed]
    assert find_unexplained([], known, "first") == [f"nothing matches {listed}"]
