"""Lists and changes the members of an etcd cluster."""

from collections.abc import Iterable
from typing import Any, NamedTuple

from placement.metastore.etcd.members import EtcdConnections, UnaryMethod
from placement.metastore.etcd.stubs import rpc_pb2 as pb


class EtcdMember(NamedTuple):
    """An entry in etcd's member list. `name` is empty until the member has started once."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    learner: bool
    """Whether the member replicates data but does not vote yet."""


class MemberApi:
    """A client for etcd's Cluster service.

    Methods raise MetastoreUnavailable or ValueError. After OutcomeUnknown, the change may have been
    applied or rejected, so list the members again to find out.
    """

    def __init__(self, members: EtcdConnections) -> None:
        self._members = members

    async def all(self) -> list[EtcdMember]:
        """Return the member list, read linearizably."""
        request = pb.MemberListRequest(linearizable=True)
        response = await self._members.read(UnaryMethod.MEMBER_LIST, request.SerializeToString())
        return _convert_members(response.members)

    async def add_learner(self, peer_url: str) -> list[EtcdMember]:
        """Add a non-voting member and return the new member list."""
        request = pb.MemberAddRequest(peerURLs=[peer_url], isLearner=True)
        response = await self._members.write(UnaryMethod.MEMBER_ADD, request.SerializeToString())
        return _convert_members(response.members)

    async def set_peer_url(self, member_id: int, peer_url: str) -> None:
        request = pb.MemberUpdateRequest(ID=member_id, peerURLs=[peer_url])
        await self._members.write(UnaryMethod.MEMBER_UPDATE, request.SerializeToString())

    async def promote(self, member_id: int) -> None:
        """Make a learner a voting member. etcd rejects this until the learner has caught up."""
        request = pb.MemberPromoteRequest(ID=member_id)
        await self._members.write(UnaryMethod.MEMBER_PROMOTE, request.SerializeToString())

    async def remove(self, member_id: int) -> None:
        request = pb.MemberRemoveRequest(ID=member_id)
        await self._members.write(UnaryMethod.MEMBER_REMOVE, request.SerializeToString())


def _convert_members(members: Iterable[Any]) -> list[EtcdMember]:
    return [
        EtcdMember(m.ID, m.name, tuple(m.peerURLs), tuple(m.clientURLs), m.isLearner)
        for m in members
    ]
