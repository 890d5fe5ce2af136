"""Storage format of S3 Inventory configurations and of the progress of their reports."""

from gateway.domain.bucket_inventory import InventoryRules
from gateway.metadata.buckets.compressed_settings import CompressedSettingCodec
from gateway.metadata.records import Record

PACKED_SIZE_BYTES_MAX = 64 * 1024
"""Limit on a bucket's compressed configurations, because every read of the bucket loads them."""
_CODEC: CompressedSettingCodec[InventoryRules] = CompressedSettingCodec(
    InventoryRules, "inventory configurations", 4 << 20
)
pack_inventories = _CODEC.pack


def unpack_inventories(stored: bytes, bucket: str) -> InventoryRules:
    """Decode a bucket's inventory configurations, sorted by id. Unreadable data gives none."""
    return _CODEC.unpack(stored, bucket) or ()


class InventoryReportFile(Record, frozen=True, kw_only=True):
    """One data file of an S3 Inventory report."""

    key: str
    size_bytes: int
    md5: bytes


class InventoryReportRecord(Record, frozen=True, kw_only=True):
    """Progress of the latest report of an S3 Inventory configuration.

    `rule` is the packed configuration at the time the report started. While the report is being
    written, `files` lists the files already stored in the bucket with id `target`, and `after` is
    the key of the last record that they cover.
    """

    started_ms: int
    rule: bytes = b""
    after: bytes = b""
    files: tuple[InventoryReportFile, ...] = ()
    is_done: bool = False
    target: bytes = b""
