"""The interface through which a node's main process uses it, with or without drive processes."""

from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from placement.ids import DriveId, Slot
from placement.recovery_speed import RecoverySpeed
from storage_node.drive.appends import LogDrive, SegmentAppend
from storage_node.drive.supervisor import DriveConfig
from storage_node.drive.trouble import DriveProblemSignal
from storage_node.interface import DriveReport, NodeStats, PutShardRequest, ShardOutcome


class ManagedNode(Protocol):
    """A node as its own process sees it. Its description of the drives may be a second old."""

    trouble: DriveProblemSignal
    leaving: frozenset[DriveId]
    """The drives that are being drained. They take no metadata log records."""

    @property
    def slots(self) -> dict[Slot, DriveId | None]: ...

    def reports(self) -> tuple[DriveReport, ...]: ...

    def stats(self) -> NodeStats: ...

    async def refresh(self) -> None:
        """Bring `slots`, `reports` and `stats` up to date."""
        ...

    def is_in_place(self, drive_id: DriveId) -> bool:
        """Return whether a drive is open and still at its path. Thread-safe. Raises OSError."""
        ...

    async def add_drive(self, config: DriveConfig) -> str: ...

    async def remove_drive(self, slot: Slot) -> None: ...

    def set_recovery_speed(self, speed: RecoverySpeed) -> None: ...

    def record_client_access(self, drives: Iterable[DriveId]) -> None: ...

    def put(
        self,
        shards: Sequence[PutShardRequest],
        payload: memoryview,
        done: Callable[[list[ShardOutcome]], None],
    ) -> None:
        """Store small shards. Raises NodeBusy if the client should send them in a PUT request."""
        ...

    def drives_for_metadata_log(self) -> list[LogDrive]: ...

    def append_group(
        self, appends: Sequence[SegmentAppend], done: Callable[[list[ShardOutcome]], None]
    ) -> None:
        """Append records in order, with one round of flushes. The caller limits its own backlog."""
        ...

    def allow_log_truncation(self, revision: int) -> None:
        """Let compaction drop the metadata log records up to a revision that a snapshot covers."""
        ...

    async def close(self) -> None: ...
