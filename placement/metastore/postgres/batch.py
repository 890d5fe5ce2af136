"""Plans what a batch of requests must read, and evaluates the batch on what was read. No I/O.

The batch runs on a key space that holds only the rows that decide its outcome. For a comparison of
a range, those are the first key and one key that breaks the comparison, so no range is loaded to be
compared.
"""

from bisect import bisect_left, insort
from collections.abc import Container, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain

import msgspec

from placement.errors import LeaseNotFound, MetastoreUnavailable, RequestTooLarge
from placement.metastore.interface import (
    Compare,
    ComparedKeyProperty,
    CompareOperator,
    DeleteRange,
    KeyValue,
    Put,
    Range,
    Txn,
    TxnResult,
)
from placement.metastore.leases import LEASES_MAX, Leases
from placement.metastore.memory import MemoryKeySpace
from placement.metastore.postgres.database import (
    KEY_SIZE_BYTES_MAX,
    Commit,
    LogHead,
    LogPosition,
    Query,
    Scan,
    Snapshot,
    range_bounds,
)
from placement.metastore.recent_revisions import KeyChangeStates, RecentRevisions
from placement.metastore.transactions import check_revision, delete_lease_keys, execute_txn

RANGE_ROWS_MAX = 100_000
"""The most keys that one operation of a transaction may delete or read."""
_PROPERTIES_ZERO_IF_ABSENT = (
    ComparedKeyProperty.VERSION,
    ComparedKeyProperty.CREATE_REVISION,
    ComparedKeyProperty.MOD_REVISION,
)
"""The properties of a key that are positive if it exists, and 0 if it does not."""

RevisionChanges = tuple[int, Sequence[KeyChangeStates]]
_encode = msgspec.msgpack.Encoder(enc_hook=tuple).encode
decode_changes = msgspec.msgpack.Decoder(list[tuple[int, list[KeyChangeStates]]]).decode
"""Decodes `Commit.changes` into a list of (revision, changes) pairs."""


@dataclass(frozen=True, slots=True)
class GrantLease:
    ttl_seconds: int


@dataclass(frozen=True, slots=True)
class RenewLease:
    lease: int


@dataclass(frozen=True, slots=True)
class RevokeLease:
    lease: int
    only_if_expired: bool = False


@dataclass(frozen=True, slots=True)
class Compact:
    revision: int


WriterRequest = Txn | GrantLease | RenewLease | RevokeLease | Compact


class BatchPlan:
    """Builds the one query that reads everything that a batch of requests needs."""

    def __init__(self, recent: RecentRevisions, revision: int) -> None:
        """Start a plan. `recent` has the changes up to `revision`, for reads of old revisions."""
        self._recent = recent
        self._revision = revision
        self._keys: dict[bytes, None] = {}
        self._query = Query()
        self.size_bytes = 0
        self.unlimited_scans = 0

    @property
    def query(self) -> Query:
        self._query.keys = list(self._keys)
        return self._query

    def add(self, request: WriterRequest) -> range:
        """Add the reads of a request, and return the indexes of its scans in the query.

        Raises RequestTooLarge.
        """
        first = len(self._query.scans)
        if isinstance(request, Txn):
            self._add_txn(request, request)
        elif isinstance(request, RevokeLease):
            self._query.leases.append(request.lease)
        return range(first, len(self._query.scans))

    def _add_txn(self, txn: Txn, outermost: Txn) -> None:
        keys = self._keys
        for compare in txn.compares:
            if compare.range_end is None:
                keys[compare.key] = None
            else:
                self._query.scans.append(Scan(*range_bounds(compare.key, compare.range_end), 1))
                if not _requires_empty_range(compare):
                    self._query.counterexamples.append(compare)
        for operation in txn.success + txn.failure:
            if isinstance(operation, Put):
                if len(operation.key) > KEY_SIZE_BYTES_MAX:
                    raise RequestTooLarge(f"a key exceeds the limit of {KEY_SIZE_BYTES_MAX} bytes")
                keys[operation.key] = None
                self.size_bytes += len(operation.value)
            elif isinstance(operation, Txn):
                self._add_txn(operation, outermost)
            elif operation.range_end is None:
                keys[operation.key] = None
            else:
                start, end = range_bounds(operation.key, operation.range_end)
                rows = min(self._count_rows_to_load(operation, outermost), RANGE_ROWS_MAX + 1)
                self.unlimited_scans += rows > RANGE_ROWS_MAX
                self._query.scans.append(Scan(start, end, rows))

    def _count_rows_to_load(self, operation: Range | DeleteRange, txn: Txn) -> int:
        """Return how many rows of a key range must be loaded to evaluate a read or delete of it."""
        if (
            isinstance(operation, DeleteRange)
            or operation.count_only
            or not operation.limit
            or any(_iter_deletes(txn))
        ):
            return RANGE_ROWS_MAX + 1
        rows = operation.limit + 1
        if operation.revision >= max(self._recent.floor, 1):
            # Any key that has changed since that revision may not have existed then.
            start, end = range_bounds(operation.key, operation.range_end)
            changed = self._recent.undo(operation.revision, self._revision)
            rows += sum(start <= key < end for key in changed)
        return rows


