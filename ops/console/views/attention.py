"""Summarizes the store's health, problems and background jobs in the user's language."""

import shlex
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from ops.admin.shared_disks import space_of
from ops.admin.status import StatusResponse
from ops.health.problems import Code
from ops.health.result import Health, Problem, Severity, State
from ops.health.text import amount_text, headline_of, message_of, tolerance_text
from ops.text.language import say
from ops.text.units import duration_text, size_text

LOW_SPACE: Final = 0.15
WORK: Final = (
    *("repair", "re-encoding", "moves", "garbage", "sweep", "lifecycle", "replication"),
    *("notifications", "inventories", "scrub"),
)
"""The background jobs that the overview shows, in display order."""
_DRIVE_CHANGES: Final[dict[str, str]] = {
    Code.DRIVE_OFFLINE: "adopt",
    Code.DRIVE_EMPTY: "adopt",
    Code.DRIVE_UNMOUNTED: "adopt",
    Code.DRIVES_REPLACEABLE: "out",
    Code.DRIVES_REMOVABLE: "remove",
}
"""For these problems the console offers a button instead of a command."""


class Finding(NamedTuple):
    """A localized health problem. `change` names a drive change on `drives` that would fix it."""

    sentence: str
    runbook: str = ""
    command: str = ""
    change: str = ""
    drives: tuple[str, ...] = ()


class Summary(NamedTuple):
    """The store's health, for the top of a page. `notes` are problems that need no action."""

    state: str
    headline: str
    tolerance: str
    findings: list[Finding]
    notes: list[Finding]


class Job(NamedTuple):
    """The progress of a background job, as display texts that are "" if unknown.

    `part` is the completed fraction, or None if it is unknown.
    """

    title: str
    pace: str
    left: str
    until: str
    part: float | None = None


def summary_of(status: Mapping[str, Any]) -> Summary:
    """Build a localized health summary from the admin API's status document."""
    health = StatusResponse.from_json(status).known_health()
    findings = [_finding(one) for one in health.problems if one.severity is not Severity.INFO]
    free, capacity = space_of(StatusResponse.from_json(status))
    if capacity and free / capacity < LOW_SPACE:
        sentence = say("warnings.low_space", size=size_text(free))
        findings.append(Finding(sentence, "OstrakaCapacityLow"))
    notes = [_finding(one) for one in health.problems if one.severity is Severity.INFO]
    return Summary(_state_of(health), headline_of(health), tolerance_text(health), findings, notes)


def _finding(problem: Problem) -> Finding:
    command = shlex.join(problem.command)
    if command and problem.machine:
        command += f"  # {say('health.on_machine', machine=problem.machine)}"
    drives = tuple(drive.id for drive in problem.drives)
    change = _DRIVE_CHANGES.get(problem.code, "")
    return Finding(message_of(problem), problem.runbook, command, change, drives)


def _state_of(health: Health) -> str:
    """Return the state, or "busy" if the store is degraded only by routine background work."""
    is_routine = all(problem.severity is Severity.INFO for problem in health.problems)
    return "busy" if health.state is State.DEGRADED and is_routine else health.state.value


def jobs_of(status: Mapping[str, Any]) -> list[Job]:
    """Return the background jobs that are running or have work waiting."""
    jobs = []
    for name in WORK:
        duty = status["duties"].get(name, {})
        pace, left = duty.get("per_second") or 0.0, duty.get("left") or 0
        if pace < 2 and not left:
            continue
        unit = duty.get("unit", "")
        until = duration_text(duty["eta_seconds"]) if duty.get("eta_seconds") else ""
        told = say("home.rate", amount=_amount(pace, unit)) if pace >= 2 else ""
        still = say("home.left", amount=_amount(left, unit)) if left else ""
        jobs.append(Job(say(f"background_jobs.{name}"), told, still, until, duty.get("part")))
    return jobs


def _amount(count: float, unit: str) -> str:
    return size_text(count) if unit == "bytes" else amount_text(count, unit)


def full_text(seconds: float | None) -> str:
    """Format the forecast of when the drives will be full, or return "" if there is none."""
    return "" if seconds is None else say("home.full_in", time=duration_text(seconds))
