"""Rules of a single drive that mutation tests remove."""

# What is taken out is a name inside a module: mypy cannot know that on purpose.
# mypy: disable-error-code="attr-defined,assignment,misc,method-assign,arg-type"

import dataclasses
from collections.abc import Iterator
from typing import Any

import storage_node.drive.committer
import storage_node.drive.recovery
import storage_node.drive.segment_replay
import storage_node.drive.supervisor
from storage_node.drive.committer import Committer
from storage_node.drive.health import DriveHealth
from storage_node.drive.probe import DriveProbe
from storage_node.formats.segment_record import ALIGNMENT, ScannedRecord
from tests.sim.broken.registry import DRIVE, rule


@rule("a drive proves that it is itself before it answers", DRIVE)
def drives_are_not_proven(world: object) -> None:
    """What is written into a folder that was removed is acknowledged."""
    DriveProbe.verify = lambda self: not self._health.has_failed


@rule("a failed flush is never retried", DRIVE)
def failed_flushes_are_retried(world: object) -> None:
    """The second flush succeeds, and has stored nothing."""
    flush_all = Committer._flush_all

    async def again(self: Committer, drives: Any) -> None:
        handle, failed = DriveHealth.handle_flush_error, []
        DriveHealth.handle_flush_error = lambda health, error: failed.append(health)
        try:
            await flush_all(self, drives)
        finally:
            DriveHealth.handle_flush_error = handle
        if failed:
            await flush_all(self, [drive for drive in drives if drive.health in failed])

    Committer._flush_all = again


@rule("recovery skips past bad records and goes on", DRIVE)
def recovery_stops_at_bad_records(world: object) -> None:
    """What comes after a damaged record is not looked for."""
    scan = storage_node.drive.recovery.scan_segment

    def until_bad(
        files: Any, fd: int, segment: int, start: int, end: int
    ) -> Iterator[ScannedRecord]:
        expected = start + -start % ALIGNMENT
        for record in scan(files, fd, segment, start, end):
            if record.offset != expected:
                return
            yield record
            expected = record.offset + record.size_bytes

    storage_node.drive.recovery.scan_segment = until_bad
    storage_node.drive.segment_replay.scan_segment = until_bad


@rule("only folders of --drives are adopted empty", DRIVE)
def empty_folders_are_adopted(world: object) -> None:
    """A given drive that comes back empty gets a new identity by itself."""
    identify = storage_node.drive.supervisor.identify

    def adopt(files: Any, randomness: Any, folder: Any) -> Any:
        return identify(files, randomness, dataclasses.replace(folder, may_adopt=True))

    storage_node.drive.supervisor.identify = adopt
