"""Connections to the etcd members, with failover.

A request that certainly had no effect is retried on the next member. A request whose response was
lost is retried only if it changes nothing. Every call carries the `hasleader` header, so that a
partitioned member fails it immediately.
"""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from enum import Enum
from typing import Any, NamedTuple

from placement.errors import MetastoreFull, MetastoreUnavailable, OutcomeUnknown
from placement.metastore.etcd.calls import Metadata, StreamingGrpcClient, UnaryGrpcClient
from placement.metastore.etcd.errors import (
    CallFailed,
    FailureKind,
    classify_failure,
    rejection_error,
)
from placement.metastore.etcd.options import EtcdOptions
from placement.metastore.etcd.stubs import rpc_pb2 as pb
from placement.runtime.clock import Clock, Randomness
from placement.runtime.supervised_tasks import cancel_all
from placement.runtime.tls import (
    FileBackedValueCache,
    client_context,
)

REQUIRE_LEADER: Metadata = (("hasleader", "true"),)
_RETRY_DELAY_SECONDS = 0.05
_RETRY_DELAY_SECONDS_MAX = 0.5


class RevisionUnavailable(Exception):
    """etcd rejected a revision as compacted or, if `future` is set, as not existing yet."""

    def __init__(self, *, future: bool) -> None:
        super().__init__("future" if future else "compacted")
        self.future = future


class NoSpace(Exception):
    """etcd reported that it is out of space. The write may have been applied anyway."""


