"""The transactional event queue and its delivery: retries, expiry and slow destinations."""

import asyncio
import json

import msgspec
import pytest

from gateway.domain.notifications import EventCause, NotificationRule, destination_arn
from gateway.http_client.webhook import DeliveryFailed
from gateway.metadata import keys
from gateway.metadata.buckets.notifications import pack_notifications
from gateway.metadata.errors import DestinationInvalid, MetadataError
from gateway.metadata.objects.event_queue import EventRecord, FailedReplication, queue_event
from gateway.metadata.records import BucketRecord, decode, encode
from gateway.metadata.settings import destinations
from ops.keeper.notifications import delivery as notifications
from ops.keeper.notifications.brokers.interface import EventTarget
from ops.keeper.notifications.delivery import AGE_SECONDS_MAX, EventDelivery
from ops.keeper.target_workers import BACKOFF_RANGE_SECONDS
from ops.keeper.windows.feeding import PAGE_ENTRIES_MIN
from ops.keeper.windows.sending import FAILURES_BEFORE_HALT
from placement.errors import OutcomeUnknown
from placement.membership.records import CLUSTER, cluster_record
from placement.membership.records import encode as encode_membership
from placement.metastore.interface import KeyValue, Put, Range, Txn, prefix_end
from tests.support.doubles.metadata_doubles import OWNER, Rig, stored


class Webhooks:
    """Fake webhooks that accept a message unless its address is `down` or its key is always
    rejected.
    """

    def __init__(self) -> None:
        self.taken: list[tuple[str, str]] = []
        self.down: set[str] = set()
        self.never: set[str] = set()
        self.hangs: set[str] = set()

    async def send(self, target: EventTarget, name: str, message: bytes) -> None:
        key = json.loads(message)["Key"].removeprefix("b/")
        assert name == f"b/{key}"
        if target.url in self.hangs:
            await asyncio.Event().wait()
        if target.url in self.down or key in self.never:
            raise DeliveryFailed("no")
        self.taken.append((target.url.removeprefix("http://"), key))


class DeliveryHarness:
    """Two event destinations and the delivery job."""

    def __init__(self) -> None:
        self.rig, self.webhooks = Rig(), Webhooks()
        self.duty = EventDelivery(self.rig.metadata, self.rig.clock, self.webhooks.send)

    async def queue(self, destination: str, *names: str, age_seconds: int = 0) -> None:
        """Queue one event for each of the given object keys."""
        at_ms = self.rig.clock.wall_ms - age_seconds * 1000
        for name in names:
            event = EventRecord(
                event="ObjectCreated:Put", rule_id="r", bucket="b", owner="o", region="",
                at_ms=at_ms, principal="p", remote="", request_id="", key=name,
            )  # fmt: skip
            key = keys.event(destination, at_ms, name.encode().rjust(8))
            await self.rig.memory.txn(Txn((), (Put(key, encode(event)),)))

    async def later(self, seconds: float) -> None:
        self.rig.clock.seconds += seconds
        while await self.duty.work():
            pass


async def waiting(rig: Rig) -> tuple[KeyValue, ...]:
    return (await rig.memory.range(Range(keys.EVENTS, prefix_end(keys.EVENTS)))).kvs


async def create_harness() -> DeliveryHarness:
    rigged = DeliveryHarness()
    for name in ("one", "two"):
        await rigged.rig.metadata.destinations.create(name, f"http://{name}")
    return rigged


async def test_events_are_delivered_in_order_and_only_once() -> None:
    harness = await create_harness()
    names = [f"{number:03}" for number in range(250)]
    await harness.queue("one", *names)
    await harness.later(0)
    assert harness.webhooks.taken == [("one", name) for name in names]
    assert not await waiting(harness.rig)
    await harness.later(100)
    assert len(harness.webhooks.taken) == 250


async def test_offline_destination_catches_up_and_does_not_block_others() -> None:
    harness = await create_harness()
    harness.webhooks.down.add("http://one")
    await harness.queue("one", "a")
    await harness.queue("two", "b")
    for _ in range(10):
        await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert harness.webhooks.taken == [("two", "b")]
    assert harness.duty.deliveries["one"].failed == 10
    harness.webhooks.down.clear()
    await harness.later(1)
    assert harness.webhooks.taken == [("two", "b")]  # no retry before the backoff ends
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert harness.webhooks.taken == [("two", "b"), ("one", "a")]


async def test_hung_destination_does_not_block_others() -> None:
    harness = await create_harness()
    harness.webhooks.hangs.add("http://one")
    await harness.queue("one", "a")
    for name in ("b", "c"):
        await harness.queue("two", name)
        async with asyncio.timeout(5):
            while ("two", name) not in harness.webhooks.taken:
                await harness.duty.work()
    await harness.duty.close()
    assert len(await waiting(harness.rig)) == 1


