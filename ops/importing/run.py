"""Runs an import: the identities, then each bucket, and finally the verification of both.

Both stores are compared afresh by every run, so resuming and catching up need no checkpoint.
"""

import asyncio
import contextlib
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Final

from gateway.s3.addressing import is_bucket_name
from gateway.s3.xml import document, element
from ops.importing import identities, setting_rules
from ops.importing.endpoints import Endpoint
from ops.importing.entries import Entry, Outcome
from ops.importing.listings import BucketPair, list_pages
from ops.importing.objects import ObjectPass, count_missing
from ops.importing.report import Phase, Report
from ops.importing.setting_history import SettingHistory
from ops.importing.setting_rules import NEED_ALL_OBJECTS, VERSIONING, digest_of
from ops.importing.settings import SettingsPass
from ops.importing.source_buckets import SourceBuckets, read_bucket_export
from ops.importing.stores import ImportFailure, Store
from ops.importing.throttle import Throttle

IDENTITIES: Final = "identities"
SKIPPABLE: Final = (IDENTITIES, *(setting.name for setting in setting_rules.AFTER_OBJECTS))
_BUCKET: Final = "bucket"
_COUNT_AFTER_SECONDS: Final = 5.0
"""A copy that takes longer than this is worth another listing, to estimate the time remaining."""
_POSTPONED: Final = "It is set once the bucket's objects have been copied. Repeat the import."


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportOptions:
    """The options of an import. No `buckets` means all. `skipped` holds names from SKIPPABLE."""

    source: Endpoint
    destination: Endpoint
    state_directory: Path
    buckets: frozenset[str] = frozenset()
    skipped: frozenset[str] = frozenset()
    bucket_export: Path | None = None
    iam_export: Path | None = None
    transfers: int = 32
    bytes_per_second: int = 0
    dry_run: bool = False


async def run_import(options: ImportOptions, report: Report) -> None:
    """Import and verify, or only plan. Raises ImportFailure if a store cannot be used at all."""
    export = {} if options.bucket_export is None else read_bucket_export(options.bucket_export)
    with contextlib.ExitStack() as stack:
        source = stack.enter_context(contextlib.closing(Store("The source", options.source)))
        destination = stack.enter_context(contextlib.closing(Store("Ostraka", options.destination)))
        await source.connect()
        await destination.connect()
        if not destination.is_ostraka:
            raise ImportFailure(f"{options.destination.url} is not Ostraka. Check --endpoint.")
        buckets = stack.enter_context(contextlib.closing(SourceBuckets(source, export)))
        run = _Import(options, report, source, destination, buckets)
        for phase in (Phase.PLAN,) if options.dry_run else (Phase.COPY, Phase.VERIFY):
            report.begin(phase)
            if IDENTITIES not in options.skipped:
                await run.process_identities()
            await run.process_buckets()


