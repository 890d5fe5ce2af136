"""Describes a site and its standby's progress, for status, metrics and the admin API."""

from typing import Final

from gateway.metadata import keys
from gateway.metadata.records import BucketRecord
from gateway.metadata.sites.records import (
    KEPT_BUCKET_ID,
    Comparison,
    ComparisonRequest,
    StandbyProgress,
)
from gateway.metadata.sites.roles import SiteEntry
from gateway.metadata.store import Metadata
from ops.keeper.job_status import SiteComparison, SiteStatus
from ops.keeper.sites.kept import KEPT_BUCKET_PREFIX
from ops.keeper.tolerant_reads import iter_readable, try_decode
from placement.metastore.pages import has_keys

INVITED: Final = "invited"
FIRST_COPY: Final = "first-copy"
REJOINING: Final = "rejoining"
RESYNC: Final = "resync"
FOLLOWING: Final = "following"


async def describe_site(metadata: Metadata, site: SiteEntry | None) -> SiteStatus:
    kept_bucket = await _find_kept_bucket(metadata)
    if site is None:
        return SiteStatus(kept_bucket=kept_bucket)
    progress = site.progress
    complete_ms = None if progress.repairs else progress.complete_ms or None
    (found,) = await metadata.metastore.get_many([keys.COMPARISON_REQUEST])
    request = try_decode(ComparisonRequest, found)
    running, last, now_ms = (
        progress.checkpoint.comparison,
        progress.last_comparison,
        metadata.now_ms(),
    )
    return SiteStatus(
        role=site.state.role.value,
        peer=site.record.peer_address,
        generation=site.state.generation,
        phase=INVITED if site.record.invitation_ends_ms else _phase_of(progress),
        complete_ms=complete_ms,
        lag_seconds=complete_ms and max(now_ms - complete_ms, 0) / 1000,
        copied=progress.copied,
        waiting=progress.waiting,
        failed=progress.failed,
        failure=progress.failure,
        peer_error=progress.peer_error,
        comparison=describe_comparison(running) if running and not running.ended_ms else None,
        comparison_request=request.token.hex() if request else "",
        comparison_error=progress.comparison_error,
        last_comparison=describe_comparison(last) if last else None,
        comparison_age_seconds=max(now_ms - last.ended_ms, 0) / 1000 if last else None,
        bucket_without_history=progress.bucket_without_history,
        kept_bucket=kept_bucket,
    )


def _phase_of(progress: StandbyProgress) -> str:
    if progress.is_first_copy:
        return FIRST_COPY
    if progress.checkpoint.resync_key is not None:
        return RESYNC
    return FOLLOWING if progress.confirmed.run else REJOINING


def describe_comparison(found: Comparison) -> SiteComparison:
    return SiteComparison(
        request=found.request.hex(),
        started_ms=found.started_ms,
        ended_ms=found.ended_ms or None,
        records=found.records,
        different=found.different,
        unreadable=found.unreadable,
    )


async def _find_kept_bucket(metadata: Metadata) -> str:
    """Return the name of the bucket of kept writes, or "" if it is empty or absent."""
    metastore = metadata.metastore
    async for kv, record in iter_readable(
        metastore, BucketRecord, keys.bucket(KEPT_BUCKET_PREFIX), 100
    ):
        if record.bucket_id == KEPT_BUCKET_ID and (
            await has_keys(metastore, keys.OBJECTS + KEPT_BUCKET_ID)
            or await has_keys(metastore, keys.DELETE_MARKERS + KEPT_BUCKET_ID)
        ):
            return kv.key.removeprefix(keys.BUCKETS).decode()
    return ""
