"""Pages that create roles and register OpenID Connect clients."""

from typing import Final, NamedTuple

from fastapi import Request, Response

from ops.console.forms import Form, form_of, one, parts, to
from ops.console.handlers import Routes, Show
from ops.console.store import Refused, Store
from ops.console.trust import Trust, trust_policy
from ops.text.language import say

HOURS: Final = tuple(range(1, 13))
"""The choices for a role's maximum session duration, in hours."""


class Program(NamedTuple):
    """One client ID of a registered OpenID Connect provider. `arn` identifies the provider."""

    arn: str
    url: str
    client: str

    @property
    def value(self) -> str:
        """The value that identifies this client in an HTML select element."""
        return f"{self.arn} {self.client}"


class ToTrust(NamedTuple):
    """The choices in the trust policy form: the account ID, user ARNs by name, and OIDC clients."""

    account: str
    people: dict[str, str]
    programs: list[Program]


class RolePages:
    """Handlers that create roles and add or remove OpenID Connect clients."""

    def __init__(self, show: Show) -> None:
        self._show = show

    def routes(self) -> Routes:
        return (
            ("GET", "/identity/role/new", self._new),
            ("POST", "/identity/role", self._create),
            ("POST", "/identity/program", self._add_program),
            ("POST", "/identity/program/delete", self._remove_program),
        )

    async def _new(self, request: Request, store: Store) -> Response:
        return await self._form(request, store, {})

    async def _form(
        self, request: Request, store: Store, form: Form, error: str = "", status: int = 200
    ) -> Response:
        account = (await store.iam("GetCallerIdentity"))["Account"]
        return self._show(
            request,
            "new_role",
            status,
            name=one(form, "name"),
            trust=typed_trust(form) if form else Trust("account", account),
            to_trust=await whom_to_trust(store, account),
            hours=HOURS,
            seconds=one(form, "MaxSessionDuration"),
            error=error,
        )

    async def _create(self, request: Request, store: Store) -> Response:
        """Create a role. On error, redisplay the form with the user's input."""
        form = await form_of(request)
        name, trust = one(form, "name").strip(), typed_trust(form)
        try:
            demand_somebody(trust)
            await store.iam(
                "CreateRole",
                RoleName=name,
                AssumeRolePolicyDocument=trust_policy(trust),
                MaxSessionDuration=one(form, "MaxSessionDuration") or "3600",
            )
        except Refused as refused:
            return await self._form(request, store, form, str(refused), refused.status)
        return to("/identity/role", say("changes.CreateRole"), name=name)

    async def _add_program(self, request: Request, store: Store) -> Response:
        """Add a client ID to a provider, registering the provider first if necessary."""
        form = await form_of(request)
        url, client = one(form, "url").strip(), one(form, "client").strip()
        try:
            told = {"Url": url, "ClientIDList.member.1": client}
            await store.iam("CreateOpenIDConnectProvider", **told)
        except Refused as refused:
            if refused.code != "EntityAlreadyExists":
                raise
            known = [each.arn for each in await programs(store) if each.url == url]
            if not known:
                raise
            named = {"OpenIDConnectProviderArn": known[0], "ClientID": client}
            await store.iam("AddClientIDToOpenIDConnectProvider", **named)
        return to("/identity", say("providers.added"), kind="role")

    async def _remove_program(self, request: Request, store: Store) -> Response:
        """Remove a client ID, and delete its provider if it has no other clients."""
        form = await form_of(request)
        named = {"OpenIDConnectProviderArn": one(form, "arn")}
        found = await store.iam("GetOpenIDConnectProvider", **named)
        if set(found["ClientIDList"] or []) - {one(form, "client")}:
            client = one(form, "client")
            await store.iam("RemoveClientIDFromOpenIDConnectProvider", ClientID=client, **named)
        else:
            await store.iam("DeleteOpenIDConnectProvider", **named)
        return to("/identity", say("providers.removed"), kind="role")


async def programs(store: Store) -> list[Program]:
    """Return the clients of all OpenID Connect providers, or an empty list if access is denied."""
    try:
        found = (await store.iam("ListOpenIDConnectProviders"))["OpenIDConnectProviderList"] or []
        arns = [each["Arn"] for each in found]
        described = await parts(
            *(store.iam("GetOpenIDConnectProvider", OpenIDConnectProviderArn=arn) for arn in arns)
        )
    except Refused as refused:
        if refused.status >= 500:
            raise
        return []
    return [
        Program(arn, each["Url"], client)
        for arn, each in zip(arns, described, strict=True)
        if not isinstance(each, Refused)
        for client in each["ClientIDList"] or [""]
    ]


async def whom_to_trust(store: Store, account: str) -> ToTrust:
    """Load the users and OpenID Connect clients that a role can be set to trust."""
    (users,) = await parts(store.iam("ListUsers", MaxItems="1000"))
    people = {each["UserName"]: each["Arn"] for each in users["Users"] or []}
    return ToTrust(account, people, await programs(store))


def typed_trust(form: Form) -> Trust:
    """Read the trust policy fields of a submitted form."""
    kind = one(form, "trust")
    if kind == "provider":
        arn, _, client = one(form, "program").partition(" ")
        claim, value = one(form, "claim").strip(), one(form, "value").strip()
        return Trust(kind, arn, client, claim, value)
    if kind == "person":
        return Trust(kind, one(form, "person"))
    return Trust("account", one(form, "account").strip())


def demand_somebody(trust: Trust) -> None:
    """Raise Refused unless the form names a principal, and has either a complete claim or none.

    An incomplete claim could otherwise admit all of a provider's users.
    """
    if not trust.who:
        raise Refused(400, "", say("roles.principal_required"))
    if bool(trust.claim) != bool(trust.value):
        raise Refused(400, "", say("roles.incomplete_claim"))
