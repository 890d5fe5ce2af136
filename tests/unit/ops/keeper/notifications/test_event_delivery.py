"""Delivery of event notifications: retries, expiry and slow destinations; and the transactional
queue."""

import asyncio
import json
from collections.abc import Awaitable, Callable

import msgspec
import pytest

from gateway.domain.notifications import EventCause, NotificationRule, destination_arn
from gateway.http_client.webhook import DeliveryFailed
from gateway.metadata import keys
from gateway.metadata.buckets.notifications import pack_notifications
from gateway.metadata.errors import DestinationInvalid, MetadataError
from gateway.metadata.objects.event_queue import EventRecord
from gateway.metadata.records import BucketRecord, decode, encode
from gateway.metadata.settings import destinations
from ops.keeper.notifications import delivery as notifications
from ops.keeper.notifications.brokers.interface import EventTarget
from ops.keeper.notifications.delivery import AGE_SECONDS_MAX, EventDelivery
from ops.keeper.target_workers import PAUSE_SECONDS
from placement.errors import OutcomeUnknown
from placement.membership.records import CLUSTER, cluster_record
from placement.membership.records import encode as encode_membership
from placement.metastore.interface import KeyValue, Put, Range, Txn, prefix_end
from tests.support.doubles.metadata_doubles import OWNER, Rig, stored


class Webhooks:
    """Takes messages, unless it is `down` at that address or the key is one that it never takes."""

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


class Scene:
    """Two destinations, and the duty."""

    def __init__(self) -> None:
        self.rig, self.webhooks = Rig(), Webhooks()
        self.duty = EventDelivery(self.rig.metadata, self.rig.clock, self.webhooks.send)

    async def queue(self, destination: str, *names: str, age_seconds: int = 0) -> None:
        """Events of keys with these names."""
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


def play(scene: Callable[[Scene], Awaitable[None]]) -> None:
    async def run() -> None:
        rigged = Scene()
        for name in ("one", "two"):
            await rigged.rig.metadata.destinations.create(name, f"http://{name}")
        await scene(rigged)

    asyncio.run(run())


def test_events_go_out_in_order_and_only_once() -> None:
    async def scene(it: Scene) -> None:
        names = [f"{number:03}" for number in range(250)]
        await it.queue("one", *names)
        await it.later(0)
        assert it.webhooks.taken == [("one", name) for name in names]
        assert not await waiting(it.rig)
        await it.later(100)
        assert len(it.webhooks.taken) == 250

    play(scene)


def test_a_destination_that_is_down_gets_all_later_and_holds_up_no_other() -> None:
    async def scene(it: Scene) -> None:
        it.webhooks.down.add("http://one")
        await it.queue("one", "a")
        await it.queue("two", "b")
        for _ in range(10):
            await it.later(PAUSE_SECONDS[1])
        assert it.webhooks.taken == [("two", "b")]
        assert it.duty.deliveries["one"].failed == 10
        it.webhooks.down.clear()
        await it.later(1)
        assert it.webhooks.taken == [("two", "b")]  # not before its pause is over
        await it.later(PAUSE_SECONDS[1])
        assert it.webhooks.taken == [("two", "b"), ("one", "a")]

    play(scene)


def test_a_destination_that_hangs_holds_up_no_other() -> None:
    async def scene(it: Scene) -> None:
        it.webhooks.hangs.add("http://one")
        await it.queue("one", "a")
        for name in ("b", "c"):
            await it.queue("two", name)
            async with asyncio.timeout(5):
                while ("two", name) not in it.webhooks.taken:
                    await it.duty.work()
        await it.duty.close()
        assert len(await waiting(it.rig)) == 1

    play(scene)


def test_an_event_that_is_never_taken_holds_up_no_other_and_goes_after_a_day() -> None:
    async def scene(it: Scene) -> None:
        it.webhooks.never.add("b")
        await it.queue("one", "a", "b", "c", "d", "e", "f")
        await it.later(0)
        assert [key for _, key in it.webhooks.taken] == ["a", "c", "d", "e", "f"]
        assert len(await waiting(it.rig)) == 1
        it.rig.clock.wall_ms += AGE_SECONDS_MAX * 1000
        await it.later(PAUSE_SECONDS[1])
        assert not await waiting(it.rig)
        assert it.duty.deliveries["one"].dropped == 1

    play(scene)


