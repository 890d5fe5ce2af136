"""Handles etcd's NOSPACE alarm by rejecting writes locally until the alarm is cleared.

etcd applies the transaction that crosses the quota but still reports "no space" (quotaApplierV3 in
server/etcdserver/apply), so that error leaves the outcome unknown. etcd then rejects all puts until
an operator frees space and disarms the alarm. Rejecting them locally tells callers for certain that
nothing was applied.
"""

import logging

from placement.errors import MetastoreDenied, MetastoreFull, MetastoreUnavailable
from placement.metastore.etcd.maintenance import AlarmKind, Maintenance
from placement.metastore.etcd.members import NoSpace
from placement.metastore.etcd.write_limit import iter_changes
from placement.metastore.interface import Put, Txn
from placement.runtime.clock import Clock

_log = logging.getLogger("ostraka.etcd")

CHECK_INTERVAL_SECONDS = 1.0
"""Minimum interval between checks of the alarm. It is checked only when there is a write."""


class SpaceAlarm:
    """Tracks whether etcd's NOSPACE alarm is active."""

    def __init__(self, maintenance: Maintenance, clock: Clock) -> None:
        self.active = False
        self._maintenance = maintenance
        self._clock = clock
        self._checked_at = 0.0

    def activate(self) -> None:
        if not self.active:
            _log.error(
                "etcd is out of space and rejects writes. Compact its history, defragment its "
                "members and disarm the NOSPACE alarm."
            )
        self.active = True
        self._checked_at = self._clock.monotonic()

    async def reject_puts_if_full(self, txn: Txn) -> None:
        """Raise MetastoreFull if the transaction contains a put and the alarm is still active."""
        if not any(isinstance(change, Put) for change in iter_changes(txn)):
            return
        now = self._clock.monotonic()
        if now - self._checked_at >= CHECK_INTERVAL_SECONDS:
            self._checked_at = now
            if not await self._is_alarm_active():
                self.active = False
                _log.warning("etcd accepts writes again")
                return
        raise MetastoreFull("etcd is out of space")

    async def _is_alarm_active(self) -> bool:
        try:
            alarms = await self._maintenance.alarms()
        except MetastoreDenied, NoSpace:
            return False  # The alarm cannot be queried, so let the next write find out.
        except MetastoreUnavailable:
            return True
        return any(alarm.kind is AlarmKind.NOSPACE for alarm in alarms)
