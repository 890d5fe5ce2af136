"""Publishes events to Mosquitto and other MQTT brokers through paho-mqtt.

MQTT 5 is preferred, because only its acknowledgement says whether the broker accepted a message.
An MQTT 3.1.1 broker may acknowledge a message that it drops (MQTT 3.1.1, section 3.3.5).
"""

import asyncio
import functools
import logging
from typing import Any, Final

from paho.mqtt.client import MQTT_ERR_SUCCESS, error_string
from paho.mqtt.client import Client as PahoClient
from paho.mqtt.enums import CallbackAPIVersion, MQTTErrorCode, MQTTProtocolVersion
from paho.mqtt.reasoncodes import ReasonCode

from gateway.domain.broker_addresses import BrokerAddress
from ops.keeper.notifications.brokers.interface import (
    CONNECT_TIMEOUT_SECONDS,
    BrokerClient,
    BrokerLogin,
)

MQTT5_CONNECT_TIMEOUT_SECONDS: Final = 3.0
"""How long to wait for the response to an MQTT 5 CONNECT. Some older brokers never respond."""
_AT_LEAST_ONCE: Final = 1
_UNSUPPORTED_VERSION: Final = 0x84
_IN_FLIGHT_MAX: Final = 20

log = logging.getLogger("ostraka.keeper.notifications")


class _HandshakeFailed(ConnectionError):
    """The broker accepted the TCP connection, but did not understand the CONNECT packet."""


class _Connection(PahoClient):
    """A paho client that reports a malformed packet as a lost connection."""

    def loop_forever(self, *arguments: Any, **options: Any) -> MQTTErrorCode:
        """Run paho's network thread, which would otherwise die without any callback."""
        try:
            return super().loop_forever(*arguments, **options)
        except Exception as error:
            report: Any = self.on_disconnect
            report(self, None, None, f"{type(error).__name__}: {error}", None)
            return MQTTErrorCode.MQTT_ERR_PROTOCOL


class MqttPublisher:
    """Counts an event as delivered once the broker acknowledges it without an error code (QoS 1).

    paho calls back from its own thread. The callbacks are passed to the event loop, so an
    acknowledgement is never handled before its message is registered.
    """

    def __init__(self, connection: PahoClient, topic: str) -> None:
        self._connection = connection
        self._topic = topic
        self._loop = asyncio.get_running_loop()
        self._connecting: asyncio.Future[MQTTErrorCode] | None = None
        self._accepted: asyncio.Future[None] = self._loop.create_future()
        self._sent: dict[int, asyncio.Future[None]] = {}
        self._in_flight = asyncio.Semaphore(_IN_FLIGHT_MAX)
        connection.on_connect = self._on_connect
        connection.on_publish = self._on_publish
        connection.on_disconnect = self._on_disconnect

    async def open(self, host: str, port: int, timeout_seconds: float | None) -> None:
        """Connect and wait until the broker accepts the connection. Raises OSError."""
        self._connecting = self._loop.run_in_executor(None, self._connection.connect, host, port)
        await asyncio.shield(self._connecting)
        self._connection.loop_start()
        try:
            async with asyncio.timeout(timeout_seconds):
                await self._accepted
        except TimeoutError:
            raise _HandshakeFailed("the broker did not respond to CONNECT") from None

    async def publish(self, key: str, message: bytes) -> None:
        """Publish the message, and raise ConnectionError if the broker rejects it."""
        async with self._in_flight:
            sent = self._connection.publish(self._topic, message, qos=_AT_LEAST_ONCE)
            if sent.rc != MQTT_ERR_SUCCESS:
                raise ConnectionError(error_string(sent.rc))
            acknowledged = self._sent[sent.mid] = self._loop.create_future()
            try:
                await acknowledged
            finally:
                del self._sent[sent.mid]

    async def close(self) -> None:
        self._accepted.cancel()
        # Drop the future: after a failed TLS handshake, its exception keeps paho's socket open.
        connecting, self._connecting = self._connecting, None
        if connecting is not None and not connecting.done():
            # The connecting thread cannot be interrupted, and may still open a socket.
            connecting.add_done_callback(self._close_abandoned)
            return
        self._connection.disconnect()
        await asyncio.to_thread(self._stop_thread)

    def _close_abandoned(self, connecting: asyncio.Future[MQTTErrorCode]) -> None:
        if error := connecting.exception():
            log.debug("an abandoned MQTT connection failed: %r", error)
        self._connection.reinitialise()  # closes the socket

    def _stop_thread(self) -> None:
        self._connection.loop_stop()
        self._connection.reinitialise()  # closes the socket pair that wakes the thread

    def _on_connect(self, *arguments: Any) -> None:
        limit = getattr(arguments[4], "ReceiveMaximum", _IN_FLIGHT_MAX)
        self._loop.call_soon_threadsafe(self._handle_connack, arguments[3], limit)

    def _on_publish(self, *arguments: Any) -> None:
        self._loop.call_soon_threadsafe(self._handle_puback, arguments[2], arguments[3])

    def _on_disconnect(self, *arguments: Any) -> None:
        self._loop.call_soon_threadsafe(self._fail_all, f"the connection ended: {arguments[3]}")

    def _handle_connack(self, code: ReasonCode, receive_maximum: int) -> None:
        if code.is_failure:
            kind = _HandshakeFailed if code.value == _UNSUPPORTED_VERSION else ConnectionError
            _resolve_future(self._accepted, kind(f"the broker rejected the connection: {code}"))
            return
        # An MQTT 5 broker disconnects a client that exceeds its limit, and paho ignores the limit.
        self._in_flight = asyncio.Semaphore(min(receive_maximum, _IN_FLIGHT_MAX))
        _resolve_future(self._accepted, None)

    def _handle_puback(self, message_id: int, code: ReasonCode) -> None:
        if message_id in self._sent:
            rejection = ConnectionError(f"the broker rejected the event: {code}")
            _resolve_future(self._sent[message_id], rejection if code.is_failure else None)

    def _fail_all(self, reason: str) -> None:
        _resolve_future(self._accepted, _HandshakeFailed(reason))
        for waiting in self._sent.values():
            _resolve_future(waiting, ConnectionError(reason))