def _requires_empty_range(compare: Compare) -> bool:
    return (
        compare.target in _PROPERTIES_ZERO_IF_ABSENT
        and compare.relation is CompareOperator.EQUAL
        and compare.operand == 0
    )


def _iter_deletes(txn: Txn) -> Iterator[DeleteRange]:
    for operation in txn.success + txn.failure:
        if isinstance(operation, DeleteRange):
            yield operation
        elif isinstance(operation, Txn):
            yield from _iter_deletes(operation)


class Batch:
    """Applies requests one after another to a snapshot, and collects their effects.

    It also updates `recent` and `leases`, which the caller must discard if the commit fails.
    """

    def __init__(
        self, query: Query, snapshot: Snapshot, recent: RecentRevisions, leases: Leases
    ) -> None:
        self._scans = query.scans
        self._scanned = snapshot.scans
        self._head = snapshot.head
        self._recent = recent
        self._leases = leases
        self._space = MemoryKeySpace(leases)
        for kv in chain(snapshot.found, *snapshot.scans):
            self._space.put(kv)
        self._revision = snapshot.head.position.revision
        self._compacted_revision = snapshot.head.compacted_revision
        self._revisions: list[RevisionChanges] = []
        self._existed: dict[bytes, bool] = {}
        """Whether each key that the batch has changed existed before the batch."""
        self._changed_keys: list[bytes] = []
        """The changed keys in order, which are needed only if the batch has scans."""
        self._granted: dict[int, int] = {}
        self._revoked: list[int] = []

    @property
    def changed_keys(self) -> Container[bytes]:
        return self._existed

    def has_changed_scanned_range(self, scans: range) -> bool:
        """Return whether an earlier request in the batch changed a key that these scans cover.

        The rows that were read may then not suffice, and their request must wait for the next batch.
        """
        changed = self._changed_keys
        for index in scans:
            scan = self._scans[index]
            at = bisect_left(changed, scan.start)
            if at < len(changed) and changed[at] < scan.end:
                return True
        return False

    def apply(self, request: WriterRequest, scans: range) -> TxnResult | int | None:
        """Apply a request and return its result. If it raises, nothing was applied."""
        if isinstance(request, Txn):
            if scans and any(len(self._scanned[index]) > RANGE_ROWS_MAX for index in scans):
                raise RequestTooLarge(f"a range in a transaction exceeds {RANGE_ROWS_MAX} keys")
            result, changes = execute_txn(self._space, self._recent, request, self._revision)
            self._record_revision(changes)
            return result
        if isinstance(request, GrantLease):
            return self._grant(request.ttl_seconds)
        if isinstance(request, RenewLease):
            return self._leases.renew(request.lease)
        if isinstance(request, RevokeLease):
            self._revoke(request)
        else:
            self._compact(request.revision)
        return None

    def to_commit(self, token: int, confirmed: LogPosition | None) -> Commit:
        created: list[KeyValue] = []
        updated: list[KeyValue] = []
        deleted: list[bytes] = []
        for key, existed in self._existed.items():
            kv = self._space.get(key)
            if kv is not None:
                (updated if existed else created).append(kv)
            elif existed:
                deleted.append(key)
        return Commit(
            head=self._head,
            is_head_confirmed=self._head.position == confirmed,
            position=LogPosition(self._head.position.number + 1, token, self._revision),
            compacted_revision=self._compacted_revision,
            changes=_encode(self._revisions) if self._revisions else None,
            created=created,
            updated=updated,
            deleted=deleted,
            granted=list(self._granted.items()),
            revoked=self._revoked,
        )

    def _record_revision(self, changes: Sequence[KeyChangeStates]) -> None:
        if not changes:
            return
        self._revision += 1
        self._revisions.append((self._revision, changes))
        self._recent.append(self._revision, changes)
        for key, before, _ in changes:
            if key not in self._existed:
                self._existed[key] = before is not None
                if self._scans:
                    insort(self._changed_keys, key)

    def _grant(self, ttl_seconds: int) -> int:
        if len(self._leases) >= LEASES_MAX:
            raise MetastoreUnavailable("too many leases")
        lease = self._leases.new_id()
        self._leases.add(lease, ttl_seconds)
        self._granted[lease] = ttl_seconds
        return lease

    def _revoke(self, request: RevokeLease) -> None:
        if request.only_if_expired and request.lease not in self._leases.expired_ids():
            return
        if not self._leases.remove(request.lease):
            raise LeaseNotFound(f"lease {request.lease} has expired or does not exist")
        self._revoked.append(request.lease)
        self._record_revision(delete_lease_keys(self._space, request.lease, self._revision))

    def _compact(self, revision: int) -> None:
        check_revision(RecentRevisions(self._compacted_revision), revision, self._revision)
        self._compacted_revision = max(self._compacted_revision, revision)
        self._recent.compact(revision)


def with_revision_raised(head: LogHead, revision: int) -> LogHead:
    """Return the newest commit log row, raised to `revision` with earlier revisions compacted."""
    return head._replace(
        position=head.position._replace(revision=revision), compacted_revision=revision
    )
