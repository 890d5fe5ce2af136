"""Works out how much data only history keeps, and charges each blob group once (decision 0103)."""

import contextlib
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from gateway.metadata import keys
from gateway.metadata.content import Appended, content_of, direct_blobs, owned_content
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import (
    Change,
    ChangePage,
    HistoryHead,
    decode_past_object,
)
from gateway.metadata.objects.appends import read_base
from gateway.metadata.records import GarbageRecord, ObjectRecord, Record, encode
from gateway.metadata.store import Metadata
from ops.keeper.batches import chunks
from ops.keeper.bucket_history.head_updates import (
    HeadChanged,
    HeadWriter,
    head_with_adjusted_totals,
)
from ops.keeper.framework.position import SavedPosition
from ops.keeper.tolerant_reads import try_decode
from placement.metastore.interface import (
    OPERATIONS_MAX,
    KeyValue,
    Metastore,
    Put,
    Range,
    key_absent_condition,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.pages import get_all, iter_keys
from placement.runtime.clock import Clock

RECOUNT_TIME_SHARE = 0.01
URGENT_TIME_SHARE = 0.2
RECOUNT_INTERVAL_SECONDS = 10.0
_PAGES_PER_STEP: Final = 16
_REFERENCES_PER_READ: Final = 100
_CACHED_GROUPS_MAX: Final = 100_000
_CACHE_SECONDS: Final = 600
_NOBODY: Final = b""
_BUCKET: Final = b"\xff"
"""The rank of a group that an object or a version uses, which is above that of any history record."""


def _rank(record_key: bytes) -> bytes:
    """Return a value that orders the users of a group. The highest one pays for it."""
    if record_key.startswith(keys.HISTORY_RECORD_PREFIXES):
        return history_keys.instant_of_history_key(record_key).encode() + record_key
    return _NOBODY if record_key.startswith(keys.APPEND_BASES) else _BUCKET


def _uses_group(record: ObjectRecord | None, group: bytes) -> bool:
    """An append's group has the id of its blob, which often saves following the chain."""
    return record is not None and group in (
        record.group,
        *(ref.blob for ref in direct_blobs(content_of(record))),
    )


class ChargeFinder:
    """Computes the charges of changes. It caches what it reads, so it must not be kept for long."""

    def __init__(self, metastore: Metastore) -> None:
        self._metastore = metastore
        self.payers: dict[bytes, bytes] = {}
        """The highest rank among the users of each group, including those of later appends."""

    async def with_charges(self, bucket_id: bytes, changes: Sequence[Change]) -> tuple[Change, ...]:
        wanted = {
            at: key
            for at, change in enumerate(changes)
            if change.retained_bytes is not None and (key := change.retained_key(bucket_id))
        }
        stored = zip(wanted, await get_all(self._metastore, list(wanted.values())), strict=True)
        retained = {at: past for at, kv in stored if kv and (past := decode_past_object(kv))}
        await self._find_payers(
            {one.record.group: one.record.group_owner for one in retained.values()}
        )
        charged = list(changes)
        for at, past in retained.items():
            charged[at] = replace(changes[at], retained_bytes=await self._charge_of(past))
        return tuple(charged)

    async def _charge_of(self, past: ObjectEntry) -> int:
        user, content, rank = past.record, content_of(past.record), _rank(past.record_key)
        stored_bytes, charge = content.size_bytes - content.saved_bytes, 0
        while self.payers[user.group] == rank and charge < stored_bytes:
            base = (
                await read_base(self._metastore, user.group)
                if isinstance(content, Appended)
                else None
            )
            if base is None:
                return stored_bytes
            charge += sum(ref.size_bytes for ref in direct_blobs(owned_content(content_of(user))))
            await self._find_payers({base.group: base.group_owner})
            user = base
        return min(charge, stored_bytes)

    async def _find_payers(self, owner_keys: Mapping[bytes, bytes]) -> None:
        """Find the payers of groups, given their first owners, by following the appends to them."""
        ranks: dict[bytes, bytes] = {}
        bases: dict[bytes, bytes] = {}
        level = list(owner_keys)
        while level := [
            group for group in level if group not in ranks and group not in self.payers
        ]:
            following: dict[bytes, bytes] = {}
            for some in chunks(level, OPERATIONS_MAX):
                for group, (rank, appended) in (await self._read_users(some, owner_keys)).items():
                    ranks[group] = rank
                    following |= dict.fromkeys(() if rank == _BUCKET else appended, group)
            bases |= following
            level = list(following)
        ranks |= {group: self.payers[group] for group in bases.keys() - ranks.keys()}
        for group in sorted(bases, key=ranks.__getitem__, reverse=True):
            rank, below = ranks[group], bases.get(group)
            while below is not None and ranks[below] < rank:
                ranks[below], below = rank, bases.get(below)
        self.payers |= ranks

    async def _read_users(
        self, groups: Sequence[bytes], owner_keys: Mapping[bytes, bytes]
    ) -> dict[bytes, tuple[bytes, list[bytes]]]:
        """Return the highest rank among each group's own users, and the groups appended to it."""
        prefixes = map(keys.group_references_prefix, groups)
        requests = [
            Range(one, prefix_end(one), _REFERENCES_PER_READ, keys_only=True) for one in prefixes
        ]
        pages = await self._metastore.read(requests)
        owners = {
            group: owner_keys.get(group) or await self._find_owner_key(group, page.kvs)
            for group, page in zip(groups, pages, strict=True)
        }
        stored = await get_all(self._metastore, sorted(set(filter(None, owners.values()))))
        records = {kv.key: try_decode(ObjectRecord, kv) for kv in stored if kv}
        found: dict[bytes, tuple[bytes, list[bytes]]] = {}
        for group, request, page in zip(groups, requests, pages, strict=True):
            # If no record names the first owner, that owner has never released the group.
            is_owned = not owners[group] or _uses_group(records.get(owners[group]), group)
            if is_owned or (page.more and await self._is_referenced_by_bucket(group)):
                found[group] = _BUCKET, []
                continue
            kvs = (
                [kv async for kv in iter_keys(self._metastore, request)] if page.more else page.kvs
            )
            users = [keys.record_key_of_reference(kv.key) for kv in kvs]
            appended = [key[2:] for key in users if key.startswith(keys.APPEND_BASES)]
            found[group] = max(map(_rank, users), default=_NOBODY), appended
        return found

    async def _is_referenced_by_bucket(self, group: bytes) -> bool:
        """Look for a copy or a version, without reading the group's many references from history."""
        prefixes = [keys.group_reference_key(group, one) for one in (keys.OBJECTS, keys.VERSIONS)]
        ranges = [Range(one, prefix_end(one), 1, keys_only=True) for one in prefixes]
        return any(page.kvs for page in await self._metastore.read(ranges))

    async def _find_owner_key(self, group: bytes, references: Sequence[KeyValue]) -> bytes:
        users = [keys.record_key_of_reference(kv.key) for kv in references[:1]]
        queued, *used = await self._metastore.get_many([keys.garbage(group), *users])
        if garbage := try_decode(GarbageRecord, queued):
            return garbage.owner_key
        record = try_decode(ObjectRecord, next(iter(used), None))
        return record.group_owner if record else b""


class RecountPosition(Record, frozen=True, kw_only=True):
    """The key of the next page of changes to recount."""

    key: bytes = keys.CHANGE_PAGES


class ChargeRecount:
    """The job that corrects charges, which change when other records start or stop using the data."""

    def __init__(self, metadata: Metadata, clock: Clock, is_urgent: Callable[[], bool]) -> None:
        self._metadata = metadata
        self._clock = clock
        self._is_urgent = is_urgent
        self._due_at = -math.inf
        self._finder, self._finder_us = ChargeFinder(metadata.metastore), 0
        self.position = SavedPosition(metadata.metastore, keys.HISTORY_RECOUNT, RecountPosition)

    async def work(self) -> None:
        if (began := self._clock.monotonic()) < self._due_at:
            return
        share = URGENT_TIME_SHARE if self._is_urgent() else RECOUNT_TIME_SHARE
        start: bytes | None = (self.position.value or RecountPosition()).key
        while (
            start is not None and self._clock.monotonic() - began < share
        ):  # steps are a second apart
            found = await self._metadata.metastore.range(
                Range(start, prefix_end(keys.CHANGE_PAGES), _PAGES_PER_STEP)
            )
            for kv in found.kvs:
                await self._recount_page(kv)
            start = found.next_key
        self._due_at = began + (self._clock.monotonic() - began) / share
        if start or self.position.value:
            self.position.value = RecountPosition(key=start or keys.CHANGE_PAGES)
        if start is None:
            self._due_at, self._finder_us = self._due_at + RECOUNT_INTERVAL_SECONDS, 0

    async def _recount_page(self, stored: KeyValue) -> None:
        if (page := try_decode(ChangePage, stored)) is None:
            return  # expiry reports it
        metastore, now_us = self._metadata.metastore, self._clock.now_ns() // 1000
        is_stale = self._finder_us <= max(page.sequenced_us, now_us - _CACHE_SECONDS * 1_000_000)
        if is_stale or len(self._finder.payers) > _CACHED_GROUPS_MAX:
            self._finder, self._finder_us = ChargeFinder(metastore), now_us
        bucket_id = stored.key[2:10]
        if (changes := await self._finder.with_charges(bucket_id, page.changes)) == page.changes:
            return
        (found,) = await metastore.get_many([history_keys.head_key(bucket_id)])
        if found is None or (head := try_decode(HistoryHead, found)) is None:
            return
        compares = (
            key_unchanged_condition(stored.key, stored.mod_revision),
            key_absent_condition(keys.METADATA_REBUILT),
            # Until a re-encoding has reached all users of some data, history may seem to keep it.
            key_absent_condition(keys.RUNNING_REENCODINGS + bucket_id),
        )
        writer = HeadWriter(
            self._metadata.transactions, bucket_id, head, found.mod_revision, compares
        )
        head = head_with_adjusted_totals(
            head_with_adjusted_totals(head, page.changes, -1), changes, 1
        )
        with contextlib.suppress(HeadChanged):  # the next pass tries again
            await writer.commit(head, [Put(stored.key, encode(replace(page, changes=changes)))])
