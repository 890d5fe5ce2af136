"""Event notification rules: matching, destinations and overlaps."""

import pytest

from gateway.domain.notifications import (
    EVENTS,
    NotificationRule,
    destination_arn,
    find_notification_rule,
    has_overlapping_rules,
    rule_destination_name,
)


def rule(*events: str, **overrides: str) -> NotificationRule:
    fields = {"id": "1", "kind": "Queue", "arn": destination_arn("hook"), **overrides}
    return NotificationRule(events=tuple(f"s3:{event}" for event in events), **fields)


@pytest.mark.parametrize(
    ("kind", "arn", "name"),
    [
        ("Queue", "arn:aws:sqs:::hook", "hook"),
        ("Queue", "arn:aws:sqs:us-east-1:123456789012:a_b-C", "a_b-C"),
        ("Queue", "arn:minio:sqs::PRIMARY:webhook", "PRIMARY"),
        ("Queue", "arn:minio:sqs::PRIMARY:kafka", "PRIMARY"),
        ("Topic", "arn:aws:sns:us-east-1:123456789012:hook", "hook"),
        ("CloudFunction", "arn:aws:lambda:us-east-1:123456789012:function:hook", "hook"),
        ("Topic", "arn:aws:sqs:::hook", None),
        ("Queue", "arn:minio:sqs::PRIMARY:", None),
        ("Queue", "arn:aws:sqs:::", None),
        ("Queue", "arn:aws:sqs:::with/slash", None),
        ("Queue", "hook", None),
    ],
)
def test_an_arn_names_a_destination(kind: str, arn: str, name: str | None) -> None:
    assert rule_destination_name(rule("ObjectAcl:Put", kind=kind, arn=arn)) == name


@pytest.mark.parametrize(
    ("event", "key", "rule_id"),
    [
        ("ObjectCreated:Put", "in/a.jpg", "images"),
        ("ObjectCreated:Copy", "in/a.jpg", "images"),
        ("ObjectCreated:Put", "in/a.txt", None),
        ("ObjectCreated:Put", "out/a.jpg", None),
        ("ObjectRemoved:Delete", "anything", "gone"),
        ("ObjectRemoved:DeleteMarkerCreated", "anything", None),
    ],
)
def test_event_selects_the_matching_rule(event: str, key: str, rule_id: str | None) -> None:
    rules = (
        rule("ObjectCreated:*", id="images", prefix="in/", suffix=".jpg"),
        rule("ObjectRemoved:Delete", id="gone"),
    )
    found = find_notification_rule(rules, event, key)
    assert (None if found is None else found.id) == rule_id


@pytest.mark.parametrize(
    ("one", "other", "expected"),
    [
        (rule("ObjectCreated:*"), rule("ObjectCreated:Put"), True),
        (rule("ObjectCreated:*"), rule("ObjectRemoved:*"), False),
        (rule("ObjectCreated:Copy"), rule("ObjectCreated:Put"), False),
        (rule("ObjectCreated:*", prefix="a"), rule("ObjectCreated:*", prefix="b"), False),
        (rule("ObjectCreated:*", prefix="a"), rule("ObjectCreated:*", prefix="ab"), True),
        (rule("ObjectCreated:*", suffix=".a"), rule("ObjectCreated:*", suffix="b.a"), True),
        (
            rule("ObjectCreated:*", prefix="a", suffix="x"),
            rule("ObjectCreated:*", prefix="a", suffix="y"),
            False,
        ),
    ],
)
def test_overlapping_rules_are_detected(
    one: NotificationRule, other: NotificationRule, expected: bool
) -> None:
    assert has_overlapping_rules((one, other)) is expected
    assert has_overlapping_rules((other, one)) is expected


def test_identical_rules_overlap_for_every_event() -> None:
    """Every event must match itself, or the event table has a mistake."""
    for event in EVENTS:
        assert has_overlapping_rules((rule(event[3:]), rule(event[3:])))
