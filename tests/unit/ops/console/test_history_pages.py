"""The history pages that the console renders from the admin API's responses."""

from dataclasses import replace

import msgspec
import pytest

from gateway.metadata.history_format.setting_changes import RECORD_FIELDS_BY_SETTING
from gateway.s3.history_names import time_label
from ops.admin.bucket_history.activity import ActivityPage, Burst
from ops.admin.bucket_history.models import (
    BucketHistoryView,
    PlannedChange,
    RewindPreview,
    RewindSettings,
    RewindTotals,
    RewindView,
    SkippedKey,
)
from ops.console.pages.history import PREVIEW_ROWS_MAX
from ops.console.views.activity import BURSTS_MAX, LATEST_BURSTS_SHOWN, summarize_activity
from ops.text.language import has_translation
from tests.unit.ops.console.test_drive_pages import render_page

NOW_US, HOUR_US = 1_800_000_000_000_000, 3_600_000_000
DONE = RewindView(
    id=1, bucket="b", time_us=NOW_US, snapshot="", prefix="", key="", into="", state="done",
    progress=None, totals=RewindTotals(), undo_snapshot="undo", started_us=0, ended_us=0, error="",
)  # fmt: skip


def page(address, responses):
    by_path = {f"v1/buckets/b/{path}": each for path, each in responses.items()}
    return render_page(address, msgspec.to_builtins(by_path))


def history_page(slots, cursor=None, rewinds=(), snapshots=()):
    history = BucketHistoryView("b", 86_400, 1, NOW_US, 0, 0, 0, is_being_deleted=False)
    responses = {"history": history, "activity": ActivityPage(slots, cursor)}
    return page("/history?bucket=b", {**responses, "snapshots": snapshots, "rewinds": rewinds})


@pytest.mark.parametrize("cursor", [None, "more"])
def test_activity_names_requesters_and_warns_when_it_is_partial(cursor):
    slots = [Burst(name, NOW_US, NOW_US, deleted=2) for name in ("", "ostraka/anonymous", "admin")]
    text = history_page(slots, cursor)
    for expected in ("Deleted 6", "Unknown", "Anonymous requests", "admin 2 deleted"):
        assert expected in text
    assert f"at={time_label(NOW_US - 1)}" in text
    assert ("only a part" in text) == ("token=more" in text) == bool(cursor)
    assert ("or earlier" in text) == ("may_be_cut=on" in text) == bool(cursor)


def test_preview_warns_if_the_burst_may_have_begun_earlier():
    responses = {"rewind-preview": RewindPreview(NOW_US, (), RewindTotals(), None)}
    text = page(
        "/history/preview?bucket=b&at=s&requester=ostraka/anonymous&may_be_cut=on", responses
    )
    assert "may have begun earlier" in text
    assert text.count("may_be_cut=on") == 4, "each option keeps the warning"


def test_largest_and_latest_bursts_and_changed_settings_are_listed():
    slots = [Burst("quiet", 1, 1, settings=("policy",))]
    slots += [Burst(str(n), HOUR_US, HOUR_US, deleted=100 - n) for n in range(BURSTS_MAX + 3)]
    latest = {f"latest-{n}": False for n in range(LATEST_BURSTS_SHOWN)}
    slots += [Burst(name, HOUR_US, HOUR_US, deleted=1) for name in latest]
    activity = summarize_activity(ActivityPage(slots, None), 0, HOUR_US)
    listed = {row.burst.requester: row.may_be_cut for row in activity.rows}
    assert listed == {"quiet": True, **{str(n): False for n in range(BURSTS_MAX)}, **latest}
    assert activity.omitted_bursts == 3


def test_incomplete_rewind_names_what_it_did_not_restore():
    rewind = replace(
        DONE,
        totals=RewindTotals(conflicts=30),
        with_settings=True,
        settings=RewindSettings(("policy",), ("versioning",), ("cors",)),
        skipped=(SkippedKey("a", "conflict"), SkippedKey("", "damaged")),
    )
    text = page("/history/rewind?bucket=b&id=1&undeleted=partly", {"rewinds/1": rewind})
    assert "has finished" not in text
    for expected in (
        *("is incomplete", "other versions30", "a Version conflict", "Unknown key"),
        *("restored: Bucket policy", "off again: Versioning", "unwanted changes: CORS"),
        *("Only the first keys", "may have expired"),
    ):
        assert expected in text


