"""Channels to the etcd members, with failover.

A request that surely had no effect is sent again, to the next member; one whose answer was lost is
repeated only if it changes nothing. Every call carries `hasleader`, so that a member that is cut off
from the others says so at once.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from enum import Enum
from pathlib import Path
from typing import Any, NamedTuple

import grpc
import grpc.aio

from placement.errors import MetastoreDenied, MetastoreFull, MetastoreUnavailable, OutcomeUnknown
from placement.metastore.etcd.calls import Http2Calls, Metadata
from placement.metastore.etcd.errors import CallFailed, Verdict, failure_of, refusal, verdict_of
from placement.metastore.etcd.options import EtcdOptions
from placement.metastore.etcd.stubs import rpc_pb2 as pb
from placement.runtime.clock import Clock, Randomness
from placement.runtime.supervised_tasks import is_being_cancelled
from placement.runtime.tls import (
    FileReloader,
    TlsFiles,
    client_context,
    system_ca_bundle,
    watched_paths,
)

Attempt = Callable[["Member", Metadata, float], Awaitable[Any]]
"""One try at a member within so many seconds."""

_LEADER: Metadata = (("hasleader", "true"),)
_PAUSE_SECONDS = 0.05
_PAUSE_SECONDS_MAX = 0.5
_TOKENS_PER_CALL = 2
_CHANNEL_OPTIONS = (
    ("grpc.enable_retries", 0),  # a repeated write is our decision, never the library's
    ("grpc.service_config_disable_resolution", 1),
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.max_receive_message_length", -1),  # ranges are bounded by those who ask
    ("grpc.max_send_message_length", 4 << 20),
    ("grpc.min_reconnect_backoff_ms", 2000),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.keepalive_time_ms", 10_000),  # etcd allows a ping every 5 s
    ("grpc.keepalive_timeout_ms", 3_000),
    ("grpc.http2.ping_timeout_ms", 3_000),
    ("grpc.http2.max_pings_without_data", 0),  # a watch sends none: else the third ping comes late
)


class NotKept(Exception):
    """A revision that was asked for is compacted, or (`future`) not reached. Not applied."""

    def __init__(self, *, future: bool) -> None:
        super().__init__("future" if future else "compacted")
        self.future = future


class NoSpace(Exception):
    """etcd answered that it has no space: a write may have been applied all the same."""


class Unary(Enum):
    """The calls with one request and one answer: path, and the parser of the answer. Requests are
    given as bytes."""

    RANGE = ("/etcdserverpb.KV/Range", pb.RangeResponse)
    TXN = ("/etcdserverpb.KV/Txn", pb.TxnResponse)
    COMPACT = ("/etcdserverpb.KV/Compact", pb.CompactionResponse)
    GRANT = ("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantResponse)
    REVOKE = ("/etcdserverpb.Lease/LeaseRevoke", pb.LeaseRevokeResponse)
    STATUS = ("/etcdserverpb.Maintenance/Status", pb.StatusResponse)
    ALARM = ("/etcdserverpb.Maintenance/Alarm", pb.AlarmResponse)
    AUTHENTICATE = ("/etcdserverpb.Auth/Authenticate", pb.AuthenticateResponse)
    MEMBER_LIST = ("/etcdserverpb.Cluster/MemberList", pb.MemberListResponse)
    MEMBER_ADD = ("/etcdserverpb.Cluster/MemberAdd", pb.MemberAddResponse)
    MEMBER_UPDATE = ("/etcdserverpb.Cluster/MemberUpdate", pb.MemberUpdateResponse)
    MEMBER_PROMOTE = ("/etcdserverpb.Cluster/MemberPromote", pb.MemberPromoteResponse)
    MEMBER_REMOVE = ("/etcdserverpb.Cluster/MemberRemove", pb.MemberRemoveResponse)


class Stream(Enum):
    """The calls that are streams both ways."""

    WATCH = ("/etcdserverpb.Watch/Watch", pb.WatchResponse)
    KEEP_ALIVE = ("/etcdserverpb.Lease/LeaseKeepAlive", pb.LeaseKeepAliveResponse)


class Channel:
    """What streams to one member go by. Certificates that were renewed count for the streams that begin
    after it: those begin on a channel of their own."""

    def __init__(
        self, address: str, credentials: FileReloader[grpc.ChannelCredentials] | None
    ) -> None:
        self._address = address
        self._credentials = credentials
        self._used = credentials.get() if credentials is not None else None
        self._channel = self._open()
        self._former: Any = None

    def stream(self, call: Stream) -> Callable[..., Any]:
        """What begins such a stream."""
        if self._credentials is not None:
            newest = self._credentials.get()
            if newest is not self._used:
                self._used = newest
                self._retire()
        path, parser = call.value
        begin: Callable[..., Any] = self._channel.stream_stream(
            path, response_deserializer=parser.FromString
        )
        return begin

    async def close(self) -> None:
        """End all streams."""
        for channel in (self._channel, self._former):
            if channel is not None:
                await channel.close(None)

    def _retire(self) -> None:
        """Streams under way go on where they are, until the certificates are renewed once more."""
        former, self._former, self._channel = self._former, self._channel, self._open()
        if former is not None:
            self._closing = asyncio.ensure_future(former.close(None))

    def _open(self) -> Any:
        if self._used is None:
            return grpc.aio.insecure_channel(self._address, options=_CHANNEL_OPTIONS)
        return grpc.aio.secure_channel(self._address, self._used, options=_CHANNEL_OPTIONS)


class Member(NamedTuple):
    """One member: its channel for streams, and its unary calls."""

    address: str
    channel: Channel
    calls: Http2Calls


class Members:
    """The members as one service."""

    def __init__(self, options: EtcdOptions, *, clock: Clock, randomness: Randomness) -> None:
        """Open channels; nothing is sent yet."""
        self._options = options
        self._clock = clock
        self._randomness = randomness
        self._tls = client_context(options.files, alpn=["h2"]) if options.tls else None
        self._credentials = _credentials(options.files) if options.tls else None
        self._listed = (
            FileReloader([options.endpoints_file], options.newest_addresses)
            if options.endpoints_file
            else None
        )
        self._members = [self._member(address) for address in options.addresses]
        self._leaving: set[asyncio.Future[None]] = set()
        self._preferred = int(randomness.uniform() * len(self._members))
        self._token: str | None = None
        self._token_lock = asyncio.Lock()
        self._closed = False

    @property
    def closed(self) -> bool:
        """Whether all calls were ended."""
        return self._closed

    @property
    def preferred(self) -> Member:
        """The member that is asked first."""
        return self._members[self._preferred]

    @property
    def count(self) -> int:
        """The number of configured members."""
        return len(self._members)

    def prefer(self, member: Member) -> None:
        """Send requests to this member from now on, if it is still configured."""
        if member in self._members:
            self._preferred = self._members.index(member)

    def avoid(self, member: Member) -> None:
        """It failed: ask another next time, also one that was listed since."""
        if member is self.preferred:
            self._preferred = (self._preferred + 1) % len(self._members)
        if self._listed is not None and not self._closed:
            self._replace(self._listed.get())

    async def read(self, call: Unary, request: bytes) -> Any:
        """A request without effect. Raises MetastoreUnavailable, NotKept, and what the request is
        refused with."""
        return await self._call(call, request, repeatable=True)

    async def read_each(
        self, call: Unary, request: bytes
    ) -> AsyncGenerator[tuple[Member, Any], None]:
        """Send a read to every member at once and yield the responses as they arrive.

        Members that fail or time out are skipped.
        """
        if self._listed is not None and not self._closed:
            self._replace(self._listed.get())
        metadata = await self.metadata()
        deadline = self._clock.monotonic() + self._options.timeout_seconds

        async def read_from(member: Member) -> tuple[Member, Any] | None:
            try:
                return member, await self._guarded(
                    _unary(call, request), member, metadata, deadline
                )
            except CallFailed as error:
                if verdict_of(error) is Verdict.TOKEN:
                    self.forget_token(metadata)
                return None

        reads = [asyncio.ensure_future(read_from(member)) for member in self._members]
        try:
            for next_read in asyncio.as_completed(reads):
                if (response := await next_read) is not None:
                    yield response
        finally:
            for read in reads:
                read.cancel()
            await asyncio.gather(*reads, return_exceptions=True)

    async def write(self, call: Unary, request: bytes) -> Any:
        """A request with an effect, sent once. Raises OutcomeUnknown too, and NoSpace."""
        return await self._call(call, request, repeatable=False)

    async def metadata(self) -> Metadata:
        """What goes with every call. Raises MetastoreDenied, MetastoreUnavailable."""
        if self._options.user is None:
            return _LEADER
        if self._token is None:
            await self._renew_token()
        return (*_LEADER, ("token", self._token or ""))

    def forget_token(self, metadata: Metadata) -> None:
        """The token in there was refused."""
        if ("token", self._token) in metadata:
            self._token = None

    async def silent(self, timeout_seconds: float) -> list[str]:
        """Addresses of the members that do not answer within that time; one that refuses has answered."""
        path, _ = Unary.STATUS.value

        async def is_silent(member: Member) -> bool:
            try:
                await member.calls.call(path, b"", timeout_seconds=timeout_seconds, metadata=())
            except CallFailed as error:
                return error.status in (
                    grpc.StatusCode.UNAVAILABLE,
                    grpc.StatusCode.DEADLINE_EXCEEDED,
                )
            return False

        members = list(self._members)
        answers = await asyncio.gather(*map(is_silent, members))
        return [member.address for member, silent in zip(members, answers, strict=True) if silent]

    async def close(self) -> None:
        """End all calls."""
        self._closed = True
        for member in self._members:
            await _close(member)
        await asyncio.gather(*self._leaving)

    def _member(self, address: str) -> Member:
        return Member(address, Channel(address, self._credentials), Http2Calls(address, self._tls))

    def _replace(self, addresses: Sequence[str]) -> None:
        """These are the members now; those that stay keep their connections."""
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

    async def stream_once(self, call: Stream, request: bytes) -> Any:
        """One request and one answer over a stream of its own; the request may be repeated."""

        async def attempt(member: Member, metadata: Metadata, timeout_seconds: float) -> Any:
            stream = member.channel.stream(call)(timeout=timeout_seconds, metadata=metadata)
            try:
                await stream.write(request)
                answer = await stream.read()
                if answer is grpc.aio.EOF:
                    raise ended(await stream.code(), await stream.details())
                return answer
            finally:
                stream.cancel()

        return await self._repeat(attempt, repeatable=True)

    async def _call(
        self, call: Unary, request: bytes, *, repeatable: bool, anonymous: bool = False
    ) -> Any:
        return await self._repeat(_unary(call, request), repeatable=repeatable, anonymous=anonymous)

    async def _repeat(self, attempt: Attempt, *, repeatable: bool, anonymous: bool = False) -> Any:
        """Try the members in turn until the deadline, as far as what failed allows."""
        deadline = self._clock.monotonic() + self._options.timeout_seconds
        tokens = tries = 0
        while True:
            metadata = _LEADER if anonymous else await self.metadata()
            member = self.preferred
            try:
                return await self._guarded(attempt, member, metadata, deadline)
            except CallFailed as error:
                verdict = verdict_of(error)
                if verdict is Verdict.TOKEN and tokens < _TOKENS_PER_CALL:
                    tokens += 1
                    self.forget_token(metadata)
                    continue
                self._settle(verdict, error, member, repeatable=repeatable)
                failure = error
            self.avoid(member)
            tries += 1
            pause = self._pause_seconds(tries)
            if self._closed or self._clock.monotonic() + pause >= deadline:
                raise MetastoreUnavailable(f"etcd does not answer: {failure}") from failure
            if pause:
                await self._clock.sleep(pause)

    def _pause_seconds(self, tries: int) -> float:
        """None until every member was asked; then longer after each round."""
        rounds, rest = divmod(tries, len(self._members))
        if rest:
            return 0.0
        longest = min(_PAUSE_SECONDS * (1 << min(rounds - 1, 8)), _PAUSE_SECONDS_MAX)
        return longest * (0.5 + self._randomness.uniform() / 2)

    async def _guarded(
        self, attempt: Attempt, member: Member, metadata: Metadata, deadline: float
    ) -> Any:
        """One try, with its deadline; told apart from our own closing."""
        left = deadline - self._clock.monotonic()
        if len(self._members) > 1:
            left = min(left, self._options.attempt_seconds)
        self._check_open()
        try:
            return await attempt(member, metadata, max(left, 0.001))
        except grpc.aio.AioRpcError as error:
            raise failure_of(error) from error
        except (asyncio.CancelledError, grpc.aio.UsageError) as error:
            if is_being_cancelled():
                raise
            if self._closed:
                raise OutcomeUnknown("closed while a request was under way") from error
            raise CallFailed(
                grpc.StatusCode.UNAVAILABLE, f"the call broke off: {error!r}"
            ) from error

    def _check_open(self) -> None:
        if self._closed:
            raise MetastoreUnavailable("closed")

    def _settle(
        self, verdict: Verdict, error: CallFailed, member: Member, *, repeatable: bool
    ) -> None:
        """Return if another member may be asked; else raise."""
        if verdict is Verdict.NOT_APPLIED or (verdict is Verdict.LOST and repeatable):
            return
        if verdict is Verdict.LOST:
            self.avoid(member)
            raise OutcomeUnknown(f"etcd's answer was lost: {error}") from error
        if verdict is Verdict.COMPACTED or verdict is Verdict.FUTURE:
            raise NotKept(future=verdict is Verdict.FUTURE) from error
        if verdict is Verdict.FULL:
            if repeatable:
                raise MetastoreFull(str(error)) from error
            raise NoSpace(str(error)) from error
        if verdict is Verdict.TOKEN:
            raise MetastoreDenied(f"etcd refuses our token: {error}") from error
        raise refusal(error.details) from error

    async def _renew_token(self) -> None:
        """One caller asks for a token, the others wait for it."""
        async with self._token_lock:
            if self._token is not None:
                return
            request = pb.AuthenticateRequest(
                name=self._options.user or "", password=self._options.password or ""
            ).SerializeToString()

            answer = await self._call(Unary.AUTHENTICATE, request, repeatable=True, anonymous=True)
            self._token = str(answer.token)


def _unary(call: Unary, request: bytes) -> Attempt:
    path, parser = call.value

    async def attempt(member: Member, metadata: Metadata, timeout_seconds: float) -> Any:
        answer = await member.calls.call(
            path, request, timeout_seconds=timeout_seconds, metadata=metadata
        )
        return parser.FromString(answer)

    return attempt


async def _close(member: Member) -> None:
    await member.calls.close()
    await member.channel.close()


def _credentials(files: TlsFiles) -> FileReloader[grpc.ChannelCredentials]:
    """The same trust as that of the unary calls: grpcio would take authorities of its own."""

    def read() -> grpc.ChannelCredentials:
        client_context(files)  # refuses a key that is not the certificate's, as grpcio does not
        return grpc.ssl_channel_credentials(
            _content(files.ca_file) or system_ca_bundle(),
            _content(files.key),
            _content(files.certificate),
        )

    return FileReloader(watched_paths(files), read)


def _content(path: str) -> bytes | None:
    return Path(path).read_bytes() if path else None


def ended(code: Any, details: str | None) -> CallFailed:
    """A stream that ended, as the error it stands for."""
    if code is grpc.StatusCode.OK:
        code = grpc.StatusCode.UNAVAILABLE
    return CallFailed(code, details or "the stream ended")
