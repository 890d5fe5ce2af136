"""Runs IAM actions for MinIO admin API requests, with the same permission checks as IAM."""

from typing import Any

from gateway.domain.identity import iam
from gateway.domain.identity.iam import EntityKind, IamError, IamErrorCode
from gateway.domain.identity.managed_policies import PREFIX, managed_policy
from gateway.iam.action import ActionCall, CallHttpContext
from gateway.iam.permissions import authorize
from gateway.iam.registry import ACTIONS
from gateway.iam.request_form import IamForm
from gateway.metadata.identities.identities import IamEntity, Identities
from gateway.s3.message import Principal


class MinioCaller:
    """The authenticated caller of a MinIO admin API request, on whose behalf IAM actions run."""

    def __init__(self, http_context: CallHttpContext, principal: Principal) -> None:
        self._http_context = http_context
        self._principal = principal

    @property
    def identities(self) -> Identities:
        return self._http_context.context.metadata.identities

    @property
    def account_id(self) -> str:
        """The caller's account, in which all actions run."""
        return self._principal.account_id

    async def require_permission(self, name: str, **parameters: str) -> None:
        """Raise AccessDenied unless the caller may run the IAM action with these parameters."""
        form = IamForm(parameters)
        call = ActionCall(
            self._http_context.context.metadata, self._principal, form, self._http_context
        )
        await authorize(ACTIONS[name], call)

    async def run_action(self, name: str, **parameters: str) -> Any:
        """Authorize and run an IAM action. Like an operator, the caller may import access keys."""
        await self.require_permission(name, **parameters)
        call = ActionCall(self._http_context.context.metadata, self._principal, IamForm(parameters))
        return await ACTIONS[name].handle(call)

    async def find(self, kind: EntityKind, name: str) -> IamEntity:
        """Look up an entity in the caller's account. Raises NoSuchEntity."""
        return await self.identities.find(self.account_id, kind, name)

    async def try_find(self, kind: EntityKind, name: str) -> IamEntity | None:
        """Look up an entity in the caller's account, or return None if it does not exist."""
        try:
            return await self.find(kind, name)
        except IamError as error:
            if error.code is not IamErrorCode.NO_SUCH_ENTITY:
                raise
            return None

    async def list_all(self, kind: EntityKind) -> tuple[IamEntity, ...]:
        """Return the account's entities of one type, sorted by name. Quotas bound the list."""
        page = await self.identities.page(self.account_id, kind, limit=kind.quota)
        return page.entities

    async def policy_arn(self, name: str) -> str:
        """Return the ARN of the account's policy with this name, or else of the built-in one.

        Raises NoSuchEntity.
        """
        policy = await self.try_find(iam.POLICY, name)
        if policy is not None:
            return policy.arn
        if managed_policy(PREFIX + name) is not None:
            return PREFIX + name
        raise iam.no_such_entity_error(iam.POLICY, name)
