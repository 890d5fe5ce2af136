"""Rejects new data shortly before etcd reaches its quota.

At its quota etcd rejects every put and grants no lease. That also stops deletes, which queue their
garbage with a put, and keeps a restarted node from registering. So clients stop adding data at a
lower limit, and the space between that limit and the quota is reserved for deletes, leases and
bookkeeping.
"""

import asyncio
import logging
from collections.abc import Iterable, Iterator
from typing import Final

from placement.errors import MetastoreFull
from placement.metastore.etcd.maintenance import Maintenance, MemberStatus
from placement.metastore.interface import DeleteRange, Operation, Put, Txn
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import cancel_and_wait

_CHECK_SECONDS_MIN: Final = 0.25
_CHECK_SECONDS_MAX: Final = 30.0
_FULL_CHECK_SECONDS: Final = 1.0
_STATUS_TIMEOUT_SECONDS: Final = 1.0
_GROWTH_BYTES_PER_SECOND: Final = 20 << 20
"""Upper estimate of how fast etcd can fill. It determines how often its size is checked."""
_log = logging.getLogger("ostraka.etcd")


def bytes_reserved_for_deletes(quota_bytes: int) -> int:
    """Return the part of etcd's quota kept for deletes: a tenth, or up to a quarter if it is
    small.
    """
    return max(quota_bytes // 10, min(quota_bytes // 4, 64 << 20))


def write_limit_bytes(quota_bytes: int) -> int:
    """Return the number of bytes in use at which new data is rejected."""
    return quota_bytes - bytes_reserved_for_deletes(quota_bytes)


def headroom_bytes(members: Iterable[MemberStatus]) -> int | None:
    """Return how far the fullest member is below its write limit, or None if no member reports a
    quota.

    New data is rejected when the result is zero or negative.
    """
    return min(
        (write_limit_bytes(m.quota_bytes) - m.in_use_bytes for m in members if m.quota_bytes),
        default=None,
    )


def adds_data(txn: Txn, prefixes: tuple[bytes, ...], *, may_use_reserve: bool = True) -> bool:
    """Return whether a transaction puts keys under the prefixes and deletes no key under them.

    A transaction can ask for the space that is reserved for deletes, by deleting one of the
    prefixes as a key. It then counts as adding data only if it has a put and `may_use_reserve` is
    false.
    """
    changes = [change for change in iter_changes(txn) if change.key.startswith(prefixes)]
    puts = sum(isinstance(change, Put) for change in changes)
    if any(change.key in prefixes for change in changes):
        return puts > 0 and not may_use_reserve
    return 0 < puts == len(changes)


def iter_changes(operation: Operation) -> Iterator[Put | DeleteRange]:
    if isinstance(operation, Txn):
        for nested in (*operation.success, *operation.failure):
            yield from iter_changes(nested)
    elif isinstance(operation, Put | DeleteRange):
        yield operation


class WriteLimit:
    """Tracks whether etcd has reached the write limit. It polls only while data is added."""

    def __init__(self, maintenance: Maintenance, prefixes: tuple[bytes, ...], clock: Clock) -> None:
        self.reached = False
        self._has_half_reserve = True
        self._maintenance = maintenance
        self._prefixes = prefixes
        self._clock = clock
        self._next_check = 0.0
        self._checking: asyncio.Task[None] | None = None

    def admit(self, txn: Txn) -> None:
        """Raise MetastoreFull if the transaction adds data at etcd's write limit. Never blocks."""
        if (
            self._checking is None
            and self._clock.monotonic() >= self._next_check
            and adds_data(txn, self._prefixes, may_use_reserve=False)
        ):
            self._checking = asyncio.ensure_future(self._poll_until_below_limit())
        if self.reached and adds_data(txn, self._prefixes, may_use_reserve=self._has_half_reserve):
            raise MetastoreFull(
                "etcd is nearly at its quota: the remaining space is reserved for deletes"
            )

    async def close(self) -> None:
        await cancel_and_wait(self._checking)

    async def _poll_until_below_limit(self) -> None:
        """Check etcd's size. At the limit, keep polling until there is room again."""
        try:
            headroom = await self._refresh_headroom()
            while self.reached:
                await self._clock.sleep(_FULL_CHECK_SECONDS)
                headroom = await self._refresh_headroom()
            seconds = (
                _CHECK_SECONDS_MAX if headroom is None else headroom / _GROWTH_BYTES_PER_SECOND
            )
            seconds = min(max(seconds, _CHECK_SECONDS_MIN), _CHECK_SECONDS_MAX)
            self._next_check = self._clock.monotonic() + seconds
        finally:
            self._checking = None

    async def _refresh_headroom(self) -> int | None:
        members = await self._maintenance.statuses(_STATUS_TIMEOUT_SECONDS)
        if not any(member.reachable for member in members):
            return 0  # nothing was learned: keep the state and check again soon
        headroom = headroom_bytes(members)
        reached = headroom is not None and headroom <= 0
        if reached and not self.reached:
            _log.error(
                "etcd is nearly at its quota, so new objects are rejected. Reads and deletes still work."
                " Delete objects or raise the quota."
            )
        elif self.reached and not reached:
            _log.warning("etcd has room for new objects again")
        self.reached = reached
        self._has_half_reserve = all(
            2 * (member.quota_bytes - member.in_use_bytes)
            > bytes_reserved_for_deletes(member.quota_bytes)
            for member in members
            if member.quota_bytes
        )
        return headroom
