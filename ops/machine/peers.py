"""Determines which machines of a cluster are still running, and which count as lost."""

import asyncio
import contextlib
from collections.abc import Collection, Iterable, Mapping
from typing import Final

from ops.config.cluster_ports import PORTS
from ops.errors import OperationFailed
from placement.rpc.handshake import parse_address
from placement.runtime.clock import Clock

ETCD_UNREACHABLE_MESSAGE: Final = (
    "waiting for etcd: too few of the members that this machine knows are responding. If other "
    "machines have replaced them, run `ostraka invite` on one of those, then `ostraka up --join "
    "TOKEN` here. If their addresses have changed, run `ostraka up --peer NEW_ADDRESS`, with one "
    "--peer for each. Also check this machine's clock: certificates are rejected when it is more "
    "than an hour off"
)
_CONNECT_TIMEOUT_SECONDS: Final = 3.0
_MACHINES_IN_MESSAGE_MAX: Final = 5
_CHECK_GAP_SECONDS_MAX: Final = 15.0
"""The longest interval between two checks that counts as offline time. A longer one is treated as
an etcd outage.
"""


class OfflineMachines:
    """Tracks how long each machine has been offline, as observed by this process.

    Time without etcd does not count, because machines need a moment to register again after an
    outage.
    """

    def __init__(self, clock: Clock, grace_seconds: float) -> None:
        self._clock = clock
        self._grace_seconds = grace_seconds
        self._online_at: dict[str, float] = {}
        """The time at which each machine was last online, or was first checked."""
        self._checked_at = clock.monotonic()

    def record_all_online(self) -> None:
        """Record that all machines passed to the last `find_lost` call are online."""
        self.find_lost(self._online_at, self._online_at)

    def find_lost(self, machines: Iterable[str], online: Collection[str]) -> set[str]:
        """Return the machines that have been offline for longer than the grace period."""
        now = self._clock.monotonic()
        pause, self._checked_at = now - self._checked_at, now
        if pause > _CHECK_GAP_SECONDS_MAX:
            self._online_at = {
                name: online_at + pause for name, online_at in self._online_at.items()
            }
        self._online_at = {
            name: now if name in online else self._online_at.get(name, now) for name in machines
        }
        return {
            name
            for name, online_at in self._online_at.items()
            if now - online_at > self._grace_seconds
        }


def require_stopped(machines: Mapping[str, str], advice: str) -> None:
    """Raise OperationFailed, with `advice` appended, if any of the machines still accepts
    connections.

    `machines` maps names to addresses. A machine counts as running even if it serves no clients.
    """
    if running := asyncio.run(_find_running(machines)):
        named = ", ".join(
            f"{name} ({machines[name]})" for name in running[:_MACHINES_IN_MESSAGE_MAX]
        )
        if len(running) > _MACHINES_IN_MESSAGE_MAX:
            named += f" and {len(running) - _MACHINES_IN_MESSAGE_MAX} more"
        verb = "runs" if len(running) == 1 else "run"
        raise OperationFailed(f"{named} still {verb}: {advice}")


async def _find_running(machines: Mapping[str, str]) -> list[str]:
    async def is_running(address: str) -> bool:
        host, first = parse_address(address)
        ports = range(first, first + len(PORTS))
        return any(await asyncio.gather(*(_accepts_connections(host, port) for port in ports)))

    results = await asyncio.gather(*(is_running(address) for address in machines.values()))
    return [name for name, is_reachable in zip(machines, results, strict=True) if is_reachable]


async def _accepts_connections(host: str, port: int) -> bool:
    with contextlib.suppress(OSError, TimeoutError):
        async with asyncio.timeout(_CONNECT_TIMEOUT_SECONDS):
            _, writer = await asyncio.open_connection(host, port)
        writer.close()
        return True
    return False
