"""Validates and executes transactions on any ordered key space.

The rules are etcd's (server/etcdserver/api/v3rpc/key.go and txn/txn.go). All comparisons, including
those of nested transactions in the chosen branches, are evaluated before any write. A rejected
transaction applies nothing.
"""

from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Protocol, assert_never

from placement.errors import DuplicateKey, LeaseNotFound, RequestTooLarge, RevisionCompacted
from placement.metastore.interface import (
    OPERATIONS_MAX,
    REQUEST_SIZE_BYTES_MAX,
    Compare,
    ComparedKeyProperty,
    CompareOperator,
    DeleteRange,
    DeleteResult,
    KeyValue,
    Operation,
    Put,
    PutResult,
    Range,
    RangeResult,
    Result,
    Txn,
    TxnResult,
)
from placement.metastore.recent_revisions import KeyChangeStates, PastKeys, RecentRevisions

EVERYTHING_AFTER = b"\x00"
"""The `range_end` that means "no upper bound", as in etcd."""

_OPERATION_OVERHEAD_BYTES = 16
_PUT_RESULT = PutResult()
_ABSENT_KEY_VALUE = KeyValue(b"", b"", 0, 0, 0)
_VALUE = ComparedKeyProperty.VALUE  # Enum member lookups are slow.
_MOD_REVISION = ComparedKeyProperty.MOD_REVISION
_CREATE_REVISION = ComparedKeyProperty.CREATE_REVISION
_VERSION = ComparedKeyProperty.VERSION
_EQUAL = CompareOperator.EQUAL
_NOT_EQUAL = CompareOperator.NOT_EQUAL
_GREATER = CompareOperator.GREATER


class ReadableKeys(Protocol):
    """The current contents of an ordered key-value store."""

    def get(self, key: bytes) -> KeyValue | None: ...

    def scan(
        self, key: bytes, range_end: bytes | None, limit: int, *, keys_only: bool = False
    ) -> Sequence[KeyValue]:
        """Return the entries of a range in key order, at most `limit` unless that is 0."""
        ...

    def count(self, key: bytes, range_end: bytes | None) -> int: ...


class KeySpace(ReadableKeys, Protocol):
    """The keys and leases on which transactions are executed."""

    def put(self, kv: KeyValue) -> None: ...

    def delete(self, key: bytes) -> None:
        """Delete a key, which must exist."""
        ...

    def lease_exists(self, lease: int) -> bool: ...

    def lease_keys(self, lease: int) -> Sequence[bytes]: ...


# --- limits ---


def check_txn(txn: Txn) -> None:
    """Validate a transaction, or raise RequestTooLarge, DuplicateKey or ValueError."""
    size = _check_operation_counts(txn, OPERATIONS_MAX)
    if size > REQUEST_SIZE_BYTES_MAX:
        raise RequestTooLarge(
            f"a transaction of {size} bytes exceeds the limit of {REQUEST_SIZE_BYTES_MAX}"
        )
    for branch in (txn.success, txn.failure):
        if len(branch) > 1 or (branch and isinstance(branch[0], Txn)):
            _check_puts(branch)


def _check_operation_counts(txn: Txn, operations_max: int) -> int:
    """Return a transaction's size in bytes. Raise RequestTooLarge for too many operations."""
    entries = max(len(txn.compares), len(txn.success), len(txn.failure))
    if entries > operations_max:
        raise RequestTooLarge(f"{entries} operations exceed the limit of {operations_max}")
    size = _OPERATION_OVERHEAD_BYTES * (len(txn.compares) + len(txn.success) + len(txn.failure))
    for compare in txn.compares:
        operand, key = compare.operand, compare.key
        if not key:
            raise ValueError("a comparison has an empty key")
        if isinstance(operand, bytes):
            if compare.target is not _VALUE:
                raise ValueError("a comparison's operand has the wrong type for its target")
            size += len(operand)
        elif compare.target is _VALUE:
            raise ValueError("a comparison's operand has the wrong type for its target")
        size += len(key)
        if compare.range_end:
            size += len(compare.range_end)
    for branch in (txn.success, txn.failure):
        for operation in branch:
            if isinstance(operation, Txn):
                size += _check_operation_counts(operation, operations_max - entries)
                continue
            if not operation.key:
                raise ValueError("an operation has an empty key")
            size += len(operation.key)
            if isinstance(operation, Put):
                size += len(operation.value)
            elif operation.range_end:
                size += len(operation.range_end)
    return size


