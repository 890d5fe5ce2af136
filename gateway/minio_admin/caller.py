"""Calls of IAM on behalf of who asked MinIO's admin API, each permitted as the same call of IAM is."""

from typing import Any

from gateway.domain.identity import iam
from gateway.domain.identity.iam import EntityKind, IamError, IamErrorCode
from gateway.domain.identity.managed_policies import PREFIX, managed_policy
from gateway.iam.action import Call, Wire
from gateway.iam.permissions import authorize
from gateway.iam.registry import ACTIONS
from gateway.iam.request_form import Form
from gateway.metadata.identities.identities import IamEntity, Identities
from gateway.s3.message import Principal


class Caller:
    """Who asked, with the request."""

    def __init__(self, wire: Wire, principal: Principal) -> None:
        self._wire = wire
        self._principal = principal

    @property
    def identities(self) -> Identities:
        """The repository."""
        return self._wire.context.metadata.identities

    @property
    def account_id(self) -> str:
        """The account in which everything happens."""
        return self._principal.account_id

    async def demand(self, name: str, **parameters: str) -> None:
        """The permission for an action of IAM. Raises IamError."""
        form = Form(parameters)
        call = Call(self._wire.context.metadata, self._principal, form, self._wire)
        await authorize(ACTIONS[name], call)

    async def act(self, name: str, **parameters: str) -> Any:
        """Carry out an action of IAM, as operators do: access keys may be brought. Raises IamError."""
        await self.demand(name, **parameters)
        call = Call(self._wire.context.metadata, self._principal, Form(parameters))
        return await ACTIONS[name].handle(call)

    async def find(self, kind: EntityKind, name: str) -> IamEntity:
        """Raises IamError (NoSuchEntity)."""
        return await self.identities.find(self.account_id, kind, name)

    async def found(self, kind: EntityKind, name: str) -> IamEntity | None:
        """The same; None where there is none."""
        try:
            return await self.find(kind, name)
        except IamError as refused:
            if refused.code is not IamErrorCode.NO_SUCH_ENTITY:
                raise
            return None

    async def all_of(self, kind: EntityKind) -> tuple[IamEntity, ...]:
        """All of the account, in order of name: quotas bound them."""
        page = await self.identities.page(self.account_id, kind, limit=kind.quota)
        return page.entities

    async def policy_arn(self, name: str) -> str:
        """The account's policy of that name, else the one that comes with the store. Raises
        IamError."""
        own = await self.found(iam.POLICY, name)
        if own is not None:
            return own.arn
        if managed_policy(PREFIX + name) is not None:
            return PREFIX + name
        raise iam.no_such_entity_error(iam.POLICY, name)
