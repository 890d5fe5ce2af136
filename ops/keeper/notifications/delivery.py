"""Delivers queued event notifications, oldest first and at least once.

Each destination has its own task and window, so a slow one delays no other. An event is deleted once
its destination has accepted it. Events of one object are sent in order, and for a broker only until
one fails.

An object with a rejected event is retried with a back-off of its own, so that it cannot block the
queue. Rejected events that are older than a day are dropped and counted, as are the oldest events of
a full queue.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from copy import deepcopy
from functools import partial
from typing import Final, NamedTuple

from gateway.domain.broker_addresses import broker_system_for_url
from gateway.http_client.webhook import (
    TIMEOUT_SECONDS,
    DeliveryFailed,
    MessageRejected,
    ReceiverOverloaded,
)
from gateway.metadata import keys
from gateway.metadata.errors import SecretDecryptionFailed
from gateway.metadata.objects.event_epoch import read_event_epoch
from gateway.metadata.objects.event_queue import EventRecord
from gateway.metadata.records import RecordError, decode
from gateway.metadata.settings.destinations import DestinationRecord
from gateway.metadata.store import Metadata
from ops.keeper.job_status import DeliveryCounts, NotificationsStatus
from ops.keeper.notifications.brokers.interface import EventTarget
from ops.keeper.notifications.event_messages import encode_event_message
from ops.keeper.notifications.queue_reader import EventQueueReader
from ops.keeper.target_workers import TargetWorkers
from ops.keeper.windows.feeding import QueueFeeder, QueuePage
from ops.keeper.windows.rule import WindowLimits
from ops.keeper.windows.sending import OVERLOADS_PER_KEY_MAX, Attempt
from placement.metastore.interface import DeleteRange, KeyValue, Range, prefix_end
from placement.metastore.pages import list_key_groups_with_prefix
from placement.metastore.writes import delete_first_keys, write_all
from placement.runtime.clock import Clock

WEBHOOK_LIMITS: Final = WindowLimits(TIMEOUT_SECONDS)
BROKER_LIMITS: Final = WindowLimits(TIMEOUT_SECONDS, initial_size=32)
"""Messages to a broker share a connection, so more of them are sent at once from the start."""
AGE_SECONDS_MAX: Final = 24 * 3600
QUEUED_EVENTS_MAX: Final = 100_000
"""The most events queued for one destination, which take about 50 MB in AWS's format."""
_DROP_BATCH_EVENTS: Final = 10_000
_PAGE_KEYS: Final = 100
_SEQUENCER_REVISION_BITS: Final = 48
"""An event's `sequencer` has the revision in this many low bits, below the epoch."""

log = logging.getLogger("ostraka.keeper.notifications")

SendEvent = Callable[[EventTarget, str, bytes], Awaitable[None]]
"""Sends a message about the named object to a target. Raises DeliveryFailed."""


class _QueuedEvent(NamedTuple):
    """A queued event with its metadata key and revision."""

    stored: KeyValue
    event: EventRecord

    @property
    def object_name(self) -> str:
        return f"{self.event.bucket}/{self.event.key}"


class _DestinationChanged(Exception):
    """The destination was replaced or deleted during a round."""


class _Outbox:
    """The events on their way to one destination."""

    def __init__(
        self,
        destination: DestinationRecord,
        authorization: str,
        queue: EventQueueReader,
        send: _SendQueued,
        clock: Clock,
    ) -> None:
        self.queue = queue
        self.destination = destination
        self.name = destination.name
        self.target = EventTarget(destination.url, authorization)
        self.is_broker = bool(broker_system_for_url(destination.url))
        self.feeder: QueueFeeder[str, _QueuedEvent] = QueueFeeder(
            partial(send, self),
            clock,
            BROKER_LIMITS if self.is_broker else WEBHOOK_LIMITS,
            failed_keys_max=QUEUED_EVENTS_MAX,
        )
        self.accepted: list[bytes] = []
        """The keys of accepted events, which are deleted together before the next read."""
        self.expired: list[bytes] = []


_SendQueued = Callable[[_Outbox, _QueuedEvent, Attempt], Awaitable[None]]


