"""Reads and writes what a drive of `ostraka serve` records about the metadata that it served.

That is the lineage file (the list of the store's starts), the `ostraka.metadata` file and the
metadata log.
"""

import contextlib
import errno
import logging
import sys
from collections.abc import Collection, Mapping, Sequence

from placement.metastore.sqlite.commit_log import LogRecord
from placement.metastore.sqlite.lineage import (
    INITIAL_POSITION,
    HistoryPosition,
    Lineage,
    LogTermRevisions,
    MetadataCopy,
    decode_lineage,
    encode_lineage,
    have_diverged,
)
from storage_node.formats.identity import ForeignDriveContent
from storage_node.formats.metadata_mark import read_newest_mark
from storage_node.io.files import FileLayer, fsync_directory, read_small_file, write_atomically
from storage_node.metadata_log.log import TAIL_WINDOWS_MAX, read_last_log_records

LINEAGE_NAME = "ostraka.lineage"
REVISION_MAX = sys.maxsize
"""A revision that is later than any real one."""
_SIZE_BYTES_MAX = 1 << 20

log = logging.getLogger("ostraka.metadata")


def read_lineage(files: FileLayer, root: str, cluster_id: bytes) -> Lineage:
    """Return a drive's history of the store's starts, or () if the file is missing or damaged."""
    with contextlib.suppress(OSError):
        stored = read_small_file(files, f"{root}/{LINEAGE_NAME}", _SIZE_BYTES_MAX)
        return decode_lineage(stored, cluster_id)
    return ()


def read_last_records(
    files: FileLayer, root: str, secret: bytes, revision: int = REVISION_MAX
) -> list[LogRecord]:
    """Return a drive's newest log records, back to `revision` at most. Raises OSError."""
    try:
        return read_last_log_records(files, root, secret, 0, revision, windows_max=TAIL_WINDOWS_MAX)
    except FileNotFoundError, NotADirectoryError:  # the drive was never opened
        return []


def summarize_drive_lineage(
    files: FileLayer, root: str, slot: int, cluster_id: bytes, records: Sequence[LogRecord]
) -> MetadataCopy | None:
    """Describe how recent a drive's metadata is, given its last log `records`. None if empty."""
    mark = read_newest_mark(files, [root], cluster_id)
    marked = INITIAL_POSITION if mark is None else HistoryPosition(mark.incarnation, mark.revision)
    runs = read_lineage(files, root, cluster_id)
    if not records:
        return None if mark is None else MetadataCopy(slot, runs, marked, marked)
    last = max(records, key=lambda record: (record.place, record.after))
    if last.run and all(run.id != last.run for run in runs):
        runs = ()  # the file is older than the log, and would make the drive look like a clone's
    # A record proves only the revision before it, because a crash may have prevented its own
    # commit.
    in_term = [record.before for record in records if record.place == last.place]
    return MetadataCopy(
        slot,
        runs,
        committed=max(marked, *(HistoryPosition(r.incarnation, r.before) for r in records)),
        logged=max(marked, *(HistoryPosition(r.incarnation, r.after) for r in records)),
        term=LogTermRevisions(last.place, min(in_term), max(in_term)),
        witnessed={
            n: HistoryPosition(last.incarnation, revision) for n, revision in last.flushed.items()
        },
    )


class DivergedDriveGuard:
    """Rejects drives whose metadata history has diverged from the store's, such as a clone's
    drives.

    Writes the store's list of starts (its lineage) to the accepted drives.
    """

    def __init__(
        self,
        files: FileLayer,
        cluster_id: bytes,
        secret: bytes,
        runs: Lineage,
        *,
        rejected: Collection[MetadataCopy],
        reason: str,
    ) -> None:
        """Create the check. `rejected` lists the drives that were found to have diverged at
        startup.

        `reason` is the message that the operator sees for a diverged drive.
        """
        self._files = files
        self._cluster_id = cluster_id
        self._secret = secret
        self._runs = runs
        self._rejected = {(copy.runs, copy.logged) for copy in rejected}
        self._reason = reason
        self.run_id = runs[-1].id
        self.flushed: Mapping[int, int] = {}
        """The last log revision that each drive has flushed during this run, by slot."""

    def check(self, root: str, slot: int) -> None:
        """Verify that a drive's metadata history matches the store's.

        Raises ForeignDriveContent if the histories have diverged, or if the drive has lost log
        records that it flushed since the store started. Raises OSError if it cannot be read.
        """
        runs = read_lineage(self._files, root, self._cluster_id)
        flushed = self.flushed.get(slot)
        if flushed is None and not (runs or self._rejected):
            return
        records = read_last_records(self._files, root, self._secret)
        drive = summarize_drive_lineage(self._files, root, slot, self._cluster_id, records)
        if drive is None:
            return
        now = HistoryPosition(REVISION_MAX, REVISION_MAX)
        is_rejected = (drive.runs, drive.logged) in self._rejected
        if is_rejected or have_diverged(drive, MetadataCopy(None, self._runs, now, now)):
            raise ForeignDriveContent(self._reason)
        # New records would hide the gap from the next start, which must decide if it matters.
        if flushed is not None and drive.logged < HistoryPosition(
            self._runs[-1].start.incarnation, flushed
        ):
            raise ForeignDriveContent(
                "the drive has lost recent writes, perhaps because it was restored from a snapshot."
                " Put the up-to-date drive back, or restart the store to use this one"
            )

    def record(self, root: str) -> None:
        """Write the list of the store's starts to a drive, durably. Raises OSError."""
        files = self._files
        if read_lineage(files, root, self._cluster_id) == self._runs:
            return
        try:
            write_atomically(
                files, root, LINEAGE_NAME, encode_lineage(self._runs, self._cluster_id)
            )
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            # A full drive must still serve reads, but a stale lineage would look like a fork.
            log.warning("drive %s has no room for %s: %s", root, LINEAGE_NAME, error.strerror)
            for name in (LINEAGE_NAME, f"{LINEAGE_NAME}.new"):
                with contextlib.suppress(FileNotFoundError):
                    files.unlink(f"{root}/{name}")
        fsync_directory(files, root)
