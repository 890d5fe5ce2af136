"""Mutations that each disable one correctness rule. A scenario or seed must detect every one."""

from tests.sim.broken import drives, health, metadata, quotas, shards, uploads
from tests.sim.broken.registry import DRIVE, RULES, Rule

__all__ = ["DRIVE", "RULES", "Rule", "drives", "health", "metadata", "quotas", "shards", "uploads"]
