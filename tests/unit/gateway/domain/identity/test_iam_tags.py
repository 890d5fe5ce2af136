"""Validation and updates of tags on IAM users, roles, policies and providers."""

import pytest

from gateway.domain.identity.iam import (
    POLICY,
    PROVIDER,
    ROLE,
    USER,
    EntityKind,
    IamError,
    IamErrorCode,
)
from gateway.domain.identity.iam_tags import (
    TAGS_MAX,
    merge_tags,
    remove_tags,
    tag_values,
    validate_tags,
)
from gateway.iam.request_form import IamForm

PRESENT = (("Team", "a"), ("env", "x"))


@pytest.mark.parametrize("kind", [USER, ROLE])
def test_user_and_role_tag_keys_are_case_insensitive(kind: EntityKind) -> None:
    assert merge_tags(kind, PRESENT, (("team", "b"),)) == (("env", "x"), ("team", "b"))
    assert remove_tags(kind, PRESENT, ["TEAM", "absent"]) == (("env", "x"),)


@pytest.mark.parametrize("kind", [POLICY, PROVIDER])
def test_other_entities_tag_keys_are_case_sensitive(kind: EntityKind) -> None:
    assert merge_tags(kind, PRESENT, (("team", "b"),)) == (*PRESENT, ("team", "b"))
    assert merge_tags(kind, PRESENT, (("Team", "b"),)) == (("Team", "b"), ("env", "x"))
    assert remove_tags(kind, PRESENT, ["TEAM"]) == PRESENT


def test_at_most_fifty_tags_are_allowed() -> None:
    full = tuple((f"k{number:02}", "") for number in range(TAGS_MAX))
    assert len(merge_tags(USER, full, (("k07", "new"),))) == TAGS_MAX
    with pytest.raises(IamError) as raised:
        merge_tags(USER, full, (("one more", ""),))
    assert raised.value.code is IamErrorCode.LIMIT_EXCEEDED


@pytest.mark.parametrize("tags", [[("a", "1"), ("A", "2")], [("aws:x", "")], [("AWS:x", "")]])
def test_invalid_tags_are_rejected(tags: list[tuple[str, str]]) -> None:
    with pytest.raises(IamError) as raised:
        validate_tags(USER, tags)
    assert raised.value.code is IamErrorCode.INVALID_INPUT
    if tags[0][0] == "a":
        assert validate_tags(POLICY, tags) == tuple(tags)


@pytest.mark.parametrize(
    ("key", "value", "accepted"),
    [
        ("Größe: 5/6", "a+b=c@d", True),
        ("a\u00a0b", "", True),
        ("", "x", False),
        ("a\tb", "x", False),
        ("a", "x\n", False),
        ("a!", "x", False),
        ("a" * 129, "x", False),
        ("a", "x" * 257, False),
    ],
)
def test_tag_characters_and_lengths_are_validated(key: str, value: str, accepted: bool) -> None:
    form = IamForm({"Tags.member.1.Key": key, "Tags.member.1.Value": value})
    if accepted:
        assert form.tags(USER) == ((key, value),)
        return
    with pytest.raises(IamError) as raised:
        form.tags(USER)
    assert raised.value.code is IamErrorCode.VALIDATION


@pytest.mark.parametrize(("name", "value"), [("Flag", "yes"), ("Choice", "c"), ("Choice", "")])
def test_unknown_flag_or_choice_is_a_validation_error(name: str, value: str) -> None:
    form = IamForm({name: value})
    with pytest.raises(IamError) as raised:
        form.flag(name) if name == "Flag" else form.choice(name, ("a", "b"))
    assert raised.value.code is IamErrorCode.VALIDATION


def test_conditions_match_tag_keys_case_insensitively() -> None:
    assert tag_values(PRESENT, "team") == ("a",)
    assert tag_values((*PRESENT, ("team", "b")), "TEAM") == ("a", "b")
    assert tag_values(PRESENT, "absent") is None


def test_tags_are_returned_as_sent() -> None:
    form = IamForm(
        {
            "Tags.member.1.Key": "aws:x",
            "Tags.member.1.Value": "1",
            "Tags.member.2.Key": "!",
            "Tags.member.4.Key": "lost",
            "TagKeys.member.1": "gone",
        }
    )
    assert form.raw_tags() == (("aws:x", "1"), ("!", ""))
    assert form.raw_removed_tag_keys() == ("gone",)
