"""Serves all watches of one key range from a single watch of the metadata store."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Mapping
from enum import IntEnum
from typing import Final, Protocol

from placement.errors import MetastoreUnavailable, PlacementError
from placement.metastore.interface import Event, Metastore, ReplicatedMetastore, WatchBatch
from placement.metastore.relay.link import RelayVerb
from placement.metastore.wire import (
    decode_values,
    decode_watch_batch,
    encode_values,
    encode_watch_batch,
    from_remote_error,
    to_remote_error,
)
from placement.rpc.client import RpcClient
from placement.rpc.frames import RemoteError, RequestNotSent, ResponseLost
from placement.rpc.server import Request
from placement.runtime.supervised_tasks import cancel_all

_RELAY_IS_BACK: Final = "the watch moves back to the gateway's relay"

OpenWatch = Callable[[bytes, bytes | None, int], AsyncIterator[WatchBatch]]
"""Starts a watch of a key, a range end and a start revision."""


class _ClusterStore(Metastore, ReplicatedMetastore, Protocol): ...


class WatchSource(IntEnum):
    """The store that a watch follows. Each worker decides for itself where the records are."""

    ETCD = 0
    DATABASE = 1


class _SharedWatch:
    """One watch of the store, and the workers' requests that it serves.

    It keeps no events. For a request that starts before an event that has passed, the watch starts
    again from there, and the other requests skip what they already have.
    """

    def __init__(
        self, open_watch: Callable[[int], AsyncIterator[WatchBatch]], hidden: tuple[bytes, ...]
    ) -> None:
        self.positions: dict[Request, int] = {}
        """The next revision for each request, or 0 for "now" until the watch has begun."""
        self.task: asyncio.Task[None] | None = None
        self._open_watch = open_watch
        self._hidden = hidden
        self._unconfirmed: list[Request] = []
        self._first_servable = 0
        """A request may start at this revision or later. 0 means that this is not known yet."""
        self._is_established = False
        self._newest = 0

    def add(self, request: Request, start_revision: int) -> None:
        self.positions[request] = start_revision
        self._unconfirmed.append(request)
        first, self._newest = self._first_servable, max(self._newest, start_revision - 1)
        if self.task is None or (start_revision and (not first or start_revision < first)):
            self.stop()
            self._first_servable, self._is_established = start_revision, False
            self.task = asyncio.create_task(self._follow(start_revision))
        elif self._is_established:
            self._confirm()

    def stop(self) -> None:
        if self.task is not None:
            self.task.cancel()

    async def _follow(self, start_revision: int) -> None:
        try:
            batches = self._open_watch(start_revision)
            async with contextlib.aclosing(batches):  # type: ignore[type-var]
                async for batch in batches:
                    self._deliver(batch)
            raise MetastoreUnavailable("the store ended the watch")
        except Exception as error:
            failure = to_remote_error(error) if isinstance(error, PlacementError) else error
            requests, self.positions, self._unconfirmed = self.positions, {}, []
            self.task, self._newest = None, 0  # revisions go back when a backup is restored
            for request in requests:
                request.fail_with_exception(failure)

    def _deliver(self, batch: WatchBatch) -> None:
        events = tuple(each for each in batch.events if not each.kv.key.startswith(self._hidden))
        if not self._is_established:
            self._is_established = True
            begins_at = batch.events[0].kv.mod_revision if batch.events else batch.revision + 1
            self._first_servable = self._first_servable or begins_at
            self._newest = max(self._newest, begins_at - 1)
            self._confirm()
        self._newest = max(self._newest, batch.revision)
        if not events:
            return
        self._first_servable = events[-1].kv.mod_revision + 1
        whole = encode_watch_batch(WatchBatch(batch.revision, events))
        for request, position in tuple(self.positions.items()):
            if position <= events[0].kv.mod_revision:
                request.push(whole)
            elif rest := _events_from(position, events):
                request.push(encode_watch_batch(WatchBatch(batch.revision, rest)))
            if request in self.positions:
                self.positions[request] = max(position, batch.revision + 1)

    def _confirm(self) -> None:
        requests, self._unconfirmed = self._unconfirmed, []
        for request in requests:
            if request in self.positions:
                position = self.positions[request] = self.positions[request] or self._newest + 1
                request.push(encode_watch_batch(WatchBatch(position - 1, ())))


def _events_from(revision: int, events: tuple[Event, ...]) -> tuple[Event, ...]:
    return tuple(each for each in events if each.kv.mod_revision >= revision)


class WatchRelay:
    """Handles the workers' watch requests. Changes under the `hidden` prefixes are left out."""

    def __init__(self, sources: Mapping[WatchSource, OpenWatch], hidden: tuple[bytes, ...]) -> None:
        self._sources = sources
        self._hidden = hidden
        self._watches: dict[tuple[int, bytes, bytes | None], _SharedWatch] = {}

    def handle(self, request: Request) -> None:
        source, key, range_end, start_revision = decode_values(request.header, 4)
        name, open_watch = (source, key, range_end), self._sources[source]
        if name not in self._watches:
            self._watches[name] = _SharedWatch(
                lambda start: open_watch(key, range_end, start), self._hidden
            )
        shared = self._watches[name]

        def leave() -> None:
            shared.positions.pop(request, None)
            if not shared.positions and self._watches.get(name) is shared:
                self._watches.pop(name).stop()

        request.on_cancel = leave
        shared.add(request, start_revision)

    async def close(self) -> None:
        await cancel_all([each.task for each in self._watches.values() if each.task is not None])


