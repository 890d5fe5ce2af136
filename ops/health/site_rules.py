"""Health rules about a pair of sites. None of them changes the store's state."""

from collections.abc import Iterator
from datetime import UTC, datetime

from gateway.metadata.sites.records import SiteRole
from ops.health.problems import Code, problem
from ops.health.result import Problem
from ops.keeper.job_status import SiteStatus

LAG_SECONDS_MAX = 300


def utc_text(time_ms: int) -> str:
    return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"


def site_problems(site: SiteStatus) -> Iterator[Problem]:
    if site.kept_bucket:
        yield problem(Code.SITE_WRITES_KEPT, bucket=site.kept_bucket)
    if not site.role:
        return
    if not site.peer:
        yield problem(Code.STANDBY_NOT_JOINED)
        return
    if site.role == SiteRole.STANDBY:
        yield problem(Code.SITE_IS_STANDBY, peer=site.peer)
    elif site.role == SiteRole.HANDING_OVER:
        yield problem(Code.SITE_HANDING_OVER, peer=site.peer)
    if site.peer_error:
        yield problem(Code.SITES_DISCONNECTED, peer=site.peer, error=site.peer_error)
    if site.failed:
        yield problem(Code.STANDBY_COPY_FAILS, keys=site.failed, error=site.failure.rstrip("."))
    if site.comparison_error:
        yield problem(Code.STANDBY_UNCHECKED, error=site.comparison_error)
    if (last := site.last_comparison) and (records := last.different + last.unreadable):
        yield problem(Code.STANDBY_DIFFERED, records=records)
    if site.bucket_without_history:
        yield problem(Code.STANDBY_NO_HISTORY, bucket=site.bucket_without_history)
    if site.complete_ms is None:
        yield problem(Code.STANDBY_UNKNOWN)
    elif (lag := round(site.lag_seconds or 0)) > LAG_SECONDS_MAX:
        yield problem(Code.STANDBY_BEHIND, time=utc_text(site.complete_ms), lag_seconds=lag)
    else:
        yield problem(Code.STANDBY_COMPLETE, time=utc_text(site.complete_ms))
