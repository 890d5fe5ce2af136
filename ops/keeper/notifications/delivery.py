"""Delivers queued event notifications, oldest first and at least once.

Each destination has its own task, so a slow one delays no other. An event is deleted once its
destination has accepted it. Failed events are retried, with a back-off that grows while nothing is
delivered.

A round ends when a whole batch fails. Objects with rejected events then go behind all others, and
are retried at most once a minute while others wait, so that they cannot block the queue. Events of
one object are sent in order, and for a broker only until one fails. Rejected events that are older
than a day are dropped and counted, as are the oldest events of a full queue.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Iterable
from copy import deepcopy
from typing import Final, NamedTuple

from gateway.domain.broker_addresses import broker_system_for_url
from gateway.http_client.webhook import DeliveryFailed
from gateway.metadata import keys
from gateway.metadata.errors import SecretDecryptionFailed
from gateway.metadata.objects.event_queue import EventRecord
from gateway.metadata.records import RecordError, decode
from gateway.metadata.settings.destinations import DestinationRecord
from gateway.metadata.store import Metadata
from ops.keeper.batches import chunks
from ops.keeper.buckets.usage_checkpoint import read_incarnation
from ops.keeper.job_status import DeliveryCounts, NotificationsStatus
from ops.keeper.notifications.brokers.interface import EventTarget
from ops.keeper.notifications.event_messages import encode_event_message
from ops.keeper.target_workers import BACKOFF_RANGE_SECONDS, TargetWorkers
from placement.metastore.interface import DeleteRange, KeyValue, Range, prefix_end
from placement.metastore.pages import iter_pages_with_prefix, list_key_groups_with_prefix
from placement.metastore.writes import delete_first_keys, write_all
from placement.runtime.clock import Clock

EVENTS_PER_ROUND: Final = 100
"""The number of a destination's events that are read in one request."""
WEBHOOK_CONCURRENCY: Final = 4
"""The number of concurrent messages to one webhook."""
BROKER_CONCURRENCY: Final = 32
"""The number of concurrent messages to one broker. They share a connection."""
AGE_SECONDS_MAX: Final = 24 * 3600
QUEUED_EVENTS_MAX: Final = 100_000
"""The most events queued for one destination, which take about 50 MB in AWS's format."""
_DROP_BATCH_EVENTS: Final = 10_000
_PAGE_KEYS: Final = 100
_SEQUENCER_REVISION_BITS: Final = 48
"""An event's `sequencer` has the revision in this many low bits, below the metadata generation."""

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


