"""The rules that decide whether a fault excuses a failed request, and which log lines are bugs."""

import re
from collections.abc import Iterable, Sequence
from typing import NamedTuple

RECENT_SECONDS = 15.0
"""How long requests may still fail after a machine is back."""
CONNECTION_REFUSED = "connection refused"
CONNECTION_BROKEN = "connection broken"
TIMEOUT = "timeout"
RCLONE_FAILED = "rclone failed"
ADMIN_FAILED = "admin command failed"
READ_ONLY = "403 SiteIsReadOnly"
SWITCH = "switch"
"""Takes the place of a machine's name in the period in which the sites swap their roles."""
_UNAVAILABLE = ("503 ", "500 ServiceUnavailable")
"""A slow copy sends its error in the body of a 200 response, which botocore reports as a 500."""
_CAUSES_OF_OUTAGES = (CONNECTION_BROKEN, TIMEOUT, RCLONE_FAILED, ADMIN_FAILED, *_UNAVAILABLE)
_CRASH = re.compile(r"Traceback \(most recent call last\)|Fatal Python error|^panic: ")


class FailedRequest(NamedTuple):
    """`cause` is one of this module's constants, or an HTTP status with its S3 error code."""

    began: float
    ended: float
    machine: str
    cause: str
    detail: str = ""


class FaultPeriod(NamedTuple):
    """The time from the start of a fault until its machine runs again."""

    began: float
    ended: float
    machine: str


def is_excused(request: FailedRequest, faults: Iterable[FaultPeriod]) -> bool:
    """Return whether a request failed during or just after a fault, in a way that fits an outage.

    No fault excuses an internal error, a 4xx status, or a closed port on another machine. Only a
    switch excuses a read-only site.
    """
    machines = {
        fault.machine
        for fault in faults
        if fault.began <= request.ended and request.began <= fault.ended + RECENT_SECONDS
    }
    if request.cause == READ_ONLY:
        return SWITCH in machines
    if request.cause == CONNECTION_REFUSED:
        return request.machine in machines
    return bool(machines) and request.cause.startswith(_CAUSES_OF_OUTAGES)


def find_crashes(log_lines: Sequence[str]) -> list[int]:
    """Return the numbers, from 1, of the lines that begin a traceback or a panic."""
    return [number for number, line in enumerate(log_lines, 1) if _CRASH.search(line)]
