"""The rules that decide what an import does with each version and each bucket setting."""

from hashlib import sha256
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gateway.domain.imports import VersionOrigin
from ops.importing.destination import BucketFeatures, require_valid_attributes
from ops.importing.plan import Action, Step, plan_key
from ops.importing.report import Phase, Progress
from ops.importing.setting_rules import (
    LIFECYCLE,
    QUOTA,
    VERSIONING,
    SettingDecision,
    decide_setting_sync,
    digest_of,
    translate_setting,
)
from ops.importing.source.identity import source_id_of
from ops.importing.stores import ImportFailure
from ops.importing.versions import SourceVersion, StoredVersion, source_state_digest
from tests.support.minio_admin import endpoint_of

PLAIN, TAGGED = source_state_digest({}, ()), source_state_digest({}, (("a", "b"),))


def source(number: int, modified_ms: int = 5) -> SourceVersion:
    """Return a version with an id derived from `number`. Number 0 is the null version."""
    uuid = UUID(int=number)
    names = (str(uuid), uuid.bytes) if number else ("null", b"")
    return SourceVersion("k", *names, modified_ms, "etag", 1, headers={}, tags=())


def stored(
    version: SourceVersion, order: int = 0, origin: VersionOrigin = VersionOrigin.IMPORT
) -> StoredVersion:
    order = order or version.modified_ms * 10**6
    names = (version.version_id, version.version_id, version.token)
    return StoredVersion(
        "k", *names, order, version.modified_ms, origin, "etag", 1, False, PLAIN, PLAIN
    )


def actions(steps: list[Step]) -> list[Action]:
    return [step.action for step in steps]


@settings(max_examples=60, deadline=None, derandomize=True)
@given(st.lists(st.integers(1, 3), max_size=8), st.data())
def test_interrupted_runs_end_with_the_order_of_the_source(
    times: list[int], data: st.DataObject
) -> None:
    """Times repeat and go backwards, and each run sees and completes only some of the versions."""
    history = [source(number, time) for number, time in enumerate(times)]
    state: dict[bytes, StoredVersion] = {}
    for is_last in (False, False, True):
        present = [each for each in history if is_last or data.draw(st.booleans())]
        for step in plan_key(present[::-1], sorted(state.values(), key=lambda each: -each.order)):
            if step.action is Action.COPY and step.source and (is_last or data.draw(st.booleans())):
                assert step.order not in {each.order for each in state.values()}
                state[step.source.token] = stored(step.source, step.order)
            elif step.action is Action.DELETE and step.stored:
                del state[step.stored.token]
    assert sorted(state, key=lambda token: state[token].order) == [each.token for each in history]


def test_only_unchanged_imports_are_deleted() -> None:
    versions = [
        stored(source(3, 3), origin=VersionOrigin.CLIENT),
        stored(source(2, 2))._replace(state=TAGGED),
        stored(source(1, 1)),
    ]
    assert actions(plan_key([], versions)) == [Action.DELETE, Action.IGNORE, Action.IGNORE]


def test_version_of_a_client_stays_current() -> None:
    own = stored(source(9, 5), origin=VersionOrigin.CLIENT)
    steps = plan_key([source(2, 6), source(1, 4)], [own])
    assert actions(steps) == [Action.COPY, Action.REJECT, Action.IGNORE]


def test_overwritten_null_version_replaces_only_an_import() -> None:
    old = stored(source(0, 5))
    assert plan_key([source(0, 6)], [old]) == [Step(Action.COPY, source(0, 6), old, 6 * 10**6)]
    for kept in (old._replace(origin=VersionOrigin.CLIENT), old._replace(state=TAGGED)):
        assert actions(plan_key([source(0, 6)], [kept])) == [Action.REJECT]


def test_lifecycle_marker_does_not_hide_a_newer_version_of_the_source() -> None:
    marker = stored(source(9, 9), origin=VersionOrigin.LIFECYCLE)._replace(is_marker=True)
    versions = [marker, stored(source(1, 1))]
    assert actions(plan_key([source(1, 1)], versions)) == [Action.KEEP, Action.IGNORE]
    steps = plan_key([source(2, 2), source(1, 1)], versions)
    assert actions(steps) == [Action.KEEP, Action.COPY, Action.DELETE]
    own = stored(source(5, 5), origin=VersionOrigin.CLIENT)
    assert actions(plan_key([], [marker, own])) == [Action.IGNORE, Action.IGNORE]


@pytest.mark.parametrize(
    ("source_tags", "state", "action"),
    [
        ((), PLAIN, Action.KEEP),
        ((("a", "b"),), PLAIN, Action.UPDATE),
        ((), TAGGED, Action.KEEP),
        ((("a", "c"),), TAGGED, Action.REJECT),
        (None, PLAIN, Action.COMPARE),
    ],
)
def test_tags_follow_the_source_unless_a_client_changed_them(source_tags, state, action) -> None:
    version = source(1)._replace(tags=source_tags)
    assert actions(plan_key([version], [stored(version)._replace(state=state)])) == [action]


