"""Describes the progress of a rebuild or rebalancing, for the command line and the console."""

from ops.keeper.job_status import RepairStatus
from ops.text.language import translate
from ops.text.units import duration_text, size_text


def recovery_progress_text(repair: RepairStatus) -> str:
    """Return the bytes left, the rate and the time remaining, or "" if there is nothing to do."""
    if not repair.partitions_left:
        # Keepers of earlier releases report no partitions even while they rebuild.
        is_verifying = repair.due and repair.keepers and not repair.unrepairable
        return translate("recovery.verifying") if is_verifying else ""
    parts = [translate("recovery.estimating")]
    if repair.bytes_left is not None:
        parts = [translate("home.left", amount=size_text(repair.bytes_left))]
    if repair.bytes_per_second >= 1:
        parts.append(translate("home.rate", amount=size_text(repair.bytes_per_second)))
    if repair.bytes_eta_seconds:
        parts.append(translate("home.done_in", time=duration_text(repair.bytes_eta_seconds)))
    return ", ".join(parts)


def recovered_fraction(repair: RepairStatus) -> float | None:
    """Return the completed fraction of the running recovery, or None if it is unknown."""
    if not repair.partitions_left or not repair.bytes_left:
        return None
    return repair.bytes_done / (repair.bytes_done + repair.bytes_left)
