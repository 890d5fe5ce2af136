"""Locks the drives of `serve` at startup, and checks that their metadata agrees with DIR's.

Nothing is written here, so a failed check leaves DIR and the drives unchanged. The rules are in
`placement.metastore.sqlite.lineage`.
"""

import errno
import logging
import os
import sqlite3
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from gateway.metadata import keys
from ops.config.process_settings import DriveEntry, drive_entries
from ops.errors import OperationFailed
from ops.rebuild.embedded.lineage_choice import describe_divergence, read_choice
from ops.store.directory import StoreDirectory, cluster_key_recovery_advice
from ops.store.drive_probe import run_on_drives
from placement.errors import MetastoreUnavailable
from placement.key_chain import KeyChain
from placement.membership.records import MembershipError
from placement.membership.records import decode as decode_membership
from placement.membership.rotation import KEY_ROTATION, KeyRotation
from placement.metastore.sqlite.commit_log import LogRecord
from placement.metastore.sqlite.lineage import (
    HistoryPosition,
    LogRedundancy,
    LogTermRevisions,
    MetadataConflict,
    MetadataCopy,
    MetadataCopyChoice,
    decode_lineage,
    reconcile_copies,
)
from placement.metastore.sqlite.log_state import LogPosition, MetadataFileState, read_file_state
from placement.runtime.paths import path_exists
from storage_node.drive.lock import DriveLock, PrelockedFiles, in_use_message
from storage_node.formats.identity import DriveIdentity, DriveRejected, read_identity
from storage_node.io.files import OsFileLayer
from storage_node.metadata_log.drive_lineage import (
    REVISION_MAX,
    read_last_records,
    summarize_drive_lineage,
)
from storage_node.metadata_log.log import derive_log_secret, has_only_foreign_log
from storage_node.metadata_log.recovery import LogTail

log = logging.getLogger("ostraka.metadata")


class StoreInspection(msgspec.Struct, frozen=True):
    """The result of comparing DIR and the drives. Call `files.release()` once the drives are open.

    In `drives`, those that must not be read have `is_withheld` set. `is_chosen` means that an
    operator chose among diverged copies, so the rejected drives are taken over. `incarnation` is
    the highest metadata generation that any drive has seen. `log` holds only the last records of
    each drive.
    """

    files: PrelockedFiles
    drives: list[DriveEntry]
    agreement: MetadataCopyChoice
    is_chosen: bool
    incarnation: int
    log: LogTail

    @property
    def discards_metadata(self) -> bool:
        """Whether DIR's metadata is one of the diverged copies that the operator rejected."""
        return any(not copy.is_drive for copy in self.agreement.rejected)

    @property
    def rejected(self) -> list[DriveEntry]:
        """The drives whose metadata has diverged from the copy that the store continues from."""
        slots = {copy.slot for copy in self.agreement.rejected}
        return [drive for drive in self.drives if drive.slot in slots]


class _DriveInspection(NamedTuple):
    identity: DriveIdentity | None
    records: Sequence[LogRecord]
    copy: MetadataCopy | None