class EventDelivery:
    """The background job that delivers queued events, one batch at a time per destination."""

    def __init__(self, metadata: Metadata, clock: Clock, send: SendEvent) -> None:
        self._metadata = metadata
        self._metastore = metadata.metastore
        self._clock = clock
        self._send = send
        self._rounds = TargetWorkers(clock)
        self._rejected: dict[str, dict[str, float]] = {}
        """The time of the last attempt for objects with a rejected event, by destination."""
        self._incarnation = 0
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
        waiting = await self._destinations_with_events()
        for name in self.deliveries.keys() - waiting:
            self.deliveries[name].waiting = 0
        idle = [name for name in waiting if self._rounds.can_start_round(name)]
        if idle:
            # Revisions restart when the metadata is migrated or rebuilt, so sequencers include the
            # incarnation.
            incarnation, _ = await read_incarnation(self._metastore)
            self._incarnation = incarnation or self._incarnation
            for name in idle:
                self._rounds.begin(name, self._run_delivery_round(name))
        return await self._rounds.wait()

    async def close(self) -> None:
        """Cancel the running deliveries. The job's next leader sends their events again."""
        await self._rounds.close()

    async def _destinations_with_events(self) -> list[str]:
        queues = await list_key_groups_with_prefix(
            self._metastore, keys.EVENTS, keys.queue_prefix_of_event, page_keys=_PAGE_KEYS
        )
        return [queue[len(keys.EVENTS) : -1].decode() for queue in queues]

    async def _run_delivery_round(self, name: str) -> bool:
        delivery = self.deliveries.setdefault(name, DeliveryCounts())
        events = keys.event_queue_prefix(name)
        try:
            destination = await self._metadata.destinations.read(name)
        # the events are delivered once an operator replaces the destination
        except RecordError as error:
            await self._trim_full_queue(name, delivery)
            return self._record_failure(name, delivery, str(error), progressed=False)
        if destination is None:  # deleted, although bucket rules may still name it
            removed = await delete_first_keys(self._metastore, events, _DROP_BATCH_EVENTS)
            delivery.dropped += removed
            self._rejected.pop(name, None)
            return removed == _DROP_BATCH_EVENTS
        queued, done, is_more = await self._read_event_page(name)
        accepted, rejected, failure = await self._deliver(destination, queued)
        # Drop old events only after an attempt: with a clock that is ahead, every event looks too
        # old.
        expired = [key for key in rejected if key < self._expiry_cutoff_key(name)]
        done += accepted + expired
        await write_all(self._metastore, [DeleteRange(key) for key in done])
        delivery.delivered += len(accepted)
        await self._trim_full_queue(name, delivery, len(expired))
        if failure is None:
            if not self._rejected[name]:
                self._rounds.reset_backoff(name)
            return is_more
        return self._record_failure(name, delivery, failure, progressed=bool(accepted))

    def _record_failure(
        self, name: str, delivery: DeliveryCounts, why: str, *, progressed: bool
    ) -> bool:
        """Count a failed delivery round and back off. Return False, as nothing more is due."""
        delivery.failed += 1
        if self._rounds.back_off(name, progressed=progressed):
            log.warning(
                "events cannot be delivered to destination %s and stay queued: %s", name, why
            )
        return False

    async def _read_event_page(self, name: str) -> tuple[list[_QueuedEvent], list[bytes], bool]:
        """Return the next events, the keys of undecodable events, and whether more are queued.

        Reading continues past pages that hold only objects with rejected events. Those objects are
        sorted last.
        """
        rejected = self._rejected.setdefault(name, {})
        found: list[_QueuedEvent] = []
        damaged: list[bytes] = []
        async for page in iter_pages_with_prefix(
            self._metastore, keys.event_queue_prefix(name), page_keys=EVENTS_PER_ROUND
        ):
            events, unreadable = _decode_events(page.kvs)
            found += events
            damaged += unreadable
            if any(each.object_name not in rejected for each in events):
                break
        if not page.more:  # the whole queue was read, so other objects have no events left
            for removed in rejected.keys() - {each.object_name for each in found}:
                del rejected[removed]
        # Order an object's events by revision, because the gateways' clocks may differ.
        found.sort(
            key=lambda each: (
                rejected.get(each.object_name, -math.inf),
                each.stored.create_revision,
            )
        )
        if found and found[0].object_name not in rejected:
            # While other events wait, retry rejected ones rarely: their timeouts would take most of
            # the time.
            due = self._clock.monotonic() - BACKOFF_RANGE_SECONDS[1]
            found = [each for each in found if rejected.get(each.object_name, -math.inf) <= due]
        return found, damaged, page.more

    async def _deliver(
        self, destination: DestinationRecord, events: list[_QueuedEvent]
    ) -> tuple[list[bytes], list[bytes], str | None]:
        """Send events. Return the accepted keys, the rejected keys, and the last error."""
        try:
            authorization = self._metadata.destinations.decrypt_credentials(destination)
        except SecretDecryptionFailed as error:
            return [], [], str(error)
        target = EventTarget(destination.url, authorization)
        to_broker = bool(broker_system_for_url(destination.url))
        size = BROKER_CONCURRENCY if to_broker else WEBHOOK_CONCURRENCY
        rejected = self._rejected[destination.name]
        accepted: list[bytes] = []
        not_accepted: list[bytes] = []
        failure: str | None = None
        held: set[str] = set()
        for some in chunks(events, size):
            group = [each for each in some if each.object_name not in held]
            by_object = _group_events_by_object(group)
            outcomes = await asyncio.gather(
                *(self._send_in_order(target, each, stops=to_broker) for each in by_object.values())
            )
            for name, (sent, unsent, error_message) in zip(by_object, outcomes, strict=True):
                accepted += [each.stored.key for each in sent]
                not_accepted += [each.stored.key for each in unsent]
                if error_message is None:
                    rejected.pop(name, None)
                else:
                    failure, rejected[name] = error_message, self._clock.monotonic()
            if group and not any(sent for sent, _, _ in outcomes):
                break
            if to_broker:
                reached = set(accepted)
                held |= {each.object_name for each in group if each.stored.key not in reached}
        return accepted, not_accepted, failure

    async def _send_in_order(
        self, target: EventTarget, events: list[_QueuedEvent], *, stops: bool
    ) -> tuple[list[_QueuedEvent], list[_QueuedEvent], str | None]:
        """Send one object's events in order. Return the accepted and the rejected events, and the
        last error.

        With `stops`, stop at the first failure.
        """
        accepted: list[_QueuedEvent] = []
        rejected: list[_QueuedEvent] = []
        failure: str | None = None
        for each in events:
            order = (self._incarnation << _SEQUENCER_REVISION_BITS) + each.stored.create_revision
            message = encode_event_message(each.event, order)
            try:
                await self._send(target, each.object_name, message)
            except DeliveryFailed as error:
                failure = str(error)
                rejected.append(each)
                if stops:
                    break
            else:
                accepted.append(each)
        return accepted, rejected, failure

    def _expiry_cutoff_key(self, name: str) -> bytes:
        """Return the queue key before which events are older than `AGE_SECONDS_MAX`."""
        oldest_ms = self._clock.cutoff_us(AGE_SECONDS_MAX) // 1000
        return keys.event_queue_prefix(name) + oldest_ms.to_bytes(8, "big")

    async def _trim_full_queue(self, name: str, delivery: DeliveryCounts, dropped: int = 0) -> None:
        """Drop the oldest events of a full queue. `dropped` counts those dropped for age."""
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
        if dropped:
            log.error("%d undelivered events for destination %s were dropped", dropped, name)
        delivery.dropped += dropped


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
