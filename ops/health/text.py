"""Formats a health result as sentences, using the texts in ops/text/languages."""

from collections.abc import Iterator
from typing import Final

from ops.health.problems import Code
from ops.health.result import AffectedDrive, DriveClassHealth, Health, Problem, Severity, State
from ops.keeper.job_status import Stall
from ops.text.language import has_translation, translate
from ops.text.units import duration_text, join_truncated_names, size_text

_DRIVES_NAMED_MAX: Final = 3


def problem_message(problem: Problem) -> str:
    """Return a problem's message in the current language, or in English for an unknown code."""
    values: dict[str, object] = {
        "count": len(problem.drives),
        "drives": join_truncated_names(
            [_drive_text(drive) for drive in problem.drives], _DRIVES_NAMED_MAX
        ),
    }
    for name, value in problem.values.items():
        is_duration = name.endswith("_seconds") and isinstance(value, int)
        values[name] = duration_text(int(value)) if is_duration else value
    if losses := problem.values.get("losses_to_block_start"):
        return translate("health.start_at_risk", count=losses)
    try:
        message = translate(f"problems.{problem.code}", **values)
    except KeyError:
        if not problem.message:
            raise
        return problem.message
    if problem.code == Code.REPAIRING and problem.values.get("eta_seconds"):
        return f"{message} {translate('health.scan_progress', **values)}"
    if problem.code == Code.ETCD_MEMBER_DOWN and not problem.values.get("margin"):
        return f"{message} {translate('health.no_quorum_margin')}"
    if problem.code == Code.JOB_STALLED:
        return " ".join([message, *_stall_sentences(values)])
    if problem.values.get("may_fail_over"):
        return f"{message} {translate('health.may_fail_over')}"
    if problem.values.get("rebuild_page"):
        return f"{translate('health.rebuild_instead', **values)} {message}"
    return message


def _stall_sentences(values: dict[str, object]) -> Iterator[str]:
    if values.get("keeper") and values.get("stall") != Stall.NO_LEADER:
        yield translate("health.job_keeper", **values)
    if has_translation(key := f"health.job_{values.get('stall')}"):
        yield translate(key, **values)


def is_fully_healthy(health: Health) -> bool:
    """Return whether the store needs no attention and survives the loss of a drive."""
    return (
        health.state is State.OK
        and bool(health.tolerance.drives)
        and all(problem.severity is Severity.INFO for problem in health.problems)
    )


def health_headline(health: Health) -> str:
    """Return one sentence that says whether requests work."""
    if health.has(Code.OLD_GATEWAY):
        return translate("health.state_only", state=translate(f"states.{health.state}"))
    if is_fully_healthy(health):
        return translate("health.healthy", count=health.drives_in_use, scheme=health.scheme)
    if not health.reads_work:
        return translate("health.reads_fail" if health.writes_work else "health.all_fail")
    if not health.writes_work:
        return translate("health.writes_fail")
    restoring = Code.OFFSITE_RESTORING, Code.OFFSITE_RESTORE_FAILED
    if any(map(health.has, (Code.SITE_IS_STANDBY, Code.SITE_HANDING_OVER, *restoring))):
        return translate("health.standby")
    if health.has(Code.DRIVE_CLASS_FULL) or health.has(Code.DRIVE_CLASS_UNWRITABLE):
        return translate("health.class_writes_fail")
    if health.has(Code.NOT_SCANNED_YET) or health.has(Code.NO_KEEPER):
        return translate("health.unverified")
    is_limited = health.has(Code.HISTORY_AT_LIMIT)
    return translate("health.some_writes_fail" if is_limited else "health.available")


def tolerance_text(health: Health) -> str:
    """Describe how many more failures the store survives, or return "" if a problem covers that."""
    drives, machines, zones = (
        health.tolerance.drives,
        health.tolerance.machines,
        health.tolerance.zones,
    )
    # Before the first check, the figures assume that even a replaced drive has all its shards.
    if drives is None or drives <= 0 or health.has(Code.NOT_SCANNED_YET):
        return ""
    sentences = [translate("health.drives_may_fail", count=drives)]
    if machines is not None:
        key = "health.machines_may_fail" if machines else "health.no_machine_may_fail"
        sentences.append(translate(key, count=machines))
    if zones is not None:
        key = "health.zones_may_fail" if zones else "health.no_zone_may_fail"
        sentences.append(translate(key, count=zones))
    return " ".join(sentences)


def drive_class_text(state: DriveClassHealth) -> str:
    """Describe a drive class's drives, free space and tolerance."""
    text = translate(
        "health.drive_class",
        writable=state.writable_drives,
        total=state.drives,
        free=size_text(state.free_bytes),
        capacity=size_text(state.capacity_bytes),
    )
    if (drives := state.tolerance.drives or 0) > 0:
        return f"{text} {translate('health.drives_may_fail', count=drives)}"
    return f"{text} {translate('health.class_unreadable' if drives else 'health.class_at_risk')}"


def _drive_text(drive: AffectedDrive) -> str:
    if drive.offline_seconds is None:
        return drive.path
    time = duration_text(drive.offline_seconds)
    return translate("health.last_seen", name=drive.path, time=time, shards=drive.shards)


def amount_text(count: float, unit: str) -> str:
    """Format a count in the unit that a background job reports."""
    if unit == "bytes":
        return size_text(count)
    key = f"units.{unit}"
    return translate(key, count=round(count)) if has_translation(key) else f"{count:,.0f} {unit}"