def test_an_event_is_not_given_up_before_it_was_tried() -> None:
    """Whatever its age: the keeper's clock may be ahead by days, or no keeper ran for so long."""

    async def scene(it: Scene) -> None:
        await it.queue("one", "a", "b", age_seconds=2 * AGE_SECONDS_MAX)
        await it.later(0)
        assert [key for _, key in it.webhooks.taken] == ["a", "b"]
        assert it.duty.deliveries["one"].dropped == 0

    play(scene)


def test_nor_because_another_one_was_refused() -> None:
    async def scene(it: Scene) -> None:
        names = [f"{number:03}" for number in range(3 * notifications.ROUND_EVENTS)]
        it.webhooks.never |= {*names[: notifications.WEBHOOK_CONCURRENCY]}
        await it.queue("one", *names, age_seconds=2 * AGE_SECONDS_MAX)
        await it.later(0)
        await it.later(PAUSE_SECONDS[0])
        assert [key for _, key in it.webhooks.taken] == names[notifications.WEBHOOK_CONCURRENCY :]
        assert it.duty.deliveries["one"].dropped == notifications.WEBHOOK_CONCURRENCY

    play(scene)


def test_an_event_that_is_never_taken_is_not_tried_with_each_page_of_others() -> None:
    """Where it ran into a timeout, hardly ten events a second were delivered, and the rest given up."""

    async def scene(it: Scene) -> None:
        it.webhooks.never.add("000")
        names = [f"{number:03}" for number in range(3 * notifications.ROUND_EVENTS)]
        await it.queue("one", *names)
        await it.later(0)
        await it.later(PAUSE_SECONDS[0])
        assert [key for _, key in it.webhooks.taken] == names[1:]
        it.webhooks.never.clear()
        await it.later(PAUSE_SECONDS[1])
        assert not await waiting(it.rig)

    play(scene)


def test_many_events_that_are_never_taken_hold_up_no_other() -> None:
    """More than are sent at once, and more than are read at once."""

    async def scene(it: Scene) -> None:
        names = [f"{number:03}" for number in range(notifications.ROUND_EVENTS + 10)]
        it.webhooks.never.update(names)
        await it.queue("one", *names, "then taken", "z")
        it.webhooks.never.add("then taken")
        for _ in range(len(names)):
            await it.later(PAUSE_SECONDS[1])
        assert [key for _, key in it.webhooks.taken] == ["z"]
        it.webhooks.never.remove("then taken")
        for _ in range(len(names)):
            await it.later(PAUSE_SECONDS[1])
        assert [key for _, key in it.webhooks.taken] == ["z", "then taken"]
        assert len(await waiting(it.rig)) == len(names)

    play(scene)


def test_what_was_refused_is_remembered_though_an_event_comes_before_it() -> None:
    """Of a gateway whose clock is behind. All others were tried again then, a few a minute, before later ones."""

    async def scene(it: Scene) -> None:
        names = [f"{number:03}" for number in range(3 * notifications.ROUND_EVENTS)]
        it.webhooks.never.update(names)
        await it.queue("one", *names)
        for _ in names[:: notifications.WEBHOOK_CONCURRENCY]:
            await it.later(PAUSE_SECONDS[1])
        await it.queue("one", "early", age_seconds=9)
        await it.later(PAUSE_SECONDS[1])
        it.rig.clock.wall_ms += 1000
        await it.queue("one", "late")
        for _ in range(2):
            await it.later(PAUSE_SECONDS[1])
        assert [key for _, key in it.webhooks.taken] == ["early", "late"]

    play(scene)


def test_a_broker_gets_the_events_of_an_object_in_order_or_waits() -> None:
    async def scene(it: Scene) -> None:
        broker = "kafka://one:9092/events"
        await it.rig.metadata.destinations.create("one", broker, replace=True)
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

        duty = EventDelivery(it.rig.metadata, it.rig.clock, send)
        for _ in range(15):
            for age_seconds in (0, 7):  # by the clocks of two gateways
                await it.queue("one", "0", "1", "2", age_seconds=age_seconds)
            it.rig.clock.wall_ms += 1
        while await duty.work():
            pass
        assert [len(orders) for orders in sent.values()] == [30, 0, 30]
        while refusals or await waiting(it.rig):
            it.rig.clock.seconds += PAUSE_SECONDS[1]
            await duty.work()
        assert all(len(orders) == 30 for orders in sent.values())
        assert all(orders == sorted(orders) for orders in sent.values())

    play(scene)