async def test_rejected_event_does_not_block_others_and_expires_after_a_day() -> None:
    harness = await create_harness()
    harness.webhooks.never.add("b")
    await harness.queue("one", "a", "b", "c", "d", "e", "f")
    await harness.later(0)
    assert [key for _, key in harness.webhooks.taken] == ["a", "c", "d", "e", "f"]
    assert len(await waiting(harness.rig)) == 1
    harness.rig.clock.wall_ms += AGE_SECONDS_MAX * 1000
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert not await waiting(harness.rig)
    assert harness.duty.deliveries["one"].dropped == 1


async def test_event_does_not_expire_before_its_first_attempt() -> None:
    """An event can look days old because the keeper's clock is ahead or no keeper was running."""
    harness = await create_harness()
    await harness.queue("one", "a", "b", age_seconds=2 * AGE_SECONDS_MAX)
    await harness.later(0)
    assert [key for _, key in harness.webhooks.taken] == ["a", "b"]
    assert harness.duty.deliveries["one"].dropped == 0


async def test_event_does_not_expire_because_another_was_rejected() -> None:
    harness = await create_harness()
    names = [f"{number:03}" for number in range(3 * PAGE_ENTRIES_MIN)]
    harness.webhooks.never |= {*names[:FAILURES_BEFORE_HALT]}
    await harness.queue("one", *names, age_seconds=2 * AGE_SECONDS_MAX)
    await harness.later(0)
    await harness.later(BACKOFF_RANGE_SECONDS[0])
    assert [key for _, key in harness.webhooks.taken] == names[FAILURES_BEFORE_HALT:]
    assert harness.duty.deliveries["one"].dropped == FAILURES_BEFORE_HALT


async def test_rejected_event_is_not_retried_with_every_page() -> None:
    """A timeout on every page would limit delivery to about ten events per second."""
    harness = await create_harness()
    harness.webhooks.never.add("000")
    names = [f"{number:03}" for number in range(3 * PAGE_ENTRIES_MIN)]
    await harness.queue("one", *names)
    await harness.later(0)
    await harness.later(BACKOFF_RANGE_SECONDS[0])
    assert [key for _, key in harness.webhooks.taken] == names[1:]
    harness.webhooks.never.clear()
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert not await waiting(harness.rig)


async def test_many_rejected_events_do_not_block_others() -> None:
    """More events are rejected than fit in one send batch or one read page."""
    harness = await create_harness()
    names = [f"{number:03}" for number in range(PAGE_ENTRIES_MIN + 10)]
    harness.webhooks.never.update(names)
    await harness.queue("one", *names, "then taken", "z")
    harness.webhooks.never.add("then taken")
    for _ in range(len(names)):
        await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert [key for _, key in harness.webhooks.taken] == ["z"]
    harness.webhooks.never.remove("then taken")
    for _ in range(len(names)):
        await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert [key for _, key in harness.webhooks.taken] == ["z", "then taken"]
    assert len(await waiting(harness.rig)) == len(names)


async def test_rejections_are_remembered_when_an_earlier_event_arrives() -> None:
    """A gateway whose clock is behind queues such an event. It must not cause a retry of all
    others.
    """
    harness = await create_harness()
    names = [f"{number:03}" for number in range(3 * PAGE_ENTRIES_MIN)]
    harness.webhooks.never.update(names)
    await harness.queue("one", *names)
    for _ in names[::FAILURES_BEFORE_HALT]:
        await harness.later(BACKOFF_RANGE_SECONDS[1])
    await harness.queue("one", "early", age_seconds=9)
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    harness.rig.clock.wall_ms += 1000
    await harness.queue("one", "late")
    for _ in range(2):
        await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert [key for _, key in harness.webhooks.taken] == ["early", "late"]


async def test_broker_receives_the_events_of_an_object_in_order() -> None:
    harness = await create_harness()
    broker = "kafka://one:9092/events"
    await harness.rig.metadata.destinations.create("one", broker, replace=True)
    sent: dict[str, list[str]] = {"b/0": [], "b/1": [], "b/2": []}
    refusals = 3

    async def send(target: EventTarget, name: str, message: bytes) -> None:
        nonlocal refusals
        order = json.loads(message)["Records"][0]["s3"]["object"]["sequencer"]
        for _ in range(int(order, 16) % 5):
            await asyncio.sleep(0)
        if name == "b/1" and refusals:
            refusals -= 1
            raise DeliveryFailed("no")
        sent[name].append(order)

    job = EventDelivery(harness.rig.metadata, harness.rig.clock, send)
    for _ in range(15):
        for age_seconds in (0, 7):  # by the clocks of two gateways
            await harness.queue("one", "0", "1", "2", age_seconds=age_seconds)
        harness.rig.clock.wall_ms += 1
    while await job.work():
        pass
    assert [len(orders) for orders in sent.values()] == [30, 0, 30]
    while refusals or await waiting(harness.rig):
        harness.rig.clock.seconds += BACKOFF_RANGE_SECONDS[1]
        await job.work()
    assert all(len(orders) == 30 for orders in sent.values())
    assert all(orders == sorted(orders) for orders in sent.values())


