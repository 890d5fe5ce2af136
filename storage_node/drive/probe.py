"""Checks that an open drive is still in place and working.

Writes to an open file keep succeeding after its directory was removed, unmounted or replaced. No
write is therefore acknowledged until the drive's path is known to still lead to the same files.
"""

from storage_node import interface
from storage_node.drive.health import DriveHealth, IndexDamageRisk
from storage_node.drive.segments import SegmentLog
from storage_node.formats.bad_sectors import may_be_bad_sector, probe_drive
from storage_node.formats.identity import IDENTITY_NAME
from storage_node.interface import ShardOutcome
from storage_node.io.blocking_calls import BlockingCallRunner
from storage_node.io.files import FileLayer, FileStatus


class DriveProbe:
    """Checks one open drive against its disk, and fails the drive if a check does not pass."""

    def __init__(
        self,
        files: FileLayer,
        root: str,
        identity_status: FileStatus,
        segment_log: SegmentLog,
        health: DriveHealth,
        calls: BlockingCallRunner,
    ) -> None:
        self._files = files
        self._root = root
        self._identity_path = f"{root}/{IDENTITY_NAME}"
        self.identity_file_id = (identity_status.st_dev, identity_status.st_ino)
        self._log = segment_log
        self._health = health
        self._calls = calls
        self.device = identity_status.st_dev

    def stat_identity(self) -> FileStatus:
        """Return the status of the identity file at the drive's path. Raises OSError."""
        return self._files.stat(self._identity_path)

    def is_in_place(self) -> bool:
        """Return whether the drive's path still leads to it. Thread-safe. Raises OSError."""
        status = self.stat_identity()
        return (status.st_dev, status.st_ino) == self.identity_file_id

    def verify(self) -> bool:
        """Return whether the drive's identity file and active segment are still in place.

        This blocks the event loop, so call it only right after the drive has completed a flush.
        """
        try:
            return self._check(self.stat_identity())
        except OSError as error:
            self._fail(f"{interface.DIRECTORY_MISSING}: {error}")
        return False

    async def verify_in_thread(self, status: FileStatus | None = None) -> bool:
        """Run the checks of `verify` in a thread with a timeout, for a drive that may hang.

        No thread is needed if the caller has just got `status` from `stat_identity`.
        """
        try:
            if status is not None:
                return self._check(status)
            return self._check(await self._calls("checking its identity", self.stat_identity))
        except TimeoutError as error:
            self._health.fail(str(error))
        except OSError as error:
            self._fail(f"{interface.DIRECTORY_MISSING}: {error}")
        return False

    async def handle_read_error(self, error: OSError) -> ShardOutcome:
        """Return DAMAGED if a read error affects only one shard. Otherwise fail the drive."""
        health = self._health
        if not may_be_bad_sector(error):
            return health.handle_error(error)
        try:
            await self._calls("a test write", lambda: probe_drive(self._files, self._root))
        except OSError as probe_error:
            health.handle_error(probe_error)
        return ShardOutcome.DRIVE_FAILED if health.has_failed else ShardOutcome.DAMAGED

    def _check(self, status: FileStatus) -> bool:
        active = self._log.active
        try:
            if (status.st_dev, status.st_ino) != self.identity_file_id:
                self._fail(interface.DIRECTORY_REPLACED)
            elif active is not None and self._files.fstat(active.fd).st_nlink == 0:
                self._fail("its open segment was removed")
        except OSError as error:
            self._fail(f"its open segment is missing: {error}")
        return not self._health.has_failed

    def _fail(self, reason: str) -> None:
        self._health.fail(reason, IndexDamageRisk.WRITES_LOST)
