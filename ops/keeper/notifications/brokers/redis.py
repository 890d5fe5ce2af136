"""Publishes events to Redis, and what speaks like it, through redis-py."""

import ssl

from redis.asyncio import Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import RedisError

from gateway.domain.broker_addresses import BrokerAddress
from ops.keeper.notifications.brokers.interface import CONNECT_SECONDS, Client, Login


class RedisPublisher:
    """Taken is what Redis has appended to the list, or handed to whoever is subscribed to the channel at
    that moment."""

    def __init__(self, redis: Redis, kind: str, place: str) -> None:
        self._redis = redis
        self._kind = kind
        self._place = place

    async def publish(self, key: str, message: bytes) -> None:
        """See `Publisher`."""
        if self._kind == "list":
            await self._redis.rpush(self._place, message)
        else:
            await self._redis.publish(self._place, message)

    async def close(self) -> None:
        """See `Publisher`."""
        await self._redis.aclose()


async def connect(address: BrokerAddress, login: Login) -> RedisPublisher:
    """See `Client`."""
    redis = Redis(
        host=address.host,
        port=address.port,
        db=int(address.target or 0),
        username=login.user or None,
        password=login.password or None,
        ssl=login.tls is not None,
        ssl_exclude_verify_flags=[ssl.VerifyFlags.VERIFY_X509_STRICT],
        socket_timeout=CONNECT_SECONDS,
        socket_connect_timeout=CONNECT_SECONDS,
        retry=Retry(NoBackoff(), 0),
        protocol=2,  # all versions speak it, and nothing here needs a newer one
        single_connection_client=True,
    )
    [(kind, place)] = address.options.items()
    return RedisPublisher(redis, kind, place)


CLIENT = Client(connect, (RedisError,))
