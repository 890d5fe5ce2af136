"""Runs an import: the identities, then each bucket, and finally the verification of both.

Both stores are compared afresh by every run, so resuming and catching up need no checkpoint.
"""

import asyncio
import contextlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Final

from gateway.s3.addressing import is_bucket_name
from gateway.s3.xml import document, element
from ops.importing import identities, setting_rules
from ops.importing.deletions import Confirm, DeletionGuard
from ops.importing.destination import BucketFeatures, DestinationChecks
from ops.importing.endpoints import Endpoint
from ops.importing.entries import Entry, Outcome
from ops.importing.listings import BucketPair
from ops.importing.objects import UNLISTED_KEYS, ObjectSync, count_missing
from ops.importing.pages import list_buckets
from ops.importing.quotas import QUOTA_ADVICE, ImportedQuota
from ops.importing.report import CONTENT_ENTRY_KIND, Phase, Report
from ops.importing.setting_rules import LOCK, SETTINGS_NEEDING_ALL_OBJECTS
from ops.importing.settings import SettingsSync
from ops.importing.source.bucket import OBJECT_TAGS, VERSIONS, SourceBucket
from ops.importing.source.identity import (
    recognize_earlier_imports,
    remember_source_ids,
    source_id_of,
)
from ops.importing.source.minio import (
    Statements,
    is_always_allowed,
    read_bucket_export,
    read_own_policy,
)
from ops.importing.source.unlisted_keys import UnlistedKeys
from ops.importing.stores import ImportFailure, ImportStopped, Store
from ops.importing.throttle import Throttle
from ops.importing.transfers import Transfers
from ops.importing.written_settings import WrittenSettings

