"""Publishes events to Kafka through aiokafka."""

from aiokafka import AIOKafkaProducer
from aiokafka.errors import KafkaError

from gateway.domain.broker_addresses import BrokerAddress
from ops.keeper.notifications.brokers.interface import (
    CONNECT_TIMEOUT_SECONDS,
    BrokerClient,
    BrokerLogin,
)


class KafkaPublisher:
    """Publishes events to a Kafka topic, and waits until all in-sync replicas have each one.

    The message key determines the partition, and thus the order that consumers see.
    """

    def __init__(self, producer: AIOKafkaProducer, topic: str) -> None:
        self._producer = producer
        self._topic = topic

    async def publish(self, key: str, message: bytes) -> None:
        await self._producer.send_and_wait(self._topic, message, key=key.encode())

    async def close(self) -> None:
        await self._producer.stop()


async def connect(address: BrokerAddress, login: BrokerLogin) -> KafkaPublisher:
    transport = "PLAINTEXT" if login.tls is None else "SSL"
    producer = AIOKafkaProducer(
        bootstrap_servers=address.endpoints,
        client_id="ostraka",
        acks="all",
        request_timeout_ms=int(CONNECT_TIMEOUT_SECONDS * 1000),
        security_protocol=f"SASL_{transport}" if login.user else transport,
        ssl_context=login.tls,
        sasl_mechanism=address.options.get("sasl", "PLAIN"),
        sasl_plain_username=login.user or None,
        sasl_plain_password=login.password or None,
    )
    try:
        await producer.start()
    except BaseException:
        await producer.stop()
        raise
    return KafkaPublisher(producer, address.target)


CLIENT = BrokerClient(connect, (KafkaError,))
