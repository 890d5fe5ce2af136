"""Who the members of etcd are, and changes of who they are."""

from collections.abc import Iterable
from typing import Any, NamedTuple

from placement.metastore.etcd.members import Members, Unary
from placement.metastore.etcd.stubs import rpc_pb2 as pb


class EtcdMember(NamedTuple):
    """A member as etcd tells it; it has no name until it has started once."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    learner: bool
    """It receives everything and does not vote yet."""


class MemberApi:
    """Calls of etcd's Cluster service. Each raises MetastoreUnavailable, OutcomeUnknown where the change may
    have been made or was refused, and ValueError: read the list again to know."""

    def __init__(self, members: Members) -> None:
        self._members = members

    async def all(self) -> list[EtcdMember]:
        """The members, as a quorum has agreed."""
        request = pb.MemberListRequest(linearizable=True)
        answer = await self._members.read(Unary.MEMBER_LIST, request.SerializeToString())
        return _told(answer.members)

    async def add_learner(self, peer_url: str) -> list[EtcdMember]:
        """Add one that does not vote yet; all members."""
        request = pb.MemberAddRequest(peerURLs=[peer_url], isLearner=True)
        answer = await self._members.write(Unary.MEMBER_ADD, request.SerializeToString())
        return _told(answer.members)

    async def set_peer_url(self, member_id: int, peer_url: str) -> None:
        """Change the URL at which the other members reach a member."""
        request = pb.MemberUpdateRequest(ID=member_id, peerURLs=[peer_url])
        await self._members.write(Unary.MEMBER_UPDATE, request.SerializeToString())

    async def promote(self, member_id: int) -> None:
        """Let a learner vote. Refused until it has caught up."""
        request = pb.MemberPromoteRequest(ID=member_id)
        await self._members.write(Unary.MEMBER_PROMOTE, request.SerializeToString())

    async def remove(self, member_id: int) -> None:
        """Remove one for good."""
        request = pb.MemberRemoveRequest(ID=member_id)
        await self._members.write(Unary.MEMBER_REMOVE, request.SerializeToString())


def _told(members: Iterable[Any]) -> list[EtcdMember]:
    return [
        EtcdMember(m.ID, m.name, tuple(m.peerURLs), tuple(m.clientURLs), m.isLearner)
        for m in members
    ]
