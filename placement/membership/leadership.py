"""Leader election for background jobs. A key attached to a process's lease names a job's leader.

A process trusts its lease for less than the lease's lifetime, measured on its own monotonic clock
from before the renewal was sent. Two processes therefore cannot both believe that they lead, unless
their clocks run at very different rates.
"""

import asyncio
import contextlib
import logging

from placement.errors import LeaseNotFound, MetastoreUnavailable
from placement.membership.records import LEADERS, PROGRESS
from placement.metastore.interface import (
    DeleteRange,
    Metastore,
    Put,
    Txn,
    key_unchanged_condition,
    key_unchanged_since_read_condition,
)
from placement.metastore.key_watch import KeyWatch
from placement.runtime.clock import Clock, pause_until_tick
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task

LEASE_SECONDS = 10
NO_TERM = 0
_log = logging.getLogger("ostraka.leadership")


def leader_key(job: str) -> bytes:
    return LEADERS + job.encode()


class Leadership:
    """Acquires and holds the leadership of background jobs for this process."""

    def __init__(
        self, metastore: Metastore, name: str, clock: Clock, *, lease_seconds: int = LEASE_SECONDS
    ) -> None:
        self._metastore = metastore
        self.name = name
        self._clock = clock
        self._lease_seconds = lease_seconds
        self._lease = 0
        self._trusted_until = 0.0
        self._renewing = asyncio.Lock()
        self._held: dict[str, int] = {}
        self._resigning: dict[str, int] = {}
        """The terms that this process has given up, and whose keys may still exist."""
        self._leaders = KeyWatch(metastore, clock, prefixes=[LEADERS])
        self._published: dict[str, tuple[int, bytes]] = {}
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = start_restarting_task(self._keep_alive, self._clock, "renewing the leadership")

    async def close(self) -> None:
        """Give up all leadership, so that another process can take over immediately."""
        await cancel_and_wait(self._task)
        await self._leaders.close()
        self._held.clear()
        if self._lease:
            with contextlib.suppress(MetastoreUnavailable, LeaseNotFound):
                await self._metastore.lease_revoke(self._lease)

    def term(self, job: str) -> int:
        """Return an id for this process's current uninterrupted leadership of a job, or `NO_TERM`.

        The id is the mod_revision of the job's `leader_key`. If it changes, another process may
        have led in between.
        """
        return self._held.get(job, NO_TERM) if self._is_lease_fresh else NO_TERM

    @property
    def lease(self) -> int:
        """The id of this process's latest lease, which may have expired, or 0."""
        return self._lease

    @property
    def trusted_lease(self) -> int:
        """The id of this process's lease, or 0 if that may have expired."""
        return self._lease if self._is_lease_fresh else 0

    def is_unchanged_since(self, moment: float) -> bool:
        """Return whether no leader has changed since a monotonic time, as far as a watch shows."""
        return self._is_lease_fresh and self._leaders.is_unchanged_since(moment)

    @property
    def _is_lease_fresh(self) -> bool:
        return self._clock.monotonic() < self._trusted_until

    async def try_acquire(self, job: str) -> bool:
        """Try to become the leader of a job, and return whether this process leads it. Raise
        MetastoreUnavailable on failure."""
        await self._ensure_lease()
        if job in self._held:
            return True
        await self._finish_resigning(job)
        key, lease = leader_key(job), self._lease
        try:
            # Read first, because every etcd member flushes even a transaction that fails.
            (stored,) = await self._metastore.get_many([key])
            # Release 0.1.0 could leave a key without a lease, which would block the job forever.
            if stored is None or not stored.lease:
                is_free = key_unchanged_since_read_condition(key, stored)
                await self._metastore.txn(Txn((is_free,), (Put(key, self.name.encode(), lease),)))
                (stored,) = await self._metastore.get_many([key])
        except LeaseNotFound:
            self._trusted_until = 0.0
            return False
        if stored is None or stored.lease != lease:
            return False
        if lease != self._lease:
            return False  # The lease has just expired, and the key expires with it.
        self._held[job] = stored.mod_revision
        _log.info("%s is now the leader for the job %s", self.name, job)
        return True

    async def resign(self, job: str) -> None:
        """Give up this process's leadership of a job. Raises MetastoreUnavailable."""
        if term := self._held.pop(job, NO_TERM):
            self._resigning[job] = term
            self._published.clear()  # the next leader overwrites the job's progress
        await self._finish_resigning(job)

    async def _finish_resigning(self, job: str) -> None:
        """Delete the key of a term that was given up. A delete that has failed may still be
        applied, so that term must never be taken up again.
        """
        if term := self._resigning.get(job):
            key = leader_key(job)
            await self._metastore.txn(
                Txn((key_unchanged_condition(key, term),), (DeleteRange(key),))
            )
            self._resigning.pop(job, None)

    async def put_leased(self, key: bytes, value: bytes) -> int:
        """Write a key that lives as long as this process's lease, and return the revision.

        Raises MetastoreUnavailable.
        """
        await self._ensure_lease()
        try:
            return (await self._metastore.txn(Txn((), (Put(key, value, self._lease),)))).revision
        except LeaseNotFound as error:
            self._trusted_until = 0.0
            raise MetastoreUnavailable("this process's lease has expired") from error

    async def _ensure_lease(self) -> None:
        if not self._is_lease_fresh:
            # Renew under a lock. Overwriting a lease that a concurrent call was just granted would
            # let the keys attached to it expire.
            async with self._renewing:
                if not self._is_lease_fresh:
                    self._held.clear()
                    self._published.clear()
                    await self._renew_lease()

    async def publish(self, job: str, value: bytes) -> None:
        """Publish a job's progress under this process's lease, or raise MetastoreUnavailable."""
        if not self._is_lease_fresh or self._published.get(job) == (self._lease, value):
            return
        with contextlib.suppress(LeaseNotFound):
            await self._metastore.txn(Txn((), (Put(PROGRESS + job.encode(), value, self._lease),)))
            self._published[job] = (self._lease, value)

    async def _keep_alive(self) -> None:
        while True:
            await self._clock.sleep(
                pause_until_tick(self._clock.monotonic(), self._lease_seconds / 4)
            )
            if self._lease:
                with contextlib.suppress(MetastoreUnavailable):
                    async with self._renewing:
                        await self._renew_lease()

    async def _renew_lease(self) -> None:
        sent_at = self._clock.monotonic()
        if self._lease:
            try:
                await self._metastore.lease_keep_alive(self._lease)
            except LeaseNotFound:
                # Acquire nothing until the next lease is granted: a key without a lease would never
                # expire.
                self._lease, self._trusted_until = 0, 0.0
                self._held.clear()
        if not self._lease:
            self._lease = await self._metastore.lease_grant(self._lease_seconds)
        self._trusted_until = sent_at + self._lease_seconds * 0.75
