"""Mutations of the rules of bucket history."""

# Mutations replace attributes of modules and classes, which mypy rejects.
# mypy: disable-error-code="attr-defined,assignment,misc,method-assign,arg-type"

from typing import Any

import gateway.metadata.bucket_history.changes
import ops.keeper.bucket_history.bucket_expiry
from gateway.metadata.bucket_history import derivation
from gateway.metadata.bucket_history.past_states import PastReader
from gateway.metadata.entries import HistoryBucketCondition
from gateway.metadata.rewind.planner import RestorePlanner
from ops.keeper.bucket_history import expiry_rules
from placement.metastore.interface import Compare, Txn
from tests.sim.mutations.registry import always, mutation
from tests.sim.world import World


@mutation("the instants of a key's changes rise in the order of their commits", "versions")
def changes_are_ordered_by_the_clock(world: World) -> None:
    derivation.no_later_change_condition = always


@mutation("changes are numbered in the order of their commits", "versions")
def changes_are_numbered_by_the_clock(world: World) -> None:
    """Let readers number pending changes in the order of their keys."""
    gateway.metadata.bucket_history.changes.in_commit_order = list


@mutation("a recorded commit requires that no snapshot was created since", "late commits")
def recorded_commits_ignore_snapshots(world: World) -> None:
    build = derivation.build_txn_with_history

    def without_bucket(compares: tuple[Compare, ...], *others: Any) -> Txn:
        kept = tuple(each for each in compares if type(each) is not HistoryBucketCondition)
        return build(kept, *others)

    derivation.build_txn_with_history = without_bucket


@mutation("a retained record holds its blobs through a reference", "copies")
def retained_records_leave_no_references(world: World) -> None:
    retain = derivation._save_to_history_writes
    derivation._save_to_history_writes = lambda key, version, requester: retain(
        key, version, requester
    )[:1]


@mutation("every read of the past checks that its point has not expired", "fair")
def reads_ignore_expiry(world: World) -> None:
    PastReader._require_not_expired = lambda self, bucket, kept: None


@mutation("expiry keeps what a snapshot needs", "fair")
def expiry_ignores_snapshots(world: World) -> None:
    expiry_rules.last_snapshot_before = lambda change, snapshots: None


@mutation("expiry releases the blobs of the records that it deletes", "fair")
def expiry_releases_no_blobs(world: World) -> None:
    ops.keeper.bucket_history.bucket_expiry.blob_release_writes = lambda *ignored: []


@mutation("a rewind leaves alone what was written after it began", "fair")
def rewinds_replace_newer_writes(world: World) -> None:
    plan = RestorePlanner.__init__

    def without_generation(self: RestorePlanner, metadata: Any, scope: Any, *ignored: int) -> None:
        plan(self, metadata, scope)

    RestorePlanner.__init__ = without_generation
