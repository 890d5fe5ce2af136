"""Scripted interleavings that test rules on which random seeds rarely depend."""

from tests.sim.scenarios import (
    appends,
    bucket_history,
    buckets,
    catch_up,
    groups,
    health,
    identities,
    idle,
    jobs,
    moves,
    outcomes,
    quotas,
    reads,
    speeds,
    uploads,
    writes,
)
from tests.sim.scenarios.context import SCENARIOS, Scenario, ScenarioContext

__all__ = [
    "SCENARIOS",
    "Scenario",
    "ScenarioContext",
    "appends",
    "bucket_history",
    "buckets",
    "catch_up",
    "groups",
    "health",
    "identities",
    "idle",
    "jobs",
    "moves",
    "outcomes",
    "quotas",
    "reads",
    "speeds",
    "uploads",
    "writes",
]
