"""An in-memory metastore: the reference implementation, used by tests and the simulator."""

from collections.abc import AsyncIterator, Sequence

from placement.errors import LeaseNotFound, MetastoreUnavailable, RequestTooLarge
from placement.metastore.interface import (
    GUARD_ABSENT_RESULT,
    OPERATIONS_MAX,
    GuardedValue,
    KeyValue,
    PageWithGuardKey,
    Range,
    RangeResult,
    Txn,
    TxnResult,
    WatchBatch,
)
from placement.metastore.leases import LEASES_MAX, Leases, clamp_ttl
from placement.metastore.memory import MemoryKeySpace
from placement.metastore.recent_revisions import KeyChangeStates, RecentRevisions, WatchDispatcher
from placement.metastore.transactions import (
    check_revision,
    check_txn,
    delete_lease_keys,
    execute_txn,
    read_range,
)
from placement.runtime.clock import Clock, Randomness, SystemRandomness


class MemoryMetastore:
    """A complete, non-persistent implementation of `Metastore`."""

    def __init__(
        self,
        clock: Clock,
        *,
        randomness: Randomness | None = None,
        history: RecentRevisions | None = None,
    ) -> None:
        self._leases = Leases(clock, randomness or SystemRandomness())
        self._space = MemoryKeySpace(self._leases)
        self._history = history or RecentRevisions(1)
        self._revision = 1
        self._watches = WatchDispatcher(self._history, self._revision)
        self._closed = False

    async def get_many(self, keys: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        self._check_open()
        if len(keys) > OPERATIONS_MAX:
            raise RequestTooLarge(f"{len(keys)} keys exceed the limit of {OPERATIONS_MAX}")
        return tuple(self._space.get(key) for key in keys)

    def get_with_guard_sync(self, key: bytes, guard: bytes) -> GuardedValue:
        self._check_open()
        guard_entry, entry = self._space.get(guard), self._space.get(key)
        if guard_entry is None:
            return GUARD_ABSENT_RESULT
        if entry is None:
            return guard_entry.mod_revision, None, None
        return guard_entry.mod_revision, entry.value, entry.mod_revision

    def scan_with_guard_sync(
        self, key: bytes, end: bytes, limit: int, guard: bytes
    ) -> PageWithGuardKey:
        self._check_open()
        guard_entry = self._space.get(guard)
        if guard_entry is None:
            return PageWithGuardKey(0, [], [], more=False)
        entry = self._space.scan(key, end, limit + 1)
        kvs = entry[:limit]
        return PageWithGuardKey(
            guard_entry.mod_revision,
            [kv.key for kv in kvs],
            [kv.value for kv in kvs],
            more=len(entry) > limit,
        )

    async def range(self, request: Range) -> RangeResult:
        self._check_open()
        return read_range(self._space, self._history, request, self._revision, self._revision)

    async def read(self, requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        if len(requests) > OPERATIONS_MAX:
            raise RequestTooLarge(f"{len(requests)} ranges exceed the limit of {OPERATIONS_MAX}")
        return tuple([await self.range(request) for request in requests])

    async def txn(self, txn: Txn) -> TxnResult:
        self._check_open()
        check_txn(txn)
        result, changes = execute_txn(self._space, self._history, txn, self._revision)
        self._publish_changes(changes)
        return result

    def watch(
        self,
        key: bytes,
        range_end: bytes | None = None,
        *,
        start_revision: int = 0,
        previous: bool = False,
    ) -> AsyncIterator[WatchBatch]:
        self._check_open()
        return self._watches.watch(key, range_end, start_revision, previous=previous)

    async def lease_grant(self, ttl_seconds: int) -> int:
        self._check_open()
        if len(self._leases) >= LEASES_MAX:
            raise MetastoreUnavailable("too many leases")
        lease = self._leases.new_id()
        self._leases.add(lease, clamp_ttl(ttl_seconds))
        self._leases.watch(self._expire)
        return lease

    async def lease_keep_alive(self, lease: int) -> int:
        self._check_open()
        return self._leases.renew(lease)

    async def lease_revoke(self, lease: int) -> None:
        self._check_open()
        if lease not in self._leases:
            raise LeaseNotFound(f"lease {lease} has expired or does not exist")
        await self._expire(lease)

    async def compact(self, revision: int) -> None:
        self._check_open()
        check_revision(self._history, revision, self._revision)
        self._history.compact(revision)

    async def verify(self, *, afresh: bool = False) -> None:
        """Do nothing, because an in-memory store cannot lose keys."""

    async def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._watches.fail(MetastoreUnavailable("closed"))
            await self._leases.close()

    async def _expire(self, lease: int) -> None:
        self._leases.remove(lease)
        self._publish_changes(delete_lease_keys(self._space, lease, self._revision))

    def _publish_changes(self, changes: Sequence[KeyChangeStates]) -> None:
        if changes:
            self._revision += 1
            self._history.append(self._revision, changes)
            self._watches.advance(self._revision)

    def _check_open(self) -> None:
        if self._closed:
            raise MetastoreUnavailable("closed")