def _check_puts(
    operations: Sequence[Operation],
) -> tuple[set[bytes], list[tuple[bytes, bytes | None]]]:
    """Return the keys that the operations put and the ranges that they delete.

    Raise DuplicateKey where etcd does: if a key is put twice, put and deleted at the same level, or
    deleted by one nested transaction and put by a later one.
    """
    deleted = [
        (operation.key, operation.range_end)
        for operation in operations
        # etcd ignores unbounded ranges in this check (tested with 3.5).
        if isinstance(operation, DeleteRange) and operation.range_end != EVERYTHING_AFTER
    ]
    put: set[bytes] = set()
    for operation in operations:
        if not isinstance(operation, Txn):
            continue
        then_put, then_deleted = _check_puts(operation.success)
        else_put, else_deleted = _check_puts(operation.failure)
        for key in then_put:
            if key in put or _any_range_contains(deleted, key):
                raise DuplicateKey(f"{key!r} is put twice")
        for key in else_put:
            if (key in put and key not in then_put) or _any_range_contains(deleted, key):
                raise DuplicateKey(f"{key!r} is put twice")
        put |= then_put
        put |= else_put
        deleted += then_deleted
        deleted += else_deleted
    for operation in operations:
        if isinstance(operation, Put):
            if operation.key in put or (deleted and _any_range_contains(deleted, operation.key)):
                raise DuplicateKey(f"{operation.key!r} is put twice")
            put.add(operation.key)
    return put, deleted


def _any_range_contains(ranges: Iterable[tuple[bytes, bytes | None]], key: bytes) -> bool:
    for start, range_end in ranges:
        if range_end is None:
            if key == start:
                return True
        elif start <= key and (key < range_end or range_end == EVERYTHING_AFTER):
            return True
    return False


# --- execution ---


def execute_txn(
    space: KeySpace, recent: RecentRevisions, txn: Txn, revision: int
) -> tuple[TxnResult, list[KeyChangeStates]]:
    """Apply a validated transaction to a store at `revision`, and return its result and changes.

    Any changes belong to revision + 1. LeaseNotFound and RevisionCompacted are raised before
    anything changes.
    """
    succeeded = _all_comparisons_hold(space, txn.compares)
    branch = txn.success if succeeded else txn.failure
    path: list[bool] = []
    only_puts = True
    for operation in branch:
        if not isinstance(operation, Put) or operation.lease:
            only_puts = False
        if isinstance(operation, Txn):
            _record_comparison_outcomes(space, operation, path)
    path.reverse()
    if not only_puts:
        _check_branch(space, recent, branch, list(path), revision)
    run = _TxnExecution(space, recent, revision, path)
    results = run.apply_operations(branch)
    after = run.current_revision
    if not only_puts and TxnResult in map(type, results):
        results = _results_with_revision(results, after)
    return TxnResult(succeeded, after, results), run.changes


def _results_with_revision(results: tuple[Result, ...], revision: int) -> tuple[Result, ...]:
    """Return the results with the outer transaction's revision set on all nested results."""
    return tuple(
        TxnResult(one.succeeded, revision, _results_with_revision(one.results, revision))
        if isinstance(one, TxnResult)
        else one
        for one in results
    )


def delete_lease_keys(space: KeySpace, lease: int, revision: int) -> list[KeyChangeStates]:
    """Delete the keys attached to a lease and return the changes, which belong to revision + 1."""
    changes: list[KeyChangeStates] = []
    for key in space.lease_keys(lease):
        before = space.get(key)
        if before is not None and before.lease == lease:
            space.delete(key)
            changes.append(KeyChangeStates(key, before, None))
    return changes


def single_keys_read_by_txn(txn: Txn) -> list[bytes]:
    """Return the individual keys that executing a transaction may need to read."""
    keys = [compare.key for compare in txn.compares if compare.range_end is None]
    for branch in (txn.success, txn.failure):
        for operation in branch:
            if isinstance(operation, Put):
                keys.append(operation.key)
            elif isinstance(operation, Txn):
                keys += single_keys_read_by_txn(operation)
            elif operation.range_end is None:
                keys.append(operation.key)
    return keys


def all_compares(txn: Txn) -> list[Compare]:
    """Return the comparisons of a transaction and of those nested in either branch."""
    compares = list(txn.compares)
    for operation in (*txn.success, *txn.failure):
        if isinstance(operation, Txn):
            compares += all_compares(operation)
    return compares


def _record_comparison_outcomes(space: KeySpace, txn: Txn, path: list[bool]) -> None:
    """Append the outcome of each nested transaction's comparisons to `path`, outermost first."""
    succeeded = _all_comparisons_hold(space, txn.compares)
    path.append(succeeded)
    for operation in txn.success if succeeded else txn.failure:
        if isinstance(operation, Txn):
            _record_comparison_outcomes(space, operation, path)


