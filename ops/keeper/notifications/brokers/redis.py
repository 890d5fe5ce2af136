"""Publishes events to Redis and compatible servers through redis-py."""

import ssl

from redis.asyncio import Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import RedisError

from gateway.domain.broker_addresses import BrokerAddress
from ops.keeper.notifications.brokers.interface import (
    CONNECT_TIMEOUT_SECONDS,
    BrokerClient,
    BrokerLogin,
)
from placement.runtime.tls import find_system_ca_file


class RedisPublisher:
    """Publishes events to a Redis list or channel."""

    def __init__(self, redis: Redis, kind: str, name: str) -> None:
        self._redis = redis
        self._kind = kind
        self._name = name

    async def publish(self, key: str, message: bytes) -> None:
        if self._kind == "list":
            await self._redis.rpush(self._name, message)
        else:
            await self._redis.publish(self._name, message)

    async def close(self) -> None:
        await self._redis.aclose()


async def connect(address: BrokerAddress, login: BrokerLogin) -> RedisPublisher:
    redis = Redis(
        host=address.host,
        port=address.port,
        db=int(address.target or 0),
        username=login.user or None,
        password=login.password or None,
        ssl=login.tls is not None,
        ssl_ca_certs=find_system_ca_file(),
        ssl_exclude_verify_flags=[ssl.VerifyFlags.VERIFY_X509_STRICT],
        socket_timeout=CONNECT_TIMEOUT_SECONDS,
        socket_connect_timeout=CONNECT_TIMEOUT_SECONDS,
        retry=Retry(NoBackoff(), 0),
        protocol=2,  # all servers support RESP2, and nothing here needs RESP3
        single_connection_client=True,
    )
    [(kind, name)] = address.options.items()
    return RedisPublisher(redis, kind, name)


CLIENT = BrokerClient(connect, (RedisError,))
