"""Lifecycle transitions and their documents."""

from typing import Any

import msgspec
import pytest

from gateway.domain.lifecycle import DAY_MS, LifecycleRule, Transition
from gateway.domain.transitions import (
    MINIMUM_SIZE_BY_CLASS,
    MINIMUM_SIZE_FOR_ALL_CLASSES,
    current_transition_target,
    find_transition_error,
    noncurrent_transition_target,
)
from gateway.metadata.buckets.lifecycle import pack_lifecycle, unpack_lifecycle
from gateway.operations.buckets.lifecycle import build_lifecycle_rule, lifecycle_rule_to_fields
from gateway.s3.documents.lifecycle import parse_lifecycle, rule_element
from gateway.s3.errors import ErrorCode, S3Error

LARGE = 128 << 10


def _rule(*moves: Transition, **fields: Any) -> LifecycleRule:
    return LifecycleRule(id="r", enabled=True, **{"transitions": moves, **fields})


def _after(days: int, storage_class: str, **fields: Any) -> Transition:
    return Transition(storage_class=storage_class, days=days, **fields)


def _at(day: int, *rules: LifecycleRule, present: str = "", size_bytes: int = LARGE) -> str | None:
    return current_transition_target(
        rules,
        "logs/1",
        tags=(),
        size_bytes=size_bytes,
        modified_ms=0,
        storage_class=present,
        now_ms=day * DAY_MS,
    )


def test_object_transitions_once_on_the_due_day() -> None:
    rule = _rule(_after(3, "COLD"), _after(6, "COLDER"))
    assert _at(2, rule) is None
    assert _at(3, rule) == "COLD"
    assert _at(3, rule, present="COLD") is None
    assert _at(6, rule, present="COLD") == "COLDER"
    assert _at(9, rule) == "COLDER"
    assert _at(9, rule, present="COLDER") is None


def test_date_rule_transitions_objects_from_that_date() -> None:
    rule = _rule(Transition(storage_class="COLD", at_ms=5 * DAY_MS))
    assert _at(4, rule) is None
    assert _at(5, rule) == "COLD"


def test_only_matching_objects_transition() -> None:
    for fields in ({"prefix": "other/"}, {"tags": (("a", "1"),)}, {"size_above_bytes": LARGE}):
        assert _at(9, _rule(_after(1, "COLD"), **fields)) is None
    assert _at(9, msgspec.structs.replace(_rule(_after(1, "COLD")), enabled=False)) is None


def test_s3_classes_never_transition_to_a_warmer_class() -> None:
    infrequent, instant = _rule(_after(60, "STANDARD_IA")), _rule(_after(1, "GLACIER_IR"))
    assert _at(99, infrequent, instant) == "GLACIER_IR"
    assert _at(99, infrequent, present="GLACIER_IR") is None
    assert _at(99, infrequent, present="COLD") == "STANDARD_IA"
    assert _at(99, _rule(_after(1, "COLD")), present="GLACIER_IR") == "COLD"


@pytest.mark.parametrize(
    ("minimum", "storage_class", "fields", "moves"),
    [
        ("", "GLACIER_IR", {}, False),
        ("", "COLD", {}, True),
        (MINIMUM_SIZE_FOR_ALL_CLASSES, "GLACIER_IR", {}, False),
        (MINIMUM_SIZE_FOR_ALL_CLASSES, "COLD", {}, False),
        (MINIMUM_SIZE_BY_CLASS, "GLACIER_IR", {}, False),
        (MINIMUM_SIZE_BY_CLASS, "COLD", {}, True),
        (MINIMUM_SIZE_FOR_ALL_CLASSES, "GLACIER_IR", {"size_above_bytes": 1}, True),
    ],
)
def test_small_objects_do_not_transition_by_default(
    minimum: str, storage_class: str, fields: dict[str, int], moves: bool
) -> None:
    rule = _rule(_after(1, storage_class), transition_minimum=minimum, **fields)
    assert _at(2, rule, size_bytes=LARGE - 1) == (storage_class if moves else None)
    assert _at(2, rule, size_bytes=LARGE) == storage_class


def test_noncurrent_versions_transition_by_successor_age_except_newest() -> None:
    rule = _rule(noncurrent_transitions=(_after(2, "COLD", kept=1),), transitions=())

    def at(day: int, newer: int, present: str = "") -> str | None:
        return noncurrent_transition_target(
            (rule,),
            "k",
            tags=(),
            size_bytes=LARGE,
            succeeded_ms=0,
            newer=newer,
            storage_class=present,
            now_ms=day * DAY_MS,
        )

    assert at(2, newer=0) is None
    assert at(1, newer=1) is None
    assert at(2, newer=1) == "COLD"
    assert at(2, newer=1, present="COLD") is None
    assert _at(9, rule) is None


