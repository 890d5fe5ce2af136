"""Publishes events to RabbitMQ and other AMQP 0-9-1 brokers through aiormq."""

from urllib.parse import quote

import aiormq
from aiormq.abc import AbstractChannel, AbstractConnection

from gateway.domain.broker_addresses import BrokerAddress
from ops.keeper.notifications.brokers.interface import BrokerClient, BrokerLogin

_PERSISTENT_DELIVERY_MODE = 2


class AmqpPublisher:
    """Publishes events over AMQP, and waits until the broker has routed each one to a queue."""

    def __init__(
        self,
        connection: AbstractConnection,
        channel: AbstractChannel,
        exchange: str,
        routing_key: str,
    ) -> None:
        self._connection = connection
        self._channel = channel
        self._exchange = exchange
        self._routing_key = routing_key

    async def publish(self, key: str, message: bytes) -> None:
        await self._channel.basic_publish(
            message,
            exchange=self._exchange,
            routing_key=self._routing_key,
            mandatory=True,
            properties=aiormq.spec.Basic.Properties(
                content_type="application/json", delivery_mode=_PERSISTENT_DELIVERY_MODE
            ),
        )

    async def close(self) -> None:
        await self._connection.close()


async def connect(address: BrokerAddress, login: BrokerLogin) -> AmqpPublisher:
    scheme = "amqp" if login.tls is None else "amqps"
    user = f"{quote(login.user, safe='')}:{quote(login.password, safe='')}@" if login.user else ""
    virtual_host = quote(address.target.removeprefix("/"), safe="")
    url = f"{scheme}://{user}{address.endpoints[0]}/{virtual_host}?name=ostraka"
    connection = await aiormq.connect(url, context=login.tls)
    try:
        channel = await connection.channel(publisher_confirms=True)
    except BaseException:
        await connection.close()
        raise
    options = address.options
    return AmqpPublisher(
        connection, channel, options.get("exchange", ""), options.get("routing_key", "")
    )


CLIENT = BrokerClient(connect, (aiormq.AMQPError, aiormq.exceptions.ChannelInvalidStateError))
