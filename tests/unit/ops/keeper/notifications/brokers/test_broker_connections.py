"""Connections to message brokers: how each client publishes, and what happens when one fails."""

import asyncio
import contextlib
import logging
import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import aiokafka
import aiormq
import pytest

from gateway.domain.broker_addresses import BrokerAddress
from gateway.http_client.webhook import DeliveryFailed
from ops.keeper.notifications.brokers import clients, connections
from ops.keeper.notifications.brokers.clients import BrokerLibraryMissing, require_client_library
from ops.keeper.notifications.brokers.connections import IDLE_TIMEOUT_SECONDS, BrokerConnections
from ops.keeper.notifications.brokers.interface import (
    BrokerClient,
    BrokerLogin,
    EventTarget,
    Publisher,
)
from placement.runtime.tls import server_context
from tests.support.doubles.certificates import certificate_for_loopback
from tests.support.doubles.metadata_doubles import TestClock
from tests.support.doubles.tcp_listener import Listener, Serve
from tests.support.skips import MachineLimit
from tests.support.waiting import eventually_async

ADDRESSES = {
    "kafka": "kafka://{}/events",
    "nats": "nats://{}/events",
    "jetstream": "nats://{}/events?jetstream",
    "amqp": "amqp://{}/?routing_key=events",
    "redis": "redis://{}/0?list=events",
    "mqtt": "mqtt://{}/events",
}


@pytest.fixture(autouse=True)
def _loggers() -> Iterator[None]:
    """Restore the loggers that broker clients silence on first use."""
    levels = {
        name: logging.getLogger(name).level
        for name in ("aiokafka", "nats", "aiormq", "redis", "paho")
    }
    yield
    for name, level in levels.items():
        logging.getLogger(name).setLevel(level)