def _all_comparisons_hold(space: KeySpace, compares: Iterable[Compare]) -> bool:
    for compare in compares:
        # Fast path for the most common comparison.
        if (
            compare.target is _MOD_REVISION
            and compare.relation is _EQUAL
            and compare.range_end is None
        ):
            kv = space.get(compare.key)
            if (0 if kv is None else kv.mod_revision) != compare.operand:
                return False
        elif not _comparison_holds(space, compare):
            return False
    return True


def _comparison_holds(space: KeySpace, compare: Compare) -> bool:
    """Evaluate a comparison like etcd's applyCompare. An empty range acts as an absent key."""
    if compare.range_end is None:
        return matches(compare, space.get(compare.key))
    for limit in (1, 0):  # Most range comparisons test for emptiness, which the first key decides.
        kvs = space.scan(compare.key, compare.range_end, limit)
        if not kvs:
            return matches(compare, None)
        if not all(matches(compare, kv) for kv in kvs):
            return False
    return True


def matches(compare: Compare, kv: KeyValue | None) -> bool:
    """Return whether a comparison holds for one key's entry, which is None if the key is absent."""
    target, operand = compare.target, compare.operand
    if target is _VALUE:
        if kv is None:
            return False
        return _compare_values(kv.value, compare.relation, operand)
    present = _ABSENT_KEY_VALUE if kv is None else kv
    if target is _MOD_REVISION:
        actual = present.mod_revision
    elif target is _VERSION:
        actual = present.version
    elif target is _CREATE_REVISION:
        actual = present.create_revision
    else:
        actual = present.lease
    return _compare_values(actual, compare.relation, operand)


def _compare_values(actual: int | bytes, relation: CompareOperator, operand: int | bytes) -> bool:
    if relation is _EQUAL:
        return actual == operand
    if relation is _NOT_EQUAL:
        return actual != operand
    if relation is _GREATER:
        return actual > operand  # type: ignore[operator]  # both are int, or both bytes
    return actual < operand  # type: ignore[operator]  # both are int, or both bytes


def _check_branch(
    space: KeySpace,
    recent: RecentRevisions,
    branch: Iterable[Operation],
    path: list[bool],
    revision: int,
) -> None:
    """Raise any error that would stop a branch midway: an expired lease or an old revision."""
    for operation in branch:
        if isinstance(operation, Put):
            if operation.lease and not space.lease_exists(operation.lease):
                raise LeaseNotFound(f"lease {operation.lease} has expired or does not exist")
        elif isinstance(operation, Range):
            check_revision(recent, operation.revision, revision)
        elif isinstance(operation, Txn):
            inner = operation.success if path.pop() else operation.failure
            _check_branch(space, recent, inner, path, revision)


class _TxnExecution:
    """Applies the operations of one transaction and collects its changes."""

    __slots__ = ("changes", "path", "recent", "revision", "space")

    def __init__(
        self, space: KeySpace, recent: RecentRevisions, revision: int, path: list[bool]
    ) -> None:
        self.space = space
        self.recent = recent
        self.revision = revision
        self.path = path
        self.changes: list[KeyChangeStates] = []

    def apply_operations(self, operations: Sequence[Operation]) -> tuple[Result, ...]:
        results: list[Result] = []
        for operation in operations:
            if isinstance(operation, Put):
                self.put(operation)
                results.append(_PUT_RESULT)
            elif isinstance(operation, DeleteRange):
                results.append(DeleteResult(self.delete(operation)))
            elif isinstance(operation, Range):
                results.append(self.range(operation))
            elif isinstance(operation, Txn):
                succeeded = self.path.pop()
                inner = self.apply_operations(operation.success if succeeded else operation.failure)
                results.append(TxnResult(succeeded, self.current_revision, inner))
            else:
                assert_never(operation)
        return tuple(results)

    @property
    def current_revision(self) -> int:
        return self.revision + 1 if self.changes else self.revision

    def put(self, operation: Put) -> None:
        key = operation.key
        before = self.space.get(key)
        revision = self.revision + 1
        if before is None:
            after = KeyValue(key, operation.value, revision, revision, 1, operation.lease)
        else:
            after = KeyValue(
                key,
                operation.value,
                before.create_revision,
                revision,
                before.version + 1,
                operation.lease,
            )
        self.space.put(after)
        self.changes.append(KeyChangeStates(key, before, after))

    def delete(self, operation: DeleteRange) -> int:
        if operation.range_end is None:
            before = self.space.get(operation.key)
            deleted: Sequence[KeyValue] = () if before is None else (before,)
        else:
            deleted = self.space.scan(operation.key, operation.range_end, 0)
        for kv in deleted:
            self.space.delete(kv.key)
            self.changes.append(KeyChangeStates(kv.key, kv, None))
        return len(deleted)

    def range(self, request: Range) -> RangeResult:
        if not request.revision:
            return read_range(
                self.space, self.recent, request, self.revision, self.current_revision
            )
        past = {change.key: change.before for change in reversed(self.changes)}
        return read_range(
            self.space, self.recent, request, self.revision, self.current_revision, newer=past
        )


