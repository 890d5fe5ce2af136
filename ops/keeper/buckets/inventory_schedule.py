"""Schedules the S3 Inventory reports that are configured on buckets."""

import logging
from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from gateway.blobs.errors import ObjectsError
from gateway.context import Context
from gateway.domain.bucket_inventory import InventoryRule, next_report_due_ms
from gateway.domain.encryption import EncryptionError
from gateway.kms.interface import KeyServiceError
from gateway.metadata import keys
from gateway.metadata.buckets.inventories import (
    InventoryReportRecord,
    pack_inventories,
    unpack_inventories,
)
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import MetadataError, NoSuchBucket
from gateway.metadata.records import BucketRecord, RecordError, decode
from gateway.s3.errors import S3Error
from ops.keeper.buckets.inventory_report import (
    InventoryReportWriter,
    ReportFileDeleted,
    ReportTakenOver,
    has_all_files,
)
from ops.keeper.buckets.lifecycle import lifecycle_day_seconds
from ops.keeper.tolerant_reads import try_decode
from placement.errors import PlacementError
from placement.metastore.interface import DeleteRange, KeyValue
from placement.metastore.pages import iter_keys_with_prefix
from placement.metastore.writes import write_if_unchanged
from placement.runtime.progress import note_failure

PAGE_BUCKETS: Final = 500
_REPORTED_FAILURES_MAX: Final = 10
_FAILURE_LENGTH_MAX: Final = 400
_PASS_INTERVAL_SECONDS_MAX: Final = 600.0
_STORE_ERRORS: Final = (PlacementError, ObjectsError, RecordError)
"""The errors that a report's configuration, such as a deleted destination, cannot cause."""
_REPORT_ERRORS: Final = (
    *_STORE_ERRORS,
    S3Error,
    MetadataError,
    EncryptionError,
    KeyServiceError,
    ReportFileDeleted,
)

log = logging.getLogger("ostraka.keeper.inventories")


class InventoryReports:
    """The background job that writes S3 Inventory reports, one page per call."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._metastore = context.metadata.metastore
        self._day_ms = int(lifecycle_day_seconds() * 1000)
        self._steps: AsyncIterator[None] | None = None
        self.every_seconds = min(_PASS_INTERVAL_SECONDS_MAX, self._day_ms / 1000 / 5)
        self.listed = 0
        """The number of records written to reports since the process started."""
        self.failures: list[str] = []

    async def work(self) -> bool:
        """Write one page of a due inventory report, and return whether more work remains."""
        steps, self._steps = self._steps or self._run_inventory_pass(), None
        async for _ in steps:
            self._steps = steps
            return True
        return False

    async def _run_inventory_pass(self) -> AsyncIterator[None]:
        failures: list[str] = []
        omitted = 0
        known = {
            kv.key: kv
            async for kv in iter_keys_with_prefix(
                self._metastore, keys.INVENTORY_REPORTS, page_keys=PAGE_BUCKETS
            )
        }
        async for kv in iter_keys_with_prefix(
            self._metastore, keys.BUCKETS, page_keys=PAGE_BUCKETS
        ):
            if (entry := await self._bucket_with_inventory(kv)) is None:
                continue
            for rule in unpack_inventories(entry.record.inventories, entry.name):
                last = known.pop(keys.inventory_report_key(entry.bucket_id, rule.id), None)
                if not rule.is_enabled:
                    continue
                try:
                    async for _ in self._write_report_if_due(entry, rule, last):
                        yield
                except ReportTakenOver:
                    return
                except _REPORT_ERRORS as error:
                    text = f"inventory report {rule.id} of bucket {entry.name} was not written: {error}"
                    log.warning("%s", text)
                    if len(failures) < _REPORTED_FAILURES_MAX:
                        failures.append(text[:_FAILURE_LENGTH_MAX])
                    else:
                        omitted += 1
                    if isinstance(error, _STORE_ERRORS):
                        note_failure(error)
        if omitted:
            failures.append(
                f"the keeper's log names the other failed inventory reports: {omitted} more"
            )
        self.failures = failures
        for kv in known.values():  # progress records of deleted configurations and buckets
            await write_if_unchanged(self._metastore, kv, DeleteRange(kv.key))

    async def _bucket_with_inventory(self, kv: KeyValue) -> BucketEntry | None:
        """Return the bucket if it has inventory configurations, or None."""
        name = kv.key[len(keys.BUCKETS) :].decode()
        try:
            if not keys.is_deleted_bucket(name) and decode(BucketRecord, kv.value).inventories:
                return await self._context.metadata.buckets.read_unchecked(name)
        except (MetadataError, RecordError) as error:
            log.warning("bucket %s is skipped for inventory reports: %s", name, error)
        return None

    async def _write_report_if_due(
        self, source: BucketEntry, rule: InventoryRule, last: KeyValue | None
    ) -> AsyncIterator[None]:
        """Write a report if one is due, or resume one with the same rule and target."""
        now_ms = self._context.metadata.now_ms()
        warn = partial(log.warning, "%r: %s", keys.inventory_report_key(source.bucket_id, rule.id))
        before = try_decode(InventoryReportRecord, last, warn)
        if before is not None and before.is_done:
            is_ahead = before.started_ms > now_ms + self._day_ms  # the clock was wrong
            if now_ms < next_report_due_ms(rule, before.started_ms, self._day_ms) and not is_ahead:
                return
            before = None
        if not await self._is_still_configured(source, rule):
            return
        target, packed = await self._destination_bucket(source, rule), pack_inventories((rule,))
        record = InventoryReportRecord(started_ms=now_ms, rule=packed, target=target.bucket_id)
        if (
            before is not None
            and (before.rule, before.target) == (record.rule, record.target)
            and await has_all_files(self._metastore, target, before)
        ):
            record = before
        revision = 0 if last is None else last.mod_revision
        report = InventoryReportWriter(self._context, source, target, rule, record, revision)
        async for listed in report.write():
            self.listed += listed
            yield
            if not await self._is_still_configured(source, rule):
                return

    async def _is_still_configured(self, source: BucketEntry, rule: InventoryRule) -> bool:
        """Return whether the bucket still has the rule, because a pass can take hours.

        Raises NoSuchBucket.
        """
        current = await self._context.metadata.buckets.read_unchecked(source.name)
        packed = current.record.inventories
        return current.bucket_id == source.bucket_id and (
            packed == source.record.inventories or rule in unpack_inventories(packed, source.name)
        )

    async def _destination_bucket(self, source: BucketEntry, rule: InventoryRule) -> BucketEntry:
        """Return the destination bucket. Raises NoSuchBucket, also if it has another owner."""
        target = await self._context.metadata.buckets.read_unchecked(rule.bucket)
        if target.record.owner != source.record.owner:
            raise NoSuchBucket(rule.bucket)
        return target
