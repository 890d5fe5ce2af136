"""The counters that a node reports in response to a STATS request."""

from collections.abc import Iterable, Sequence
from functools import cache
from importlib.metadata import version

from storage_node.drive.committer import Committer
from storage_node.drive.drive import Drive
from storage_node.drive.staging import ShardStager
from storage_node.interface import NodeStats


def collect_stats(
    committer: Committer, drives: Iterable[Drive], stager: ShardStager, now_ms: int
) -> NodeStats:
    return NodeStats(
        groups=committer.groups,
        group_parts=committer.records,
        flush_seconds=committer.flush_seconds,
        staged=stager.count,
        oldest_staged_seconds=stager.oldest_seconds,
        now_ms=now_ms,
        version=_read_version(),
        drives={
            drive.id.hex(): {
                name: getattr(drive.counters, name) for name in drive.counters.__slots__
            }
            for drive in drives
        },
    )


@cache
def _read_version() -> str:
    return version("ostraka")


def combine_stats(parts: Sequence[NodeStats], now_ms: int) -> NodeStats:
    """Return the counters of a node, given those of its drive processes."""
    return NodeStats(
        groups=sum(part["groups"] for part in parts),
        group_parts=sum(part["group_parts"] for part in parts),
        flush_seconds=sum(part["flush_seconds"] for part in parts),
        staged=sum(part["staged"] for part in parts),
        oldest_staged_seconds=max(part["oldest_staged_seconds"] for part in parts),
        now_ms=now_ms,
        version=parts[0]["version"],
        drives={name: counts for part in parts for name, counts in part["drives"].items()},
    )
