"""Runs IAM actions for MinIO admin API requests, with the same permission checks as IAM."""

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
    """The authenticated caller of a MinIO admin API request, on whose behalf IAM actions run."""

    def __init__(self, wire: Wire, principal: Principal) -> None:
        self._wire = wire
        self._principal = principal

    @property
    def identities(self) -> Identities:
        return self._wire.context.metadata.identities

    @property
    def account_id(self) -> str:
        """The caller's account, in which all actions run."""
        return self._principal.account_id

    async def demand(self, name: str, **parameters: str) -> None:
        """Raise AccessDenied unless the caller may run the IAM action with these parameters."""
        form = Form(parameters)
        call = Call(self._wire.context.metadata, self._principal, form, self._wire)
        await authorize(ACTIONS[name], call)

    async def act(self, name: str, **parameters: str) -> Any:
        """Authorize and run an IAM action. Like an operator, the caller may import access keys."""
        await self.demand(name, **parameters)
        call = Call(self._wire.context.metadata, self._principal, Form(parameters))
        return await ACTIONS[name].handle(call)

    async def find(self, kind: EntityKind, name: str) -> IamEntity:
        """Look up an entity in the caller's account. Raises NoSuchEntity."""
        return await self.identities.find(self.account_id, kind, name)

    async def found(self, kind: EntityKind, name: str) -> IamEntity | None:
        """Look up an entity in the caller's account, or return None if it does not exist."""
        try:
            return await self.find(kind, name)
        except IamError as refused:
            if refused.code is not IamErrorCode.NO_SUCH_ENTITY:
                raise
            return None

    async def all_of(self, kind: EntityKind) -> tuple[IamEntity, ...]:
        """Return all of the account's entities of one type, sorted by name. Quotas bound the
        list.
        """
        page = await self.identities.page(self.account_id, kind, limit=kind.quota)
        return page.entities

    async def policy_arn(self, name: str) -> str:
        """Return the ARN of the account's policy with this name, or else of the built-in one.

        Raises NoSuchEntity.
        """
        own = await self.found(iam.POLICY, name)
        if own is not None:
            return own.arn
        if managed_policy(PREFIX + name) is not None:
            return PREFIX + name
        raise iam.no_such_entity_error(iam.POLICY, name)