def lock_and_inspect_drives(
    directory: Path, cluster_id: bytes, cluster_key: bytes, drives: Sequence[DriveEntry]
) -> StoreInspection:
    """Lock and compare the drives of an already locked DIR. Blocks. Raises OperationFailed."""
    state = _read_metadata_log_position(directory, cluster_id, verifies=False)
    own = None if state is None else _build_metadata_copy(state, cluster_id)
    # Without a lineage, a fork shows only in the records around DIR's revision.
    since = own.committed.revision if own is not None and not own.runs else REVISION_MAX
    inspector = _DriveInspector(cluster_id, derive_log_secret(cluster_key), since, drives)
    try:
        results = run_on_drives(inspector.inspect, [drive.path for drive in drives])
    except BaseException:
        inspector.finish().release()
        raise
    files = inspector.finish()
    found = {path: inspected for path, inspected in results.items() if inspected is not None}
    paths = {copy: path for path, one in found.items() if (copy := one.copy) is not None}
    logged = [record for one in found.values() for record in one.records]
    redundancy = _derive_log_redundancy(logged, drives)
    # A file with pages of different ages can look like another branch. It is rebuilt from the
    # drives as usual.
    if own is not None and (
        isinstance(reconcile_copies([*paths, own], redundancy), MetadataCopyChoice)
        or _read_metadata_log_position(directory, cluster_id, verifies=True) is not None
    ):
        paths[own] = str(directory)
    try:
        _reject_retired_key(directory, cluster_id, cluster_key, logged)
        if not logged:
            is_disputed = isinstance(reconcile_copies(list(paths), redundancy), MetadataConflict)
            _reject_wrong_key(directory, cluster_key, list(found), is_disputed=is_disputed)
        agreement, is_chosen = _choose_copies(directory, paths, redundancy)
    except OperationFailed:
        files.release()
        raise
    rejected = {paths[copy] for copy in agreement.rejected}
    readable = [path for path in found if path not in rejected]
    marked = [
        msgspec.structs.replace(
            drive,
            is_withheld=drive.path not in readable,
            is_gone=drive.is_gone or (is_chosen and drive.path in rejected),
        )
        for drive in drives
    ]
    incarnations = [copy.logged.incarnation for copy in paths]
    incarnations += [one.identity.incarnation for one in found.values() if one.identity]
    present = [path for path in readable if found[path].identity or found[path].copy]
    last_records = LogTail(
        files,
        present,
        derive_log_secret(cluster_key),
        LogPosition(REVISION_MAX, None if state is None else state.place),
        [record for path in present for record in found[path].records],
        offline=[drive.path for drive in drives if drive.path not in present],
        slots={drive.path: drive.slot for drive in drives},
    )
    return StoreInspection(
        files, marked, agreement, is_chosen, max(incarnations, default=0), last_records
    )


def inspect_stopped_store(directory: StoreDirectory) -> StoreInspection:
    """Compare a stopped store's DIR and drives. Raises OperationFailed if it must start first."""
    drives = drive_entries(directory.drives)
    survey = lock_and_inspect_drives(
        directory.path, directory.cluster_id, directory.cluster_key, drives
    )
    if survey.is_chosen:
        survey.files.release()
        raise OperationFailed(
            "`ostraka admin rebuild keep` takes effect only when the store next starts: run "
            f"`ostraka serve` for {directory.path} once, stop it, and try again"
        )
    return survey


def _reject_retired_key(
    directory: Path, cluster_id: bytes, cluster_key: bytes, logged: Sequence[LogRecord]
) -> None:
    """Raise OperationFailed if the store has switched to a key that `cluster_key` lacks.

    The log after the switch would be invisible, and the drives would look outdated.
    """

    def is_retired_by(value: bytes) -> bool:
        chain = KeyChain(cluster_key)
        with suppress(MembershipError):  # the record is missing or damaged
            chain.update(cluster_key, decode_membership(KeyRotation, value).use)
        return not chain.accepted

    def is_retired_in_file(*, verifies: bool) -> bool:
        state = _read_metadata_log_position(
            directory, cluster_id, verifies=verifies, key=KEY_ROTATION
        )
        return state is not None and is_retired_by(state.value)

    changes = (put.value for record in logged for put in record.puts if put.key == KEY_ROTATION)
    if any(map(is_retired_by, changes)) or (
        is_retired_in_file(verifies=False) and is_retired_in_file(verifies=True)
    ):
        raise OperationFailed(
            f"the store's key was rotated, and {directory / 'cluster.key'} is not the newest one: "
            "replace it with the file that the last rotation exported"
        )


def _reject_wrong_key(
    directory: Path, cluster_key: bytes, drives: Sequence[str], *, is_disputed: bool
) -> None:
    """Raise OperationFailed if the drives' metadata log was written with another cluster key.

    With a wrong key the log is invisible, and the drives would look outdated or empty. DIR's own
    key is checked here only if the copies have diverged, because opening the metadata checks it
    exactly.
    """

    def has_foreign_log(path: str) -> bool:
        try:
            return has_only_foreign_log(OsFileLayer(), path, derive_log_secret(cluster_key))
        except OSError:  # opening the drive reports it
            return False

    key_file = directory / "cluster.key"
    is_given = not path_exists(key_file)
    if not (is_given or is_disputed) or not any(run_on_drives(has_foreign_log, drives).values()):
        return
    if is_given:
        raise OperationFailed(
            "the given cluster key is not the key of the store on these drives: give the store's "
            "newest key"
        )
    raise OperationFailed(
        f"{key_file} is damaged or belongs to another store: {cluster_key_recovery_advice(directory)}"
    )