IDENTITIES: Final = "identities"
SKIPPABLE: Final = (
    IDENTITIES,
    VERSIONS,
    OBJECT_TAGS,
    LOCK.name,
    *(setting.name for setting in setting_rules.SETTINGS_AFTER_OBJECTS),
)
_BUCKET_ENTRY_KIND: Final = "bucket"
_ESTIMATE_TOTALS_AFTER_SECONDS: Final = 5.0
"""After copying for this long, an import lists the buckets again to estimate the time remaining."""
_POSTPONED_MESSAGE: Final = (
    "It is set once the bucket's objects have been copied. Repeat the import."
)
_OTHER_SOURCE_MESSAGE: Final = (
    "{count:,} versions were imported from a bucket that may or may not be this one. If it is, give "
    "--same-source, so that changes and deletions follow. Otherwise, give --no-delete."
)
_UNUSED_PREFIX_MESSAGE: Final = (
    "No key starts with it. Give it without the bucket or a leading slash."
)
_PARTIAL_BUCKET_LIST_MESSAGE: Final = (
    "MinIO may list only some of its buckets for this key. Use root's key at an address that "
    "serves MinIO's admin API, or give --bucket."
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportOptions:
    """The options of an import. `skipped` holds names from SKIPPABLE.

    `buckets` maps names in Ostraka to names in the source, and is empty to import all buckets.
    """

    source: Endpoint
    destination: Endpoint
    state_directory: Path
    buckets: Mapping[str, str] = field(default_factory=dict)
    prefix: str = ""
    skipped: frozenset[str] = frozenset()
    bucket_export: Path | None = None
    iam_export: Path | None = None
    transfers: int = 32
    bytes_per_second: int = 0
    dry_run: bool = False
    no_delete: bool = False
    confirm_deletion: Confirm | None = None
    is_same_source: bool = False
    source_drives: tuple[Path, ...] = ()
    keys_file: Path | None = None


async def run_import(options: ImportOptions, report: Report) -> None:
    """Import and verify, or only plan. Raises ImportFailure or ImportStopped if it ends early."""
    with contextlib.ExitStack() as stack:
        source = stack.enter_context(contextlib.closing(Store("The source", options.source)))
        destination = stack.enter_context(contextlib.closing(Store("Ostraka", options.destination)))
        run = _Import(options, report, source, destination)
        await run.connect()
        for phase in (Phase.PLAN,) if options.dry_run else (Phase.COPY, Phase.VERIFY):
            report.begin(phase)
            if IDENTITIES not in options.skipped:
                await run.sync_identities()
            await run.sync_buckets()


class _Import:
    """Runs the phases of one import, and holds its connections to the source and destination."""

    def __init__(
        self,
        options: ImportOptions,
        report: Report,
        source: Store,
        destination: Store,
    ) -> None:
        self._options = options
        self._report = report
        self._source = source
        self._destination = destination
        self._export = read_bucket_export(options.bucket_export) if options.bucket_export else {}
        self._unlisted = UnlistedKeys(options.source_drives, options.keys_file)
        self._checks = DestinationChecks(destination, report)
        self._minio_policy: Statements = ()
        self._deletions: dict[str, DeletionGuard] = {}
        self._throttle = Throttle(
            options.transfers, options.bytes_per_second, self._add_transferred
        )
        self._written_settings: dict[Path, WrittenSettings] = {}

    async def connect(self) -> None:
        """Connect to both stores, detect their kinds, and decide what the import will cover."""
        options, source, excluded = self._options, self._source, self._report.excluded
        await source.connect()
        await self._destination.connect()
        if not self._destination.is_ostraka:
            raise ImportFailure(f"{options.destination.url} is not Ostraka. Check --endpoint.")
        await self._unlisted.check_coverage(source)
        self._report.is_from_minio = source.is_minio
        if source.is_minio:
            self._minio_policy = await read_own_policy(source)
        if options.dry_run:
            await self._checks.measure_space()
        has_identities = source.is_minio or options.iam_export
        excluded += sorted(options.skipped if has_identities else options.skipped | {IDENTITIES})
        if options.bucket_export or options.iam_export:
            excluded.append("changes since the export")
        if options.prefix:
            excluded.append(f"keys outside {options.prefix!r}")
        if options.buckets:
            excluded.append("other buckets")
        elif not source.is_minio:
            excluded.append("buckets that are not listed for this key")

    async def sync_identities(self) -> None:
        report, file = self._report, self._options.iam_export
        report.progress.subject = IDENTITIES
        is_minio = self._source.is_minio
        stores = self._source.endpoint, self._destination.endpoint
        if report.phase is Phase.VERIFY:
            entries = identities.verify_identities(*stores, export_file=file, is_minio=is_minio)
        else:
            is_dry_run = report.phase is Phase.PLAN
            entries = identities.import_identities(
                *stores, export_file=file, dry_run=is_dry_run, is_minio=is_minio
            )
        while (entry := await asyncio.to_thread(next, entries, None)) is not None:
            if entry.kind == identities.EARLIER_IMPORT_ENTRY_KIND:
                report.add_unverifiable_item(entry.kind, entry.name, entry.reason)
            else:
                report.add(entry)

    async def sync_buckets(self) -> None:
        report, wanted = self._report, self._options.buckets
        listed, existing = await self._list_source_buckets(), await list_buckets(self._destination)
        for name in () if wanted else sorted(existing.keys() - listed.keys()):
            reason = "The source does not list it. An import never deletes a bucket."
            report.add(Entry(_BUCKET_ENTRY_KIND, name, Outcome.NOTE, reason))
        buckets = []
        for name in sorted(wanted or listed):
            source_name = wanted.get(name, name)
            with self._report_bucket_errors(name):
                buckets.append(
                    await self._open_bucket(name, source_name, listed.get(source_name, ""))
                )
        counting = asyncio.create_task(self._count_remaining(buckets))
        try:
            for bucket in buckets:
                with self._report_bucket_errors(bucket.name):
                    await self._sync_bucket(bucket, existing.get(bucket.name))
        finally:
            counting.cancel()
        if buckets and self._unlisted.why_incomplete:
            scope = buckets[0].name if len(buckets) == 1 else "all"
            report.add_unverifiable_item(
                CONTENT_ENTRY_KIND, f"{scope}: {UNLISTED_KEYS}", self._unlisted.why_incomplete
            )
        if self._options.prefix and not report.progress.compared:
            report.add_unverifiable_item("prefix", self._options.prefix, _UNUSED_PREFIX_MESSAGE)
        self._checks.report_missing_space()

    @contextlib.contextmanager
    def _report_bucket_errors(self, name: str) -> Iterator[None]:
        self._report.progress.subject = name
        try:
            yield
        except ImportFailure as failure:
            self._report.add(Entry(_BUCKET_ENTRY_KIND, name, Outcome.LEFT_BEHIND, str(failure)))
        self._report.add_summaries(name)

    async def _list_source_buckets(self) -> dict[str, str]:
        """Return the creation times of the buckets that the source lists, by name."""
        wanted = self._options.buckets
        try:
            listed = await list_buckets(self._source)
        except ImportFailure as failure:
            if not failure.is_denied:
                raise
            if not wanted:
                advice = "The key needs s3:ListAllMyBuckets, unless you give --bucket."
                raise failure.with_advice(advice) from None
            listed = {}
        self._unlisted.require_buckets([*listed, *wanted.values()])
        lists_all = is_always_allowed("s3:ListAllMyBuckets", self._minio_policy)
        if self._source.is_minio and not (wanted or lists_all):
            self._report.add_unverifiable_item("buckets", "all", _PARTIAL_BUCKET_LIST_MESSAGE)
        return listed

    async def _open_bucket(self, name: str, source_name: str, created: str) -> BucketPair:
        """Examine a source bucket, and find earlier imports from it. Raises ImportFailure."""
        options, report = self._options, self._report
        if not is_bucket_name(name):
            raise ImportFailure(f"Its name is not valid in S3. Give --bucket {source_name}=NAME.")
        has_listed_state = options.skipped.isdisjoint(
            (OBJECT_TAGS, LOCK.name)
        ) and is_always_allowed("s3:GetObject*", self._minio_policy)
        source = SourceBucket(
            self._source,
            source_name,
            options.prefix,
            options.skipped,
            self._export.get(source_name),
            has_listed_state,
        )
        await source.detect_region_and_features()
        if reason := source.why_versions_are_hidden:
            report.add(Entry(CONTENT_ENTRY_KIND, f"{name}: {VERSIONS}", Outcome.UNVERIFIED, reason))
        if name != source_name:
            reason = f"Policies of users and groups that name {source_name} do not apply to it."
            report.add(Entry(_BUCKET_ENTRY_KIND, name, Outcome.NOTE, reason))
        undated = frozenset({source_id_of(source, "")})
        bucket = BucketPair(name, source, self._destination, source_id_of(source, created), undated)
        if not (self._source.is_minio_or_ostraka and created) or options.is_same_source:
            bucket, unknown = await recognize_earlier_imports(
                bucket, options.state_directory, is_same_source=options.is_same_source
            )
            if unknown and not options.no_delete:
                reason = _OTHER_SOURCE_MESSAGE.format(count=unknown)
                report.add(
                    Entry(
                        CONTENT_ENTRY_KIND, f"{name}: earlier imports", Outcome.UNVERIFIED, reason
                    )
                )
        if report.phase is Phase.COPY:
            remember_source_ids(bucket, options.state_directory)
        return bucket

    async def _sync_bucket(self, bucket: BucketPair, created: str | None) -> None:
        """Plan, copy or verify a bucket. `created` is its creation time in Ostraka, if any."""
        options, report = self._options, self._report
        if created is None:
            created = await self._create_bucket(bucket.name)
            report.add(Entry(_BUCKET_ENTRY_KIND, bucket.name, Outcome.COPIED))
        written = None if created is None else self._written_settings_of(bucket, created)
        settings = SettingsSync(bucket, self._checks, report, written)
        objects = await self._sync_objects(bucket, await settings.prepare_for_objects(), written)
        for setting in setting_rules.SETTINGS_AFTER_OBJECTS:
            is_early = objects.is_interrupted and setting in SETTINGS_NEEDING_ALL_OBJECTS
            await settings.run(setting, postponed=_POSTPONED_MESSAGE if is_early else "")
        if written is not None and written.error:
            reason = (
                f"It cannot be written ({written.error}), so later runs will report changed bucket "
                "settings instead of updating them. Set XDG_STATE_HOME to another directory."
            )
            report.add(Entry("directory", str(options.state_directory), Outcome.NOTE, reason))
        if written is not None:
            report.add(Entry(_BUCKET_ENTRY_KIND, bucket.name, Outcome.UNCHANGED))

    async def _sync_objects(
        self, bucket: BucketPair, features: BucketFeatures, written: WrittenSettings | None
    ) -> ObjectSync:
        options, report = self._options, self._report
        quota = ImportedQuota(self._destination, bucket.name, written)
        transfers = Transfers(bucket, features, self._checks, quota, self._throttle, report)
        guard = DeletionGuard(is_forbidden=options.no_delete, confirm=options.confirm_deletion)
        guard = self._deletions.setdefault(bucket.name, guard)  # the verification needs the answer
        objects = ObjectSync(bucket, report, transfers, guard, self._unlisted)
        try:
            await objects.run(options.transfers)
        finally:
            await quota.restore()
        added_bytes = report.buckets[bucket.name].copied_bytes if options.dry_run else 0
        if (
            added_bytes
            and 0 < await quota.read_enforced_quota_bytes() < objects.stored_bytes + added_bytes
        ):
            reason = f"Its objects exceed its quota. {QUOTA_ADVICE}"
            report.add(Entry(_BUCKET_ENTRY_KIND, bucket.name, Outcome.LEFT_BEHIND, reason))
        return objects

    async def _create_bucket(self, name: str) -> str | None:
        """Create a bucket and return its creation time, or None in a dry run."""
        if self._report.phase is Phase.PLAN:
            return None
        if self._report.phase is Phase.VERIFY:
            raise ImportFailure("It is missing in Ostraka. Repeat the import.")
        region = self._destination.endpoint.credentials.region
        body = document("CreateBucketConfiguration", [element("LocationConstraint", region)])
        await self._destination.request("PUT", name, body=body)
        created = (await list_buckets(self._destination, name)).get(name)
        if created is None:
            raise ImportFailure("It was deleted in Ostraka during the import.")
        return created

    def _written_settings_of(self, bucket: BucketPair, created: str) -> WrittenSettings:
        name = sha256(bucket.source_id + created.encode()).hexdigest()[:16]
        file = self._options.state_directory / f"{bucket.name}-{name}.json"
        if file not in self._written_settings:
            self._written_settings[file] = WrittenSettings(file)
        return self._written_settings[file]

    def _add_transferred(self, size_bytes: int) -> None:
        self._report.progress.transferred_bytes += size_bytes

    async def _count_remaining(self, buckets: list[BucketPair]) -> None:
        """Count the versions and bytes that remain to be copied, for the progress display."""
        progress = self._report.progress
        if progress.phase is not Phase.COPY:
            return
        await asyncio.sleep(_ESTIMATE_TOTALS_AFTER_SECONDS)
        total = progress.copied + progress.failed
        total_bytes = sum(counts.copied_bytes for counts in self._report.buckets.values())
        for bucket in buckets:
            with contextlib.suppress(ImportFailure, ImportStopped):  # the copy reports it
                count, size_bytes = await count_missing(bucket)
                total, total_bytes = total + count, total_bytes + size_bytes
        progress.total, progress.total_bytes = total, total_bytes
