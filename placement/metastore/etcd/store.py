"""The `Metastore` implementation for etcd."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any

from placement.errors import (
    DuplicateKey,
    LeaseNotFound,
    MetastoreFull,
    MetastoreUnavailable,
    OutcomeUnknown,
    RequestTooLarge,
    RevisionCompacted,
)
from placement.metastore.coalesce import (
    QueuedRead,
    QueuedWrite,
    RequestCoalescer,
    pop_read_batch,
    pop_write_batch,
)
from placement.metastore.etcd import watch
from placement.metastore.etcd.checksums import ChecksumMismatch, has_checksum
from placement.metastore.etcd.cross_checks import read_by_majority, reread_from_intact_member
from placement.metastore.etcd.maintenance import Maintenance, MemberStatus, decode_status
from placement.metastore.etcd.member_api import MemberApi
from placement.metastore.etcd.members import (
    EtcdConnections,
    NoSpace,
    RevisionUnavailable,
    UnaryMethod,
)
from placement.metastore.etcd.messages import (
    add_revision_to_range,
    decode_key_value,
    decode_range,
    decode_txn,
    encode_batch,
    encode_key,
    encode_range,
    encode_reads,
    encode_txn,
)
from placement.metastore.etcd.no_space import SpaceAlarm
from placement.metastore.etcd.options import EtcdOptions
from placement.metastore.etcd.paging import KeyHistogram, SnapshotReader, read_in_parts
from placement.metastore.etcd.stubs import rpc_pb2 as pb
from placement.metastore.etcd.write_limit import WriteLimit
from placement.metastore.interface import (
    OPERATIONS_MAX,
    KeyValue,
    Range,
    RangeResult,
    Txn,
    TxnResult,
    WatchBatch,
)
from placement.metastore.leases import clamp_ttl
from placement.metastore.transactions import check_txn
from placement.runtime.batch_delay import batch_delay_seconds, read_delay_seconds
from placement.runtime.clock import Clock, Randomness, SystemClock, SystemRandomness
from placement.runtime.cpu_pressure import CpuPressureMeter
from placement.runtime.stages import require_task

BATCHED_READ_KEYS_MAX = 17
"""Reads that may return more keys than this are not batched, so that they do not delay small reads.
It allows for a page of 16 keys, plus one that shows whether more follow.
"""


class EtcdMetastore:
    """A `Metastore` backed by etcd. Reads are linearizable, and writes apply at most once."""

    def __init__(self, options: EtcdOptions, *, clock: Clock, randomness: Randomness) -> None:
        """Create the client without connecting. All calls must come from the current event loop."""
        self._options = options
        self._clock = clock
        self._members = EtcdConnections(options, clock=clock, randomness=randomness)
        self.maintenance = Maintenance(self._members, options)
        self._alarm = SpaceAlarm(self.maintenance, clock)
        self._limit = WriteLimit(self.maintenance, options.data_prefixes, clock)
        self.writes_checksums = False
        """Whether written values get a checksum, which earlier releases cannot read. It is turned
        on when this client reads a value that has one.
        """
        self._histogram = KeyHistogram()
        cpu_pressure = CpuPressureMeter()
        self.reads: RequestCoalescer[QueuedRead] = RequestCoalescer(
            pop_read_batch,
            self._send_reads,
            in_flight_max=options.reads_in_flight,
            batch_delay=read_delay_seconds,
            cpu_pressure=cpu_pressure,
        )
        self.writes: RequestCoalescer[QueuedWrite] = RequestCoalescer(
            pop_write_batch,
            self._send_writes,
            in_flight_max=options.writes_in_flight,
            batch_delay=batch_delay_seconds,
            cpu_pressure=cpu_pressure,
        )

    @property
    def full(self) -> bool:
        """Whether new data is rejected because etcd is out of space or at the write limit."""
        return self._alarm.active or self._limit.reached

    async def get_many(self, keys: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        if len(keys) > OPERATIONS_MAX:
            raise RequestTooLarge(f"{len(keys)} keys exceed the limit of {OPERATIONS_MAX}")
        if not keys:
            return ()
        try:
            results = await self.reads.submit(QueuedRead([encode_key(key) for key in keys]))
        except ChecksumMismatch as mismatch:
            await require_task()
            requests = [Range(key) for key in keys]
            results = await reread_from_intact_member(self._members, requests, mismatch)
        return tuple([result.kvs[0] if result.kvs else None for result in results])

    async def get_by_majority(self, keys: Sequence[bytes]) -> tuple[bytes | None, ...]:
        return await read_by_majority(self._members, keys)

    async def list_without_checksum(self, request: Range) -> tuple[list[KeyValue], bytes | None]:
        """Return a page's records that lack a checksum, and its last key if more follow."""
        (page,) = await self._read_in_parts(self._read_stored, (request,))
        unchecked = [decode_key_value(kv) for kv in page.kvs if not has_checksum(kv.value)]
        return unchecked, page.kvs[-1].key if page.more else None

    async def range(self, request: Range) -> RangeResult:
        return (await self.read((request,)))[0]

    async def read(self, requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        if len(requests) > OPERATIONS_MAX:
            raise RequestTooLarge(f"{len(requests)} ranges exceed the limit of {OPERATIONS_MAX}")
        if not requests:
            return ()
        try:
            return await self._read_in_parts(self._read_verified, requests)
        except ChecksumMismatch as mismatch:
            return await reread_from_intact_member(self._members, requests, mismatch)

    async def _read_in_parts(
        self, read: SnapshotReader, requests: Sequence[Range]
    ) -> tuple[RangeResult, ...]:
        try:
            return await read_in_parts(read, self._histogram, requests)
        # Retry in one request, in case the compaction happened between the parts.
        except RevisionCompacted:
            return await read(requests)

    async def _read_verified(self, requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        """Read ranges in one request. Raise ChecksumMismatch if a record is damaged."""
        messages = list(map(encode_range, requests))
        if all(map(_can_batch_read, requests)):
            return tuple(await self.reads.submit(QueuedRead(messages)))
        pinned = [request.revision > 0 for request in requests]
        responses, revision = await self._read_snapshot(messages, pinned)
        return tuple([decode_range(one, revision, strict=True) for one in responses])

    async def _read_stored(self, requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        """Read one range, and return etcd's own messages, whose values include their checksums."""
        (request,) = requests
        page = await self._read(UnaryMethod.RANGE, encode_range(request))
        return (RangeResult(page.header.revision, tuple(page.kvs), page.more, page.count),)

    async def txn(self, txn: Txn) -> TxnResult:
        """Apply a transaction atomically and durably. Raise MetastoreFull if etcd is full."""
        check_txn(txn)
        self._limit.admit(txn)
        if self._alarm.active:
            await self._alarm.reject_puts_if_full(txn)
        message = encode_txn(txn, checksums=self.writes_checksums)
        result: TxnResult = await self.writes.submit(QueuedWrite(txn, message))
        return result

    def watch(
        self,
        key: bytes,
        range_end: bytes | None = None,
        *,
        start_revision: int = 0,
        previous: bool = False,
    ) -> AsyncIterator[WatchBatch]:
        """Yield every change to a range, resuming on another member if the connection breaks."""
        changes = watch.WatchRange(key, range_end, previous)
        return watch.watch(self._members, self._options, self._clock, changes, start_revision)

    async def lease_grant(self, ttl_seconds: int) -> int:
        """Create a lease and return its id. Retrying is safe, because an unused lease expires."""
        request = pb.LeaseGrantRequest(TTL=clamp_ttl(ttl_seconds))
        response = await self._members.read(UnaryMethod.GRANT, request.SerializeToString())
        return int(response.ID)

    async def lease_keep_alive(self, lease: int) -> int:
        request = pb.LeaseKeepAliveRequest(ID=lease)
        response = await self._members.read(UnaryMethod.KEEP_ALIVE, request.SerializeToString())
        if response.TTL <= 0:
            raise LeaseNotFound(f"lease {lease} has expired or does not exist")
        return int(response.TTL)

    async def lease_revoke(self, lease: int) -> None:
        request = pb.LeaseRevokeRequest(ID=lease)
        await self._members.write(UnaryMethod.REVOKE, request.SerializeToString())

    async def verify(self, *, afresh: bool = False) -> None:
        """Do nothing, because etcd's members verify their data against each other."""

    async def compact(self, revision: int) -> None:
        request = pb.CompactionRequest(revision=revision)
        try:
            await self._members.write(UnaryMethod.COMPACT, request.SerializeToString())
        except RevisionUnavailable as error:
            raise await watch.compacted_error(self._members, self._options, error) from error

    @property
    def member_api(self) -> MemberApi:
        return MemberApi(self._members)

    async def status(self) -> MemberStatus:
        """Return the status of the preferred member. This read is not linearizable."""
        response = await self._members.read(UnaryMethod.STATUS, b"")
        return decode_status(response, self._members.preferred.address, response.dbSizeQuota)

    async def close(self) -> None:
        """Close all connections. Pending calls fail."""
        self.reads.close()
        self.writes.close()
        await self._limit.close()
        await self._members.close()
        await self.maintenance.close()

    async def _read(self, call: UnaryMethod, request: bytes) -> Any:
        try:
            return await self._members.read(call, request)
        except RevisionUnavailable as error:
            raise await watch.compacted_error(self._members, self._options, error) from error

    async def _read_snapshot(
        self, messages: Sequence[bytes], pinned: Sequence[bool]
    ) -> tuple[list[Any], int]:
        """Read encoded ranges from one snapshot, and return the RangeResponses and their revision.

        `pinned` says which ranges specify their own revision. Early etcd 3.5 releases reject
        read-only transactions when full, but accept single ranges. In that case the first range is
        read alone and the others at its revision.
        """
        if len(messages) == 1:
            response = await self._read(UnaryMethod.RANGE, messages[0])
            return [response], response.header.revision
        try:
            response = await self._read(UnaryMethod.TXN, encode_reads(messages))
        except MetastoreFull:
            self._alarm.activate()
        else:
            return [one.response_range for one in response.responses], response.header.revision
        first = await self._read(UnaryMethod.RANGE, messages[0])
        revision = first.header.revision
        remainder = [
            self._read(
                UnaryMethod.RANGE, message if own else add_revision_to_range(message, revision)
            )
            for message, own in zip(messages[1:], pinned[1:], strict=True)
        ]
        return [first, *await asyncio.gather(*remainder)], revision

    async def _send_reads(self, batch: list[QueuedRead]) -> Sequence[Any]:
        """Send a batch of reads, and return each read's results or its ChecksumMismatch.

        A range is read and decoded only once, because most reads include the same bucket's key.
        """
        messages = list({request: None for item in batch for request in item.requests})
        responses, revision = await self._read_snapshot(messages, [False] * len(messages))
        if not self.writes_checksums and any(
            has_checksum(one.kvs[0].value) for one in responses if one.kvs
        ):
            self.writes_checksums = True
        results: dict[bytes, RangeResult] = {}
        mismatches: dict[bytes, ChecksumMismatch] = {}
        for message, response in zip(messages, responses, strict=True):
            try:
                results[message] = decode_range(response, revision, strict=True)
            except ChecksumMismatch as mismatch:
                mismatches[message] = mismatch
        outcomes: list[list[RangeResult] | ChecksumMismatch] = []
        for item in batch:
            try:
                outcomes.append([results[request] for request in item.requests])
            except KeyError as missing:
                outcomes.append(mismatches[missing.args[0]])
        return outcomes

    async def _send_writes(self, batch: list[QueuedWrite]) -> Sequence[Any]:
        if len(batch) == 1:
            return (await self._send_unbatched(batch[0]),)
        if self._alarm.active:  # A full etcd accepts deletes but no batches, which count as puts.
            return await asyncio.gather(*map(self._send_unbatched, batch))
        footprint = batch[0].footprint
        any_key = next(iter(footprint.written_points), None) or footprint.written_spans[0][0]
        message = encode_batch([item.message for item in batch], any_key)
        try:
            response = await self._members.write(UnaryMethod.TXN, message)
        except NoSpace as error:
            self._alarm.activate()
            raise OutcomeUnknown(f"etcd ran out of space: {error}") from error
        except DuplicateKey, RequestTooLarge, LeaseNotFound, RevisionUnavailable, ValueError:
            return await asyncio.gather(*map(self._send_unbatched, batch))
        revision = response.header.revision
        return [
            decode_txn(item.txn, one.response_txn, revision)
            for item, one in zip(batch, response.responses, strict=True)
        ]

    async def _send_unbatched(self, item: QueuedWrite) -> TxnResult | Exception:
        """Send one transaction without a batch, and return its result or its error."""
        try:
            response = await self._members.write(UnaryMethod.TXN, item.message)
        except NoSpace as error:
            self._alarm.activate()
            return OutcomeUnknown(f"etcd ran out of space: {error}")
        except RevisionUnavailable as error:
            try:
                return await watch.compacted_error(self._members, self._options, error)
            except MetastoreUnavailable as unavailable:
                return unavailable
        except (
            DuplicateKey,
            RequestTooLarge,
            LeaseNotFound,
            MetastoreUnavailable,
            ValueError,
        ) as e:
            return e
        return decode_txn(item.txn, response, response.header.revision)


def _can_batch_read(request: Range) -> bool:
    if request.revision:
        return False
    return request.range_end is None or 0 < request.limit <= BATCHED_READ_KEYS_MAX


async def open_etcd(
    options: EtcdOptions, *, clock: Clock | None = None, randomness: Randomness | None = None
) -> EtcdMetastore:
    """Connect to etcd and check it with a read, or raise MetastoreUnavailable."""
    store = EtcdMetastore(
        options, clock=clock or SystemClock(), randomness=randomness or SystemRandomness()
    )
    try:
        await store.get_many((b"\x00",))
    except BaseException:
        await store.close()
        raise
    return store