def test_result_and_preview_name_damaged_logs_and_unmatched_requesters():
    totals, names = RewindTotals(appended=1), ("typo",)
    skipped, changes = (
        (SkippedKey("log", "appended"),),
        (PlannedChange("log", "appended", 1, 0, ""),),
    )
    responses = {
        "rewinds/1": replace(DONE, totals=totals, skipped=skipped, unmatched_requesters=names),
        "rewind-preview": RewindPreview(NOW_US, changes, totals, None, unmatched_requesters=names),
    }
    for address in ("/history/rewind?bucket=b&id=1", "/history/preview?bucket=b&at=s"):
        text = page(address, responses)
        for expected in ("log Appended to", "Download each", "for: typo", "not restore everything"):
            assert expected in text


def test_activity_counts_appends():
    assert "app 500 appends" in history_page([Burst("app", NOW_US, NOW_US, appended=500)])


def test_long_preview_lists_failures_first():
    changes = [PlannedChange("a", "restore", 1, 0, "")] * PREVIEW_ROWS_MAX
    changes.append(PlannedChange("z", "over_quota", 1, 0, ""))
    preview = RewindPreview(NOW_US, tuple(changes), RewindTotals(over_quota=1), None)
    text = page("/history/preview?bucket=b&at=s", {"rewind-preview": preview})
    assert "z Over quota" in text
    assert "cannot restore everything" in text


def test_rewind_of_settings_alone_can_be_started():
    preview = RewindPreview(NOW_US, (), RewindTotals(), None, settings=RewindSettings(("acl",)))
    address = "/history/preview?bucket=b&at=s&with_settings=on"
    assert "Start the rewind" in page(address, {"rewind-preview": preview})


def test_every_recorded_setting_has_a_title():
    assert [
        name
        for name in RECORD_FIELDS_BY_SETTING
        if not has_translation(f"recorded_settings.{name}")
    ] == []


def test_burst_that_began_with_uploads_offers_the_moment_before_its_first_loss():
    text = history_page([Burst("app", NOW_US - 9, NOW_US, 5, deleted=1, first_loss_us=NOW_US)])
    assert f"at={time_label(NOW_US - 10)}" in text
    (chart_link,) = (link for link in text.split("<a ") if "data-height" in link)
    assert f"at={time_label(NOW_US - 1)}" in chart_link


def test_chart_does_not_count_a_delete_again_for_its_version():
    text = history_page([Burst("app", NOW_US, NOW_US, deleted=1, deleted_versions=1)])
    assert "Deleted 1" in text
    assert "Versions deleted 1" in text


@pytest.mark.parametrize(
    ("query", "restored", "warning"),
    [
        ("fully&other_deletes=1200", 1, "did not undo 1,200 other deletes"),
        ("partly", 1, "may have expired"),
        ("fully", 0, "restored no objects"),
    ],
)
def test_undelete_that_may_lack_objects_does_not_report_success(query, restored, warning):
    responses = {"rewinds/1": replace(DONE, totals=RewindTotals(restored=restored))}
    text = page(f"/history/rewind?bucket=b&id=1&undeleted={query}", responses)
    assert warning in text
    assert "The rewind has finished." not in text
    assert "span=all" in text


def test_history_page_links_to_the_results_of_rewinds():
    text = history_page([], rewinds=[replace(DONE, totals=RewindTotals(over_quota=1))])
    assert "/history/rewind?bucket=b&amp;id=1" in text
    assert "is incomplete" in text


def test_the_snapshot_table_has_a_heading():
    snapshot = {"bucket": "b", "name": "nightly", "created_us": NOW_US, "s3_bucket": ""}
    assert "Snapshots NameCreated" in history_page([], snapshots=[snapshot])
