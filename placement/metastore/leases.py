"""Tracks leases and expires them."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable

from placement.errors import LeaseNotFound
from placement.runtime.clock import Clock, Randomness
from placement.runtime.supervised_tasks import cancel_and_wait

TTL_SECONDS_MIN = 2
TTL_SECONDS_MAX = 9_000_000_000
LEASES_MAX = 65_536
_CHECK_SECONDS_MAX = 0.5


class Leases:
    """The live leases of a metastore, timed by this process's monotonic clock."""

    def __init__(self, clock: Clock, randomness: Randomness) -> None:
        self._clock = clock
        self._randomness = randomness
        self._deadlines: dict[int, tuple[int, float]] = {}
        self._expiry_task: asyncio.Task[None] | None = None

    def __contains__(self, lease: int) -> bool:
        return lease in self._deadlines

    def __len__(self) -> int:
        return len(self._deadlines)

    def new_id(self) -> int:
        """Return a random positive id that no live lease has."""
        while True:
            lease = int.from_bytes(self._randomness.token(8)) >> 1
            if lease and lease not in self._deadlines:
                return lease

    def add(self, lease: int, ttl_seconds: int) -> None:
        self._deadlines[lease] = (ttl_seconds, self._clock.monotonic() + ttl_seconds)

    def replace(self, leases: Iterable[tuple[int, int]]) -> None:
        """Replace all leases with the given (id, TTL) pairs, each starting with its full TTL."""
        self._deadlines.clear()
        for lease, ttl_seconds in leases:
            self.add(lease, ttl_seconds)

    def renew(self, lease: int) -> int:
        """Restart a lease's TTL and return it in seconds, or raise LeaseNotFound."""
        if lease not in self._deadlines:
            raise LeaseNotFound(f"lease {lease} has expired or does not exist")
        ttl_seconds = self._deadlines[lease][0]
        self.add(lease, ttl_seconds)
        return ttl_seconds

    def remove(self, lease: int) -> bool:
        """Remove a lease and return whether it existed."""
        return self._deadlines.pop(lease, None) is not None

    def expired_ids(self) -> list[int]:
        now = self._clock.monotonic()
        return [lease for lease, (_, deadline) in self._deadlines.items() if deadline <= now]

    def watch(self, expire: Callable[[int], Awaitable[None]]) -> None:
        """Start a background task, unless one is running, that calls `expire` for each expired
        lease.
        """
        if self._deadlines and (self._expiry_task is None or self._expiry_task.done()):
            self._expiry_task = asyncio.get_running_loop().create_task(
                self._run_expiry_loop(expire)
            )

    async def close(self) -> None:
        await cancel_and_wait(self._expiry_task)

    async def _run_expiry_loop(self, expire: Callable[[int], Awaitable[None]]) -> None:
        while self._deadlines:
            for lease in self.expired_ids():
                await expire(lease)
            if not self._deadlines:
                return
            soonest = min(deadline for _, deadline in self._deadlines.values())
            wait = soonest - self._clock.monotonic()
            await self._clock.sleep(min(max(wait, 0.01), _CHECK_SECONDS_MAX))


def clamp_ttl(ttl_seconds: int) -> int:
    """Apply etcd's two-second minimum to a lease TTL. Raise ValueError if it is out of range."""
    if not 0 < ttl_seconds <= TTL_SECONDS_MAX:
        raise ValueError(f"a lease TTL of {ttl_seconds} seconds is out of range")
    return max(ttl_seconds, TTL_SECONDS_MIN)
