"""The state of an open drive, and the transitions that errors cause.

A drive has two independent states:

    HealthState:  WRITABLE <-> FULL, and either -> FAILED
    IndexCompleteness:   REBUILDING -> READY, or VERIFYING -> READY

FAILED is final. The supervisor closes a failed drive and later opens the directory as a new
`Drive`, using `IndexDamageRisk` to decide whether to keep the index (decisions 0012 and 0031).
"""

import logging
from collections.abc import Callable
from enum import Enum, IntEnum, auto

from placement.errors import NO_SPACE_ERRNOS
from storage_node.drive.counters import DriveCounters
from storage_node.index.index import IndexDamaged
from storage_node.interface import DriveCondition, ShardOutcome
from storage_node.io.flush import FlushTimeout

log = logging.getLogger("ostraka.drive")


class HealthState(Enum):
    """Whether an open drive is writable, full or failed."""

    WRITABLE = auto()
    FULL = auto()
    """The drive accepts everything except new shards, until the supervisor finds free space."""
    FAILED = auto()
    """The drive accepts no reads or writes."""


class IndexCompleteness(Enum):
    """How complete the index of an open drive is."""

    REBUILDING = auto()
    """The index is being filled from the drive. Lookups may miss, and changes stay in memory."""
    VERIFYING = auto()
    """The index survived a power cut, and its entries are being counted to verify it."""
    READY = auto()


class IndexDamageRisk(IntEnum):
    """The effect of a drive's failure on its index at the next opening. Higher is worse."""

    NONE = 0
    WRITES_LOST = 1
    """The page cache may show data that is not on disk. The index is rebuilt unless the machine
    reboots or the drive returns as another device.
    """
    DAMAGED = 2
    """The index is corrupt and is always rebuilt."""


_WRITABLE, _FULL, _FAILED = HealthState  # enum member lookups are slow


class DriveHealth:
    """Tracks whether an open drive is writable, full or failed, and why."""

    def __init__(self, root: str, counters: DriveCounters, index_state: IndexCompleteness) -> None:
        self._root = root
        self._counters = counters
        self.state = _WRITABLE
        self.index_state = index_state
        self.index_damage_risk = IndexDamageRisk.NONE
        self.reason = ""
        self.on_failed: Callable[[], None] = lambda: None

    @property
    def is_writable(self) -> bool:
        return self.state is _WRITABLE

    @property
    def is_full(self) -> bool:
        return self.state is _FULL

    @property
    def has_failed(self) -> bool:
        return self.state is _FAILED

    @property
    def is_rebuilding(self) -> bool:
        return self.index_state is IndexCompleteness.REBUILDING

    @property
    def condition(self) -> DriveCondition:
        if self.has_failed:
            return DriveCondition.FAILED
        if self.index_state is not IndexCompleteness.READY:
            return DriveCondition.RECOVERING
        return DriveCondition.FULL if self.is_full else DriveCondition.UP

    def mark_full(self, reason: str) -> None:
        if self.is_writable:
            self.state, self.reason = _FULL, reason
            log.warning("drive %s is full: %s", self._root, reason)

    def mark_writable(self) -> None:
        if self.is_full:
            self.state, self.reason = _WRITABLE, ""

    def fail(self, reason: str, risk: IndexDamageRisk = IndexDamageRisk.NONE) -> None:
        """Count an error and take the drive out of use. The first reason is kept."""
        self._counters.errors += 1
        self.record_index_risk(risk)
        if not self.has_failed:
            self.state, self.reason = _FAILED, reason
            log.error("drive %s has failed: %s", self._root, reason)
            self.on_failed()

    def record_index_risk(self, risk: IndexDamageRisk) -> None:
        """Record how a failure affects the index, unless a higher risk is already recorded."""
        if risk > self.index_damage_risk:
            self.index_damage_risk = risk

    def handle_error(self, error: OSError) -> ShardOutcome:
        """Mark the drive full or failed after an I/O error, and return the request's outcome."""
        if error.errno in NO_SPACE_ERRNOS:
            self.mark_full(str(error))
            return ShardOutcome.DRIVE_FULL
        self.fail(str(error))
        return ShardOutcome.DRIVE_FAILED

    def handle_flush_error(self, error: OSError) -> None:
        """Fail the drive after a flush error. A flush that merely timed out has lost no data."""
        risk = (
            IndexDamageRisk.NONE if isinstance(error, FlushTimeout) else IndexDamageRisk.WRITES_LOST
        )
        self.fail(f"a flush failed: {error}", risk)

    def handle_index_damage(self, error: IndexDamaged) -> None:
        """Fail the drive, so that reopening it rebuilds its index."""
        self.fail(f"its index is damaged: {error}", IndexDamageRisk.DAMAGED)
