"""The description of an IAM or STS action: its name, the resource it acts on and its handler."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from gateway.context import Context
from gateway.domain.identity import iam
from gateway.domain.identity.iam import EntityKind, IamError
from gateway.domain.tags import Tags
from gateway.iam.provider_keys import ProviderKeys
from gateway.iam.request_form import Form
from gateway.iam.responses import Answer
from gateway.metadata.identities.identities import IamEntity, Identities
from gateway.metadata.store import Metadata
from gateway.s3.message import Principal, S3Request

VERSIONS: Final = {"iam": "2010-05-08", "sts": "2011-06-15"}


@dataclass(frozen=True, slots=True)
class Wire:
    """The HTTP request and gateway services behind an IAM or STS call that came over the
    network.
    """

    context: Context
    request: S3Request
    provider_keys: ProviderKeys


@dataclass(frozen=True, slots=True)
class Call:
    """One IAM or STS call: the caller and the parameters.

    `wire` is None when an operator acts as an account's root, in which case no policy is evaluated.
    """

    metadata: Metadata
    principal: Principal
    form: Form
    wire: Wire | None = None

    @property
    def identities(self) -> Identities:
        return self.metadata.identities

    @property
    def account_id(self) -> str:
        """The caller's account, in which the action runs."""
        return self.principal.account_id

    @property
    def received(self) -> Wire:
        """The HTTP context, for actions that can only be called over the network."""
        assert self.wire is not None
        return self.wire

    async def find(self, kind: EntityKind) -> IamEntity:
        """Look up the user, group or role that the request names. Raises NoSuchEntity."""
        return await self.identities.find(self.account_id, kind, self.form.name(kind))


Handle = Callable[[Call], Awaitable[Answer | None]]


@dataclass(frozen=True, slots=True)
class Action:
    """An entry in the registry of IAM and STS actions.

    `kind` is the type of entity that the action applies to. With `of_caller`, the name defaults to
    the caller's. With `listing`, the action applies to all entities of that type.
    """

    name: str
    handle: Handle
    kind: EntityKind | None = None
    of_caller: bool = False
    listing: bool = False
    service: str = "iam"
    free: bool = False
    """Skip the standard permission check, because the action grants nothing that the caller lacks,
    or because its handler does the authorization.
    """
    unsigned: bool = False
    """The caller is authenticated by something other than a request signature."""
    tagging: bool = False
    """The action creates an entity and accepts tags, which also require the Tag permission."""
    renaming: bool = False
    """The action can change the entity's name or path."""

    def permissions(self, form: Form) -> tuple[str, ...]:
        """Return the policy actions that this request requires."""
        own = f"{self.service}:{self.name}"
        if not self.tagging or not form.has_tags or self.kind is None:
            return (own,)
        return own, f"{self.service}:Tag{self.kind.title}"


_ARN_ARGUMENTS: Final = {
    iam.POLICY.letter: "PolicyArn",
    iam.PROVIDER.letter: "OpenIDConnectProviderArn",
}


class Asked(NamedTuple):
    """The ARN and tags of a resource against which policies are evaluated."""

    arn: str
    tags: Tags = ()


async def resources_of(action: Action, call: Call) -> tuple[Asked, ...]:
    """Return the resources on which the caller needs permission for this action.

    A rename or move also needs permission on the new ARN (IAM API Reference, "UpdateUser"). Only
    parameters that the action uses are considered, so that a caller cannot be authorized for one
    resource and change another. Raises ValidationError.
    """
    asked = await _resource_of(action, call)
    kind, form = action.kind, call.form
    if kind is None or not action.renaming:
        return (asked,)
    path, _, name = asked.arn.partition(f":{kind.word}")[2].rpartition("/")
    path = form.get("NewPath") or f"{path}/"
    name = form.get(f"New{kind.title}Name") or name
    return asked, Asked(iam.arn(call.account_id, kind, path, name), asked.tags)


async def _resource_of(action: Action, call: Call) -> Asked:
    kind, form, account_id = action.kind, call.form, call.account_id
    if kind is None:
        return Asked("*")
    if action.listing:
        return Asked(iam.arn(account_id, kind, form.path_prefix(), ""))
    argument = None if action.tagging else _ARN_ARGUMENTS.get(kind.letter)
    if argument is not None and (arn := form.get(argument)) is not None:
        named = await call.identities.find_by_arn(account_id, kind, arn)
        return Asked(arn, () if named is None else named.record.tags)
    url = form.get("Url")
    if kind is iam.PROVIDER and url is not None:
        return Asked(iam.arn(account_id, kind, "/", iam.provider_name(url)))
    name = form.get(f"{kind.title}Name")
    if name is None:
        if action.of_caller:
            return Asked(call.principal.arn, call.principal.tags)
        return Asked(iam.arn(account_id, kind, "/", ""))
    try:
        found = await call.find(kind)
    except IamError:
        return Asked(iam.arn(account_id, kind, form.path() or "/", name))
    return Asked(found.arn, found.record.tags)