# --- reading ---


def check_revision(recent: RecentRevisions, requested: int, present: int) -> None:
    """Raise RevisionCompacted if a revision is too old or in the future.

    A future revision comes from another incarnation of the store. In both cases the caller must
    read the current state.
    """
    if requested and requested < recent.floor:
        raise RevisionCompacted(recent.floor)
    if requested > present:
        raise RevisionCompacted(present)


def read_range(
    space: ReadableKeys,
    recent: RecentRevisions,
    request: Range,
    revision: int,
    header_revision: int,
    *,
    newer: dict[bytes, KeyValue | None] | None = None,
) -> RangeResult:
    """Read a range from a key space at `revision`, undoing later changes to read an older revision.

    `newer` holds the old entries that a running transaction has replaced. Raise RevisionCompacted if the
    requested revision is unavailable.
    """
    check_revision(recent, request.revision, revision)
    is_page = request.limit and request.range_end is not None and not request.count_only
    if is_page and not newer and 0 < request.revision < revision:
        changed = recent.past_keys(request.revision, revision)
        return _read_past_page(space, changed, request, header_revision)
    past = dict(newer or {})
    if request.revision and request.revision != revision:
        if request.range_end is not None:
            past.update(recent.undo(request.revision, revision))
        elif request.key in (states := recent.past_keys(request.revision, revision).states):
            past[request.key] = states[request.key]
    bounds = ((request.key, request.range_end),)
    past = {key: kv for key, kv in past.items() if _any_range_contains(bounds, key)}
    if not past:
        return read_current_range(space, request, header_revision)
    wanted = request.limit + len(past) + 1 if request.limit else 0
    present = space.scan(request.key, request.range_end, wanted)
    kvs = [kv for kv in present if kv.key not in past]
    kvs += [kv for kv in past.values() if kv is not None]
    kvs.sort(key=attrgetter("key"))
    more = bool(request.limit) and len(kvs) > request.limit
    count = len(kvs)
    if more:
        kvs, count = kvs[: request.limit], request.limit + 1
    if request.count_only:
        if request.limit:
            whole = Range(request.key, request.range_end, revision=request.revision)
            count = read_range(space, recent, whole, revision, header_revision, newer=newer).count
        return RangeResult(header_revision, (), False, count)
    if request.keys_only:
        kvs = [without_value(kv) for kv in kvs]
    return RangeResult(header_revision, tuple(kvs), more, count)


def _read_past_page(
    space: ReadableKeys, past: PastKeys, request: Range, header_revision: int
) -> RangeResult:
    """Read a page at an older revision, at a cost that later changes elsewhere do not affect."""
    wanted, start, end = request.limit + 1, request.key, request.range_end
    kvs: list[KeyValue] = []
    while len(kvs) < wanted:
        present = space.scan(start, end, wanted)
        kvs += [kv for kv in present if kv.key not in past.states]
        if len(present) < wanted:
            break
        start = present[-1].key + b"\x00"
    bounds = ((request.key, end),)
    kvs += [
        kv for kv in past.first_from(request.key, wanted) if _any_range_contains(bounds, kv.key)
    ]
    kvs.sort(key=attrgetter("key"))
    page = [without_value(kv) if request.keys_only else kv for kv in kvs[: request.limit]]
    return RangeResult(header_revision, tuple(page), len(kvs) >= wanted, min(len(kvs), wanted))


def read_current_range(space: ReadableKeys, request: Range, revision: int) -> RangeResult:
    """Read a range at the current revision.

    If `limit` truncates the result, `count` is just limit + 1, because counting a large bucket
    would cost more than reading the page.
    """
    if request.count_only:
        return RangeResult(revision, (), False, space.count(request.key, request.range_end))
    limit = request.limit
    kvs = space.scan(
        request.key, request.range_end, limit + 1 if limit else 0, keys_only=request.keys_only
    )
    count = len(kvs)
    if limit and count > limit:
        return RangeResult(revision, tuple(kvs[:limit]), True, count)
    return RangeResult(revision, tuple(kvs), False, count)


def without_value(kv: KeyValue) -> KeyValue:
    return KeyValue(kv.key, b"", kv.create_revision, kv.mod_revision, kv.version, kv.lease)