async def silent(reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
    while await reader.read(1000):
        pass


async def hangs_up(reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
    await reader.read(1)


@pytest.mark.parametrize("system", ADDRESSES)
async def test_delivery_fails_if_the_server_never_responds(
    system: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connections, "TIMEOUT_SECONDS", 0.3)
    listener = Listener(silent)
    brokers = BrokerConnections(TestClock())
    async with listener as place:
        target = EventTarget(ADDRESSES[system].format(place))
        with pytest.raises(DeliveryFailed, match="no response"):
            await brokers.publish(target, "b/k", b"{}")
        assert listener.connections
        await eventually_async(lambda: listener.open == 0)
    await brokers.close()


@pytest.mark.parametrize("system", ADDRESSES)
async def test_delivery_fails_if_the_server_is_offline(system: str) -> None:
    brokers = BrokerConnections(TestClock())
    async with Listener(silent) as place:
        pass
    with pytest.raises(DeliveryFailed) as failed:
        await brokers.publish(EventTarget(ADDRESSES[system].format(place)), "b/k", b"{}")
    assert str(failed.value).isprintable()
    await brokers.close()


@pytest.mark.parametrize("system", ADDRESSES)
async def test_a_server_is_reached_at_an_ipv6_address(system):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip(MachineLimit.NO_IPV6)
    listener = Listener(silent, host="::1")
    brokers = BrokerConnections(TestClock())
    async with listener as place:
        target = EventTarget(ADDRESSES[system].format(place))
        publishing = asyncio.create_task(brokers.publish(target, "b/k", b"{}"))
        await eventually_async(lambda: listener.connections > 0 or publishing.done())
        publishing.cancel()
        await asyncio.gather(publishing, return_exceptions=True)
        await brokers.close()
        assert listener.connections
        await eventually_async(lambda: listener.open == 0)


async def test_mqtt_connection_that_opens_after_a_cancellation_is_closed(monkeypatch):
    """paho connects in a thread, which continues after the delivery was cancelled."""
    create_connection = socket.create_connection
    resume = threading.Event()
    opened = []

    def connect_slowly(*arguments, **options):
        opened.append(create_connection(*arguments, **options))
        resume.wait()
        return opened[-1]

    monkeypatch.setattr(socket, "create_connection", connect_slowly)
    listener = Listener(silent)
    brokers = BrokerConnections(TestClock())
    async with listener as place:
        target = EventTarget(ADDRESSES["mqtt"].format(place))
        publishing = asyncio.create_task(brokers.publish(target, "b/k", b"{}"))
        try:
            await eventually_async(lambda: listener.open == 1)
            publishing.cancel()
            await eventually_async(publishing.cancelled)
        finally:
            resume.set()
        await eventually_async(lambda: listener.open == 0)


@pytest.mark.filterwarnings("ignore:unclosed <ssl.SSLSocket:ResourceWarning")  # paho-mqtt's
@pytest.mark.parametrize("system", [name for name in ADDRESSES if name != "jetstream"])
def test_server_with_an_untrusted_certificate_is_rejected(
    system: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    certificate, key = certificate_for_loopback(tmp_path)
    tls = server_context(str(certificate), str(key))

    async def upgrades(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Start TLS after the first line, as NATS does."""
        writer.write(b'INFO {"server_id":"a","tls_required":true,"max_payload":1048576}\r\n')
        await writer.start_tls(tls)
        spoken.append(b"")
        while line := await reader.readline():
            if line == b"PING\r\n":
                writer.write(b"PONG\r\n")

    async def takes(reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
        spoken.append(await reader.read(7))

    async def scenario() -> None:
        listener = Listener(upgrades) if system == "nats" else Listener(takes, tls)
        brokers = BrokerConnections(TestClock())
        async with listener as place:
            scheme, colon, rest = ADDRESSES[system].format(place).partition(":")
            secure = {"amqp": "amqps", "redis": "rediss", "mqtt": "mqtts"}.get(
                scheme, f"{scheme}+tls"
            )
            with contextlib.suppress(DeliveryFailed):
                await brokers.publish(
                    EventTarget(f"{secure}{colon}{rest}", "ann:olive"), "b/k", b"{}"
                )
        await brokers.close()

    spoken: list[bytes] = []
    asyncio.run(scenario())
    refused = list(spoken)
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    asyncio.run(scenario())
    assert (refused, bool(spoken)) == ([], True)


def publish_two_events(system: str, serve: Serve, authorization: str = "") -> None:
    """Publish two events to a server."""

    async def scenario() -> None:
        brokers = BrokerConnections(TestClock())
        listener = Listener(serve)
        async with listener as place:
            target = EventTarget(ADDRESSES[system].format(place), authorization)
            for text in (b"one", b"two"):
                await brokers.publish(target, "b/k", text)
            assert listener.connections == 1
            await brokers.close()
            await eventually_async(lambda: listener.open == 0)

    asyncio.run(scenario())


def test_redis_appends_to_a_list() -> None:
    commands: list[list[bytes]] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while line := await reader.readline():
            words = []
            for _ in range(int(line[1:])):
                size = int((await reader.readline())[1:])
                words.append((await reader.readexactly(size + 2))[:-2])
            commands.append(words)
            writer.write(b":1\r\n" if words[0] == b"RPUSH" else b"+OK\r\n")

    publish_two_events("redis", serve, "ann:olive")
    assert commands[-2:] == [[b"RPUSH", b"events", b"one"], [b"RPUSH", b"events", b"two"]]
    assert any(b"ann" in words and b"olive" in words for words in commands)
    assert not any(b"SETNAME" in words for words in commands), "an ACL may deny CLIENT SETNAME"


def test_nats_event_counts_as_delivered_only_after_the_server_received_it() -> None:
    published: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b'INFO {"server_id":"a","version":"2.11.0","max_payload":1048576}\r\n')
        while line := await reader.readline():
            word, *arguments = line.split()
            if word == b"PING":
                writer.write(b"PONG\r\n")
            elif word == b"PUB":
                assert arguments[0] == b"events"
                published.append((await reader.readexactly(int(arguments[-1]) + 2))[:-2])

    publish_two_events("nats", serve)
    assert published == [b"one", b"two"]


def test_kafka_orders_by_object_and_waits_for_all_replicas(monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[tuple[Any, ...]] = []

    class Producer:
        def __init__(self, **options: Any) -> None:
            sent.append((options["acks"], options["bootstrap_servers"]))
            assert options["security_protocol"] == "SASL_PLAINTEXT"
            assert options["sasl_plain_password"] == "olive"

        async def start(self) -> None: ...

        async def stop(self) -> None: ...

        async def send_and_wait(self, topic: str, value: bytes, key: bytes) -> None:
            sent.append((topic, key, value))

    from ops.keeper.notifications.brokers import kafka

    monkeypatch.setattr(kafka, "AIOKafkaProducer", Producer)

    async def scenario() -> None:
        brokers = BrokerConnections(TestClock())
        await brokers.publish(
            EventTarget("kafka://a,b:1,[fd00::1]:2/events", "ann:olive"), "b/k", b"one"
        )
        await brokers.close()

    asyncio.run(scenario())
    assert sent == [("all", ["a:9092", "b:1", "[fd00::1]:2"]), ("events", b"b/k", b"one")]
    assert issubclass(aiokafka.errors.KafkaError, kafka.CLIENT.failures)


def test_amqp_publishes_mandatory_messages_with_confirms(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sent: list[tuple[Any, ...]] = []

    class Channel:
        async def basic_publish(self, body: bytes, **options: Any) -> None:
            properties = options["properties"]
            sent.append((body, options["exchange"], options["routing_key"], options["mandatory"]))
            assert properties.delivery_mode == 2

    class Connection:
        async def channel(self, publisher_confirms: bool) -> Channel:
            assert publisher_confirms
            return Channel()

        async def close(self) -> None: ...

    async def connect(url: str, context: object) -> Connection:
        sent.append((url,))
        return Connection()

    monkeypatch.setattr(aiormq, "connect", connect)

    async def scenario() -> None:
        brokers = BrokerConnections(TestClock())
        target = EventTarget("amqp://a/v%2Fh?exchange=e&routing_key=r", "ann:o/live")
        await brokers.publish(target, "b/k", b"one")
        await brokers.close()

    asyncio.run(scenario())
    assert sent == [
        ("amqp://ann:o%2Flive@a:5672/v%2Fh?name=ostraka",),
        (b"one", "e", "r", True),
    ]


class Broken(Exception):
    pass


class FakeClient:
    """A client whose connections work until they are `broken`."""

    def __init__(self) -> None:
        self.opened: list[str] = []
        self.closed = 0
        self.broken = False
        self.is_down = False

    async def publish(self, key: str, message: bytes) -> None:
        await asyncio.sleep(0)
        if self.broken or self.is_down:
            raise Broken

    async def close(self) -> None:
        self.closed += 1

    async def connect(self, address: BrokerAddress, login: BrokerLogin) -> Publisher:
        await asyncio.sleep(0)
        if self.is_down:
            raise Broken
        self.opened.append(login.password)
        self.broken = False
        return self


async def test_a_connection_is_shared_and_kept_until_it_is_idle_or_breaks() -> None:
    clock, double = TestClock(), FakeClient()
    client = BrokerClient(double.connect, (Broken,))
    brokers = BrokerConnections(clock, lambda _: client)
    target = EventTarget("mqtt://a/b", "ann:one")

    async def publish_many(to: EventTarget) -> list[BaseException | None]:
        return await asyncio.gather(
            *(brokers.publish(to, str(number), b"") for number in range(5)),
            return_exceptions=True,
        )

    assert await publish_many(target) == [None] * 5
    assert await publish_many(target) == [None] * 5
    assert double.opened == ["one"]

    double.broken = True  # closed by the broker: the events use a new connection at once
    assert await publish_many(target) == [None] * 5
    assert (double.opened, double.closed) == (["one"] * 2, 1)

    double.is_down = True
    assert all(isinstance(each, DeliveryFailed) for each in await publish_many(target))
    double.is_down = False
    assert await publish_many(target) == [None] * 5

    await publish_many(EventTarget("mqtt://a/b", "ann:two"))  # the destination was changed
    assert double.opened[-1] == "two"
    closed = double.closed
    clock.seconds += IDLE_TIMEOUT_SECONDS + 1
    await brokers.publish(EventTarget("mqtt://a/b", "ann:two"), "k", b"")
    await brokers.close_idle()
    assert double.closed == closed + 1
    await brokers.close()
    assert double.closed == len(double.opened)


async def test_publish_cancelled_by_the_client_library_fails_the_delivery() -> None:
    """The AMQP client cancels calls on a stuck connection. That must not silently end the
    caller.
    """

    class Cancels(FakeClient):
        async def publish(self, key: str, message: bytes) -> None:
            raise asyncio.CancelledError

        async def close(self) -> None:
            raise asyncio.CancelledError

    brokers = BrokerConnections(TestClock(), lambda _: BrokerClient(Cancels().connect, (Broken,)))
    with pytest.raises(DeliveryFailed, match="was aborted"):
        await brokers.publish(EventTarget("amqp://a/?routing_key=r"), "k", b"")


async def test_missing_client_library_error_includes_the_install_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(clients._LIBRARIES, "redis", "not_there_at_all")
    with pytest.raises(BrokerLibraryMissing, match=r"-m pip install 'redis>=8.2'$"):
        require_client_library("redis")
    brokers = BrokerConnections(TestClock())
    with pytest.raises(DeliveryFailed, match="not installed"):
        await brokers.publish(EventTarget("redis://a/0?list=b"), "k", b"")
