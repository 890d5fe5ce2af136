"""The metadata store interface: an ordered key space with etcd's semantics and limits.

Every implementation (SQLite, etcd, PostgreSQL) passes `tests/contract/test_metastore.py`.
Callers may rely only on what etcd v3 guarantees:

- The store has one revision counter, which every writing transaction increments.
- A transaction evaluates *all* comparisons, including nested ones, before any write.
- A transaction that puts a key twice is rejected with `DuplicateKey`.
- A request has at most 1.5 MiB and 128 operations or comparisons per level. A nested level has 128
  minus its parent's count. Larger requests fail with `RequestTooLarge`.
- Reads are linearizable. A read at a revision that is no longer kept raises `RevisionCompacted`.

The structs below are also RPC messages (see wire.py), encoded as arrays of their fields, so new
fields must be appended and have defaults.

Source: etcd v3 API reference (KV, Watch, Lease), https://etcd.io/docs/v3.6/learning/api/.
"""

from collections.abc import AsyncIterator, Sequence
from enum import Enum
from typing import NamedTuple, Protocol, runtime_checkable

import msgspec

OPERATIONS_MAX = 128
REQUEST_SIZE_BYTES_MAX = 1_572_864


class KeyValue(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A stored key with its value and revisions. `version` counts its puts, starting at 1."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int = 0


GuardedValue = tuple[int, bytes | None, int | None]
"""The result of reading a key together with a second "guard" key from one snapshot: the guard's
mod_revision, the key's value and the key's mod_revision. If the guard is absent, its revision is 0
and the key is not read.
"""

GUARD_ABSENT_RESULT: GuardedValue = (0, None, None)


class PageWithGuardKey(NamedTuple):
    """The result of reading a page of keys together with a separate "guard" key, from one snapshot.

    `more` means that further keys follow. If the guard is absent, its revision is 0 and the range
    is not read.
    """

    guard_revision: int
    keys: list[bytes]
    values: list[bytes]
    more: bool


class ComparedKeyProperty(Enum):
    """The property of a key that a comparison tests. An absent key has version and revisions 0."""

    VERSION = 0
    CREATE_REVISION = 1
    MOD_REVISION = 2
    VALUE = 3
    LEASE = 4


class CompareOperator(Enum):
    """The operator of a comparison."""

    EQUAL = 0
    GREATER = 1
    LESS = 2
    NOT_EQUAL = 3


class Compare(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A transaction's condition on one key, or on every key in [key, range_end).

    As in etcd, an empty range is treated like an absent key, and a VALUE comparison on an absent
    key fails.
    """

    key: bytes
    target: ComparedKeyProperty
    relation: CompareOperator
    operand: int | bytes
    range_end: bytes | None = None


class Put(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=0):
    """An operation that sets a key, optionally attached to a lease."""

    key: bytes
    value: bytes
    lease: int = 0


class DeleteRange(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=1):
    """An operation that deletes one key, or every key in [key, range_end)."""

    key: bytes
    range_end: bytes | None = None


class Range(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=2):
    """An operation that reads one key, or the keys in [key, range_end) in ascending order.

    A `limit` of 0 means no limit, and a `revision` of 0 means the current revision.
    """

    key: bytes
    range_end: bytes | None = None
    limit: int = 0
    revision: int = 0
    keys_only: bool = False
    count_only: bool = False


class Txn(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=3):
    """A transaction. It runs the `success` operations in order if all conditions in `compares`
    hold, and the `failure` operations otherwise.
    """

    compares: tuple[Compare, ...] = ()
    success: tuple[Operation, ...] = ()
    failure: tuple[Operation, ...] = ()


Operation = Put | DeleteRange | Range | Txn


class PutResult(msgspec.Struct, frozen=True, gc=False):
    """The result of a put, which carries no data."""


class DeleteResult(msgspec.Struct, frozen=True, gc=False):
    """The result of a delete: the number of keys deleted."""

    deleted: int


class RangeResult(msgspec.Struct, frozen=True, gc=False):
    """The result of a range read.

    `more` means that `limit` truncated the result. In that case `count` exceeds the limit but is
    only a lower bound: etcd counts all keys, while the embedded store stops at the next one.
    Otherwise, and with `count_only`, `count` is exact.
    """

    revision: int
    kvs: tuple[KeyValue, ...]
    more: bool
    count: int

    @property
    def next_key(self) -> bytes | None:
        """The key at which the next page starts, or None after the last page."""
        return self.kvs[-1].key + b"\x00" if self.more else None


class TxnResult(msgspec.Struct, frozen=True, gc=False):
    """The result of a transaction. `revision` is the store's revision afterward."""

    succeeded: bool
    revision: int
    results: tuple[Result, ...]


Result = PutResult | DeleteResult | RangeResult | TxnResult


class Event(msgspec.Struct, frozen=True, gc=False):
    """A change reported by a watch. For a deletion, `kv` has an empty value and version 0.

    `previous` is the key's earlier state, if the watch requested it and the store still has it.
    """

    kv: KeyValue
    deleted: bool
    previous: KeyValue | None = None


class WatchBatch(msgspec.Struct, frozen=True, gc=False):
    """All watched changes of one or more revisions, in order. A watch resumes at `revision` + 1."""

    revision: int
    events: tuple[Event, ...]


class Metastore(Protocol):
    """A transactional, ordered key-value store for metadata. Methods raise `MetastoreUnavailable`
    if the store is unreachable."""

    async def get_many(self, keys: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        """Read up to 128 keys from one linearizable snapshot. Missing keys yield None.

        The caller may have no task, so an implementation must call `require_task` before a timeout.
        """
        ...

    async def range(self, request: Range) -> RangeResult:
        """Read a range linearizably. Raise `RevisionCompacted` if the requested revision is too old."""
        ...

    async def read(self, requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        """Read several ranges from one snapshot."""
        ...

    async def txn(self, txn: Txn) -> TxnResult:
        """Apply a transaction atomically and durably.

        Raise `OutcomeUnknown` if the response is lost, and `DuplicateKey`, `RequestTooLarge` or
        `LeaseNotFound` if the transaction is rejected.
        """
        ...

    def watch(
        self,
        key: bytes,
        range_end: bytes | None = None,
        *,
        start_revision: int = 0,
        previous: bool = False,
    ) -> AsyncIterator[WatchBatch]:
        """Yield every change to a key or range from `start_revision`, or from now if that is 0.

        The first batch may be empty; it confirms the watch and its starting revision. With
        `previous`, events include the key's earlier state unless it has been compacted. Raise
        `RevisionCompacted` if the revision is gone, or `MetastoreUnavailable` if the connection is lost.
        The caller must then read the range again and start a new watch.
        """
        ...

    async def lease_grant(self, ttl_seconds: int) -> int:
        """Create a lease and return its id. The TTL is raised to at least 2 seconds."""
        ...

    async def lease_keep_alive(self, lease: int) -> int:
        """Renew a lease and return its remaining seconds, or raise `LeaseNotFound`."""
        ...

    async def lease_revoke(self, lease: int) -> None:
        """Revoke a lease and delete its keys."""
        ...

    async def compact(self, revision: int) -> None:
        """Discard the revisions before `revision`."""
        ...

    async def verify(self, *, afresh: bool = False) -> None:
        """Check that the store has not lost any keys, or raise `MetastoreUnavailable`.

        Call this before deleting data that no key refers to. A recent check is reused unless
        `afresh` is set.
        """
        ...

    async def close(self) -> None: ...


class TxnPromise(Protocol):
    """Receives the outcome of one transaction, exactly once. An asyncio future qualifies."""

    def done(self) -> bool:
        """Return whether the caller has stopped waiting, so that queued work can be skipped."""
        ...

    def set_result(self, result: TxnResult, /) -> None:
        """Report that the transaction is applied and durable."""
        ...

    def set_exception(self, error: Exception, /) -> None:
        """Report that the transaction was rejected or that its outcome is unknown."""
        ...


class InProcessMetastore(Metastore, Protocol):
    """A metadata store in the process that writes to it, which serves it to other processes."""

    def submit_to(self, txn: Txn, promise: TxnPromise, *, is_background: bool = False) -> None:
        """Queue a transaction and deliver its result or rejection to `promise`."""
        ...


@runtime_checkable
class ReplicatedMetastore(Protocol):
    """A metadata store with several copies, any one of which may have been damaged."""

    async def get_by_majority(self, keys: Sequence[bytes]) -> tuple[bytes | None, ...]:
        """Return the values of up to 128 keys on which a majority of the copies agree."""
        ...


def prefix_end(prefix: bytes) -> bytes:
    """Return the `range_end` that selects all keys starting with `prefix`."""
    end = bytearray(prefix)
    while end and end[-1] == 0xFF:
        end.pop()
    if not end:
        raise ValueError("a prefix of only 0xff bytes has no end")
    end[-1] += 1
    return bytes(end)


def key_absent_condition(key: bytes) -> Compare:
    return Compare(key, ComparedKeyProperty.MOD_REVISION, CompareOperator.EQUAL, 0)


def key_unchanged_condition(key: bytes, mod_revision: int) -> Compare:
    """Return a comparison that holds if the key still has this mod_revision (0 if absent)."""
    return Compare(key, ComparedKeyProperty.MOD_REVISION, CompareOperator.EQUAL, mod_revision)


def key_unchanged_since_read_condition(key: bytes, found: KeyValue | None) -> Compare:
    """Return a comparison that holds if the key is still as a read found it, or still absent."""
    return key_unchanged_condition(key, 0 if found is None else found.mod_revision)


def key_exists_condition(key: bytes) -> Compare:
    return Compare(key, ComparedKeyProperty.MOD_REVISION, CompareOperator.GREATER, 0)


def prefix_empty_condition(prefix: bytes) -> Compare:
    return Compare(
        prefix, ComparedKeyProperty.VERSION, CompareOperator.EQUAL, 0, prefix_end(prefix)
    )


def no_puts_since_condition(key: bytes, revision: int, end: bytes | None = None) -> Compare:
    """Return a comparison that holds if no key in [key, end) is newer than `revision`.

    Without `end`, `key` is a prefix.
    """
    end = end or prefix_end(key)
    return Compare(key, ComparedKeyProperty.MOD_REVISION, CompareOperator.LESS, revision + 1, end)