class UnaryMethod(Enum):
    """etcd's unary gRPC methods, as pairs of path and response class."""

    RANGE = ("/etcdserverpb.KV/Range", pb.RangeResponse)
    TXN = ("/etcdserverpb.KV/Txn", pb.TxnResponse)
    COMPACT = ("/etcdserverpb.KV/Compact", pb.CompactionResponse)
    GRANT = ("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantResponse)
    REVOKE = ("/etcdserverpb.Lease/LeaseRevoke", pb.LeaseRevokeResponse)
    KEEP_ALIVE = ("/etcdserverpb.Lease/LeaseKeepAlive", pb.LeaseKeepAliveResponse)
    """etcd defines this method as a stream, but with a single request it acts like a unary call."""
    STATUS = ("/etcdserverpb.Maintenance/Status", pb.StatusResponse)
    ALARM = ("/etcdserverpb.Maintenance/Alarm", pb.AlarmResponse)
    MEMBER_LIST = ("/etcdserverpb.Cluster/MemberList", pb.MemberListResponse)
    MEMBER_ADD = ("/etcdserverpb.Cluster/MemberAdd", pb.MemberAddResponse)
    MEMBER_UPDATE = ("/etcdserverpb.Cluster/MemberUpdate", pb.MemberUpdateResponse)
    MEMBER_PROMOTE = ("/etcdserverpb.Cluster/MemberPromote", pb.MemberPromoteResponse)
    MEMBER_REMOVE = ("/etcdserverpb.Cluster/MemberRemove", pb.MemberRemoveResponse)


class MemberConnection(NamedTuple):
    """The connections to one etcd member."""

    address: str
    streams: StreamingGrpcClient
    calls: UnaryGrpcClient


class EtcdConnections:
    """Sends requests to an etcd cluster, choosing a member and failing over to the others."""

    def __init__(self, options: EtcdOptions, *, clock: Clock, randomness: Randomness) -> None:
        """Create the clients without connecting yet."""
        self._options = options
        self._clock = clock
        self._randomness = randomness
        self._tls = client_context(options.files, alpn=["h2"]) if options.tls else None
        self._endpoints_file = (
            FileBackedValueCache([options.endpoints_file], options.read_current_addresses)
            if options.endpoints_file
            else None
        )
        self._members = [self._member(address) for address in options.addresses]
        self._leaving: set[asyncio.Future[None]] = set()
        self._preferred = int(randomness.uniform() * len(self._members))
        if options.local_endpoint in options.endpoints:
            # This saves a network hop, and the machine's processes share etcd's quorum checks.
            self._preferred = options.endpoints.index(options.local_endpoint)
        self._closed = False

    @property
    def closed(self) -> bool:
        return self._closed

    @property
    def preferred(self) -> MemberConnection:
        return self._members[self._preferred]

    @property
    def count(self) -> int:
        return len(self._members)

    def prefer(self, member: MemberConnection) -> None:
        """Send requests to this member from now on, if it is still configured."""
        if member in self._members:
            self._preferred = self._members.index(member)

    def avoid(self, member: MemberConnection) -> None:
        """Stop preferring a failed member, and reload the endpoints file if there is one."""
        if member is self.preferred:
            self._preferred = (self._preferred + 1) % len(self._members)
        if self._endpoints_file is not None and not self._closed:
            self._replace_member_addresses(self._endpoints_file.get())

    async def read(self, call: UnaryMethod, request: bytes) -> Any:
        """Send a request that is safe to retry, and return the response.

        Raise MetastoreUnavailable, RevisionUnavailable, or the error with which etcd rejects the
        request.
        """
        return await self._call(call, request, repeatable=True)

    async def read_from_every_member(
        self, call: UnaryMethod, request: bytes
    ) -> AsyncGenerator[tuple[MemberConnection, Any]]:
        """Send a read to every member at once and yield the responses as they arrive.

        Members that fail or time out are skipped.
        """
        if self._endpoints_file is not None and not self._closed:
            self._replace_member_addresses(self._endpoints_file.get())
        deadline = self._clock.monotonic() + self._options.timeout_seconds

        async def read_from(member: MemberConnection) -> tuple[MemberConnection, Any] | None:
            try:
                return member, await self._attempt_once(call, request, member, deadline)
            except CallFailed:
                return None

        reads = [asyncio.ensure_future(read_from(member)) for member in self._members]
        try:
            for next_read in asyncio.as_completed(reads):
                if (response := await next_read) is not None:
                    yield response
        finally:
            await cancel_all(reads)

    async def write(self, call: UnaryMethod, request: bytes) -> Any:
        """Send a request that must be applied at most once, and return the response.

        Raise the same errors as `read`, and also OutcomeUnknown and NoSpace.
        """
        return await self._call(call, request, repeatable=False)

    async def close(self) -> None:
        """Close all connections. Pending calls fail."""
        self._closed = True
        for member in self._members:
            await _close(member)
        await asyncio.gather(*self._leaving)

    def _member(self, address: str) -> MemberConnection:
        target = (address, self._tls, self._options.server_name)
        return MemberConnection(address, StreamingGrpcClient(*target), UnaryGrpcClient(*target))

    def _replace_member_addresses(self, addresses: Sequence[str]) -> None:
        former = {member.address: member for member in self._members}
        if list(addresses) == list(former):
            return
        preferred = self.preferred.address
        self._members = [
            former.pop(address) if address in former else self._member(address)
            for address in addresses
        ]
        self._preferred = addresses.index(preferred) if preferred in addresses else 0
        for member in former.values():
            closing = asyncio.ensure_future(_close(member))
            self._leaving.add(closing)
            closing.add_done_callback(self._leaving.discard)

    async def _call(self, call: UnaryMethod, request: bytes, *, repeatable: bool) -> Any:
        """Try the members in turn until success, the deadline or a non-retryable error."""
        deadline = self._clock.monotonic() + self._options.timeout_seconds
        tries = 0
        while True:
            member = self.preferred
            try:
                return await self._attempt_once(call, request, member, deadline)
            except CallFailed as error:
                self._raise_unless_retryable(error, member, repeatable=repeatable)
                failure = error
            self.avoid(member)
            tries += 1
            pause = self._retry_delay_seconds(tries)
            if self._closed or self._clock.monotonic() + pause >= deadline:
                raise MetastoreUnavailable(f"etcd does not respond: {failure}") from failure
            if pause:
                await self._clock.sleep(pause)

    def _retry_delay_seconds(self, tries: int) -> float:
        """Return the delay before a retry: zero until all members were tried, and growing after
        that.
        """
        rounds, remainder = divmod(tries, len(self._members))
        if remainder:
            return 0.0
        longest = min(_RETRY_DELAY_SECONDS * (1 << min(rounds - 1, 8)), _RETRY_DELAY_SECONDS_MAX)
        return longest * (0.5 + self._randomness.uniform() / 2)

    async def _attempt_once(
        self, call: UnaryMethod, request: bytes, member: MemberConnection, deadline: float
    ) -> Any:
        """Make one attempt within the deadline, or raise CallFailed."""
        left = deadline - self._clock.monotonic()
        if len(self._members) > 1:
            left = min(left, self._options.attempt_seconds)
        if self._closed:
            raise MetastoreUnavailable("closed")
        path, parser = call.value
        timeout = max(left, 0.001)
        raw = await member.calls.call(
            path, request, timeout_seconds=timeout, metadata=REQUIRE_LEADER
        )
        return parser.FromString(raw)

    def _raise_unless_retryable(
        self, error: CallFailed, member: MemberConnection, *, repeatable: bool
    ) -> None:
        """Raise the error for a failed call, unless it can be retried on another member."""
        kind = classify_failure(error)
        if kind is FailureKind.NOT_APPLIED or (kind is FailureKind.LOST and repeatable):
            return
        if kind is FailureKind.LOST:
            self.avoid(member)
            raise OutcomeUnknown(f"etcd's response was lost: {error}") from error
        if kind is FailureKind.COMPACTED or kind is FailureKind.FUTURE:
            raise RevisionUnavailable(future=kind is FailureKind.FUTURE) from error
        if kind is FailureKind.FULL:
            if repeatable:
                raise MetastoreFull(str(error)) from error
            raise NoSpace(str(error)) from error
        raise rejection_error(error.details) from error


async def _close(member: MemberConnection) -> None:
    await member.calls.close()
    await member.streams.close()
