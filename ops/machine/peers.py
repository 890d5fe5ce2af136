"""Finds out which machines of a cluster still run, before others go on without them."""

import asyncio
import contextlib
from collections.abc import Collection, Iterable, Mapping
from typing import Final

from ops.config.cluster_ports import PORTS
from ops.errors import Refused
from placement.rpc.handshake import parse_address
from placement.runtime.clock import Clock

NOT_FOUND: Final = (
    "waiting: too few of the members of etcd that this machine knows answer. If other machines have taken their"
    " places, run `ostraka up --join TOKEN` here, with a token that `ostraka invite` prints on one of those."
    " If their addresses have changed, run `ostraka up --peer NEW_ADDRESS`, with one --peer for each. Also check"
    " this machine's clock: certificates are rejected when it is more than an hour off"
)
_ANSWER_SECONDS: Final = 3.0
_NAMED_MAX: Final = 5
_PAUSE_SECONDS_MAX: Final = 15.0
"""Between two looks at who is there. In a longer one nobody could look, as without etcd."""


class Absences:
    """How long machines have been away, as far as this process has seen it. Time without etcd does not count: whoever
    comes back with it needs a moment to be seen."""

    def __init__(self, clock: Clock, grace_seconds: float) -> None:
        self._clock = clock
        self._grace_seconds = grace_seconds
        self._seen: dict[str, float] = {}
        """When each was last there, or first looked for."""
        self._looked = clock.monotonic()

    def lost(self, machines: Iterable[str], there: Collection[str]) -> set[str]:
        """Those that have been away for too long; `there`: who is there now."""
        now = self._clock.monotonic()
        pause, self._looked = now - self._looked, now
        if pause > _PAUSE_SECONDS_MAX:
            self._seen = {name: seen + pause for name, seen in self._seen.items()}
        self._seen = {
            name: now if name in there else self._seen.get(name, now) for name in machines
        }
        return {name for name, seen in self._seen.items() if now - seen > self._grace_seconds}


def demand_gone(machines: Mapping[str, str], advice: str) -> None:
    """`machines`: addresses by name. Whatever accepts a connection there lives, though it may serve nobody now.
    Raises Refused, which ends with the advice."""
    if living := asyncio.run(_living(machines)):
        named = ", ".join(f"{name} ({machines[name]})" for name in living[:_NAMED_MAX])
        if len(living) > _NAMED_MAX:
            named += f" and {len(living) - _NAMED_MAX} more"
        verb = "runs" if len(living) == 1 else "run"
        raise Refused(f"{named} still {verb}: {advice}")


async def _living(machines: Mapping[str, str]) -> list[str]:
    """Those of which any port answers."""

    async def lives(address: str) -> bool:
        host, first = parse_address(address)
        ports = range(first, first + len(PORTS))
        return any(await asyncio.gather(*(_accepts(host, port) for port in ports)))

    told = await asyncio.gather(*(lives(address) for address in machines.values()))
    return [name for name, answers in zip(machines, told, strict=True) if answers]


async def _accepts(host: str, port: int) -> bool:
    with contextlib.suppress(OSError, TimeoutError):
        async with asyncio.timeout(_ANSWER_SECONDS):
            _, writer = await asyncio.open_connection(host, port)
        writer.close()
        return True
    return False
