"""Keeps one participant's demand in a leased metadata record. That is a worker or a relay."""

import asyncio
import logging
from contextlib import suppress
from typing import Final

from gateway.metadata import keys
from gateway.metadata.records import RecordError, decode, encode
from gateway.metadata.settings.rate_limits import DemandRecord, RateLimitTable
from placement.errors import LeaseNotFound, PlacementError
from placement.metastore.interface import DeleteRange, Metastore, Put, Txn
from placement.runtime.clock import Clock, Randomness

INTERVAL_SECONDS: Final = 1.0
PUBLISH_TIMEOUT_SECONDS: Final = 2.0
LEASE_SECONDS: Final = 5
"""How long the share of a participant that has died or is cut off stays reserved."""
NO_DEMAND: Final = DemandRecord()

log = logging.getLogger("ostraka.limits")


def decode_demand(table: RateLimitTable, key: bytes) -> DemandRecord:
    """Return what the participant with this key has published, which may be nothing."""
    if (value := table.encoded_demands.get(key)) is not None:
        with suppress(RecordError):  # written by a newer release
            return decode(DemandRecord, value)
    return NO_DEMAND


class DemandPublisher:
    """Writes a demand record and renews its lease. Call `publish` about once per second."""

    def __init__(self, metastore: Metastore, clock: Clock, randomness: Randomness) -> None:
        self.key = keys.WORKER_DEMANDS + randomness.token(8)
        self.published = NO_DEMAND
        """The last record that the other participants are known to have seen."""
        self._metastore = metastore
        self._clock = clock
        self._is_stored = True
        self._lease = 0
        self._renewed_at = 0.0
        self._is_failing = False

    async def publish(self, record: DemandRecord) -> None:
        """Publish the record. If that fails, all participants keep the shares that they have."""
        try:
            async with asyncio.timeout(PUBLISH_TIMEOUT_SECONDS):
                try:
                    await self._write(record)
                except LeaseNotFound:
                    self._lease, self._is_stored = 0, False
                    await self._write(record)
        except (PlacementError, TimeoutError) as error:
            self._is_stored = False
            if not self._is_failing:
                log.warning("cannot share rate limits with other workers; retrying: %r", error)
            self._is_failing = True
        else:
            self._is_failing = False

    async def _write(self, record: DemandRecord) -> None:
        now = self._clock.monotonic()
        if record == NO_DEMAND:
            # Whether or not the revocation succeeds, the lease ends and takes the record along.
            lease, self._lease, self.published = self._lease, 0, record
            if lease:
                await self._metastore.lease_revoke(lease)
            return
        if not self._lease:
            self._lease, self._renewed_at = await self._metastore.lease_grant(LEASE_SECONDS), now
        elif now - self._renewed_at >= LEASE_SECONDS / 4:
            await self._metastore.lease_keep_alive(self._lease)
            self._renewed_at = now
        if record != self.published or not self._is_stored:
            # A full metadata store accepts only transactions with a delete. This one matches nothing.
            writes = (Put(self.key, encode(record), self._lease), DeleteRange(keys.WORKER_DEMANDS))
            await self._metastore.txn(Txn((), writes))
            self.published, self._is_stored = record, True