def _resolve_future(waiting: asyncio.Future[None], failure: Exception | None) -> None:
    if waiting.done():
        return
    if failure is None:
        waiting.set_result(None)
    else:
        waiting.set_exception(failure)


async def connect(address: BrokerAddress, login: BrokerLogin) -> MqttPublisher:
    """Connect with MQTT 5, or with MQTT 3.1.1 if the broker does not support version 5."""
    try:
        return await _connect(address, login, MQTTProtocolVersion.MQTTv5)
    except _HandshakeFailed:
        fallback = await _connect(address, login, MQTTProtocolVersion.MQTTv311)
    # A broker that is starting drops connections just as one without MQTT 5 does. Now that the
    # broker is known to be up, a second attempt tells the two apart.
    try:
        preferred = await _connect(address, login, MQTTProtocolVersion.MQTTv5)
    except OSError:
        _warn_once_of_old_version(address.endpoints[0])
        return fallback
    except BaseException:
        await fallback.close()
        raise
    await fallback.close()
    return preferred


async def _connect(
    address: BrokerAddress, login: BrokerLogin, version: MQTTProtocolVersion
) -> MqttPublisher:
    connection = _Connection(
        CallbackAPIVersion.VERSION2, protocol=version, reconnect_on_failure=False
    )
    connection.connect_timeout = CONNECT_TIMEOUT_SECONDS
    if login.user:
        connection.username_pw_set(login.user, login.password)
    if login.tls is not None:
        connection.tls_set_context(login.tls)
    publisher = MqttPublisher(connection, address.target)
    timeout_seconds = (
        MQTT5_CONNECT_TIMEOUT_SECONDS if version == MQTTProtocolVersion.MQTTv5 else None
    )
    try:
        await publisher.open(address.host, address.port, timeout_seconds)
    except BaseException:
        await publisher.close()
        raise
    return publisher


@functools.lru_cache(maxsize=256)
def _warn_once_of_old_version(endpoint: str) -> None:
    log.warning(
        "the MQTT broker at %s does not support MQTT 5, so it cannot report events that it"
        " rejects. Check that its access rules allow the topic.",
        endpoint,
    )


CLIENT = BrokerClient(connect, ())
