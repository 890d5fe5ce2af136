"""An event that NATS or an MQTT broker rejects is not counted as delivered. The servers are mocks."""

import asyncio

import pytest

from gateway.http_client.webhook import DeliveryFailed
from ops.keeper.notifications.brokers import mqtt, nats
from ops.keeper.notifications.brokers.connections import BrokerConnections
from ops.keeper.notifications.brokers.interface import EventTarget
from tests.support.doubles.metadata_doubles import TestClock
from tests.support.doubles.tcp_listener import Listener
from tests.support.waiting import eventually_async

NATS_INFO = b'INFO {"server_id":"a","version":"2.11.0","max_payload":1048576,"headers":true}\r\n'
DENIED = b"-ERR 'Permissions Violation for Publish to \"events\"'\r\n"
CONNECT, PUBLISH, DISCONNECT = 1, 3, 14
NOT_AUTHORIZED, QUOTA_EXCEEDED, NO_SUBSCRIBERS = 0x87, 0x97, 0x10


def publish(url, serve, count=1, credentials=""):
    """Publish events concurrently. Return the error of each, or "" if it counts as delivered."""

    async def scenario():
        brokers = BrokerConnections(TestClock())
        listener = Listener(serve)

        async def outcome(target):
            try:
                await brokers.publish(target, "b/k", b"event")
            except DeliveryFailed as error:
                return str(error)
            return ""

        async with listener as place:
            target = EventTarget(url.format(place), credentials)
            outcomes = await asyncio.gather(*(outcome(target) for _ in range(count)))
            await brokers.close()
            await eventually_async(lambda: listener.open == 0)
        return outcomes

    return asyncio.run(scenario())


def nats_server(response_to_publish):
    """Return a server that sends these bytes for each message, or disconnects for None."""

    async def serve(reader, writer):
        writer.write(NATS_INFO)
        while line := await reader.readline():
            if line == b"PING\r\n":
                writer.write(b"PONG\r\n")
            elif line.startswith((b"PUB", b"HPUB")):
                await reader.readexactly(int(line.split()[-1]) + 2)
                await asyncio.sleep(0.02)  # lets the client see an earlier PONG on its own
                if response_to_publish is None:
                    return
                writer.write(response_to_publish)

    return serve


@pytest.mark.parametrize("count", [1, 5])
def test_nats_permission_error_fails_the_delivery(count):
    for outcome in publish("nats://{}/events", nats_server(DENIED), count):
        assert "permissions violation" in outcome


def test_jetstream_permission_error_is_reported_instead_of_a_timeout(monkeypatch):
    monkeypatch.setattr(nats, "CONNECT_TIMEOUT_SECONDS", 1.0)
    [outcome] = publish("nats://{}/events?jetstream", nats_server(DENIED))
    assert "permissions violation" in outcome


def test_nats_connection_that_breaks_at_the_message_fails_the_delivery(monkeypatch):
    monkeypatch.setattr(nats, "CONNECT_TIMEOUT_SECONDS", 1.0)
    assert all(publish("nats://{}/events", nats_server(None)))


def test_nats_delivers_although_another_server_of_the_address_is_down():
    async def closed_port():
        async with Listener(nats_server(b"")) as place:
            return place

    down = ",".join([asyncio.run(closed_port())] * 8)  # the client tries them in random order
    assert publish(f"nats://{down},{{}}/events", nats_server(b"")) == [""]


def test_nats_with_tls_sends_nothing_to_a_server_without_tls():
    received = []

    async def serve(reader, writer):
        writer.write(NATS_INFO.replace(b"{", b'{"auth_required":true,'))
        received.append(await reader.read(1000))

    assert all(publish("nats+tls://{}/events", serve, credentials="ann:olive"))
    assert set(received) == {b""}


def test_nats_with_tls_rejects_a_client_library_that_cannot_enforce_it(monkeypatch):
    monkeypatch.setattr(nats, "version", lambda _: "2.16.0")
    [outcome] = publish("nats+tls://{}/events", nats_server(b""))
    assert "nats-py 2.16.0 cannot enforce TLS" in outcome
    assert publish("nats://{}/events", nats_server(b"")) == [""]