class _Import:
    """The connected stores of one import."""

    def __init__(
        self,
        options: ImportOptions,
        report: Report,
        source: Store,
        destination: Store,
        source_buckets: SourceBuckets,
    ) -> None:
        self._options = options
        self._report = report
        self._source = source
        self._destination = destination
        self._source_buckets = source_buckets
        self._throttle = Throttle(options.transfers, options.bytes_per_second, self._count_bytes)
        self._histories: dict[Path, SettingHistory] = {}

    async def process_identities(self) -> None:
        report, file = self._report, self._options.iam_export
        report.progress.subject = IDENTITIES
        stores = self._source.endpoint, self._destination.endpoint
        if report.phase is Phase.VERIFY:
            entries = identities.verify_identities(*stores, export_file=file)
        else:
            is_dry_run = report.phase is Phase.PLAN
            entries = identities.import_identities(*stores, export_file=file, dry_run=is_dry_run)
        while (entry := await asyncio.to_thread(next, entries, None)) is not None:
            report.add(entry)

    async def process_buckets(self) -> None:
        report, wanted = self._report, self._options.buckets
        source_ids, existing = await self._source_buckets.source_ids(), await self._list_buckets()
        for name in sorted(wanted - source_ids.keys()):
            report.add(
                Entry(_BUCKET, name, Outcome.LEFT_BEHIND, "The source lists no such bucket.")
            )
        for name in () if wanted else sorted(existing.keys() - source_ids.keys()):
            reason = "It exists only in Ostraka. An import never deletes a bucket."
            report.add(Entry(_BUCKET, name, Outcome.NOTE, reason))
        buckets = [
            BucketPair(name, source_id, self._source, self._destination)
            for name, source_id in source_ids.items()
            if name in wanted or not wanted
        ]
        counting = asyncio.create_task(self._count_work(buckets))
        try:
            for bucket in buckets:
                report.progress.subject = bucket.name
                try:
                    await self._process_bucket(bucket, existing.get(bucket.name))
                except ImportFailure as failure:
                    report.add(Entry(_BUCKET, bucket.name, Outcome.LEFT_BEHIND, str(failure)))
        finally:
            counting.cancel()

    async def _process_bucket(self, bucket: BucketPair, created: str | None) -> None:
        """Process a bucket. `created` is its creation time in Ostraka, if it exists there."""
        options, report = self._options, self._report
        if created is None:
            created = await self._create(bucket.name)
            report.add(Entry(_BUCKET, bucket.name, Outcome.COPIED))
        history = None if created is None else self._history_of(bucket, created)
        settings = SettingsPass(
            bucket, self._source_buckets, report, history, self._translate_policy
        )
        for setting in setting_rules.BEFORE_OBJECTS:
            await settings.run(setting)
        is_versioned = bool(digest_of(VERSIONING, await settings.read_stored(VERSIONING)))
        objects = ObjectPass(bucket, report, self._throttle, is_versioned=is_versioned)
        await objects.run(options.transfers)
        for setting in setting_rules.AFTER_OBJECTS:
            if setting.name not in options.skipped:
                is_early = objects.is_interrupted and setting in NEED_ALL_OBJECTS
                await settings.run(setting, postponed=_POSTPONED if is_early else "")
        if history is not None and history.error:
            reason = (
                f"It cannot be written ({history.error}), so later runs will report changed bucket "
                "settings instead of updating them. Set XDG_STATE_HOME to another directory."
            )
            report.add(Entry("directory", str(options.state_directory), Outcome.NOTE, reason))
        if history is not None:
            report.add(Entry(_BUCKET, bucket.name, Outcome.UNCHANGED))

    async def _create(self, name: str) -> str | None:
        """Create a bucket and return its creation time, or None in a dry run."""
        if not is_bucket_name(name):
            raise ImportFailure("Its name is not valid in S3. Copy it to another bucket first.")
        if self._report.phase is Phase.PLAN:
            return None
        if self._report.phase is Phase.VERIFY:
            raise ImportFailure("It is missing in Ostraka. Repeat the import.")
        region = self._destination.endpoint.credentials.region
        body = document("CreateBucketConfiguration", [element("LocationConstraint", region)])
        await self._destination.request("PUT", name, body=body)
        created = (await self._list_buckets(name)).get(name)
        if created is None:
            raise ImportFailure("It was deleted in Ostraka during the import.")
        return created

    async def _list_buckets(self, prefix: str = "") -> dict[str, str]:
        """Return the creation times of the buckets in Ostraka, by name."""
        query = [("prefix", prefix)] if prefix else []
        return {
            bucket.findtext("Name", ""): bucket.findtext("CreationDate", "")
            async for page in list_pages(self._destination, "", "", query)
            for bucket in page.iter("Bucket")
        }

    def _history_of(self, bucket: BucketPair, created: str) -> SettingHistory:
        name = sha256(bucket.source_id + created.encode()).hexdigest()[:16]
        file = self._options.state_directory / f"{bucket.name}-{name}.json"
        if file not in self._histories:
            self._histories[file] = SettingHistory(file)
        return self._histories[file]

    def _translate_policy(self, policy: str) -> str:
        return identities.translate_bucket_policy(policy) if self._source.is_minio else policy

    def _count_bytes(self, size_bytes: int) -> None:
        self._report.progress.transferred_bytes += size_bytes

    async def _count_work(self, buckets: list[BucketPair]) -> None:
        """Give the copy its totals, by comparing the listings ahead of it."""
        progress = self._report.progress
        if progress.phase is not Phase.COPY:
            return
        await asyncio.sleep(_COUNT_AFTER_SECONDS)
        total = progress.copied + progress.failed
        total_bytes = sum(counts.copied_bytes for counts in self._report.buckets.values())
        for bucket in buckets:
            with contextlib.suppress(ImportFailure):  # the copy reports it
                count, size_bytes = await count_missing(bucket)
                total, total_bytes = total + count, total_bytes + size_bytes
        progress.total, progress.total_bytes = total, total_bytes
