"""Runs IAM actions for MinIO admin API requests, with the same permission checks as IAM."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from gateway.access.authorization import has_minio_policy, to_policy_caller
from gateway.domain.access import is_allowed_by_identity
from gateway.domain.identity import iam
from gateway.domain.identity.iam import EntityKind, IamError, IamErrorCode
from gateway.domain.identity.managed_policies import ARN_PREFIX, managed_policy
from gateway.domain.ldap.accounts import DirectoryUser
from gateway.domain.policy.access_request import AccessRequest
from gateway.domain.policy.document import read_policy
from gateway.domain.policy.evaluation import evaluate
from gateway.iam.action import ActionCall, CallHttpContext
from gateway.iam.condition_keys import call_condition_keys
from gateway.iam.permissions import authorize
from gateway.iam.registry import ACTIONS
from gateway.iam.request_form import IamForm
from gateway.metadata.identities.identities import IamEntity, Identities
from gateway.metadata.identities.key_holders import find_key_holder
from gateway.metadata.identities.records import draft_iam_record
from gateway.minio.admin.request import invalid_input
from gateway.s3.message import Principal

_ALLOW_ALL: Final = read_policy(
    b'{"Statement":{"Effect":"Allow","Action":"*","Resource":"*"}}', with_principals=False
)
_NAME_LENGTH_MAX: Final = 128


class MinioCaller:
    """The authenticated caller of a MinIO admin API request, on whose behalf IAM actions run."""

    def __init__(self, http_context: CallHttpContext, principal: Principal) -> None:
        self.http_context = http_context
        self.principal = principal
        self._iam_principal = principal
        """The principal whose policies decide on IAM actions."""

    def for_admin_action(
        self,
        *actions: str,
        is_own: bool = False,
        condition_keys: Mapping[str, Sequence[str]] | None = None,
    ) -> MinioCaller:
        """Return the caller for a request that any one of these MinIO admin actions permits.

        If the caller's MinIO policies allow one, every IAM action is allowed unless another policy
        denies it. Otherwise IAM permissions decide. A request that concerns the caller itself
        (`is_own`) needs no Allow. Raises AccessDenied if one of the actions is denied.
        """
        principal, caller = self.principal, MinioCaller(self.http_context, self.principal)
        if not has_minio_policy(principal):
            return caller
        session, policies = principal.session_policy, principal.policies
        requests = [self._access_request(each, condition_keys) for each in actions]
        self.require_not_denied(actions, condition_keys)
        from_minio = [each for each in policies if each.is_from_minio]
        minio_session = session if session is not None and session.is_from_minio else None
        if is_own or any(
            is_allowed_by_identity(each, from_minio, minio_session) for each in requests
        ):
            caller._iam_principal = _without_minio_policies(principal)
        return caller

    def require_not_denied(
        self, actions: Sequence[str], condition_keys: Mapping[str, Sequence[str]] | None = None
    ) -> None:
        """Raise AccessDenied if one of the caller's policies explicitly denies one of the actions.

        MinIO's policies do not count for IAM actions, because they deny all of those with any one
        admin action.
        """
        principal, session = self.principal, self.principal.session_policy
        policies = principal.policies if session is None else (*principal.policies, session)
        for action in actions:
            is_iam = action.startswith("iam:")
            relevant = (each for each in policies if not (is_iam and each.is_from_minio))
            if evaluate(relevant, self._access_request(action, condition_keys)).denied:
                raise iam.access_denied_error(principal.arn, action, "*")

    def require_admin_action(
        self, action: str, condition_keys: Mapping[str, Sequence[str]] | None = None
    ) -> None:
        """Raise AccessDenied unless `has_admin_action`."""
        if not self.has_admin_action(action, condition_keys):
            raise iam.access_denied_error(self.principal.arn, action, "*")

    def has_admin_action(
        self, action: str, condition_keys: Mapping[str, Sequence[str]] | None = None
    ) -> bool:
        """Return whether the caller may perform an admin action that IAM does not have.

        Besides the account's root, that takes a MinIO policy. A wildcard in an IAM policy was not
        written with this action in mind.
        """
        principal, request = self.principal, self._access_request(action, condition_keys)
        from_minio = [each for each in principal.policies if each.is_from_minio]
        return self.is_account_root or (
            has_minio_policy(principal)
            and is_allowed_by_identity(request, from_minio)
            and is_allowed_by_identity(request, principal.policies, principal.session_policy)
        )

    def _access_request(
        self, action: str, condition_keys: Mapping[str, Sequence[str]] | None = None
    ) -> AccessRequest:
        keys = call_condition_keys(
            self._iam_call(self.principal, {}), self.account_id, condition_keys
        )
        return AccessRequest(to_policy_caller(self.principal), action, "*", keys)

    async def root_name(self) -> str:
        """Return the account root's first access key, which MinIO treats as its user name."""
        root = await find_key_holder(self.identities, self.account_id, None)
        return next(iter(root.record.access_keys), root.name)

    async def is_permanent_user(self, name: str) -> bool:
        """Return whether the caller is this user, with a key that is not restricted and never expires."""
        principal, accounts = self.principal, self.http_context.context.metadata.accounts
        return (
            principal.user == name
            and principal.session is None
            and not await accounts.key_expiry_ms(principal.access_key)
        )

    @property
    def is_account_root(self) -> bool:
        """Whether the caller has the unrestricted permissions of its account's root."""
        return self.principal.is_unrestricted

    @property
    def identities(self) -> Identities:
        return self.http_context.context.metadata.identities

    @property
    def account_id(self) -> str:
        """The caller's account, in which all actions run."""
        return self.principal.account_id

    async def require_permission(self, name: str, **parameters: str) -> None:
        """Raise AccessDenied unless the caller may run the IAM action with these parameters."""
        await authorize(ACTIONS[name], self._iam_call(self._iam_principal, parameters, name))

    def _iam_call(
        self, principal: Principal, parameters: Mapping[str, str], name: str = ""
    ) -> ActionCall:
        http_context = self.http_context
        return ActionCall(
            http_context.context.metadata, principal, IamForm(parameters), http_context, name
        )

    async def run_action(self, name: str, **parameters: str) -> Any:
        """Authorize and run an IAM action."""
        await self.require_permission(name, **parameters)
        call = ActionCall(self.http_context.context.metadata, self.principal, IamForm(parameters))
        return await ACTIONS[name].handle(call)

    async def find(self, kind: EntityKind, name: str) -> IamEntity:
        """Look up an IAM user, group or policy in the caller's account. Raises NoSuchEntity."""
        return await self.identities.find(self.account_id, kind, name)

    async def find_ldap_user(self, user_id: str) -> DirectoryUser | None:
        """Return the stored state of a directory user, without asking the directory."""
        record = await self.http_context.context.metadata.ldap.read_user(user_id)
        return None if record is None else record.user

    async def try_find(self, kind: EntityKind, name: str) -> IamEntity | None:
        """Look up an IAM user, group or policy in the caller's account, or return None."""
        try:
            return await self.find(kind, name)
        except IamError as error:
            if error.code is not IamErrorCode.NO_SUCH_ENTITY:
                raise
            return None

    async def validate_and_find(self, kind: EntityKind, name: str) -> IamEntity | None:
        """Check that `name` is valid for a new IAM entity. Return the existing entity, or None."""
        if len(name) > _NAME_LENGTH_MAX or not iam.MINIO_NAME_PATTERN.fullmatch(name):
            raise invalid_input(
                f"A {kind.word} name must have 1 to {_NAME_LENGTH_MAX} letters, digits, single spaces or characters from _ + = , . @ : -"
            )
        entity = await self.try_find(kind, name)
        if entity is not None and entity.record.name != name:
            raise IamError(
                IamErrorCode.ENTITY_ALREADY_EXISTS,
                f"{kind.title} {entity.record.name} already exists. {kind.title} names must differ in more than case.",
            )
        return entity

    async def create(self, kind: EntityKind, name: str, **fields: Any) -> IamEntity:
        """Create an IAM entity with these fields, without checking the caller's permissions."""
        record = draft_iam_record(path="/", **fields)
        return await self.identities.create(self.account_id, kind, name, record)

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
        if managed_policy(ARN_PREFIX + name) is not None:
            return ARN_PREFIX + name
        raise iam.no_such_entity_error(iam.POLICY, name)


def _without_minio_policies(principal: Principal) -> Principal:
    """Return the principal with an Allow for everything in place of its MinIO policies."""
    session = principal.session
    if session is not None and session.policy is not None and session.policy.is_from_minio:
        session = msgspec.structs.replace(session, policy=None)
    others = (each for each in principal.policies if not each.is_from_minio)
    return msgspec.structs.replace(principal, policies=(_ALLOW_ALL, *others), session=session)
