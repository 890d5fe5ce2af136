"""The record in which the keeper names the nodes and drives that are far slower than their peers."""

import logging

from gateway.metadata import keys
from gateway.metadata.records import Record, RecordError, decode, encode
from placement.cluster_map import MapDrive
from placement.ids import DriveId
from placement.metastore.interface import DeleteRange, KeyValue, Put

_log = logging.getLogger("ostraka.topology")


class SlowHardwareRecord(Record, frozen=True, kw_only=True):
    """The slow nodes and drives, sorted. The record is absent while there are none."""

    nodes: tuple[str, ...] = ()
    drives: tuple[DriveId, ...] = ()

    def includes(self, drive: MapDrive) -> bool:
        """Return whether a drive or its node is slow."""
        return drive.node in self.nodes or drive.drive_id in self.drives


def decode_slow_hardware(stored: KeyValue | None) -> SlowHardwareRecord:
    """Decode the list of slow nodes and drives. It is only a hint, so if damaged it is empty."""
    try:
        return SlowHardwareRecord() if stored is None else decode(SlowHardwareRecord, stored.value)
    except RecordError as error:
        _log.warning("ignoring the list of slow nodes and drives: %s", error)
        return SlowHardwareRecord()


def build_slow_hardware_write(record: SlowHardwareRecord) -> Put | DeleteRange:
    if record.nodes or record.drives:
        return Put(keys.SLOW_HARDWARE, encode(record))
    return DeleteRange(keys.SLOW_HARDWARE)
