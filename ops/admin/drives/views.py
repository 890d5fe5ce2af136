"""Joins the cluster map with the nodes' reports, and finds the drives that an operator names."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from ops.admin.drives.models import DriveInfo
from ops.admin.errors import Notice
from ops.health.inputs import NODE_OFFLINE_REASON, NOT_ON_NODE_REASON
from ops.store.clients import Clients
from ops.store.drive_reports import collect_drive_reports
from placement.cluster_map import MapDrive
from placement.ids import DriveId
from placement.map_changes import MapChangeError
from placement.membership.records import DriveRecord
from storage_node import interface
from storage_node.interface import DriveCondition, DriveReport

_NOTICE_CODES: Final = (
    (NODE_OFFLINE_REASON, "node_offline"),
    (NOT_ON_NODE_REASON, "not_on_node"),
    (interface.DIRECTORY_MISSING, "directory_missing"),
    (interface.DIRECTORY_EMPTY, "directory_missing"),
    (interface.DIRECTORY_REPLACED, "directory_replaced"),
    (interface.IDENTITY_REPAIRED, "identity_repaired"),
    (interface.INDEX_REBUILT, "index_rebuilt"),
    (interface.INDEX_REBUILDING, "index_rebuilding"),
    (interface.SEGMENT_HEADER_REPAIRED, "segment_header_repaired"),
)


@dataclass(frozen=True, slots=True)
class DriveView:
    """A drive's entry in the cluster map, together with its node's report."""

    drive: DriveId
    slot: int | None
    node: str
    """The node's name, which is empty under `serve`."""
    host: str
    zone: str
    path: str
    state: str
    """The state in the map (up, draining, out), or "new" for a registered drive outside it."""
    condition: str
    """The condition that the node reports, "away" (not registered) or "silent" (no response)."""
    capacity_bytes: int
    free_bytes: int
    shards: int
    reason: str = ""
    repairs: str = ""
    device: int = 0
    """Identifies the drive's filesystem on its host; 0 if unknown."""
    map_class: str = ""
    """The drive's class in the cluster map, or "" if the map uses no classes."""
    detected_class: str = ""

    @property
    def name(self) -> str:
        """The drive's name in messages: its directory under `serve`, and otherwise its id."""
        return self.drive.hex() if self.node or not self.path else self.path

    def to_info(self, share: float) -> DriveInfo:
        return DriveInfo(
            id=self.drive.hex(),
            slot=self.slot,
            node=self.node,
            host=self.host,
            zone=self.zone,
            path=self.path,
            state=self.state,
            condition=self.condition,
            capacity_bytes=self.capacity_bytes,
            free_bytes=self.free_bytes,
            shards=self.shards,
            reason=self.reason,
            mended=self.repairs,
            share=share,
            drive_class=self.map_class or self.detected_class,
            detected_class=self.detected_class,
            reason_notice=_notice_from_report_text(self.reason) if self.reason else None,
            repair_notices=[
                _notice_from_report_text(text) for text in self.repairs.split("; ") if text
            ],
        )


def _notice_from_report_text(text: str) -> Notice:
    """Convert a message from a drive's report to a notice, adding its code if known."""
    return Notice(next((code for start, code in _NOTICE_CODES if text.startswith(start)), ""), text)


async def cluster_drives(clients: Clients) -> list[DriveView]:
    """Return the drives of a cluster's map, followed by the other registered drives."""
    reports = _of_registered_drives(clients, await collect_drive_reports(clients.live_nodes))
    assert clients.member is not None
    records = clients.member.view.drives
    entries = {entry.drive_id: entry for entry in clients.topology.map.drives}
    return [
        drive_view(drive, entries.get(drive), records.get(drive), reports.get(drive))
        for drive in (*entries, *sorted(records.keys() - entries.keys()))
    ]


async def cluster_drive_reports(clients: Clients) -> tuple[DriveReport, ...]:
    """Return a report for every drive of a cluster's map, with NODE:PATH as its path.

    A drive that no node reports has the condition `missing`.
    """
    received = await collect_drive_reports(clients.live_nodes)
    reports = _of_registered_drives(clients, received)
    assert clients.member is not None
    records = clients.member.view.drives
    responding = {records[drive].node for drive in reports}
    # A node registers its drives one by one, so it may report some that have no record yet.
    known = records.keys() | {report.drive for _, report in received}

    def report_of(drive: MapDrive) -> DriveReport:
        if report := reports.get(drive.drive_id):
            return msgspec.structs.replace(report, path=f"{drive.node}:{report.path}")
        is_gone = drive.node in responding and drive.drive_id not in known
        reason = NOT_ON_NODE_REASON if is_gone else NODE_OFFLINE_REASON
        # The path is unknown, so the id keeps the names of a node's drives distinct.
        name = f"{drive.node}:{drive.drive_id.hex()[:12]}"
        return DriveReport(drive.drive_id, name, DriveCondition.MISSING, 0, 0, 0, 0, 0, reason)

    return tuple(map(report_of, clients.topology.map.drives))


def _of_registered_drives(
    clients: Clients, reports: Iterable[tuple[str, DriveReport]]
) -> dict[DriveId, DriveReport]:
    assert clients.member is not None
    records = clients.member.view.drives
    return {
        report.drive: report
        for name, report in reports
        if (record := records.get(report.drive)) is not None and record.node == name
    }


def drive_view(
    drive: DriveId, entry: MapDrive | None, record: DriveRecord | None, report: DriveReport | None
) -> DriveView:
    if report is not None:
        condition = report.condition.value
    else:
        condition = "away" if record is None else "silent"
    location = record or entry
    return DriveView(
        drive=drive,
        slot=None if entry is None else entry.slot,
        node=location.node if location else "",
        host=location.host if location else "",
        zone=location.zone if location else "",
        path=record.path if record else "",
        state="new" if entry is None else entry.state.value,
        condition=condition,
        capacity_bytes=report.capacity_bytes if report else record.capacity_bytes if record else 0,
        free_bytes=report.free_bytes if report else record.free_bytes if record else 0,
        shards=report.shards if report else 0,
        reason=report.reason if report else "",
        repairs=report.repairs if report else "",
        device=report.device if report else 0,
        map_class=entry.drive_class if entry else "",
        detected_class=record.drive_class if record else "",
    )


def find_drives(drives: Sequence[DriveView], names: Sequence[str]) -> list[DriveView]:
    """Return the drive for each name: the start of an id, a slot, or [NODE:]PATH.

    Raises MapChangeError unless each name matches exactly one drive.
    """
    result = []
    for name in names:
        matches = [
            d
            for d in drives
            if (len(name) >= 4 and d.drive.hex().startswith(name.lower()))
            or name == str(d.slot)
            or name == (f"{d.node}:{d.path}" if d.node else d.path)
        ]
        if len(matches) != 1:
            count = f"{len(matches)} drives" if matches else "no drive"
            raise MapChangeError(
                f"{name!r} matches {count}: use an ID from `ostraka admin drive list`",
                "ambiguous_drive" if matches else "no_such_drive",
                name=name,
            )
        result.append(matches[0])
    return result
