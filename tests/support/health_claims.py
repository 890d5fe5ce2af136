"""Compares what a health result claims with what really happened. Pure.

The oracle for real processes (`tests.support.health_oracle`) and the simulator's (`tests.sim.health`) gather
the evidence in different ways, and both judge it here.
"""

from dataclasses import dataclass

from ops.health.result import Health, State


@dataclass(frozen=True, slots=True, kw_only=True)
class Evidence:
    """The test observed these facts without the health function. None means not tested."""

    read_error: str | None = None
    """Why a stored object could not be read, or "" if all reads succeeded."""
    write_error: str | None = None
    """Why a new object could not be written, or "" if all writes succeeded."""
    tolerance: int | None = None
    """How many more drives the weakest object can lose."""
    machine_loss_error: str | None = None
    """The error of a request without one of the machines, or "" if no request fails."""
    is_built_to_lose_a_machine: bool = True
    """False if the layout of the drives cannot survive that. Such a store may still be `ok`."""


def false_claims(health: Health, evidence: Evidence) -> dict[str, str]:
    """Return, for each claim that the evidence contradicts, a description of the contradiction."""
    found = {}
    if health.state is State.OK and (error := evidence.read_error or evidence.write_error):
        found["state"] = f"the state is ok, but a request failed: {error}"
    if health.reads_work and evidence.read_error:
        found["reads"] = f"reads are said to work, but one failed: {evidence.read_error}"
    if health.writes_work and evidence.write_error:
        found["writes"] = f"writes are said to work, but one failed: {evidence.write_error}"
    if not health.writes_work and evidence.write_error == "":
        found["false alarm"] = "writes are said to fail, but they succeed"
    # The opposite is no false alarm for reads: the drives that are offline may happen to hold nothing.
    claimed, real = health.tolerance.drives, evidence.tolerance
    if claimed is not None and real is not None and claimed > max(real, -1):
        found["tolerance"] = f"the tolerance is said to be {claimed}, but it is {real}"
    if error := evidence.machine_loss_error:
        if health.state is State.OK and evidence.is_built_to_lose_a_machine:
            found["restart"] = f"the state is ok, but {error}"
        if (health.tolerance.machines or 0) > 0:
            found["machines"] = f"one machine is said to be dispensable, but {error}"
    return found