def test_events_are_later_than_those_of_before_a_move_to_another_metadata() -> None:
    """Whose revisions begin anew: who compares sequencers would take them for old ones."""

    async def sequencer(life: int, changes: int) -> str:
        it, told = Scene(), list[str]()
        await it.rig.metadata.destinations.create("one", "http://one")
        record = encode_membership(cluster_record(b"c" * 16, life, b"k" * 32))
        for _ in range(changes):
            await it.rig.memory.txn(Txn((), (Put(CLUSTER, record),)))

        async def send(_: EventTarget, __: str, message: bytes) -> None:
            told.append(json.loads(message)["Records"][0]["s3"]["object"]["sequencer"])

        duty = EventDelivery(it.rig.metadata, it.rig.clock, send)
        await it.queue("one", "a")
        while await duty.work():
            pass
        return told[0]

    async def scene() -> None:
        assert await sequencer(1, 100) < await sequencer(2, 1)

    asyncio.run(scene())


def test_of_too_many_the_oldest_go(monkeypatch: pytest.MonkeyPatch) -> None:
    """However many came in a pause."""
    monkeypatch.setattr(notifications, "WAITING_MAX", 5)
    monkeypatch.setattr(notifications, "_DROPPED_AT_ONCE", 2)

    async def scene(it: Scene) -> None:
        it.webhooks.down.add("http://one")
        await it.queue("one", *"abcdefgh")
        await it.later(0)
        it.webhooks.down.clear()
        await it.later(PAUSE_SECONDS[1])
        assert sorted(key for _, key in it.webhooks.taken) == list("defgh")
        assert it.duty.deliveries["one"].dropped == 3

    play(scene)


def test_a_destination_whose_record_is_damaged_holds_up_no_other() -> None:
    async def scene(it: Scene) -> None:
        await it.rig.memory.txn(Txn((), (Put(keys.destination("one"), b"\xff"),)))
        await it.queue("one", "a")
        await it.queue("two", "b")
        await it.later(0)
        assert it.webhooks.taken == [("two", "b")]
        await it.rig.metadata.destinations.create("one", "http://one", replace=True)
        await it.later(PAUSE_SECONDS[1])
        assert it.webhooks.taken == [("two", "b"), ("one", "a")]

    play(scene)


def test_what_is_sent_to_a_deleted_destination_goes() -> None:
    async def scene(it: Scene) -> None:
        await it.queue("gone", "a", "b")
        await it.queue("two", "c")
        await it.later(0)
        assert it.webhooks.taken == [("two", "c")]
        assert it.duty.deliveries["gone"].dropped == 2
        assert not await waiting(it.rig)

    play(scene)


def test_a_removal_in_the_millisecond_of_the_write_is_an_event_of_its_own() -> None:
    """By the clock of another machine."""

    async def scene() -> None:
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

    asyncio.run(scene())


@pytest.mark.parametrize("seed", range(30))
def test_there_is_an_event_exactly_for_each_change_that_took_place(seed: int) -> None:
    """Two gateways write and delete one key while answers get lost."""

    async def scene() -> None:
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
                except (MetadataError, OutcomeUnknown):
                    continue

        await asyncio.gather(gateway(), gateway())
        entry, _ = await rig.metadata.lookup("bucket", "k", OWNER)
        record_key = entry.object_key("k")
        changes = []
        async for batch in rig.memory.watch(record_key, start_revision=2):
            changes += [(each.kv.mod_revision, each.deleted) for each in batch.events]
            break
        told = [
            (kv.create_revision, decode(EventRecord, kv.value).event == "ObjectRemoved:Delete")
            for kv in await waiting(rig)
        ]
        assert sorted(told) == changes
        assert changes

    asyncio.run(scene())


def test_one_of_the_most_destinations_that_there_may_be_can_be_changed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(destinations, "DESTINATIONS_MAX", 2)

    async def scene(it: Scene) -> None:
        named = it.rig.metadata.destinations
        with pytest.raises(DestinationInvalid, match="limit of 2 destinations"):
            await named.create("three", "http://three")
        changed = await named.create("two", "http://elsewhere", replace=True)
        assert changed.url == "http://elsewhere"

    play(scene)
