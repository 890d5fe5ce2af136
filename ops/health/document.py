"""Reads the health result out of the JSON document of `/api/v1/status`."""

from collections.abc import Mapping
from typing import Any

import msgspec

from ops.health.problems import Code, problem
from ops.health.result import Health, State, Tolerance


def health_in(status: Mapping[str, Any]) -> Health:
    """Return the health in a status document. Gateways of earlier releases report only a state and a tolerance."""
    if "health" in status:
        return msgspec.convert(status["health"], Health)
    state = State(status["state"])
    return Health(
        state=state,
        reads_work=state is not State.UNAVAILABLE,
        writes_work=state in (State.OK, State.DEGRADED),
        tolerance=Tolerance(drives=status["tolerance"]),
        problems=(problem(Code.OLD_GATEWAY),),
    )
