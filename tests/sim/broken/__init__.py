"""Mutations that each disable one correctness rule. A scenario or seed must detect every one."""

from tests.sim.broken import drives, health, metadata, quotas, shards, uploads
from tests.sim.broken.registry import MUTATIONS, SINGLE_DRIVE, Mutation

__all__ = [
    "MUTATIONS",
    "SINGLE_DRIVE",
    "Mutation",
    "drives",
    "health",
    "metadata",
    "quotas",
    "shards",
    "uploads",
]
