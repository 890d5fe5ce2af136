"""Mutations that each disable one correctness rule. A scenario or seed must detect every one."""

from tests.sim.mutations import (
    appends,
    bucket_history,
    catch_up,
    drives,
    health,
    idle,
    jobs,
    metadata,
    postgres,
    quotas,
    shards,
    speeds,
    uploads,
)
from tests.sim.mutations.registry import MUTATIONS, POSTGRES, SINGLE_DRIVE, Mutation

__all__ = [
    "MUTATIONS",
    "POSTGRES",
    "SINGLE_DRIVE",
    "Mutation",
    "appends",
    "bucket_history",
    "catch_up",
    "drives",
    "health",
    "idle",
    "jobs",
    "metadata",
    "postgres",
    "quotas",
    "shards",
    "speeds",
    "uploads",
]
