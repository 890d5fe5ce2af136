"""The health rules for bucket replication.

None of these problems changes the store's state. Maintenance here must not wait for another site,
and one account's rule must not degrade the whole store.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

from ops.health.problems import Code, problem
from ops.health.result import Problem
from ops.keeper.job_status import ReplicationCounts

STUCK_SECONDS: Final = 60
"""The lag from which failing transfers are reported."""
BEHIND_SECONDS: Final = 3600
_PROBLEMS_PER_CODE_MAX: Final = 10
"""One offline remote can affect thousands of buckets. Those with the longest lag are named."""


def replication_problems(replicated: Iterable[ReplicationCounts]) -> Iterator[Problem]:
    reported: Counter[Code] = Counter()
    for one in sorted(replicated, key=lambda one: (-one.lag_seconds, one.bucket, one.destination)):
        for code, count in _codes_and_counts(one):
            reported[code] += 1
            if reported[code] <= _PROBLEMS_PER_CODE_MAX:
                yield problem(
                    code,
                    bucket=one.bucket,
                    destination=one.destination,
                    count=count,
                    lag_seconds=one.lag_seconds,
                    error=(one.error or one.check_error).rstrip("."),
                )


def _codes_and_counts(one: ReplicationCounts) -> Iterator[tuple[Code, int]]:
    if one.error and one.is_scanning and not one.waiting:
        yield Code.REPLICATION_NOT_BEGUN, 0
    elif one.error and one.lag_seconds >= STUCK_SECONDS:
        yield Code.REPLICATION_STUCK, one.waiting
    elif one.check_error:
        yield Code.REPLICATION_UNREACHABLE, one.waiting
    elif one.lag_seconds >= BEHIND_SECONDS:
        yield Code.REPLICATION_BEHIND, one.waiting
    elif one.is_scanning:
        yield Code.REPLICATION_COPYING, one.waiting
    if one.refused:
        yield Code.REPLICATION_REFUSED, one.refused
    if one.skipped:
        yield Code.REPLICATION_SKIPS_ENCRYPTED, one.skipped
    if one.lacks_objects and not one.is_scanning:
        yield Code.REPLICATION_INCOMPLETE, 0
    if one.lacks_versioning:
        yield Code.REPLICATION_UNVERSIONED, 0
    if one.dropped_changes:
        yield Code.REPLICATION_DROPS_CHANGES, one.dropped_changes
    if one.stores_plaintext:
        yield Code.REPLICATION_UNENCRYPTED, 0