def _choose_copies(
    directory: Path, paths: Mapping[MetadataCopy, str], redundancy: LogRedundancy
) -> tuple[MetadataCopyChoice, bool]:
    """Return the metadata copies to use, and whether an operator chose them. Raises
    OperationFailed.
    """
    decision = reconcile_copies(list(paths), redundancy)
    wanted = read_choice(directory)
    chosen = next((copy for copy, path in paths.items() if os.path.realpath(path) == wanted), None)
    if not isinstance(decision, MetadataConflict):
        return decision, bool(decision.rejected) and chosen in decision.accepted
    if chosen is not None and (option := decision.find_option_that_keeps(chosen)) is not None:
        return option.agreement, True
    raise OperationFailed(describe_divergence(decision, paths, directory))


def _derive_log_redundancy(
    records: Sequence[LogRecord], drives: Sequence[DriveEntry]
) -> LogRedundancy:
    """Derive the store's redundancy from the log, since DIR's metadata may be unreadable."""
    slots = sorted(drive.slot for drive in drives)
    if not records:
        return LogRedundancy(frozenset(slots), 0)
    newest_first = sorted(records, key=lambda record: (record.place, record.after), reverse=True)
    copies = next((record.copies for record in newest_first if not record.is_short), 1)
    last = newest_first[0]
    return LogRedundancy(frozenset(last.members or slots[: last.drives]), copies - 1)


def _read_metadata_log_position(
    directory: Path, cluster_id: bytes, *, verifies: bool, key: bytes = keys.LINEAGE
) -> MetadataFileState | None:
    """Read the log position of DIR's metadata file, or return None if it cannot be read.

    Opening the file later repairs or reports the damage.
    """
    try:
        return read_file_state(
            str(directory / "metadata" / "metadata.sqlite"),
            key,
            cluster_id,
            verifies=verifies,
        )
    except (sqlite3.Error, OSError, MetastoreUnavailable) as error:
        log.debug("the metadata in %s cannot be compared with the drives: %s", directory, error)
        return None


def _build_metadata_copy(state: MetadataFileState, cluster_id: bytes) -> MetadataCopy:
    return MetadataCopy(
        None,
        decode_lineage(state.value, cluster_id),
        committed=HistoryPosition(state.place.incarnation, state.revision),
        logged=HistoryPosition(state.place.incarnation, state.logged),
        term=LogTermRevisions(state.place, state.revision, state.revision),
    )


class _DriveInspector:
    """Locks and reads drives in threads. A drive that responds too late is unlocked again."""

    def __init__(
        self, cluster_id: bytes, secret: bytes, since: int, drives: Sequence[DriveEntry]
    ) -> None:
        self._cluster_id = cluster_id
        self._secret = secret
        self._since = since
        self._slots = {drive.path: drive.slot for drive in drives}
        self._files = OsFileLayer()
        self._guard = threading.Lock()
        self._locks: list[DriveLock] | None = []

    def inspect(self, path: str) -> _DriveInspection | None:
        """Lock and read a drive. Return None if it is unreadable or not the expected drive.

        Raises OperationFailed if another process holds the drive's lock.
        """
        files, slot = self._files, self._slots[path]
        lock = DriveLock(files, path)
        try:
            identity = self._read_identity(path)
            if identity and (identity.cluster_id, identity.slot) != (self._cluster_id, slot):
                return None
            lock.acquire()
            records = read_last_records(files, path, self._secret, self._since)
            copy = summarize_drive_lineage(files, path, slot, self._cluster_id, records)
            with self._guard:
                if self._locks is not None:
                    self._locks.append(lock)
                    lock = DriveLock(files, path)
            return _DriveInspection(identity, records, copy)
        except OSError as error:
            if error.errno == errno.EBUSY:
                raise OperationFailed(in_use_message(path)) from error
            log.warning("the metadata's log on %s cannot be read: %s", path, error)
            return None
        finally:
            lock.release()

    def _read_identity(self, path: str) -> DriveIdentity | None:
        try:
            return read_identity(self._files, path)
        except DriveRejected:  # opening the drive repairs or reports it
            return None

    def finish(self) -> PrelockedFiles:
        """Stop accepting locks, and return the drive locks that were taken in time."""
        with self._guard:
            locks, self._locks = self._locks, None
        return PrelockedFiles(locks or ())
