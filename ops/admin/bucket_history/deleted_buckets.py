"""Lists, undeletes and erases deleted buckets, which the store-wide history setting retains."""

from dataclasses import dataclass
from typing import Final

from gateway.domain import requesters
from gateway.metadata import keys
from gateway.metadata.bucket_history.past_states import require_history
from gateway.metadata.buckets.buckets import bucket_record_writes, decode_bucket_entry
from gateway.metadata.buckets.default_history import (
    build_discard_history_writes,
    rename_history_head_txn,
    with_history_settings,
)
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import BucketBusy, NoSuchBucket
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import GenerationEnd, decode_head
from gateway.metadata.history_format.instants import PointInTime
from gateway.metadata.history_format.rewind_records import (
    RewindRecord,
    running_rewind_writes,
)
from gateway.metadata.history_format.setting_changes import record_setting_change
from gateway.metadata.records import BucketRecord, encode
from gateway.metadata.rewind.settings import without_name_bound_settings
from gateway.metadata.store import Metadata
from gateway.s3.addressing import is_bucket_name, parse_regional_bucket_name
from ops.admin.bucket_history.errors import as_admin_errors, time_before_history_error
from ops.admin.bucket_history.final_deletes import DELETE_GAP_US_MAX, find_final_deletes
from ops.admin.bucket_history.models import RewindRequest
from ops.admin.bucket_history.rewinds import plan_rewind
from ops.admin.errors import AdminError, invalid_input
from ops.keeper.bucket_history.expiry_rules import has_future_dates
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Put,
    Range,
    Txn,
    key_absent_condition,
    key_unchanged_condition,
    prefix_empty_condition,
    prefix_end,
)
from placement.runtime.clock import Clock

