"""Brings embedded metadata up to date from its log on the drives, before anybody has it open.

After a power cut the metadata's file may lack the last batches; when it is lost, or an older one was put
back, it lacks more. The log has them all. Of its last batch the drives may have a part only: it counts if the
record is there and each blob that it needs can be read, as all that was acknowledged can.
"""

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial

from placement.metastore.commit_log import LogEnd, LogRecord, TermId, follow_log, has_voided_changes
from placement.metastore.interface import KeyValue
from placement.metastore.sqlite.draft import MetadataDraft
from placement.metastore.sqlite.log_state import LogPosition, apply_records, read_position
from storage_node.io.files import FileLayer
from storage_node.metadata_log.log import find_shards_in_tail, read_newest_incarnation, read_tail

log = logging.getLogger("ostraka.metadata")

_NO_TERM = TermId(0, 0)


@dataclass(frozen=True, slots=True)
class LogTail:
    """The end of the log, from where the metadata's file or its copy ends (`since`), as the drives tell it.
    `offline` are those that cannot be read, `partly_readable` those of `roots` that cannot be read everywhere."""

    files: FileLayer
    roots: Sequence[str]
    secret: bytes
    since: LogPosition
    records: list[LogRecord]
    offline: Sequence[str] = field(default=())
    partly_readable: Collection[str] = field(default=())
    slots: Mapping[str, int] = field(default_factory=dict)
    """The slot of each drive, by path."""

    @property
    def drives_needed(self) -> int:
        """How many drives must come back before the log can be believed: they may hold the last records
        alone."""
        last = max(self.records, key=lambda record: (record.place, record.after), default=None)
        if last is None:
            return 0
        if last.is_short:  # each drive that was there has it, and DIR
            place, revision = self.since.place or _NO_TERM, self.since.revision
            is_in_file = place >= last.place and revision >= last.after
            return 0 if is_in_file else max(0, last.copies - len(self.roots))
        # Drives that were added since have no part in it. What one hides nobody can bring back, but others that
        # are away may have it.
        away = last.drives - len(self.roots)
        if last.members and self.slots and not self._has_gap():
            away = len(set(last.members) - {self.slots[root] for root in self.roots})
        return max(0, min(away, away + len(self.partly_readable) - last.copies + 1))

    def _has_gap(self) -> bool:
        """Whether earlier records are missing. They may be on drives that have since left the log."""
        place = self.since.place or _NO_TERM
        return follow_log(self.records, self.since.revision, place, lambda _: True).is_broken

    def follow(self, revision: int, place: TermId) -> LogEnd:
        """Where it leads from there."""
        return follow_log(self.records, revision, place, self._is_whole)

    def _is_whole(self, record: LogRecord) -> bool:
        """Whether every blob that came with a record can be read."""
        needed = set(record.needs)
        there: dict[bytes, set[int]] = {}
        least: dict[bytes, int] = {}
        for root in self.roots if needed else ():
            for blob, index, k in find_shards_in_tail(
                self.files, root, self.secret, needed, record.before
            ):
                there.setdefault(blob, set()).add(index)
                least[blob] = k
        lost = [blob for blob in needed if len(there.get(blob, ())) < least.get(blob, 1)]
        if lost:
            log.warning("the last batch of the metadata was never finished: it is left out")
        return not lost


def read_log(
    files: FileLayer, paths: Sequence[str], here: Sequence[str], secret: bytes, since: LogPosition
) -> LogTail:
    """What the drives `here`, of all those at `paths`, hold of the log from there on. Nobody may write to them
    meanwhile."""
    place = since.place or _NO_TERM
    partly: set[str] = set()

    def tail(root: str) -> list[LogRecord] | None:
        try:
            passed_over = partial(partly.add, root)
            return read_tail(files, root, secret, place.incarnation, since.revision, passed_over)
        except OSError as error:
            log.warning("the metadata's log on %s cannot be read: %s", root, error)
            return None

    with ThreadPoolExecutor(max(1, len(here))) as threads:
        tails = dict(zip(here, threads.map(tail, here), strict=True))
    away = [path for path in paths if tails.get(path) is None]
    roots = [root for root in here if root not in away]
    records = [record for root in roots for record in tails[root] or ()]
    return LogTail(files, roots, secret, since, records, away, partly.intersection(roots))


def read_log_incarnation(files: FileLayer, here: Sequence[str], secret: bytes) -> int:
    """The latest life of the metadata that left a log on these drives; 0: there is none."""
    newest = 0
    for root in here:
        try:
            newest = max(newest, read_newest_incarnation(files, root, secret))
        except OSError as error:
            log.warning("the metadata's log on %s cannot be read: %s", root, error)
    return newest


def bring_up_to_date(
    path: str,
    read: Callable[[LogPosition], LogTail],
    require_drives: Callable[[LogTail], None],
    has_log: Callable[[], bool],
    report_progress: Callable[[str], None] = log.info,
) -> LogPosition | None:
    """Apply what the log has beyond the file. Where that is not possible, how much of the file is worth
    keeping: up to that revision. `require_drives` raises when too many drives are missing, `has_log` tells whether the
    drives hold a log of the same life of the metadata, or a later one. `report_progress` hears of an upgrade of the file
    that takes long. Raises sqlite3.Error."""
    since = read_position(path)
    if since is None or since.place is None:
        # From before the store had a log: put back, or about to get one.
        return LogPosition(0, None) if has_log() else None
    found = read(since)
    require_drives(found)
    if has_voided_changes(found.records, since.revision, since.place):
        return LogPosition(0, since.place)
    end = found.follow(since.revision, since.place)
    if end.is_broken:
        return since
    if end.records:
        log.warning("%d batches of the metadata are read from the drives", len(end.records))
    apply_records(path, end.records, end.newest, report_progress)
    return None


def is_log_ahead(path: str, read: Callable[[LogPosition], LogTail]) -> bool:
    """Whether the log has more than a file of a store that was stopped. Raises sqlite3.Error."""
    since = read_position(path)
    if since is None or since.place is None:
        return False
    found = read(since)
    end = found.follow(since.revision, since.place)
    is_overtaken_there = has_voided_changes(found.records, since.revision, since.place)
    return bool(end.records) or end.is_broken or is_overtaken_there


def fill_from_log(
    draft: MetadataDraft, found: LogTail, since: LogPosition, is_wanted: Callable[[KeyValue], bool]
) -> int | None:
    """Go on in a draft, which holds the metadata of that revision, with all that the log has since; up to which
    revision it leads. None where the log does not begin there, or has a gap. What leases hold is left out."""
    assert since.place is not None
    end = found.follow(since.revision, since.place)
    if not end.is_begun or end.is_broken:
        return None
    if end.records:
        revision = end.records[-1].after
        changes: dict[bytes, bytes | None] = {}
        for record in end.records:
            changes.update(dict.fromkeys(record.deletes))
            changes |= {kv.key: kv.value for kv in record.puts if not kv.lease and is_wanted(kv)}
        draft.apply(changes.items(), revision)
    draft.keep_log(end.newest, end.records)
    return end.records[-1].after if end.records else since.revision
