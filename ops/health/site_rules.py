"""Health rules about a pair of sites and the offsite copy. None changes the store's state."""

from collections.abc import Iterator
from datetime import UTC, datetime

from gateway.metadata.sites.offsite import OffsiteMode
from gateway.metadata.sites.records import SiteRole
from ops.health.problems import Code, problem
from ops.health.result import Problem
from ops.keeper.job_status import OffsiteStatus, SiteStatus

LAG_SECONDS_MAX = 300
OFFSITE_LAG_SECONDS_MAX = 3600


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


def offsite_problems(copy: OffsiteStatus) -> Iterator[Problem]:
    if copy.blocked_by:
        yield problem(Code.OFFSITE_BLOCKED, address=copy.address, error=copy.blocked_by.rstrip("."))
    match copy.mode:
        case OffsiteMode.COPYING:
            yield from _copy_problems(copy)
        case OffsiteMode.RESTORING:
            yield problem(Code.OFFSITE_RESTORING, address=copy.address)
        case OffsiteMode.RESTORE_FAILED:
            yield problem(
                Code.OFFSITE_RESTORE_FAILED, keys=copy.failed, error=copy.failure.rstrip(".")
            )
        case OffsiteMode.RESTORED:
            yield problem(Code.OFFSITE_NOT_RESUMED, address=copy.address)


def _copy_problems(copy: OffsiteStatus) -> Iterator[Problem]:
    if copy.failed:
        yield problem(Code.OFFSITE_COPY_FAILS, keys=copy.failed, error=copy.failure.rstrip("."))
    if (last := copy.last_comparison) and last.different:
        yield problem(Code.OFFSITE_DIFFERED, records=last.different)
    if copy.complete_ms is None:
        yield problem(Code.OFFSITE_UNKNOWN)
    elif (lag := round(copy.lag_seconds or 0)) > OFFSITE_LAG_SECONDS_MAX:
        yield problem(Code.OFFSITE_BEHIND, time=utc_text(copy.complete_ms), lag_seconds=lag)
    else:
        yield problem(Code.OFFSITE_COMPLETE, time=utc_text(copy.complete_ms))
