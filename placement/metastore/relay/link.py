"""A worker's connection to a relay."""

import asyncio
import math
from enum import IntEnum
from typing import Final, NamedTuple

from placement.rpc.client import RpcClient
from placement.runtime.supervised_tasks import wait_at_most

WORKERS_WITHOUT_RELAY_MAX: Final = 4
"""A gateway with no more workers has no relay, which would cost more than it saves."""
WORKERS_PER_RELAY: Final = 12
"""The most workers whose reads share one relay, and so one core."""
CONNECT_WAIT_SECONDS: Final = 5.0
SILENCE_SECONDS_MAX: Final = 3.0
"""A relay that is silent for longer is given up at the next check, which is a second later."""


class RelayVerb(IntEnum):
    """The requests that a relay handles. Both sides always belong to the same release."""

    WATCH = 112
    QUERY = 113
    REPORT_DEMAND = 114
    FOLLOW_SHARES = 115


class RelayLinks(NamedTuple):
    """A worker's relays: the one for watches and rate limits, and the one for its reads."""

    shared: RpcClient
    reads: RpcClient

    async def close(self) -> None:
        await self.shared.close()
        await self.reads.close()


def count_relays(workers: int, *, has_database: bool) -> int:
    """Return the number of relays for a gateway. Without PostgreSQL, they handle no reads."""
    if workers <= WORKERS_WITHOUT_RELAY_MAX:
        return 0
    return math.ceil(workers / WORKERS_PER_RELAY) if has_database else 1


async def connect_relays(shared_path: str, reads_path: str, name: str) -> RelayLinks:
    """Dial a worker's relays, and wait briefly for them. Without them it would open connections."""
    shared = dial_relay(shared_path, name)
    links = RelayLinks(
        shared, shared if reads_path == shared_path else dial_relay(reads_path, name)
    )
    await asyncio.gather(*(wait_until_connected(each, CONNECT_WAIT_SECONDS) for each in links))
    return links


def dial_relay(path: str, name: str) -> RpcClient:
    """Return a client that connects in the background, and disconnects from a stalled relay."""
    client = RpcClient.dial(path, name=name)
    client.local_silence_seconds_max = SILENCE_SECONDS_MAX
    return client


async def wait_until_connected(client: RpcClient, seconds: float | None) -> None:
    """Wait until the client is connected, but at most `seconds` unless that is None."""
    connected = asyncio.Event()
    client.on_connect.append(connected.set)
    try:
        if not client.connected:
            await (connected.wait() if seconds is None else wait_at_most(seconds, connected.wait()))
    finally:
        client.on_connect.remove(connected.set)
