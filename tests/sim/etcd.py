"""The simulated etcd: the in-memory metastore behind an unreliable network.

An applied transaction stays applied and is visible to all clients. No request succeeds while there
is no quorum. A transaction whose response is lost may have been applied, may never be, or may be
applied a little later.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial

from gateway.metadata import keys as names
from placement.errors import LeaseNotFound, MetastoreUnavailable, OutcomeUnknown
from placement.membership.records import CLUSTER, MEMBERSHIP_PREFIXES
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Operation,
    Put,
    Range,
    RangeResult,
    Txn,
    TxnResult,
    WatchBatch,
)
from placement.metastore.recent_revisions import RecentRevisions
from tests.sim.loop import Process
from tests.sim.network import Network
from tests.support.doubles.memory_metastore import MemoryMetastore

Backup = tuple[int, list[KeyValue]]
"""A revision and the key-value pairs at that revision."""

LATE_SECONDS = 3.0
"""Maximum delay before a transaction with a lost response is applied."""
CALL_SECONDS = 5.0


@dataclass(eq=False, slots=True)
class Trap:
    """A one-shot fault for the next transaction or read whose label starts with `label`.

    Only processes whose name starts with `process_prefix` trigger the trap. The effects are:

    `pause` and `pause after` pause the process for `seconds`, before the request is sent or when
    the response arrives. `held` and `held after` delay the request or the response until `released`
    is set, while the process keeps running.

    `lost` applies the transaction and loses the response, and `dropped` does not apply it. Both
    pause the process afterwards. `lost all` loses all responses for `seconds` and drops some of the
    transactions. `lost all, first applied` does the same but always applies the first one.

    `killed before` and `killed` kill the process before the transaction is sent or after it is
    applied.

    `disconnected` breaks the connection at once, but applies the transaction when `released` is
    set. `late` applies it when `released` is set and then responds, whatever has happened to the
    process.
    """

    label: str
    effect: str
    seconds: float
    process_prefix: str = ""
    triggered_by: str = ""
    released: asyncio.Event = field(default_factory=asyncio.Event)


def writes_of(txn: Txn) -> Iterator[Operation]:
    """Yield the writes of a transaction's success branch, including those of nested
    transactions.
    """
    for operation in txn.success:
        if isinstance(operation, Txn):
            yield from writes_of(operation)
        else:
            yield operation


def label_of(txn: Txn) -> str:
    """Classify a transaction by the keys that it writes, so that traps can match it."""
    writes = list(writes_of(txn))
    put = {write.key[:2] for write in writes if isinstance(write, Put)}
    deleted = {write.key[:2] for write in writes if isinstance(write, DeleteRange)}
    if put & {b"m/"}:
        changes_map = any(isinstance(w, Put) and w.key == names.MAP_CURRENT for w in writes)
        return "cluster map" if changes_map else "cluster"
    if names.OBJECTS in put:
        return (
            "rename"
            if names.OBJECTS in deleted
            else "finish"
            if names.FINISHED_UPLOADS in put
            else "object"
        )
    if names.PARTS in put:
        return "part"
    if names.UPLOADS in put:
        return "upload"
    if names.BUCKETS in put:
        return "bucket"
    if put & {names.ACCOUNTS, names.IDENTITIES}:
        return "identity"
    if names.BUCKETS in deleted:
        return "remove bucket"
    if names.OBJECTS in deleted:
        return "delete"
    if put == {names.GARBAGE}:
        return "claim"
    if names.DAMAGE_MARKS in deleted:
        return "marks"
    return ""


class Etcd:
    """The state of the simulated etcd, and the faults that currently affect it."""

    def __init__(self, process: Process, network: Network) -> None:
        self.process = process
        self.membership = self
        """The store that holds the membership. `separate_membership` makes it another one."""
        self.require_own_key: Callable[[bytes], None] = lambda key: None
        self.network = network
        self.store = _make_store(process, 1)
        self.quorum = True
        self.in_long_outage = False
        """Set during a long outage, so that a short overlapping outage does not restore the
        quorum.
        """
        self.lost_responses = 0.0
        """Fraction of transactions whose response is lost."""
        self.unknown_outcomes = 0
        self.watch_lag = 0.0
        """Maximum delay of watch events, in seconds."""
        self.traps: list[Trap] = []
        self.on_applied: Callable[[Txn], None] = lambda txn: None
        """Called synchronously for every transaction that succeeds."""

    def separate_membership(self, process: Process, report: Callable[[str], None]) -> None:
        """Keep only the records here, and `report` every request that goes to the wrong store."""

        def check(is_membership: bool, key: bytes) -> None:
            if key != CLUSTER and key.startswith(MEMBERSHIP_PREFIXES) != is_membership:
                report(f"a request for {key!r} went to the wrong store")

        self.membership = Etcd(process, self.network)
        self.require_own_key = partial(check, False)
        self.membership.require_own_key = partial(check, True)

    @property
    def stores(self) -> list[Etcd]:
        """This store, and the membership store if it is separate."""
        return list(dict.fromkeys((self, self.membership)))

    def backup(self) -> Backup:
        """Return the current contents, without the keys that are attached to leases."""
        kvs = self.store._space._kvs.values()
        return self.store._revision, [kv for kv in kvs if not kv.lease]

    async def restore(self, backup: Backup) -> None:
        """Restore a backup with its revision. Watches break, and leases are lost."""
        before, (revision, kvs) = self.store, backup
        self.store = _make_store(self.process, revision)
        for kv in kvs:
            self.store._space.put(kv)
        await before.close()

    async def apply(self, txn: Txn) -> TxnResult:
        """Apply a transaction, and notify `on_applied` if it succeeds."""
        result = await self.store.txn(txn)
        if result.succeeded:
            self.on_applied(txn)
        return result

    def trigger_trap(self, process: Process, label: str) -> Trap | None:
        """Trigger, remove and return the first trap that matches the request, if there is one."""
        for trap in self.traps:
            if label.startswith(trap.label) and process.name.startswith(trap.process_prefix):
                trap.triggered_by = process.name
                self.traps.remove(trap)
                return trap
        return None


def _make_store(process: Process, revision: int) -> MemoryMetastore:
    store = MemoryMetastore(process, randomness=process, history=RecentRevisions(revision))
    store._revision = store._watches.revision = revision
    return store


class EtcdClient:
    """One process's client of the simulated etcd. Implements the metastore interface."""

    def __init__(self, etcd: Etcd, process: Process) -> None:
        self._etcd = etcd
        self._process = process
        self._losing_until = 0.0

    def _is_reachable(self) -> bool:
        etcd = self._etcd
        return etcd.quorum and etcd.network.can_reach(self._process.name, etcd.process.name)

    async def _cross_network(self) -> None:
        """Simulate a one-way trip to or from etcd. Raise MetastoreUnavailable if it is
        unreachable.
        """
        await asyncio.sleep(self._etcd.network.delay(self._process))
        if not self._is_reachable():
            await asyncio.sleep(self._process.random.uniform(0.01, CALL_SECONDS))
            raise MetastoreUnavailable("etcd does not respond")

    async def get_many(self, keys: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        for key in keys:
            self._etcd.require_own_key(key)
        await self._cross_network()
        found = await self._etcd.store.get_many(keys)
        if self._etcd.traps and any(key.startswith(names.OBJECTS) for key in keys):
            await self._run_trap("read", "pause after", "held after")
        await self._cross_network()
        return found

    async def range(self, request: Range) -> RangeResult:
        self._etcd.require_own_key(request.key)
        await self._cross_network()
        found = await self._etcd.store.range(request)
        await self._cross_network()
        return found

    async def read(self, requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        for request in requests:
            self._etcd.require_own_key(request.key)
        await self._cross_network()
        found = await self._etcd.store.read(requests)
        await self._cross_network()
        return found

    async def _run_trap(self, label: str, *effects: str) -> Trap | None:
        """Trigger and return a matching trap. If its effect is in `effects`, wait for it to end."""
        trap = self._etcd.trigger_trap(self._process, label)
        if trap is not None and trap.effect in effects:
            if trap.effect.startswith("held"):
                await trap.released.wait()
            else:
                await self._wait(trap.seconds)
        return trap

    async def _wait(self, seconds: float) -> None:
        self._process.pause(seconds)
        await asyncio.sleep(0)

    async def txn(self, txn: Txn) -> TxnResult:
        etcd, random, process = self._etcd, self._process.random, self._process
        for part in (*txn.compares, *writes_of(txn)):
            etcd.require_own_key(part.key)  # type: ignore[union-attr]
        trap = await self._run_trap(label_of(txn), "pause", "held") if etcd.traps else None
        effect = "" if trap is None else trap.effect
        if effect == "killed before":
            process.kill()
            await asyncio.sleep(0)
        await self._cross_network()
        if effect == "disconnected":
            assert trap is not None
            etcd.unknown_outcomes += 1
            etcd.process.start(self._apply_in_background(txn, trap.released.wait()))
            raise OutcomeUnknown("the connection broke")
        if effect == "late":
            assert trap is not None
            coming = etcd.process.start(self._apply_after(txn, trap.released.wait()))
            return await asyncio.shield(coming)
        if effect in ("lost all", "lost all, first applied"):
            assert trap is not None
            self._losing_until = process.loop.time() + trap.seconds
        if effect == "dropped" or (
            effect != "lost all, first applied"
            and process.loop.time() < self._losing_until
            and random.random() < 0.4
        ):
            await self._raise_unknown_outcome(trap)
        if not effect and etcd.lost_responses and random.random() < etcd.lost_responses:
            await self._lose_response(txn)
        result = await etcd.apply(txn)
        if effect == "killed":
            process.kill()
            await asyncio.sleep(0)
        if effect == "lost" or process.loop.time() < self._losing_until:
            await self._raise_unknown_outcome(trap)
        if effect == "pause after":
            assert trap is not None
            await self._wait(trap.seconds)
        try:
            await self._cross_network()
        except MetastoreUnavailable as error:
            etcd.unknown_outcomes += 1
            raise OutcomeUnknown(str(error)) from error
        return result

    async def _raise_unknown_outcome(self, trap: Trap | None) -> None:
        self._etcd.unknown_outcomes += 1
        if trap is not None and trap.effect not in ("lost all", "lost all, first applied"):
            await self._wait(trap.seconds)
        raise OutcomeUnknown("the response was lost")

    async def _lose_response(self, txn: Txn) -> None:
        etcd, random = self._etcd, self._process.random
        etcd.unknown_outcomes += 1
        draw = random.random()
        if draw < 0.45:
            await etcd.apply(txn)
        elif draw < 0.65:
            late = asyncio.sleep(random.uniform(0.0, LATE_SECONDS))
            etcd.process.start(self._apply_in_background(txn, late))
        await asyncio.sleep(random.uniform(0.001, 0.5))
        raise OutcomeUnknown("the response was lost")

    async def _apply_in_background(self, txn: Txn, on_its_way: Awaitable[object]) -> None:
        await on_its_way
        with contextlib.suppress(LeaseNotFound):  # the lease expired; no caller is waiting
            await self._etcd.apply(txn)

    async def _apply_after(self, txn: Txn, on_its_way: Awaitable[object]) -> TxnResult:
        await on_its_way
        return await self._etcd.apply(txn)

    async def watch(
        self,
        key: bytes,
        range_end: bytes | None = None,
        *,
        start_revision: int = 0,
        previous: bool = False,
    ) -> AsyncIterator[WatchBatch]:
        self._etcd.require_own_key(key)
        await self._cross_network()
        changes = self._etcd.store.watch(
            key, range_end, start_revision=start_revision, previous=previous
        )
        async for batch in changes:
            await self._cross_network()
            if self._etcd.watch_lag:
                await asyncio.sleep(self._process.random.uniform(0.0, self._etcd.watch_lag))
            yield batch

    async def lease_grant(self, ttl_seconds: int) -> int:
        await self._cross_network()
        lease = await self._etcd.process.start(self._etcd.store.lease_grant(ttl_seconds))
        await self._cross_network()
        return lease

    async def lease_keep_alive(self, lease: int) -> int:
        await self._cross_network()
        left = await self._etcd.store.lease_keep_alive(lease)
        await self._cross_network()
        return left

    async def lease_revoke(self, lease: int) -> None:
        await self._cross_network()
        await self._etcd.store.lease_revoke(lease)
        await self._cross_network()

    async def compact(self, revision: int) -> None:
        await self._cross_network()
        await self._etcd.store.compact(revision)

    async def verify(self, *, afresh: bool = False) -> None:
        """Do nothing: the simulated etcd needs no verification."""

    async def close(self) -> None:
        """Do nothing: the client holds no resources."""
