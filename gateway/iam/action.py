"""The description of an IAM or STS action: its name, the resource it acts on and its handler."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

import msgspec

from gateway.context import Context
from gateway.domain.identity import iam
from gateway.domain.identity.iam import EntityKind, IamError
from gateway.domain.tags import Tags
from gateway.iam.provider_keys import ProviderKeys
from gateway.iam.request_form import IamForm
from gateway.iam.responses import ActionResult
from gateway.metadata.identities.identities import IamEntity, Identities
from gateway.metadata.store import Metadata
from gateway.s3.message import Principal, S3Request

API_VERSIONS: Final = {"iam": "2010-05-08", "sts": "2011-06-15"}


class CallHttpContext(msgspec.Struct, frozen=True):
    """The HTTP request and gateway services of an IAM or STS call made over the network."""

    context: Context
    request: S3Request
    provider_keys: ProviderKeys


@dataclass(frozen=True, slots=True)
class ActionCall:
    """One IAM or STS call: the caller and the parameters.

    `http_context` is None when an operator acts as an account's root, in which case no policy is
    evaluated.
    """

    metadata: Metadata
    principal: Principal
    form: IamForm
    http_context: CallHttpContext | None = None
    action_name: str = ""
    """Decides which parameters policy conditions see."""
    operator: Principal | None = None

    @property
    def signer(self) -> Principal:
        """The principal who signed the request, even if it acts as an account's root."""
        return self.operator or self.principal

    @property
    def identities(self) -> Identities:
        return self.metadata.identities

    @property
    def account_id(self) -> str:
        """The caller's account, in which the action runs."""
        return self.principal.account_id

    @property
    def required_http_context(self) -> CallHttpContext:
        """The HTTP context, for actions that can only be called over the network."""
        assert self.http_context is not None
        return self.http_context

    async def find(self, kind: EntityKind) -> IamEntity:
        """Look up the user, group or role that the request names. Raises NoSuchEntity."""
        return await self.identities.find(self.account_id, kind, self.form.name(kind))


ActionHandler = Callable[[ActionCall], Awaitable[ActionResult | None]]


class IamAction(msgspec.Struct, frozen=True):
    """An entry in the registry of IAM and STS actions.

    `kind` is the type of entity that the action applies to. With `defaults_to_caller`, the name
    defaults to the caller's. With `is_listing`, the action applies to all entities of that type.
    """

    name: str
    handle: ActionHandler
    kind: EntityKind | None = None
    defaults_to_caller: bool = False
    is_listing: bool = False
    service: str = "iam"
    skips_authorization: bool = False
    """Whether to skip the standard permission check.

    Such an action grants nothing that the caller lacks, or its handler does the authorization.
    """
    allows_unsigned: bool = False
    """Whether the caller is authenticated by something other than a request signature."""
    accepts_tags: bool = False
    """Whether the action creates an entity with tags, which also require the Tag permission."""
    can_rename: bool = False
    """Whether the action can change the entity's name or path."""

    def permissions(self, form: IamForm) -> tuple[str, ...]:
        """Return the policy actions that this request requires."""
        permission = f"{self.service}:{self.name}"
        if not self.accepts_tags or not form.has_tags or self.kind is None:
            return (permission,)
        return permission, f"{self.service}:Tag{self.kind.title}"


_ARN_PARAMETERS: Final = {
    iam.POLICY.letter: "PolicyArn",
    iam.PROVIDER.letter: "OpenIDConnectProviderArn",
}


class IamResource(NamedTuple):
    """The ARN and tags of a resource against which policies are evaluated."""

    arn: str
    tags: Tags = ()


async def resolve_resources(action: IamAction, call: ActionCall) -> tuple[IamResource, ...]:
    """Return the resources on which the caller needs permission for this action.

    A rename or move also needs permission on the new ARN (IAM API Reference, "UpdateUser"). Only
    parameters that the action uses are considered, so that a caller cannot be authorized for one
    resource and change another. Raises ValidationError.
    """
    resource = await _resolve_resource(action, call)
    kind, form = action.kind, call.form
    if kind is None or not action.can_rename:
        return (resource,)
    path, _, name = resource.arn.partition(f":{kind.word}")[2].rpartition("/")
    path = form.get("NewPath") or f"{path}/"
    name = form.get(f"New{kind.title}Name") or name
    return resource, IamResource(iam.arn(call.account_id, kind, path, name), resource.tags)


async def _resolve_resource(action: IamAction, call: ActionCall) -> IamResource:
    kind, form, account_id = action.kind, call.form, call.account_id
    if kind is None:
        return IamResource("*")
    if action.is_listing:
        return IamResource(iam.arn(account_id, kind, form.path_prefix(), ""))
    argument = None if action.accepts_tags else _ARN_PARAMETERS.get(kind.letter)
    if argument is not None and (arn := form.get(argument)) is not None:
        entity = await call.identities.find_by_arn(account_id, kind, arn)
        return IamResource(arn, () if entity is None else entity.record.tags)
    url = form.get("Url")
    if kind is iam.PROVIDER and url is not None:
        return IamResource(iam.arn(account_id, kind, "/", iam.provider_name(url)))
    name = form.get(f"{kind.title}Name")
    if name is None:
        if action.defaults_to_caller:
            return IamResource(call.principal.arn, call.principal.tags)
        return IamResource(iam.arn(account_id, kind, "/", ""))
    try:
        entity = await call.find(kind)
    except IamError:
        return IamResource(iam.arn(account_id, kind, form.path() or "/", name))
    return IamResource(entity.arn, entity.record.tags)