@pytest.mark.parametrize(
    ("rule", "word"),
    [
        (_rule(_after(29, "STANDARD_IA")), "greater than or equal to 30"),
        (_rule(noncurrent_transitions=(_after(1, "ONEZONE_IA"),)), "NoncurrentDays"),
        (_rule(_after(30, "STANDARD_IA"), _after(59, "GLACIER_IR")), "30 days more"),
        (_rule(_after(30, "STANDARD_IA"), _after(60, "ONEZONE_IA")), None),
        (_rule(_after(5, "GLACIER_IR"), _after(5, "INTELLIGENT_TIERING")), "greater than"),
        (_rule(_after(5, "COLD"), expire_days=5), "Expiration"),
        (_rule(_after(5, "COLD"), expire_days=6), None),
        (_rule(noncurrent_transitions=(_after(5, "COLD"),), noncurrent_days=5), "Noncurrent"),
        (_rule(_after(0, "COLD"), _after(0, "COLDER")), None),
        (_rule(Transition(storage_class="COLD", at_ms=DAY_MS), expire_at_ms=DAY_MS), "Date"),
    ],
)
def test_contradictory_rules_are_rejected(rule: LifecycleRule, word: str | None) -> None:
    reason = find_transition_error(rule)
    assert (reason is None) if word is None else (reason is not None and word in reason)


def _document(actions: str) -> bytes:
    text = f"<Rule><ID>r</ID><Filter/><Status>Enabled</Status>{actions}</Rule>"
    return f"<LifecycleConfiguration>{text}</LifecycleConfiguration>".encode()


def _move(*, name: str = "Transition", since: str = "<Days>1</Days>", to: str = "COLD") -> str:
    return f"<{name}>{since}<StorageClass>{to}</StorageClass></{name}>"


NONCURRENT = "NoncurrentVersionTransition"


def test_transition_document_round_trips() -> None:
    actions = (
        _move(since="<Days>0</Days>")
        + _move(since="<Days>9</Days>", to="COLDER")
        + f"<{NONCURRENT}><NoncurrentDays>1</NoncurrentDays><StorageClass>COLD</StorageClass>"
        f"<NewerNoncurrentVersions>2</NewerNoncurrentVersions></{NONCURRENT}>"
    )
    (fields,) = parse_lifecycle(_document(actions))
    assert fields["transitions"] == (
        {"storage_class": "COLD", "days": 0},
        {"storage_class": "COLDER", "days": 9},
    )
    assert fields["noncurrent_transitions"] == ({"storage_class": "COLD", "days": 1, "kept": 2},)
    rule = build_lifecycle_rule(fields)
    (stored,) = unpack_lifecycle(pack_lifecycle((rule,)), "bucket")
    assert stored == rule
    rendered = rule_element(lifecycle_rule_to_fields(stored))
    for part in (
        "<Transition><Days>0</Days><StorageClass>COLD</StorageClass></Transition>",
        "<Transition><Days>9</Days><StorageClass>COLDER</StorageClass></Transition>",
        "<NewerNoncurrentVersions>2</NewerNoncurrentVersions>",
    ):
        assert part in rendered


def test_stored_rules_without_transition_fields_are_readable() -> None:
    rule = LifecycleRule(id="r", enabled=True, expire_days=1)
    older = list(msgspec.structs.astuple(rule))[:14]
    decoded = msgspec.msgpack.decode(
        msgspec.msgpack.encode([older]), type=tuple[LifecycleRule, ...]
    )
    assert decoded == (rule,)


@pytest.mark.parametrize(
    ("actions", "code"),
    [
        (_move(since=""), ErrorCode.MALFORMED_XML),
        (_move(since="<Days>1</Days><Date>2030-01-01T00:00:00Z</Date>"), ErrorCode.MALFORMED_XML),
        (_move(to=""), ErrorCode.MALFORMED_XML),
        (_move(to="STANDARD"), ErrorCode.MALFORMED_XML),
        ("<Transition><Days>1</Days></Transition>", ErrorCode.MALFORMED_XML),
        (_move(since="<Days>-1</Days>"), ErrorCode.INVALID_ARGUMENT),
        (_move(since="<Days>x</Days>"), ErrorCode.MALFORMED_XML),
        (_move(since="<Date>2030-01-01T01:00:00Z</Date>"), ErrorCode.INVALID_ARGUMENT),
        (_move(since="<Date>soon</Date>"), ErrorCode.MALFORMED_XML),
        (_move() + _move(since="<Days>2</Days>"), ErrorCode.INVALID_REQUEST),
        (_move() + "<Expiration><Date>2030-01-01T00:00:00Z</Date></Expiration>",
         ErrorCode.INVALID_REQUEST),
        (_move() + _move(since="<Date>2030-01-01T00:00:00Z</Date>", to="B"),
         ErrorCode.INVALID_REQUEST),
        (_move(name=NONCURRENT), ErrorCode.MALFORMED_XML),
        (_move(name=NONCURRENT, since="<NoncurrentDays>1</NoncurrentDays>"
               "<NewerNoncurrentVersions>101</NewerNoncurrentVersions>"),
         ErrorCode.INVALID_ARGUMENT),
    ],
)  # fmt: skip
def test_invalid_transition_documents_are_rejected(actions: str, code: ErrorCode) -> None:
    with pytest.raises(S3Error) as caught:
        parse_lifecycle(_document(actions))
    assert caught.value.code is code
