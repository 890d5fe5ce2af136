"""Writes an S3 Inventory report: gzipped CSV files and their manifest.

Records are read at one revision. If that revision is compacted during the report, the rest is read
at a newer one. Progress is saved after each file, so that another keeper can resume. Only one file
and one page are in memory at a time.
"""

import hashlib
import logging
import zlib
from collections.abc import AsyncIterator
from typing import Final
from uuid import UUID

import msgspec

from gateway.context import Context
from gateway.domain.access import BUCKET_OWNER_ENFORCED
from gateway.domain.acl import GROUPS
from gateway.domain.bucket_inventory import (
    InventoryRule,
    format_hive_time,
    format_manifest_time,
    report_column_names,
    reports_prefix,
)
from gateway.domain.encryption import EncryptionKind, EncryptionSpec
from gateway.metadata import keys
from gateway.metadata.buckets.inventories import InventoryReportFile, InventoryReportRecord
from gateway.metadata.entries import BucketEntry, ObjectEntry, decode_object_entry
from gateway.metadata.records import RecordError, encode
from gateway.operations.objects.service_objects import put_service_object
from ops.keeper.buckets.inventory_lines import InventoryFormatter
from placement.errors import RevisionCompacted
from placement.metastore.interface import (
    KeyValue,
    Metastore,
    Put,
    Range,
    Txn,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.pages import get_all

FILE_SIZE_BYTES: Final = 8 << 20
"""The minimum compressed size of each report file except the last."""
PAGE_RECORDS: Final = 500
_GZIP_WBITS: Final = 16 + zlib.MAX_WBITS
_ACCOUNT_COLUMNS: Final = frozenset({"ObjectOwner", "ObjectAccessControlList"})
_FORMAT_VERSION: Final = "2016-11-30"

log = logging.getLogger("ostraka.keeper.inventories")


class ReportTakenOver(Exception):
    """Another keeper has taken over the report."""


class ReportFileDeleted(Exception):
    """A data file was deleted before its report was complete."""


async def has_all_files(
    metastore: Metastore, target: BucketEntry, record: InventoryReportRecord
) -> bool:
    """Return whether an unfinished report's files still exist. Users and rules can delete them."""
    found = await get_all(metastore, [target.object_key(file.key) for file in record.files])
    return None not in found


class _GzipBuffer:
    """A gzip file that is being built in memory."""

    def __init__(self) -> None:
        self._compressor = zlib.compressobj(wbits=_GZIP_WBITS)
        self._pieces: list[bytes] = []
        self.size_bytes = 0
        self.is_empty = True

    def add(self, lines: bytes) -> None:
        self.is_empty = self.is_empty and not lines
        self._append_compressed(self._compressor.compress(lines))

    def finish(self) -> bytes:
        self._append_compressed(self._compressor.flush())
        return b"".join(self._pieces)

    def _append_compressed(self, piece: bytes) -> None:
        self._pieces.append(piece)
        self.size_bytes += len(piece)


class InventoryReportWriter:
    """Writes one S3 Inventory report. `record` is its progress, stored at `revision` (or 0)."""

    def __init__(
        self,
        context: Context,
        source: BucketEntry,
        target: BucketEntry,
        rule: InventoryRule,
        record: InventoryReportRecord,
        revision: int,
    ) -> None:
        self._context = context
        self._source = source
        self._target = target
        self._rule = rule
        self._record = record
        self._revision = revision
        self._prefix = reports_prefix(rule, source.name)

    async def write(self) -> AsyncIterator[int]:
        """Write the report, yielding the number of records in each page.

        Raises ReportTakenOver, ReportFileDeleted, and any error that a PUT can fail with.
        """
        lines = InventoryFormatter(self._source.name, self._rule, self._source.lifecycle)
        file, last = _GzipBuffer(), b""
        async for page in self._scan_object_pages(self._record.after):
            entries = self._with_effective_ownership(page)
            file.add(lines.format_lines(entries, await self._canonical_ids(entries)))
            last = page[-1].record_key
            if file.size_bytes >= FILE_SIZE_BYTES:
                await self._store_report_file(file, last)
                file = _GzipBuffer()
            yield len(page)
        if not file.is_empty:
            await self._store_report_file(file, last)
        if not await has_all_files(self._context.metadata.metastore, self._target, self._record):
            raise ReportFileDeleted("one of its data files was deleted, so it will start again")
        await self._write_manifest()
        await self._save_progress(
            InventoryReportRecord(started_ms=self._record.started_ms, is_done=True)
        )

    async def _scan_object_pages(self, after: bytes) -> AsyncIterator[list[ObjectEntry]]:
        """Yield pages of current objects and, if requested, delete markers and old versions."""
        key_prefix = keys.escape((self._rule.filter or "").encode())
        objects = keys.current_objects_prefix(self._source.bucket_id) + key_prefix
        families = [objects]
        if self._rule.all_versions:
            families += [keys.delete_marker_key(objects), keys.noncurrent_versions_prefix(objects)]
        revision = 0
        for family in families:
            start, end = family, prefix_end(family)
            if after:
                if not after.startswith(family[:2]):
                    continue
                start, after = after + b"\x00", b""
            while True:
                try:
                    request = Range(start, end, limit=PAGE_RECORDS, revision=revision)
                    found = await self._context.metadata.metastore.range(request)
                except RevisionCompacted:
                    revision = 0
                    continue
                revision = revision or found.revision
                if page := [each for kv in found.kvs if (each := _try_decode(kv)) is not None]:
                    yield page
                if not found.more:
                    break
                start = found.kvs[-1].key + b"\x00"

    def _with_effective_ownership(self, page: list[ObjectEntry]) -> list[ObjectEntry]:
        """Return the entries as GetObjectAcl shows them, which ignores disabled ACLs."""
        bucket, replace = self._source.record, msgspec.structs.replace
        if bucket.ownership != BUCKET_OWNER_ENFORCED or _ACCOUNT_COLUMNS.isdisjoint(
            self._rule.fields
        ):
            return page
        return [
            replace(each, record=replace(each.record, owner=bucket.owner, acl=None))
            for each in page
        ]

    async def _canonical_ids(self, page: list[ObjectEntry]) -> dict[str, str]:
        """Return the canonical ids of owners and grantees by account id, if they are needed."""
        if _ACCOUNT_COLUMNS.isdisjoint(self._rule.fields):
            return {}
        accounts = {entry.record.owner for entry in page}
        accounts |= {grantee for entry in page for grantee, _ in entry.record.acl or ()}
        found: dict[str, str] = {}
        for account_id in accounts - GROUPS.keys():
            account = await self._context.metadata.accounts.account(account_id)
            if account is not None:
                found[account_id] = account.canonical_id
        return found

    async def _store_report_file(self, file: _GzipBuffer, last: bytes) -> None:
        """Store a report file and save the progress. `last` is the key of its last record."""
        data = file.finish()
        name = UUID(bytes=self._context.randomness.token(16), version=4)
        key = f"{self._prefix}/data/{name}.csv.gz"
        await self._put(key, data, "application/x-gzip")
        stored = InventoryReportFile(key=key, size_bytes=len(data), md5=_md5(data).digest())
        files = (*self._record.files, stored)
        await self._save_progress(msgspec.structs.replace(self._record, files=files, after=last))

    async def _write_manifest(self) -> None:
        """Write the manifest after the files that it lists, and then its checksum."""
        rule, files, at_ms = self._rule, self._record.files, self._record.started_ms
        manifest = {
            "sourceBucket": self._source.name,
            "destinationBucket": f"arn:aws:s3:::{rule.bucket}",
            "version": _FORMAT_VERSION,
            "creationTimestamp": str(at_ms),
            "fileFormat": "CSV",
            "fileSchema": ", ".join(report_column_names(rule)),
            "files": [
                {"key": file.key, "size": file.size_bytes, "MD5checksum": file.md5.hex()}
                for file in files
            ],
        }
        text = msgspec.json.format(msgspec.json.encode(manifest))
        links = "\n".join(f"s3://{rule.bucket}/{file.key}" for file in files)
        hive = f"{self._prefix}/hive/dt={format_hive_time(at_ms)}/symlink.txt"
        directory = f"{self._prefix}/{format_manifest_time(at_ms)}"
        await self._put(hive, links.encode(), "text/plain")
        await self._put(f"{directory}/manifest.json", text, "application/json")
        checksum = _md5(text).hexdigest().encode()
        await self._put(f"{directory}/manifest.checksum", checksum, "text/plain")

    async def _put(self, key: str, data: bytes, content_type: str) -> None:
        rule = self._rule
        wanted = (
            EncryptionSpec(EncryptionKind(rule.encryption), rule.key_id)
            if rule.encryption
            else None
        )
        await put_service_object(
            self._context, self._target, key, data, content_type=content_type, encryption=wanted
        )

    async def _save_progress(self, record: InventoryReportRecord) -> None:
        key = keys.inventory_report_key(self._source.bucket_id, self._rule.id)
        txn = Txn((key_unchanged_condition(key, self._revision),), (Put(key, encode(record)),))
        result = await self._context.metadata.metastore.txn(txn)
        if not result.succeeded:
            raise ReportTakenOver
        self._record, self._revision = record, result.revision


def _try_decode(kv: KeyValue) -> ObjectEntry | None:
    try:
        return decode_object_entry(kv.key, kv)
    except RecordError as error:
        log.warning("%r is omitted from an inventory report: %s", kv.key, error)
        return None


def _md5(data: bytes) -> hashlib._Hash:
    return hashlib.md5(data, usedforsecurity=False)