class RelayedMetastore:
    """A store whose watches go through a relay while that is connected.

    A watch from "now" may begin slightly earlier, where the relay has got to. Watches under the
    `private` prefixes, and those with previous values, belong to single requests and stay direct.
    Watches fail with MetastoreUnavailable when the relay is lost, and again when it returns.
    """

    def __init__(
        self,
        store: _ClusterStore,
        relay: RpcClient,
        source: WatchSource,
        private: tuple[bytes, ...] = (),
    ) -> None:
        self._store = store
        self._relay = relay
        self._source = source
        self._private = private
        self._waiting: dict[asyncio.Timeout, None] = {}
        """The timeouts with which direct watches wait. The relay's return makes them expire."""
        relay.on_connect.append(self._end_direct_watches)
        # Bound methods add no call to the path of a request.
        self.get_many, self.range, self.read = store.get_many, store.range, store.read
        self.get_by_majority, self.txn = store.get_by_majority, store.txn
        self.lease_grant, self.lease_revoke = store.lease_grant, store.lease_revoke
        self.lease_keep_alive, self.compact = store.lease_keep_alive, store.compact
        self.verify, self.close = store.verify, store.close

    def watch(
        self,
        key: bytes,
        range_end: bytes | None = None,
        *,
        start_revision: int = 0,
        previous: bool = False,
    ) -> AsyncIterator[WatchBatch]:
        if previous or key.startswith(self._private):
            return self._store.watch(
                key, range_end, start_revision=start_revision, previous=previous
            )
        watch = self._watch_relayed if self._relay.connected else self._watch_directly
        return watch(key, range_end, start_revision)

    async def _watch_relayed(
        self, key: bytes, range_end: bytes | None, start_revision: int
    ) -> AsyncIterator[WatchBatch]:
        header = encode_values(int(self._source), key, range_end, start_revision)
        try:
            async with contextlib.aclosing(self._relay.stream(RelayVerb.WATCH, header)) as replies:
                async for reply in replies:
                    yield decode_watch_batch(reply.header)
        except (ResponseLost, RequestNotSent) as error:
            raise MetastoreUnavailable(f"the gateway's relay was lost: {error}") from error
        except RemoteError as error:
            raise from_remote_error(error) from error

    async def _watch_directly(
        self, key: bytes, range_end: bytes | None, start_revision: int
    ) -> AsyncIterator[WatchBatch]:
        batches = self._store.watch(key, range_end, start_revision=start_revision)
        async with contextlib.aclosing(batches):  # type: ignore[type-var]
            while not self._relay.connected and (batch := await self._next_batch(batches)):
                yield batch
        raise MetastoreUnavailable(_RELAY_IS_BACK)

    async def _next_batch(self, batches: AsyncIterator[WatchBatch]) -> WatchBatch | None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None) as timeout:
                self._waiting[timeout] = None
                try:
                    return await anext(batches, None)
                finally:
                    del self._waiting[timeout]
        return None

    def _end_direct_watches(self) -> None:
        for timeout in self._waiting:
            if not timeout.expired():
                timeout.reschedule(0)
