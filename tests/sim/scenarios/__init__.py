"""Scripted interleavings that test rules on which random seeds rarely depend."""

from tests.sim.scenarios import (
    buckets,
    groups,
    health,
    identities,
    moves,
    outcomes,
    quotas,
    reads,
    uploads,
    writes,
)
from tests.sim.scenarios.scene import SCENARIOS, Scenario, Scene

__all__ = [
    "SCENARIOS",
    "Scenario",
    "Scene",
    "buckets",
    "groups",
    "health",
    "identities",
    "moves",
    "outcomes",
    "quotas",
    "reads",
    "uploads",
    "writes",
]
