"""Replication rules, and the status over several destinations."""

import pytest

from gateway.domain.replication import (
    Replication,
    ReplicationRule,
    destination_id,
    matching_rules_by_destination,
    overall_status,
)


def rule(
    name: str, store: str, priority: int | None, *, prefix: str = "", markers: bool = False
) -> ReplicationRule:
    return ReplicationRule(
        id=name,
        is_enabled=True,
        arn=f"arn:aws:s3:::{store}/copies",
        priority=priority,
        prefix=prefix,
        replicates_markers=None if priority is None else markers,
    )


def chosen(*rules: ReplicationRule, key: str = "a/b", marker: bool = False) -> list[str]:
    found = matching_rules_by_destination(
        Replication(role="r", rules=rules), key, (), marker=marker
    )
    assert all(each == destination_id(rule.destination) for each, rule in found.items())
    return [rule.id for rule in found.values()]


def test_rules_with_different_destinations_all_apply() -> None:
    assert chosen(rule("one", "x", 1), rule("two", "y", 2)) == ["one", "two"]


def test_highest_priority_rule_wins_for_a_destination() -> None:
    rules = rule("low", "x", 1), rule("high", "x", 9), rule("other", "y", 5), rule("mid", "x", 3)
    assert chosen(*rules) == ["high", "other"]
    assert chosen(*rules, rule("no", "x", 10, prefix="c/")) == ["high", "other"]


def test_destination_ignores_the_arn_partition() -> None:
    elsewhere = ReplicationRule(
        id="cn", is_enabled=True, arn="arn:aws-cn:s3:::x/copies", priority=2, prefix=""
    )
    assert chosen(rule("one", "x", 1), elsewhere) == ["cn"]


def test_winning_rule_decides_delete_marker_replication() -> None:
    rules = rule("x", "x", 1, markers=True), rule("y", "y", 2)
    assert chosen(*rules, marker=True) == ["x"]
    assert chosen(*rules, rule("over x", "x", 3), marker=True) == []
    assert chosen(rule("older", "x", None), marker=True) == ["older"]


@pytest.mark.parametrize(
    ("statuses", "expected"),
    [
        ((), ""),
        (("COMPLETED",), "COMPLETED"),
        (("COMPLETED", "PENDING"), "PENDING"),
        (("COMPLETED", "FAILED"), "FAILED"),
        (("PENDING", "FAILED", "COMPLETED"), "FAILED"),
        (("COMPLETED", "COMPLETED"), "COMPLETED"),
    ],
)
def test_a_version_is_completed_when_all_destinations_have_it(
    statuses: tuple[str, ...], expected: str
) -> None:
    assert overall_status(statuses) == expected


def test_legacy_destination_is_the_earlier_or_only_destination() -> None:
    one, two = rule("one", "x", 1), rule("two", "y", 2)
    assert Replication(role="r", rules=(one,)).legacy_destination == "x/copies"
    assert Replication(role="r", rules=(one, two)).legacy_destination == ""
    assert Replication(role="r", rules=(two,), earlier="x/copies").legacy_destination == "x/copies"
