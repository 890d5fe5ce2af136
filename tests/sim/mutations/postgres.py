"""Mutations of the rules of the metastore on PostgreSQL (decision 0080)."""

# Mutations replace attributes of modules and classes, which mypy rejects.
# mypy: disable-error-code="attr-defined,assignment,misc,method-assign,arg-type"

import math
from typing import Any

from placement.errors import OutcomeUnknown, RevisionCompacted
from placement.metastore.interface import Compare
from placement.metastore.leases import Leases
from placement.metastore.postgres import batch, reader, writer
from placement.metastore.postgres.batch import Batch, BatchPlan
from placement.metastore.postgres.database import Commit, LogHead, Query, Scan, range_bounds
from placement.metastore.postgres.watches import CommitLogWatches
from placement.metastore.postgres.witness import LogPositionWitness
from placement.metastore.postgres.writer import MetadataWriter
from tests.sim.mutations.registry import POSTGRES, mutation
from tests.sim.postgres.servers import SimulatedDatabase


@mutation("a batch commits only as the successor of the row that it was evaluated on", POSTGRES)
def batches_follow_any_row(_: None) -> None:
    """Commit a rejected batch again, after whatever row is the newest."""
    commit = SimulatedDatabase.commit

    async def insist(self: SimulatedDatabase, wanted: Commit) -> bool:
        while not await commit(self, wanted):
            head = (await self.read(Query())).head
            position = wanted.position._replace(number=head.position.number + 1)
            wanted = wanted._replace(head=head, position=position)
        return True

    SimulatedDatabase.commit = insist


@mutation("a batch that changes nothing is answered only after a commit", POSTGRES)
def refusals_need_no_commit(_: None) -> None:
    commit = MetadataWriter._commit

    async def skip(self: MetadataWriter, evaluated: Batch, watches: CommitLogWatches) -> bool:
        is_needless = self._watches is not None and self._queue and not evaluated._revisions
        return bool(is_needless) or await commit(self, evaluated, watches)

    MetadataWriter._commit = skip


@mutation("a commit whose wait for the standby did not finish has an unknown outcome", POSTGRES)
def unconfirmed_commits_are_acknowledged(_: None) -> None:
    commit = SimulatedDatabase.commit

    async def trust(self: SimulatedDatabase, wanted: Commit) -> bool:
        try:
            return await commit(self, wanted)
        except OutcomeUnknown:
            return True

    SimulatedDatabase.commit = trust


@mutation("the writer refuses a database without a synchronous standby", POSTGRES)
def unsafe_settings_are_accepted(_: None) -> None:
    writer.require_safe_settings = lambda settings, allow_single_server: None


@mutation("the settings are checked again after a commit that had to wait", POSTGRES)
def settings_are_not_checked_after_a_wait(_: None) -> None:
    writer._SLOW_COMMIT_SECONDS = math.inf


@mutation("a reader trusts a server only shortly after a confirmed commit", POSTGRES)
def old_logs_are_read(_: None) -> None:
    reader.TRUSTED_AGE_SECONDS = math.inf


@mutation("only confirmed commits make readers trust a server", POSTGRES)
def every_commit_counts_as_confirmed(_: None) -> None:
    to_commit = Batch.to_commit
    Batch.to_commit = lambda *arguments: to_commit(*arguments)._replace(is_head_confirmed=True)


@mutation("a new primary is not read before the writer has committed on it", POSTGRES)
def new_primaries_are_read_at_once(_: None) -> None:
    reason_server_may_be_stale = reader.reason_server_may_be_stale

    def ignore_timeline(head: LogHead) -> str | None:
        return reason_server_may_be_stale(head._replace(written_on_timeline=head.timeline))

    reader.reason_server_may_be_stale = ignore_timeline


@mutation("the writer waits until readers have left the old primary", POSTGRES)
def new_primaries_are_written_at_once(_: None) -> None:
    writer.NEW_PRIMARY_WAIT_SECONDS = 0.0


@mutation("a database that has gone back is noticed by a writer that never saw it", POSTGRES)
def positions_are_not_noted(_: None) -> None:
    async def forget(self: LogPositionWitness, position: Any) -> None:
        return None

    LogPositionWitness.save_position = forget


@mutation("a database that has gone back does not repeat revisions", POSTGRES)
def revisions_repeat_after_a_restore(_: None) -> None:
    writer.with_revision_raised = lambda head, revision: head


@mutation("watches resume from the database's log", POSTGRES)
def history_ends_with_the_writer(_: None) -> None:
    async def refuse(self: CommitLogWatches, *arguments: Any, previous: bool) -> None:
        raise RevisionCompacted(self.recent.floor)

    CommitLogWatches._read_log = refuse


@mutation("a new writer gives every lease its full time", POSTGRES)
def new_writers_shorten_leases(_: None) -> None:
    def replace(self: Leases, leases: Any) -> None:
        self._deadlines = {lease: (ttl, self._clock.monotonic()) for lease, ttl in leases}

    Leases.replace = replace


@mutation("the writer does not load a range to compare it", POSTGRES)
def compared_ranges_are_loaded(_: None) -> None:
    add = BatchPlan.add

    def load(self: BatchPlan, request: Any) -> range:
        scans = add(self, request)
        while self._query.counterexamples:
            compare: Compare = self._query.counterexamples.pop()
            self._query.scans.append(Scan(*range_bounds(compare.key, compare.range_end)))
        return scans

    BatchPlan.add = load


@mutation("a range is compared by looking for a key that breaks the comparison", POSTGRES)
def first_keys_decide_comparisons(_: None) -> None:
    batch._requires_empty_range = lambda compare: True


@mutation("a request waits for the next batch if its range has changed in this one", POSTGRES)
def outdated_scans_are_used(_: None) -> None:
    Batch.has_changed_scanned_range = lambda self, scans: False


@mutation("a key that was read ahead is read again if the previous batch changed it", POSTGRES)
def outdated_rows_are_used(_: None) -> None:
    Batch.changed_keys = ()
