"""The health rule for background jobs that make no progress. It is the same for every job."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from ops.health.problems import KINDS, Code, Effect, problem
from ops.health.result import Problem
from ops.keeper.job_status import JobStatus, Stall

_OWN_PROBLEMS: Final = {
    "bucket-history": (Code.HISTORY_NOT_NUMBERED, Code.HISTORY_NOT_EXPIRING),
    "ldap": (Code.LDAP_UNAVAILABLE,),
}
"""The problems that already say, more precisely, that a job does not get its work done."""


def job_problems(stalled: Mapping[str, JobStatus], others: Sequence[Problem]) -> Iterator[Problem]:
    """Yield a problem for each stalled job, unless one of the `others` explains the stall.

    While writes fail, most jobs fail for the same reason. Garbage collection must continue even then,
    because it frees space.
    """
    codes = {one.code for one in others}
    do_writes_fail = any(Effect.WRITES_FAIL in KINDS[code].effect for code in codes)
    for name, job in stalled.items():
        if (do_writes_fail and name != "garbage") or codes & set(_OWN_PROBLEMS.get(name, ())):
            continue
        yield problem(
            Code.JOB_STALLED,
            job=name,
            for_seconds=job.stalled_seconds,
            stall=job.stall,
            error=job.last_error if job.stall == Stall.FAILING else "",
            keeper=job.keeper,
        )
