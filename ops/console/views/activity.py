"""Prepares the History page's chart of a bucket's changes, and its list of who made them."""

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from ops.admin.bucket_history.activity import BURST_GAP_US, ActivityPage, Burst, find_bursts
from ops.admin.bucket_history.models import BucketHistoryView
from ops.console.store import StoreClient
from ops.console.views.graphs import COUNT_UNIT, Graph, draw_graph
from ops.text.language import number_text, translate

SPAN_SECONDS: Final = {"hour": 3600, "day": 86_400, "week": 604_800, "all": None}
CHART_COLUMNS: Final = 60
BURSTS_MAX: Final = 20
"""The most bursts of changes listed in each category: the largest, and the latest to settings."""
LATEST_BURSTS_SHOWN: Final = 5
"""The number of recent bursts of deletes or overwrites that are listed regardless of size."""


class BurstRow(NamedTuple):
    """One requester's burst of changes on the chart. With `may_be_cut`, it may start earlier."""

    burst: Burst
    first_column: int
    last_column: int
    may_be_cut: bool


class Activity(NamedTuple):
    """A chart and list of a bucket's changes in a period. `next` is the cursor to older ones.

    `first_us` and `last_us` are the times of the first and the last change that were counted.
    """

    graph: Graph
    column_seconds: float
    rows: list[BurstRow]
    omitted_bursts: int
    first_us: int
    last_us: int
    next: str | None


async def read_activity(
    store: StoreClient, history: BucketHistoryView, prefix: str, span: str, cursor: str
) -> Activity:
    """Read one page of a bucket's changes in a period, in bounded time however many there are."""
    since_us = max(history.now_us - (SPAN_SECONDS[span] or history.keep_seconds) * 1_000_000, 0)
    if SPAN_SECONDS[span] is None:  # After a shutdown, history reaches back beyond its keep time.
        since_us = min(since_us, history.earliest_us or since_us)
    query = {"prefix": prefix, "since_us": str(since_us), "newest_first": "true"}
    query |= {"cursor": cursor} if cursor else {}
    path = f"v1/buckets/{history.bucket}/activity"
    found = await store.admin_request("GET", path, query=tuple(query.items()))
    page = msgspec.convert(found, ActivityPage)
    return summarize_activity(page, since_us, history.now_us)


def summarize_activity(page: ActivityPage, since_us: int, now_us: int) -> Activity:
    def column_of(time_us: int) -> int:
        return min(
            max((time_us - since_us) * CHART_COLUMNS // (now_us - since_us), 0), CHART_COLUMNS - 1
        )

    deleted, overwritten, versions = [0] * CHART_COLUMNS, [0] * CHART_COLUMNS, [0] * CHART_COLUMNS
    for slot in page.slots:
        deleted[column_of(slot.first_us)] += slot.deleted
        versions[column_of(slot.first_us)] += slot.deleted_versions
        overwritten[column_of(slot.first_us)] += slot.overwritten
    first_us = min((slot.first_us for slot in page.slots), default=since_us)
    cut_us = (first_us if page.next else since_us) + BURST_GAP_US
    bursts = find_bursts(page.slots)
    rows = [
        BurstRow(each, column_of(each.first_us), column_of(each.last_us), each.first_us <= cut_us)
        for each in _select_bursts(bursts)
    ]
    return Activity(
        graph=_draw_activity_graph(deleted, overwritten, versions),
        column_seconds=(now_us - since_us) / CHART_COLUMNS / 1_000_000,
        rows=rows,
        omitted_bursts=len(bursts) - len(rows),
        first_us=first_us,
        last_us=max((slot.last_us for slot in page.slots), default=since_us),
        next=page.next,
    )


def _select_bursts(bursts: Sequence[Burst]) -> list[Burst]:
    """Choose the bursts of changes to display, newest first. `bursts` has the oldest first."""
    by_size = sorted(
        bursts, key=lambda burst: (burst.losses + burst.updated, burst.created + burst.appended)
    )
    selected = by_size[-BURSTS_MAX:]
    selected += [each for each in bursts if each.settings and each not in selected][-BURSTS_MAX:]
    latest = [each for each in bursts if each.losses][-LATEST_BURSTS_SHOWN:]
    selected += [each for each in latest if each not in selected]
    return sorted(selected, key=lambda burst: -burst.first_us)


def _draw_activity_graph(deleted: list[int], overwritten: list[int], versions: list[int]) -> Graph:
    """Draw the chart, with totals in its legend instead of the latest values."""
    named = {translate("activity.deleted"): deleted, translate("activity.overwritten"): overwritten}
    if any(versions):
        named[translate("activity.deleted_versions")] = versions
    graph = draw_graph(translate("activity.chart"), COUNT_UNIT, named)
    series = tuple(each._replace(now=number_text(sum(named[each.name]))) for each in graph.series)
    return graph._replace(series=series)