@pytest.mark.parametrize(
    ("headers", "reason"),
    [
        ({"x-amz-server-side-encryption-customer-algorithm": "AES256"}, "SSE-C"),
        ({"x-amz-meta-a": "b" * 3000}, "2 KiB"),
        ({"x-amz-missing-meta": "1"}, "all of its metadata"),
        ({"x-amz-object-lock-legal-hold": "ON"}, "no Object Lock"),
    ],
)
def test_headers_show_what_cannot_be_copied(headers: dict[str, str], reason: str) -> None:
    with pytest.raises(ImportFailure, match=reason):
        require_valid_attributes(headers, (), BucketFeatures(is_versioned=True, has_lock=False))


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("https://s3.amazonaws.com", "https://s3.eu-west-1.amazonaws.com"),
        ("https://s3-us-west-2.amazonaws.com", "https://s3.eu-west-1.amazonaws.com"),
        (
            "https://s3.dualstack.us-east-2.amazonaws.com",
            "https://s3.dualstack.eu-west-1.amazonaws.com",
        ),
        ("https://s3.amazonaws.com.example.com", "https://s3.amazonaws.com.example.com"),
    ],
)
def test_only_aws_has_another_host_for_another_region(url: str, expected: str) -> None:
    endpoint = endpoint_of(url, "key", "secret").in_region("eu-west-1")
    assert (endpoint.url, endpoint.credentials.region) == (expected, "eu-west-1")


def test_mark_of_a_bucket_is_the_one_that_earlier_releases_stored() -> None:
    bucket: Any = SimpleNamespace(name="photos")
    expected = sha256(b"photos 1704067200.12").digest()[:8]
    assert source_id_of(bucket, "2024-01-01T00:00:00.120Z") == expected


def test_null_delete_marker_counts_as_a_deletion() -> None:
    (step,) = plan_key([source(0, 6)._replace(is_marker=True)], [stored(source(0, 5))])
    assert step.is_destructive


@pytest.mark.parametrize(
    ("digests", "decision"),
    [
        (("a", "a", "", None), SettingDecision.EQUAL),
        (("a", "", "", None), SettingDecision.APPLY),
        (("", "a", "a", None), SettingDecision.APPLY),
        (("c", "b", "a", "b"), SettingDecision.APPLY),
        (("a", "", "a", None), SettingDecision.CHANGED_IN_OSTRAKA),
        (("a", "b", "", None), SettingDecision.CONFLICT),
    ],
)
def test_only_settings_that_an_import_wrote_are_replaced(
    digests, decision: SettingDecision
) -> None:
    assert decide_setting_sync(*digests) is decision


def test_settings_of_minio_are_translated() -> None:
    rule = "<Status>Enabled</Status><Expiration><Days>{}</Days></Expiration>"
    template = "<LifecycleConfiguration><Rule>{}</Rule>{}</LifecycleConfiguration>"
    exported = template.format(rule.format(3), "<ExpiryUpdatedAt>2020</ExpiryUpdatedAt>")
    returned = template.format("<ID>imported-1</ID><Filter><Prefix/></Filter>" + rule, "")
    digest = digest_of(LIFECYCLE, translate_setting(LIFECYCLE, exported.encode(), str)[0])
    assert digest == digest_of(LIFECYCLE, returned.format(3).encode())
    assert digest != digest_of(LIFECYCLE, returned.format(4).encode())
    with pytest.raises(ImportFailure, match="rejects it"):
        translate_setting(LIFECYCLE, template.format(rule.format(-1), "").encode(), str)
    assert translate_setting(QUOTA, b'{"quota":7,"size":0}', str) == (b"7", "")
    assert translate_setting(QUOTA, b'{"quota":0,"size":0}', str) == (b"", "")
    versioning = b"<V><Status>Enabled</Status><ExcludeFolders>true</ExcludeFolders></V>"
    document, remark = translate_setting(VERSIONING, versioning, str)
    assert (document, "Excluded" in remark) == (b"<V><Status>Enabled</Status></V>", True)


def test_time_remaining_follows_the_rate_so_far() -> None:
    progress = Progress(Phase.COPY, copied=10, transferred_bytes=1 << 30)
    assert progress.seconds_remaining(60) is None
    progress.total, progress.total_bytes = 40, 4 << 30
    assert progress.seconds_remaining(60) == 180


@pytest.mark.parametrize(
    ("etags", "is_replicated", "expected"),
    [
        ("ba", True, [Action.KEEP, Action.KEEP]),
        ("b", True, [Action.IGNORE, Action.KEEP]),
        ("aba", True, [Action.REJECT, Action.KEEP, Action.KEEP]),
        ("bca", True, [Action.REJECT, Action.KEEP, Action.KEEP]),
        ("b", False, [Action.REJECT, Action.IGNORE, Action.IGNORE]),
    ],
)
def test_replicas_with_other_ids_hide_no_write_in_the_source(etags, is_replicated, expected):
    ours = [
        stored(source(n, n), origin=VersionOrigin.CLIENT)._replace(
            etag=etag, is_replicated=is_replicated
        )
        for n, etag in ((2, "b"), (1, "a"))
    ]
    theirs = [source(9 - n, 9 - n)._replace(etag=etag) for n, etag in enumerate(etags)]
    assert actions(plan_key(theirs, ours)) == expected
