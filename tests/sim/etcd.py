"""The simulated etcd: the in-memory metastore behind an unreliable network.

An applied transaction stays applied and is visible to all clients. No request succeeds while there
is no quorum. A transaction whose response is lost may have been applied, may never be, or may be
applied a little later.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from gateway.metadata import keys as names
from placement.errors import LeaseNotFound, MetastoreUnavailable, OutcomeUnknown
from placement.metastore.history import History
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
from placement.metastore.memory import MemoryMetastore
from tests.sim.loop import Process
from tests.sim.network import Network

T = TypeVar("T")
Backup = tuple[int, list[KeyValue]]
"""A revision and the key-value pairs at that revision."""

NAME = "etcd"
LATE_SECONDS = 3.0
"""Maximum delay before a transaction with a lost response is applied."""
CALL_SECONDS = 5.0


@dataclass(eq=False, slots=True)
class Ambush:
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
    fate: str
    seconds: float
    whose: str = ""
    sprung: str = ""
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
    gone = {write.key[:2] for write in writes if isinstance(write, DeleteRange)}
    if put & {b"m/"}:
        changes_map = any(isinstance(w, Put) and w.key == names.MAP_CURRENT for w in writes)
        return "cluster map" if changes_map else "cluster"
    if names.OBJECTS in put:
        return (
            "rename" if names.OBJECTS in gone else "finish" if names.FINISHED in put else "object"
        )
    if names.PARTS in put:
        return "part"
    if names.UPLOADS in put:
        return "upload"
    if names.BUCKETS in put:
        return "bucket"
    if put & {names.ACCOUNTS, names.IDENTITIES}:
        return "identity"
    if names.BUCKETS in gone:
        return "end of bucket"
    if names.OBJECTS in gone:
        return "delete"
    if put == {names.GARBAGE}:
        return "claim"
    if names.DAMAGE in gone:
        return "marks"
    return ""


class Etcd:
    """The state of the simulated etcd, and the faults that currently affect it."""

    def __init__(self, process: Process, network: Network) -> None:
        self.process = process
        self.network = network
        self.store = _made(process, 1)
        self.quorum = True
        self.stays_unwell = False
        """Set during a long outage, so that a short overlapping outage does not restore the
        quorum.
        """
        self.lost_responses = 0.0
        """Fraction of transactions whose response is lost."""
        self.unknown_outcomes = 0
        self.watch_lag = 0.0
        """Maximum delay of watch events, in seconds."""
        self.ambushes: list[Ambush] = []
        self.applied: Callable[[Txn], None] = lambda txn: None
        """Called synchronously for every transaction that succeeds."""

    def backup(self) -> Backup:
        """Return the current contents, without the keys that are attached to leases."""
        kvs = self.store._space._kvs.values()
        return self.store._revision, [kv for kv in kvs if not kv.lease]

    async def restore(self, backup: Backup) -> None:
        """Restore a backup with its revision. Watches break, and leases are lost."""
        before, (revision, kvs) = self.store, backup
        self.store = _made(self.process, revision)
        for kv in kvs:
            self.store._space.put(kv)
        await before.close()

    async def apply(self, txn: Txn) -> TxnResult:
        """Apply a transaction, and notify `on_applied` if it succeeds."""
        result = await self.store.txn(txn)
        if result.succeeded:
            self.applied(txn)
        return result

    def ambush(self, process: Process, label: str) -> Ambush | None:
        """Trigger, remove and return the first trap that matches the request, if there is one."""
        for ambush in self.ambushes:
            if label.startswith(ambush.label) and process.name.startswith(ambush.whose):
                ambush.sprung = process.name
                self.ambushes.remove(ambush)
                return ambush
        return None


def _made(process: Process, revision: int) -> MemoryMetastore:
    store = MemoryMetastore(process, randomness=process, history=History(revision))
    store._revision = store._watches.revision = revision
    store._watches._watches = OrderedSet()  # type: ignore[assignment]
    return store


class OrderedSet(dict[Any, None]):
    """A set that iterates in insertion order, so that runs do not depend on memory addresses."""

    def add(self, member: Any) -> None:
        self[member] = None

    def discard(self, member: Any) -> None:
        self.pop(member, None)


class EtcdClient:
    """One process's client of the simulated etcd. Implements the metastore interface."""

    def __init__(self, etcd: Etcd, process: Process) -> None:
        self._etcd = etcd
        self._process = process
        self._losing_until = 0.0

    def _reached(self) -> bool:
        return self._etcd.quorum and self._etcd.network.reaches(self._process.name, NAME)

    async def _pass(self) -> None:
        """Simulate a one-way trip to or from etcd. Raise MetastoreUnavailable if it is
        unreachable.
        """
        await asyncio.sleep(self._etcd.network.delay(self._process))
        if not self._reached():
            await asyncio.sleep(self._process.random.uniform(0.01, CALL_SECONDS))
            raise MetastoreUnavailable("etcd does not respond")

    async def get_many(self, keys: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        await self._pass()
        found = await self._etcd.store.get_many(keys)
        if self._etcd.ambushes and any(key.startswith(names.OBJECTS) for key in keys):
            await self._befall("look", "still after", "held after")
        await self._pass()
        return found

    async def range(self, request: Range) -> RangeResult:
        await self._pass()
        found = await self._etcd.store.range(request)
        await self._pass()
        return found

    async def read(self, requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        await self._pass()
        found = await self._etcd.store.read(requests)
        await self._pass()
        return found

    async def _befall(self, label: str, *fates: str) -> Ambush | None:
        """Trigger and return a matching trap. If its effect is in `effects`, wait for it to end."""
        ambush = self._etcd.ambush(self._process, label)
        if ambush is not None and ambush.fate in fates:
            if ambush.fate.startswith("held"):
                await ambush.released.wait()
            else:
                await self._wait(ambush.seconds)
        return ambush

    async def _wait(self, seconds: float) -> None:
        self._process.stand_still(seconds)
        await asyncio.sleep(0)

    async def txn(self, txn: Txn) -> TxnResult:
        etcd, random, process = self._etcd, self._process.random, self._process
        ambush = await self._befall(label_of(txn), "still", "held") if etcd.ambushes else None
        fate = "" if ambush is None else ambush.fate
        if fate == "killed before":
            process.kill()
            await asyncio.sleep(0)
        await self._pass()
        if fate == "astray":
            assert ambush is not None
            etcd.unknown_outcomes += 1
            etcd.process.start(self._later(txn, ambush.released.wait()))
            raise OutcomeUnknown("the connection broke")
        if fate == "late":
            assert ambush is not None
            coming = etcd.process.start(self._late(txn, ambush.released.wait()))
            return await asyncio.shield(coming)
        if fate in ("lost all", "unanswered"):
            assert ambush is not None
            self._losing_until = process.loop.time() + ambush.seconds
        if fate == "never came" or (
            fate != "unanswered"
            and process.loop.time() < self._losing_until
            and random.random() < 0.4
        ):
            await self._unknown(ambush)
        if not fate and etcd.lost_responses and random.random() < etcd.lost_responses:
            await self._lose(txn)
        result = await etcd.apply(txn)
        if fate == "killed":
            process.kill()
            await asyncio.sleep(0)
        if fate == "lost" or process.loop.time() < self._losing_until:
            await self._unknown(ambush)
        if fate == "still after":
            assert ambush is not None
            await self._wait(ambush.seconds)
        try:
            await self._pass()
        except MetastoreUnavailable as error:
            etcd.unknown_outcomes += 1
            raise OutcomeUnknown(str(error)) from error
        return result

    async def _unknown(self, ambush: Ambush | None) -> None:
        self._etcd.unknown_outcomes += 1
        if ambush is not None and ambush.fate not in ("lost all", "unanswered"):
            await self._wait(ambush.seconds)
        raise OutcomeUnknown("the response was lost")

    async def _lose(self, txn: Txn) -> None:
        etcd, random = self._etcd, self._process.random
        etcd.unknown_outcomes += 1
        fate = random.random()
        if fate < 0.45:
            await etcd.apply(txn)
        elif fate < 0.65:
            late = asyncio.sleep(random.uniform(0.0, LATE_SECONDS))
            etcd.process.start(self._later(txn, late))
        await asyncio.sleep(random.uniform(0.001, 0.5))
        raise OutcomeUnknown("the response was lost")

    async def _later(self, txn: Txn, on_its_way: Awaitable[object]) -> None:
        await on_its_way
        with contextlib.suppress(LeaseNotFound):  # the lease expired; no caller is waiting
            await self._etcd.apply(txn)

    async def _late(self, txn: Txn, on_its_way: Awaitable[object]) -> TxnResult:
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
        await self._pass()
        changes = self._etcd.store.watch(
            key, range_end, start_revision=start_revision, previous=previous
        )
        async for batch in changes:
            await self._pass()
            if self._etcd.watch_lag:
                await asyncio.sleep(self._process.random.uniform(0.0, self._etcd.watch_lag))
            yield batch

    async def lease_grant(self, ttl_seconds: int) -> int:
        await self._pass()
        lease = await self._etcd.process.start(self._etcd.store.lease_grant(ttl_seconds))
        await self._pass()
        return lease

    async def lease_keep_alive(self, lease: int) -> int:
        await self._pass()
        left = await self._etcd.store.lease_keep_alive(lease)
        await self._pass()
        return left

    async def lease_revoke(self, lease: int) -> None:
        await self._pass()
        await self._etcd.store.lease_revoke(lease)
        await self._pass()

    async def compact(self, revision: int) -> None:
        await self._pass()
        await self._etcd.store.compact(revision)

    async def verify(self, *, afresh: bool = False) -> None:
        """Do nothing: the simulated etcd needs no verification."""

    async def close(self) -> None:
        """Do nothing: the client holds no resources."""