class MqttServer:
    """A broker for MQTT 3.1.1 and 5.

    `version_5_responses` replace the responses to the first MQTT 5 connections; None disconnects.
    """

    def __init__(self, reason=0, version_5_responses=(), receive_maximum=100):
        self.reason = reason
        self.version_5_responses = list(version_5_responses)
        self.receive_maximum = receive_maximum
        self.connects = []
        self.published = []
        self.in_flight = 0

    async def __call__(self, reader, writer):
        version = 0
        while head := await reader.read(1):
            packet = await reader.readexactly((await reader.readexactly(1))[0])
            if head[0] >> 4 == CONNECT:
                version = packet[6]
                self.connects.append(version)
                response = self._connack(version)
                if response is None:
                    return
                writer.write(response)
            elif head[0] >> 4 == PUBLISH:
                assert head[0] & 0b110 == 0b010, "quality of service 1"
                self.in_flight += 1
                if self.in_flight > self.receive_maximum:
                    return
                self.published.append((version, packet[-5:]))
                body = packet[2 + packet[1] :][:2] + (bytes([self.reason]) if version == 5 else b"")
                asyncio.get_running_loop().call_later(0.02, self._acknowledge, writer, body)
            elif head[0] >> 4 == DISCONNECT:
                return

    def _connack(self, version):
        if version != 5:
            return b"\x20\x02\x00\x00"
        if self.version_5_responses:
            return self.version_5_responses.pop(0)
        return b"\x20\x06\x00\x00\x03\x21" + self.receive_maximum.to_bytes(2)

    def _acknowledge(self, writer, body):
        self.in_flight -= 1
        writer.write(bytes([0x40, len(body)]) + body)


@pytest.mark.parametrize(
    ("reason", "text"), [(NOT_AUTHORIZED, "Not authorized"), (QUOTA_EXCEEDED, "Quota exceeded")]
)
def test_mqtt_rejection_fails_the_delivery(reason, text):
    [outcome] = publish("mqtt://{}/events", MqttServer(reason))
    assert f"the broker rejected the event: {text}" in outcome


@pytest.mark.parametrize("reason", [0, NO_SUBSCRIBERS])
def test_mqtt_delivers_within_the_receive_maximum_of_the_broker(reason):
    server = MqttServer(reason, receive_maximum=3)
    assert publish("mqtt://{}/events", server, 10) == [""] * 10
    assert (server.connects, server.published) == ([5], [(5, b"event")] * 10)


@pytest.mark.parametrize(
    "response",
    [
        pytest.param(b"\x20\x02\x00\x01", id="unsupported version"),
        pytest.param(b"\x20\x02\x00\x02", id="misparsed client id"),
        pytest.param(b"\x20\x02\x00\x00", id="version ignored"),
        pytest.param(None, id="disconnects"),
        pytest.param(b"", id="no response"),
    ],
)
def test_mqtt_broker_without_version_5_gets_events(response, monkeypatch, caplog):
    if response == b"":
        monkeypatch.setattr(mqtt, "MQTT5_CONNECT_TIMEOUT_SECONDS", 0.2)
    mqtt._warn_once_of_old_version.cache_clear()
    server = MqttServer(version_5_responses=[response] * 10)
    assert publish("mqtt://{}/events", server, 2) == ["", ""]
    assert server.published == [(4, b"event")] * 2
    assert caplog.text.count("does not support MQTT 5") == 1


def test_mqtt_is_not_downgraded_by_one_dropped_connection():
    [outcome] = publish("mqtt://{}/events", MqttServer(NOT_AUTHORIZED, [None]))
    assert "Not authorized" in outcome


def test_mqtt_is_not_downgraded_by_a_wrong_password():
    server = MqttServer(version_5_responses=[b"\x20\x03\x00\x86\x00"])
    [outcome] = publish("mqtt://{}/events", server, credentials="ann:wrong")
    assert "Bad user name or password" in outcome
    assert server.connects == [5]
