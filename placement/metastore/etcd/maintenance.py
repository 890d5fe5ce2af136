"""etcd's maintenance API, addressed to individual members: status, alarms, hashes and
defragmentation.

Ordinary requests go to whichever member responds. These go to one chosen member, over separate
connections, so that a slow defragmentation or a dead member never delays a client's request.
"""

import asyncio
import contextlib
import re
import ssl
from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

from placement.errors import MetastoreUnavailable
from placement.metastore.etcd.calls import UnaryGrpcClient
from placement.metastore.etcd.errors import CallFailed, FailureKind, classify_failure
from placement.metastore.etcd.members import EtcdConnections, UnaryMethod
from placement.metastore.etcd.options import EtcdOptions
from placement.metastore.etcd.stubs import rpc_pb2 as pb
from placement.runtime.tls import client_context

STATUS_TIMEOUT_SECONDS: Final = 2.0
SCAN_TIMEOUT_SECONDS: Final = 600.0
"""Timeout for hashing and defragmentation, which read a member's whole database."""
_CONNECT_RETRIES: Final = 2
_METRICS_SIZE_BYTES_MAX: Final = 4 << 20
_QUOTA_METRIC: Final = re.compile(rb"^etcd_server_quota_backend_bytes (\S+)\n", re.MULTILINE)
_ALARM_TEXT: Final = re.compile(r"(?:memberID:(\d+)\s+)?alarm:(NOSPACE|CORRUPT)")
_HASH_KV_PATH: Final = "/etcdserverpb.Maintenance/HashKV"
_MOVE_LEADER_PATH: Final = "/etcdserverpb.Maintenance/MoveLeader"
_MOVE_LEADER_TIMEOUT_SECONDS: Final = 10.0
_DEFRAGMENT_PATH: Final = "/etcdserverpb.Maintenance/Defragment"


class AlarmKind(StrEnum):
    """The alarms that etcd raises. An alarm on any member restricts the whole cluster."""

    NOSPACE = "NOSPACE"
    """The database reached its quota. etcd rejects every transaction that puts a key."""
    CORRUPT = "CORRUPT"
    """The members' data differs. etcd rejects all writes."""


class Alarm(NamedTuple):
    """An active alarm. `member_id` is 0 if etcd could not attribute it to a member."""

    kind: AlarmKind
    member_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberStatus:
    """The state of one etcd member. The fields after `error` are valid only if `error` is empty."""

    id: int
    """The member's id, or 0 if no member responded and only the configured address is known."""
    name: str
    """The member's name, or its address if it has never started or no member responded."""
    address: str
    """The member's client `host:port`. Empty if it has never started."""
    peer_urls: tuple[str, ...] = ()
    learner: bool = False
    reachable: bool = False
    error: str = ""
    """Why the status is missing, or "". A reachable member that denies permission has one too."""
    version: str = ""
    leader: bool = False
    has_leader: bool = False
    """Whether this member knows a leader, which means that it is part of a quorum."""
    revision: int = 0
    size_bytes: int = 0
    """Size of the database file. etcd compares this with the quota."""
    in_use_bytes: int = 0
    """The part of the file that holds data. Defragmentation releases the rest."""
    quota_bytes: int = 0
    """The quota, or 0 if unknown. New data is rejected earlier: see `write_limit`."""
    alarms: tuple[Alarm, ...] = ()
    """All active alarms of the cluster that this member knows, including those of other members."""

    @property
    def is_healthy(self) -> bool:
        return self.has_leader and not (self.learner or self.alarms)


class KeyValueHash(NamedTuple):
    """A member's hash of all keys and values up to a revision.

    Two hashes are comparable only if they have the same `revision` and `compact_revision`.
    """

    hash: int
    revision: int
    compact_revision: int


class MemberCallFailed(MetastoreUnavailable):
    """A request to one particular member failed."""

    def __init__(self, address: str, failure: CallFailed) -> None:
        super().__init__(f"etcd member {address}: {failure}")
        self.kind = classify_failure(failure)