class EventDelivery:
    """The background job that delivers queued events, through one window per destination."""

    def __init__(self, metadata: Metadata, clock: Clock, send: SendEvent) -> None:
        self._metadata = metadata
        self._metastore = metadata.metastore
        self._clock = clock
        self._send = send
        self._rounds = TargetWorkers(clock)
        self._outboxes: dict[str, _Outbox] = {}
        self._epoch = 0
        self.deliveries: dict[str, DeliveryCounts] = {}

    @property
    def delivered(self) -> int:
        """The number of events delivered since the process started."""
        return sum(each.delivered for each in self.deliveries.values())

    @property
    def waiting(self) -> int:
        """The number of queued events, as of each destination's last delivery attempt."""
        return sum(each.waiting for each in self.deliveries.values())

    def status(self) -> NotificationsStatus:
        return NotificationsStatus(destinations=deepcopy(self.deliveries))

    async def work(self) -> bool:
        """Start delivering to idle destinations that have events. Return whether work remains."""
        try:
            await self._begin_rounds()
            return await self._rounds.wait()
        except asyncio.CancelledError:
            await self.close()
            raise

    async def _begin_rounds(self) -> None:
        waiting = await self._destinations_with_events()
        for name in self.deliveries.keys() - waiting:
            self.deliveries[name].waiting = 0
        idle = [name for name in waiting if self._rounds.can_start_round(name)]
        if idle:
            self._epoch = max(self._epoch, (await read_event_epoch(self._metastore)).number)
            for name in idle:
                self._rounds.begin(name, self._run_delivery_round(name))

    async def close(self) -> None:
        """Cancel the running deliveries. The job's next leader sends their events again."""
        await self._rounds.close()
        for name in tuple(self._outboxes):
            await self._close_outbox(name)

    async def _close_outbox(self, name: str) -> None:
        if (outbox := self._outboxes.pop(name, None)) is not None:
            await outbox.feeder.close()

    async def _destinations_with_events(self) -> list[str]:
        queues = await list_key_groups_with_prefix(
            self._metastore, keys.EVENTS, keys.queue_prefix_of_event, page_keys=_PAGE_KEYS
        )
        return [queue[len(keys.EVENTS) : -1].decode() for queue in queues]

    async def _run_delivery_round(self, name: str) -> bool:
        delivery = self.deliveries.setdefault(name, DeliveryCounts())
        try:
            outbox = await self._open_outbox(name)
        # the events are delivered once an operator replaces the destination
        except (RecordError, SecretDecryptionFailed) as error:
            await self._close_outbox(name)
            await self._trim_full_queue(name, delivery)
            delivery.failed += 1
            if self._rounds.back_off(name, progressed=False):
                _log_failure(name, str(error))
            return False
        if outbox is None:  # deleted, although bucket rules may still name it
            events = keys.event_queue_prefix(name)
            removed = await delete_first_keys(self._metastore, events, _DROP_BATCH_EVENTS)
            delivery.dropped += removed
            return removed == _DROP_BATCH_EVENTS
        try:
            result = await outbox.feeder.run_round(partial(self._read_event_page, outbox))
        except _DestinationChanged:
            return True
        await self._delete_finished_events(outbox)
        await self._trim_full_queue(name, delivery)
        delivery.failed += result.failure is not None
        if result.failure is not None and result.is_first_failure:
            _log_failure(name, result.failure)
        self._rounds.plan_next_round(
            name, progressed=result.progressed, seconds_max=result.pause_seconds_max
        )
        return result.is_more

    async def _open_outbox(self, name: str) -> _Outbox | None:
        """Return the destination's outbox, which is a new one if the destination was replaced."""
        destinations = self._metadata.destinations
        destination = await destinations.read(name)
        if destination is None:
            await self._close_outbox(name)
            return None
        outbox = self._outboxes.get(name)
        if outbox is not None and outbox.destination != destination:
            await outbox.feeder.close()
            await self._delete_finished_events(outbox)
            outbox = None
        if outbox is None:
            authorization = destinations.decrypt_credentials(destination)
            prefix = keys.event_queue_prefix(name)
            queue = EventQueueReader(self._metastore, prefix, QUEUED_EVENTS_MAX)
            outbox = _Outbox(destination, authorization, queue, self._send_event, self._clock)
            self._outboxes[name] = outbox
        return outbox

    async def _delete_finished_events(self, outbox: _Outbox) -> None:
        accepted, expired = tuple(outbox.accepted), tuple(outbox.expired)
        await write_all(self._metastore, [DeleteRange(key) for key in (*accepted, *expired)])
        outbox.queue.forget((*accepted, *expired))
        del outbox.accepted[: len(accepted)], outbox.expired[: len(expired)]
        delivery = self.deliveries[outbox.name]
        delivery.delivered += len(accepted)
        _count_dropped(outbox.name, delivery, len(expired))

    async def _read_event_page(
        self, outbox: _Outbox, is_new: Callable[[str], bool]
    ) -> QueuePage[str, _QueuedEvent]:
        """Delete the events that are finished or damaged, and return the next ones by object."""
        await self._delete_finished_events(outbox)
        if await self._metadata.destinations.read(outbox.name) != outbox.destination:
            raise _DestinationChanged
        found: list[_QueuedEvent] = []
        damaged: list[bytes] = []
        page_keys, new = outbox.feeder.page_entries, 0
        async for page in outbox.queue.iter_pages(page_keys):
            events, unreadable = _decode_events(page.kvs)
            found += events
            damaged += unreadable
            new += sum(is_new(each.object_name) for each in events)
            if 2 * new >= page_keys:
                break
        await write_all(self._metastore, [DeleteRange(key) for key in damaged])
        return QueuePage(_group_events_by_object(found), page.more)

    async def _send_event(self, outbox: _Outbox, queued: _QueuedEvent, attempt: Attempt) -> None:
        key = queued.stored.key
        order = (self._epoch << _SEQUENCER_REVISION_BITS) + queued.stored.create_revision
        message = encode_event_message(queued.event, order)
        try:
            with attempt.timed():
                await self._send(outbox.target, queued.object_name, message)
        except DeliveryFailed as error:
            is_overloaded = isinstance(error, ReceiverOverloaded)
            # The window itself may have caused an overload, which must not reorder the events.
            is_recent = attempt.earlier_failures < OVERLOADS_PER_KEY_MAX
            holds_key = outbox.is_broker or (is_overloaded and is_recent)
            if isinstance(error, MessageRejected):
                attempt.reject(str(error), holds_key=holds_key)
            else:
                attempt.fail(str(error), is_overloaded=is_overloaded, holds_key=holds_key)
            # Drop old events only after an attempt: with a clock that is ahead, every event looks
            # too old.
            if key < self._expiry_cutoff_key(outbox.name):
                outbox.expired.append(key)
        else:
            outbox.accepted.append(key)

    def _expiry_cutoff_key(self, name: str) -> bytes:
        """Return the queue key before which events are older than `AGE_SECONDS_MAX`."""
        oldest_ms = self._clock.cutoff_us(AGE_SECONDS_MAX) // 1000
        return keys.event_queue_prefix(name) + oldest_ms.to_bytes(8, "big")

    async def _trim_full_queue(self, name: str, delivery: DeliveryCounts) -> None:
        """Count the queue, and drop its oldest events if it is full."""
        dropped = 0
        events = keys.event_queue_prefix(name)
        waiting = await self._metastore.range(Range(events, prefix_end(events), count_only=True))
        delivery.waiting = waiting.count
        # Loop, because more than one batch can accumulate during the longest back-off.
        while (excess := delivery.waiting - QUEUED_EVENTS_MAX) > 0:
            removed = await delete_first_keys(
                self._metastore, events, min(excess, _DROP_BATCH_EVENTS)
            )
            if not removed:  # the destination and its queue were deleted concurrently
                delivery.waiting = 0
                break
            delivery.waiting -= removed
            dropped += removed
        _count_dropped(name, delivery, dropped)


def _count_dropped(name: str, delivery: DeliveryCounts, dropped: int) -> None:
    if dropped:
        log.error("%d undelivered events for destination %s were dropped", dropped, name)
    delivery.dropped += dropped


def _log_failure(name: str, reason: str) -> None:
    log.warning("events cannot be delivered to destination %s and stay queued: %s", name, reason)


def _decode_events(queued: Iterable[KeyValue]) -> tuple[list[_QueuedEvent], list[bytes]]:
    """Decode queued events. Return them, and the keys of those that cannot be decoded."""
    found: list[_QueuedEvent] = []
    damaged: list[bytes] = []
    for kv in queued:
        try:
            found.append(_QueuedEvent(kv, decode(EventRecord, kv.value)))
        except RecordError as error:
            log.warning("an event is damaged and will not be delivered: %r: %s", kv.key, error)
            damaged.append(kv.key)
    return found, damaged


def _group_events_by_object(events: list[_QueuedEvent]) -> dict[str, list[_QueuedEvent]]:
    found: dict[str, list[_QueuedEvent]] = {}
    for each in events:
        found.setdefault(each.object_name, []).append(each)
    return found