async def test_sequencers_keep_increasing_after_a_metadata_migration() -> None:
    """Revisions restart after a migration, but consumers order events by their sequencers."""

    async def sequencer(life: int, changes: int) -> str:
        harness, delivered = DeliveryHarness(), list[str]()
        await harness.rig.metadata.destinations.create("one", "http://one")
        record = encode_membership(cluster_record(b"c" * 16, life, b"k" * 32))
        for _ in range(changes):
            await harness.rig.memory.txn(Txn((), (Put(CLUSTER, record),)))

        async def send(_: EventTarget, __: str, message: bytes) -> None:
            delivered.append(json.loads(message)["Records"][0]["s3"]["object"]["sequencer"])

        job = EventDelivery(harness.rig.metadata, harness.rig.clock, send)
        await harness.queue("one", "a")
        while await job.work():
            pass
        return delivered[0]

    assert await sequencer(1, 100) < await sequencer(2, 1)


async def test_oldest_events_are_dropped_when_the_queue_is_full(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The limit holds however many events arrive during a backoff."""
    monkeypatch.setattr(notifications, "QUEUED_EVENTS_MAX", 5)
    monkeypatch.setattr(notifications, "_DROP_BATCH_EVENTS", 2)
    harness = await create_harness()
    harness.webhooks.down.add("http://one")
    await harness.queue("one", *"abcdefgh")
    await harness.later(0)
    harness.webhooks.down.clear()
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert sorted(key for _, key in harness.webhooks.taken) == list("defgh")
    assert harness.duty.deliveries["one"].dropped == 3


async def test_damaged_destination_record_does_not_block_others() -> None:
    harness = await create_harness()
    await harness.rig.memory.txn(Txn((), (Put(keys.destination("one"), b"\xff"),)))
    await harness.queue("one", "a")
    await harness.queue("two", "b")
    await harness.later(0)
    assert harness.webhooks.taken == [("two", "b")]
    await harness.rig.metadata.destinations.create("one", "http://one", replace=True)
    await harness.later(BACKOFF_RANGE_SECONDS[1])
    assert harness.webhooks.taken == [("two", "b"), ("one", "a")]


async def test_events_for_a_deleted_destination_are_dropped() -> None:
    harness = await create_harness()
    await harness.queue("gone", "a", "b")
    await harness.queue("two", "c")
    await harness.later(0)
    assert harness.webhooks.taken == [("two", "c")]
    assert harness.duty.deliveries["gone"].dropped == 2
    assert not await waiting(harness.rig)


async def test_a_deleted_destinations_long_queue_is_dropped_in_steps(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """PostgreSQL rejects a transaction that deletes more than 100,000 keys."""
    monkeypatch.setattr(notifications, "_DROP_BATCH_EVENTS", 2)
    harness = await create_harness()
    await harness.queue("gone", *"abcde")
    before = await harness.rig.memory.range(Range(CLUSTER))
    await harness.later(0)
    after = await harness.rig.memory.range(Range(CLUSTER))
    assert after.revision - before.revision == 3
    assert harness.duty.deliveries["gone"].dropped == 5
    assert not await waiting(harness.rig)


async def test_write_and_delete_in_the_same_millisecond_are_separate_events() -> None:
    """The two timestamps can be equal because they come from different machines."""
    rig = Rig()
    await rig.ready()
    events = ("s3:ObjectCreated:*", "s3:ObjectRemoved:*")
    rule = NotificationRule(id="r", kind="Queue", arn=destination_arn("one"), events=events)

    def notifying(record: BucketRecord) -> BucketRecord:
        return msgspec.structs.replace(record, notifications=pack_notifications((rule,)))

    await rig.metadata.change_bucket("bucket", OWNER, notifying)
    entry, _ = await rig.metadata.lookup("bucket", "k", OWNER)
    key, record, at_ms = entry.object_key("k"), rig.record(), rig.clock.wall_ms
    cause = EventCause("ObjectCreated:Put")
    await rig.metadata.commits.commit(entry, key, record, stored=stored(record), cause=cause)
    entry, previous = await rig.metadata.lookup("bucket", "k", OWNER)
    rig.clock.wall_ms = at_ms
    removal = EventCause("ObjectRemoved")
    await rig.metadata.commits.delete(entry, key, previous=previous, cause=removal)
    assert len(await waiting(rig)) == 2


@pytest.mark.parametrize("seed", range(30))
async def test_every_committed_change_has_exactly_one_event(seed: int) -> None:
    """Two gateways write and delete one key while metastore responses are lost."""
    rig = Rig(seed, lost_responses=0.3)
    await rig.ready()
    rule = NotificationRule(
        id="r",
        kind="Queue",
        arn=destination_arn("one"),
        events=("s3:ObjectCreated:*", "s3:ObjectRemoved:*"),
    )

    def notifying(record: BucketRecord) -> BucketRecord:
        return msgspec.structs.replace(record, notifications=pack_notifications((rule,)))

    rig.faulty.lost_responses = 0.0
    await rig.metadata.change_bucket("bucket", OWNER, notifying)
    rig.faulty.lost_responses = 0.3

    async def gateway() -> None:
        metadata = rig.gateway()
        for _ in range(4):
            entry, previous = await metadata.lookup("bucket", "k", OWNER)
            key = entry.object_key("k")
            record = rig.record()
            try:
                await metadata.commits.commit(
                    entry,
                    key,
                    record,
                    stored=stored(record),
                    previous=previous,
                    cause=EventCause("ObjectCreated:Put"),
                )
                entry, previous = await metadata.lookup("bucket", "k", OWNER)
                await metadata.commits.delete(
                    entry, key, previous=previous, cause=EventCause("ObjectRemoved")
                )
            except MetadataError, OutcomeUnknown:
                continue

    await asyncio.gather(gateway(), gateway())
    entry, _ = await rig.metadata.lookup("bucket", "k", OWNER)
    record_key = entry.object_key("k")
    changes = []
    async for batch in rig.memory.watch(record_key, start_revision=2):
        changes += [(each.kv.mod_revision, each.deleted) for each in batch.events]
        break
    delivered = [
        (kv.create_revision, decode(EventRecord, kv.value).event == "ObjectRemoved:Delete")
        for kv in await waiting(rig)
    ]
    assert sorted(delivered) == changes
    assert changes


async def test_destination_can_be_changed_at_the_destination_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(destinations, "DESTINATIONS_MAX", 2)
    harness = await create_harness()
    named = harness.rig.metadata.destinations
    with pytest.raises(DestinationInvalid, match="limit of 2 destinations"):
        await named.create("three", "http://three")
    changed = await named.create("two", "http://elsewhere", replace=True)
    assert changed.url == "http://elsewhere"


@pytest.mark.parametrize("url", ["kafka://one:9092/events", "http://one"])
async def test_backlog_keeps_each_objects_order_if_the_gateways_clocks_differ(url: str) -> None:
    harness = await create_harness()
    await harness.rig.metadata.destinations.create("one", url, replace=True)
    names = [f"{number:03}" for number in range(5 * PAGE_ENTRIES_MIN)]
    sent: dict[str, list[str]] = {f"b/{name}": [] for name in names}

    async def send(_: EventTarget, name: str, message: bytes) -> None:
        sent[name].append(json.loads(message)["Records"][0]["s3"]["object"]["sequencer"])
        if name == "b/000" and len(sent[name]) == 1:
            await harness.queue("one", *names, age_seconds=4)

    await harness.queue("one", *names)
    await harness.queue("one", *names, age_seconds=2)
    job = EventDelivery(harness.rig.metadata, harness.rig.clock, send)
    while await job.work():
        pass
    assert all(len(orders) == 3 and orders == sorted(orders) for orders in sent.values())


async def test_replication_failures_in_the_same_millisecond_are_separate_events() -> None:
    rig = Rig()
    await rig.ready()
    rule = NotificationRule(
        id="r", kind="Queue", arn=destination_arn("one"), events=("s3:Replication:*",)
    )
    packed = pack_notifications((rule,))
    entry = await rig.metadata.change_bucket(
        "bucket", OWNER, lambda old: msgspec.structs.replace(old, notifications=packed)
    )
    cause, record = EventCause("Replication:OperationFailedReplication"), rig.record()
    for destination in ("near", "far"):
        failure = FailedReplication(rule_id="r", destination=destination, made_ms=0, reason="")
        puts = queue_event(entry, cause, entry.object_key("k"), record, 1, replication=failure)
        await rig.memory.txn(Txn((), puts))
    assert len(await waiting(rig)) == 2
