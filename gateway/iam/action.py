"""An IAM or STS action as a value: name, resource and handler."""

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
    """What a call over the wire has besides."""

    context: Context
    request: S3Request
    provider_keys: ProviderKeys


@dataclass(frozen=True, slots=True)
class Call:
    """One request: who asks, and with which parameters. An operator's call of IAM, for the root of
    an account, has no `wire`: no policy is asked about it."""

    metadata: Metadata
    principal: Principal
    form: Form
    wire: Wire | None = None

    @property
    def identities(self) -> Identities:
        """The repository."""
        return self.metadata.identities

    @property
    def account_id(self) -> str:
        """The account in which everything happens: the caller's."""
        return self.principal.account_id

    @property
    def received(self) -> Wire:
        """What it has besides, for what nobody calls but over the wire."""
        assert self.wire is not None
        return self.wire

    async def find(self, kind: EntityKind) -> IamEntity:
        """The entity that the form names. Raises IamError."""
        return await self.identities.find(self.account_id, kind, self.form.name(kind))


Handle = Callable[[Call], Awaitable[Answer | None]]


@dataclass(frozen=True, slots=True)
class Action:
    """One row of the table. `kind` is what the action is about; `of_caller`: without a name the
    caller is meant; `listing`: all of the kind are, or nothing in particular when there is none."""

    name: str
    handle: Handle
    kind: EntityKind | None = None
    of_caller: bool = False
    listing: bool = False
    service: str = "iam"
    free: bool = False
    """Permitted to whoever signs: it tells or gives nothing that the caller has not, or it decides
    for itself."""
    unsigned: bool = False
    """Something else than a signature proves who asks."""
    tagging: bool = False
    """It makes something, perhaps with tags, and these need the permission to tag besides."""
    renaming: bool = False
    """It may give another name or path."""

    def permissions(self, form: Form) -> tuple[str, ...]:
        """All that it needs, as policies name it."""
        own = f"{self.service}:{self.name}"
        if not self.tagging or not form.has_tags or self.kind is None:
            return (own,)
        return own, f"{self.service}:Tag{self.kind.title}"


_ARN_ARGUMENTS: Final = {
    iam.POLICY.letter: "PolicyArn",
    iam.PROVIDER.letter: "OpenIDConnectProviderArn",
}


class Asked(NamedTuple):
    """What policies are asked about: an ARN, and the tags of what has it."""

    arn: str
    tags: Tags = ()


async def resources_of(action: Action, call: Call) -> tuple[Asked, ...]:
    """What the call is about: of who is renamed or moved, also what it becomes (IAM API Reference,
    "UpdateUser"). Only parameters that the action reads count: with others a caller could name
    something else than what is changed. Raises IamError (ValidationError)."""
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