class Maintenance:
    """Sends maintenance requests to the individual members of an etcd cluster."""

    def __init__(self, members: EtcdConnections, options: EtcdOptions) -> None:
        self._members = members
        self._options = options
        self._grpc_tls = self._tls_context("h2")
        self._connections: dict[str, UnaryGrpcClient] = {}
        self._quotas: dict[str, tuple[int, int]] = {}
        """Each member's quota by address, after the `connection_count` at which it was read."""

    async def statuses(self, timeout_seconds: float = STATUS_TIMEOUT_SECONDS) -> list[MemberStatus]:
        """Return the status of every member, sorted by name. This needs no quorum and does not
        raise.

        The configured endpoints are asked first. Members that none of them leads to are asked at
        their advertised addresses. If no member responds, the result has one unreachable entry for
        each configured endpoint.
        """
        configured = self._configured_addresses()
        probes = await asyncio.gather(*(self.probe(one, timeout_seconds) for one in configured))
        listed = await self._list_members(probes, timeout_seconds)
        if not listed:
            return sorted(probes, key=lambda status: status.name)
        by_id = {status.id: status for status in probes if status.id}
        failed = {status.address: status for status in probes if not status.id}

        async def status_of(member: Any) -> MemberStatus:
            address = _first_address(member.clientURLs)
            status = by_id.get(member.ID) or failed.get(address)
            if status is None and address:
                status = await self.probe(address, timeout_seconds)
            if status is None:
                status = MemberStatus(
                    id=0, name="", address="", error="the member has not started yet"
                )
            elif status.id not in (0, member.ID):
                error = "a different member responds at this address"
                status = MemberStatus(id=0, name="", address=address, error=error)
            return replace(
                status,
                id=member.ID,
                name=member.name or _first_address(member.peerURLs),
                peer_urls=tuple(member.peerURLs),
                learner=member.isLearner,
            )

        statuses = await asyncio.gather(*map(status_of, listed))
        await self._close_connections_except({*configured, *(one.address for one in statuses)})
        return sorted(statuses, key=lambda status: status.name)

    async def alarms(self) -> list[Alarm]:
        """Return the active alarms, as a quorum sees them. Raises MetastoreUnavailable."""
        request = pb.AlarmRequest(action=pb.AlarmRequest.GET)
        response = await self._members.read(UnaryMethod.ALARM, request.SerializeToString())
        return [
            Alarm(AlarmKind(pb.AlarmType.Name(alarm.alarm)), alarm.memberID)
            for alarm in response.alarms
            if alarm.alarm in (pb.NOSPACE, pb.CORRUPT)
        ]

    async def raise_alarm(self, alarm: Alarm) -> None:
        request = pb.AlarmRequest(
            action=pb.AlarmRequest.ACTIVATE, memberID=alarm.member_id, alarm=alarm.kind.value
        )
        await self._members.read(UnaryMethod.ALARM, request.SerializeToString())

    async def disarm(self, alarm: Alarm) -> None:
        """Clear an alarm. etcd raises it again if its cause remains."""
        request = pb.AlarmRequest(
            action=pb.AlarmRequest.DEACTIVATE, memberID=alarm.member_id, alarm=alarm.kind.value
        )
        await self._members.read(UnaryMethod.ALARM, request.SerializeToString())

    async def hash_kv(self, address: str, revision: int) -> KeyValueHash:
        """Return one member's hash at a revision, or at its newest for 0. Learners do not support
        this. Raises MemberCallFailed."""
        request = pb.HashKVRequest(revision=revision).SerializeToString()
        raw = await self._call_on_new_connection(
            address, _HASH_KV_PATH, request, SCAN_TIMEOUT_SECONDS
        )
        response = pb.HashKVResponse.FromString(raw)
        return KeyValueHash(
            response.hash, revision or response.header.revision, response.compact_revision
        )

    async def is_compacting(self) -> bool:
        """Return whether the member in use has an unfinished compaction, or does not respond.

        etcd queues compactions without a limit, and each one visits every key. Requests that come
        faster than that free their space ever later.
        """
        # etcd always rejects this revision, but only after all earlier compactions have ended.
        request = pb.CompactionRequest(revision=-1, physical=True).SerializeToString()
        address, (path, _) = self._members.preferred.address, UnaryMethod.COMPACT.value
        try:
            await self._call_on_new_connection(address, path, request, STATUS_TIMEOUT_SECONDS)
        except MemberCallFailed as error:
            return error.kind is FailureKind.LOST
        return False

    async def defragment(self, address: str) -> None:
        """Rewrite one member's database without its free pages. Raises MemberCallFailed.

        The member serves no requests in the meantime, and needs free disk space for a second copy
        of its data.
        """
        await self._call_on_new_connection(address, _DEFRAGMENT_PATH, b"", SCAN_TIMEOUT_SECONDS)

    async def move_leader(self, address: str, successor_id: int) -> None:
        """Ask the leader at `address` to transfer its leadership. Raises MemberCallFailed."""
        request = pb.MoveLeaderRequest(targetID=successor_id).SerializeToString()
        await self._call_on_new_connection(
            address, _MOVE_LEADER_PATH, request, _MOVE_LEADER_TIMEOUT_SECONDS
        )

    async def close(self) -> None:
        await self._close_connections_except(set())

    def _tls_context(self, protocol: str) -> ssl.SSLContext | None:
        options = self._options
        if not options.tls:
            return None
        return client_context(
            options.files, alpn=[protocol], pinned=options.maintenance_ignores_hostnames
        )

    def _create_client(self, address: str) -> UnaryGrpcClient:
        return UnaryGrpcClient(address, self._grpc_tls, self._options.server_name)

    def _configured_addresses(self) -> tuple[str, ...]:
        if self._options.endpoints_file:
            with contextlib.suppress(OSError, ValueError):  # fall back to the list read at start-up
                return self._options.read_current_addresses()
        return self._options.addresses

    async def probe(
        self, address: str, timeout_seconds: float = STATUS_TIMEOUT_SECONDS
    ) -> MemberStatus:
        """Return the status of one member, with its address as its name."""
        path, parser = UnaryMethod.STATUS.value
        try:
            response = parser.FromString(await self._call(address, path, b"", timeout_seconds))
        except MemberCallFailed as error:
            denied = error.kind is FailureKind.REJECTED
            reason = str(error.__cause__)
            return MemberStatus(id=0, name=address, address=address, reachable=denied, error=reason)
        quota_bytes = response.dbSizeQuota or await self._cached_quota(address, timeout_seconds)
        return decode_status(response, address, quota_bytes)

    async def _list_members(
        self, probes: Iterable[MemberStatus], timeout_seconds: float
    ) -> list[Any]:
        """Return etcd's member list from the leader, or else from another member that responds."""
        path, parser = UnaryMethod.MEMBER_LIST.value
        for probe in sorted(probes, key=lambda one: (not one.leader, not one.has_leader)):
            if probe.reachable and not probe.learner:
                with contextlib.suppress(MemberCallFailed):  # try the next member
                    raw = await self._call(probe.address, path, b"", timeout_seconds)
                    return list(parser.FromString(raw).members)
        return []

    async def _cached_quota(self, address: str, timeout_seconds: float) -> int:
        """Return the quota of an etcd 3.5 member, which reports it only as a metric.

        Reading the metrics is expensive, and only a restart, which ends the connection, can change
        the quota.
        """
        client = self._connections.get(address)
        connection = client.connection_count if client else 0
        cached = self._quotas.get(address)
        if cached is None or cached[0] != connection:
            try:
                async with asyncio.timeout(timeout_seconds):
                    quota_bytes = await self._read_quota_metric(address)
            except OSError, ValueError:
                return cached[1] if cached else 0
            cached = self._quotas[address] = (connection, quota_bytes)
        return cached[1]

    async def _read_quota_metric(self, address: str) -> int:
        host, _, port = address.rpartition(":")
        tls = self._tls_context("http/1.1")
        name = self._options.server_name if tls else ""
        reader, writer = await asyncio.open_connection(
            host.strip("[]"), int(port), ssl=tls, server_hostname=name or None
        )
        try:
            writer.write(f"GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n".encode())
            text = b""
            while len(text) < _METRICS_SIZE_BYTES_MAX and (chunk := await reader.read(1 << 16)):
                text += chunk
                if match := _QUOTA_METRIC.search(text):
                    return max(int(float(match[1])), 0)
            return 0
        finally:
            writer.transport.abort()

    async def _call(self, address: str, path: str, request: bytes, timeout_seconds: float) -> bytes:
        if address not in self._connections:
            self._connections[address] = self._create_client(address)
        return await self._send(self._connections[address], path, request, timeout_seconds)

    async def _call_on_new_connection(
        self, address: str, path: str, request: bytes, timeout_seconds: float
    ) -> bytes:
        """Send a slow request on its own connection, because timeouts close the shared one."""
        connection = self._create_client(address)
        try:
            for _ in range(_CONNECT_RETRIES):  # a busy member may be slow to accept a connection
                try:
                    return await self._send(connection, path, request, timeout_seconds)
                except MemberCallFailed as error:
                    if error.kind is not FailureKind.NOT_APPLIED:
                        raise
            return await self._send(connection, path, request, timeout_seconds)
        finally:
            await connection.close()

    async def _send(
        self, connection: UnaryGrpcClient, path: str, request: bytes, timeout_seconds: float
    ) -> bytes:
        """Send a request without `hasleader`, so that a member without a leader responds too."""
        try:
            return await connection.call(
                path, request, timeout_seconds=timeout_seconds, metadata=()
            )
        except CallFailed as error:
            raise MemberCallFailed(connection.address, error) from error

    async def _close_connections_except(self, addresses: set[str]) -> None:
        self._quotas = {key: one for key, one in self._quotas.items() if key in addresses}
        closing = [
            self._connections.pop(address) for address in self._connections.keys() - addresses
        ]
        await asyncio.gather(*(connection.close() for connection in closing))


def decode_status(response: Any, address: str, quota_bytes: int) -> MemberStatus:
    return MemberStatus(
        id=response.header.member_id,
        name=address,
        address=address,
        learner=response.isLearner,
        reachable=True,
        version=response.version,
        leader=response.leader == response.header.member_id,
        has_leader=bool(response.leader),
        revision=response.header.revision,
        size_bytes=response.dbSize,
        in_use_bytes=response.dbSizeInUse,
        quota_bytes=quota_bytes,
        alarms=parse_alarms(response.errors),
    )


def parse_alarms(errors: Iterable[str]) -> tuple[Alarm, ...]:
    """Extract the alarms from status errors such as "memberID:7 alarm:NOSPACE"."""
    matches = filter(None, map(_ALARM_TEXT.search, errors))
    return tuple(Alarm(AlarmKind(match[2]), int(match[1] or 0)) for match in matches)


def _first_address(urls: Iterable[str]) -> str:
    return next((urlsplit(url).netloc for url in urls), "")