BUCKETS_PER_PAGE = 100
_RISKY_SETTINGS: Final = ("policy", "acl", "lifecycle", "replication")
"""Settings that an attacker may have changed to expose or delete an undeleted bucket's objects."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletedBucketView:
    """A deleted bucket. Several can have the same `name`, so requests use its `id`.

    It can be undeleted until `expires_us`, or for as long as it has snapshots. `size_bytes` is what
    its history holds, and lags by a few seconds.
    """

    id: str
    name: str
    owner: str
    deleted_us: int
    deleted_by: str
    expires_us: int
    size_bytes: int


@dataclass(frozen=True, slots=True)
class DeletedBucketPage:
    """A page of deleted buckets, by account and name. `now_us` is the store's time.

    If `next` is set, pass it as `after` to continue. A page may be empty even then.
    """

    buckets: tuple[DeletedBucketView, ...]
    next: str | None
    now_us: int


@dataclass(frozen=True, slots=True, kw_only=True)
class UndeletedBucket:
    """A bucket that exists again. The rewind `rewind_id` restores its objects of `time_us`.

    Both are None if its history has no deletes. `may_be_incomplete` means that the first of the
    deletes may have expired. `settings` names those of its policy, ACL, lifecycle and replication
    that apply again, and `dropped_settings` those that it lost because it has a new name.
    """

    bucket: str
    time_us: int | None
    rewind_id: int | None
    may_be_incomplete: bool
    settings: tuple[str, ...]
    dropped_settings: tuple[str, ...]
    other_deletes: int = 0
    """The number of deletes in the hour before a time that the store chose. They are not undone."""


class DeletedBucketService:
    """The deleted buckets of all accounts. All methods raise AdminError."""

    def __init__(self, metadata: Metadata, clock: Clock) -> None:
        self._metadata = metadata
        self._clock = clock

    async def buckets(self, after: str = "") -> DeletedBucketPage:
        metastore, prefix = self._metadata.metastore, keys.DELETED_BUCKETS
        start = max(prefix, keys.bucket(after) + b"\x00")
        page = await metastore.range(Range(start, prefix_end(prefix), limit=BUCKETS_PER_PAGE))
        with as_admin_errors():
            found = [
                decode_bucket_entry(kv.key.removeprefix(keys.BUCKETS).decode(), kv)
                for kv in page.kvs
            ]
            kept = [entry for entry in found if entry.history_settings]
            wanted = [history_keys.head_key(entry.bucket_id) for entry in kept]
            views = tuple(
                map(
                    _bucket_view,
                    kept,
                    await metastore.get_many(wanted) if wanted else (),
                    strict=True,
                )
            )
        following = found[-1].name if page.more else None
        return DeletedBucketPage(views, following, self._clock.now_ns() // 1000)

    async def _read(self, bucket_id: str) -> BucketEntry:
        """Return the deleted bucket with this hexadecimal id, unless it was discarded."""
        try:
            entry = await self._metadata.bucket_history.find_bucket(bytes.fromhex(bucket_id))
        except NoSuchBucket:
            entry = None
        if entry is None or not keys.is_deleted_bucket(entry.name) or not entry.history_settings:
            message = (
                f"There is no deleted bucket with the ID {bucket_id}. It may have been undeleted or"
                " discarded, or have expired."
            )
            raise AdminError(404, "NoSuchBucket", message, "no_such_deleted_bucket")
        return entry

    async def _read_history_head(self, entry: BucketEntry) -> KeyValue | None:
        (found,) = await self._metadata.metastore.get_many([history_keys.head_key(entry.bucket_id)])
        return found

    async def undelete(
        self,
        bucket_id: str,
        name: str = "",
        time_us: int | None = None,
        by: str = "",
        *,
        with_settings: bool = False,
    ) -> UndeletedBucket:
        """Bring a bucket back, and start the rewind of its objects in the same transaction.

        By default it gets its old name, and its objects from before the deletes that emptied it.
        The other arguments are those of a `RewindRequest`.
        """
        if time_us is None and (by or with_settings):
            message = "To choose requesters or restore settings, give a time too."
            raise invalid_input(message, "invalid_rewind_target")
        request = RewindRequest(time_us=time_us, by=by, with_settings=with_settings)
        with as_admin_errors():
            entry = await self._read(bucket_id)
            name = name or keys.name_before_deletion(entry.name)
            _validate_name(name, entry)
            now_us, may_be_incomplete, other_deletes = self._clock.now_ns() // 1000, False, 0
            if time_us is None:
                request, may_be_incomplete, other_deletes = await self._choose_rewind(entry)
            elif time_us > max(now_us, require_history(entry).deleted_us):
                raise invalid_input("The time to rewind to is in the future.", "future_time")
            record = await self._commit_undelete(entry, name, request, now_us)
        renamed = _renamed_record(entry, name)
        had = [each for each in _RISKY_SETTINGS if getattr(entry.record, each)]
        return UndeletedBucket(
            bucket=name,
            time_us=request.time_us,
            rewind_id=None if request.time_us is None else now_us,
            may_be_incomplete=may_be_incomplete,
            other_deletes=other_deletes,
            settings=tuple(each for each in _RISKY_SETTINGS if getattr(record, each)),
            dropped_settings=tuple(each for each in had if not getattr(renamed, each)),
        )

    async def _choose_rewind(self, entry: BucketEntry) -> tuple[RewindRequest, bool, int]:
        """Return the rewind that undoes the deletes that emptied the bucket.

        Also return the values for `UndeletedBucket.may_be_incomplete` and `other_deletes`.
        """
        found = await find_final_deletes(self._metadata.bucket_changes, entry)
        head, history = decode_head(await self._read_history_head(entry)), require_history(entry)
        if found is None:
            return RewindRequest(), head.first_number > 0, 0
        time_us = max(found.start_us - 1, history.started_us, head.expired_us)
        request = RewindRequest(
            time_us=time_us, by=requesters.ANY_DELETER if found.has_writes else ""
        )
        return request, found.start_us - head.expired_us <= DELETE_GAP_US_MAX, found.earlier_deletes

    async def _commit_undelete(
        self, entry: BucketEntry, name: str, request: RewindRequest, now_us: int
    ) -> BucketRecord:
        metadata = self._metadata
        attempts = metadata.transactions.attempts(BucketBusy(name))
        while await attempts.next():
            txn, record = await self._build_txn(entry, name, request, now_us)
            outcome = await metadata.transactions.run(txn)
            if outcome.succeeded:
                return record
            (taken,) = await metadata.metastore.get_many([keys.bucket(name)])
            if taken is not None:
                is_same = decode_bucket_entry(name, taken).bucket_id == entry.bucket_id
                if is_same and not outcome.certain:
                    return record
                message = f"A bucket named {name} exists. Choose another name with `--as`."
                raise AdminError(409, "BucketAlreadyExists", message, "bucket_exists", bucket=name)
            await self._read(entry.bucket_id.hex())  # raises if it is gone

    async def _build_txn(
        self, entry: BucketEntry, name: str, request: RewindRequest, now_us: int
    ) -> tuple[Txn, BucketRecord]:
        """Build the transaction that undeletes a bucket.

        It starts a new history generation, so that the rewind keeps all later writes.
        """
        old, bucket_id = require_history(entry), entry.bucket_id
        head = await self._read_history_head(
            entry
        )  # while it is unchanged, `time_us` has not expired
        renaming = rename_history_head_txn(bucket_id, head, name)
        started_us = max(now_us, old.generation_started_us + 1)
        record = with_history_settings(
            _renamed_record(entry, name),
            deleted_us=0,
            deleted_by="",
            generation=old.generation + 1,
            generation_started_us=started_us,
        )
        ended = encode(GenerationEnd(generation=old.generation))
        writes = [
            *renaming.success,
            Put(history_keys.generation_end_key(bucket_id, started_us), ended),
            DeleteRange(entry.key),
        ]
        if (time_us := request.time_us) is not None:
            if time_us < (earliest_us := max(old.started_us, decode_head(head).expired_us)):
                raise time_before_history_error(
                    "the deleted bucket", earliest_us, "Choose a later time."
                )
            instant = await self._metadata.bucket_history.instant_at(entry, time_us)
            undeleted = entry._replace(name=name, record=record)
            scope, plan = await plan_rewind(
                self._metadata.metastore,
                undeleted,
                undeleted,
                PointInTime(instant, old.started_us),
                time_us,
                request,
            )
            record, recorded = record_setting_change(
                record, plan.record, requesters.REWIND, started_us
            )
            rewind = RewindRecord(
                scope=scope,
                created_us=now_us,
                generation=old.generation + 1,
                settings=plan.outcome,
                unmatched_requesters=plan.unmatched_requesters,
                has_future_dates=has_future_dates(decode_head(head), old, now_us),
            )
            writes += (*recorded, *running_rewind_writes(rewind))
        owner = await self._metadata.accounts.build_revival_txn(record.owner)
        writes += (*bucket_record_writes(name, record), *owner.success)
        unchanged = key_unchanged_condition(entry.key, entry.mod_revision)
        return Txn(
            (
                unchanged,
                key_absent_condition(keys.bucket(name)),
                *renaming.compares,
                *owner.compares,
            ),
            tuple(writes),
        ), record

    async def discard(self, bucket_id: str) -> None:
        """Permanently erase a deleted bucket and its snapshots. The keeper frees the space."""
        history = self._metadata.bucket_history
        with as_admin_errors():
            entry = await self._read(bucket_id)
            for snapshot in await history.list_snapshots(entry):
                await history.delete_snapshot(entry, snapshot.name)
            compares = (
                key_unchanged_condition(entry.key, entry.mod_revision),
                prefix_empty_condition(history_keys.snapshots_prefix(entry.bucket_id)),
            )
            await self._metadata.transactions.run(
                Txn(compares, build_discard_history_writes(entry))
            )
            try:
                current = await history.find_bucket(entry.bucket_id)
            except NoSuchBucket:  # the keeper has freed it already
                return
            if current.history_settings:
                raise BucketBusy(keys.name_before_deletion(entry.name))


def _renamed_record(entry: BucketEntry, name: str) -> BucketRecord:
    """Return the record that a deleted bucket will have once it is undeleted as `name`."""
    if name == keys.name_before_deletion(entry.name):
        return entry.record
    record = without_name_bound_settings(entry.record)
    return with_history_settings(record, renamed_generation=require_history(entry).generation + 1)


def _validate_name(name: str, entry: BucketEntry) -> None:
    own_namespace = (entry.record.owner, entry.record.region)
    if not is_bucket_name(name) or parse_regional_bucket_name(name) not in (None, own_namespace):
        message = (
            "The new name is not a valid bucket name for this account. Use 3 to 63 lowercase"
            " letters, digits, dots and hyphens."
        )
        raise invalid_input(message, "invalid_bucket_name")


def _bucket_view(entry: BucketEntry, head: KeyValue | None) -> DeletedBucketView:
    history = require_history(entry)
    return DeletedBucketView(
        id=entry.bucket_id.hex(),
        name=keys.name_before_deletion(entry.name),
        owner=entry.record.owner,
        deleted_us=history.deleted_us,
        deleted_by=history.deleted_by,
        expires_us=history.deleted_us + history.keep_seconds * 1_000_000,
        size_bytes=decode_head(head).size_bytes,
    )
