"""Makes roles, and registers the programs whose users can take them on."""

from typing import Final, NamedTuple

from fastapi import Request, Response

from ops.console.forms import Form, form_of, one, parts, to
from ops.console.handlers import Routes, Show
from ops.console.store import Refused, Store
from ops.console.trust import Trust, trust_policy
from ops.text.language import say

HOURS: Final = tuple(range(1, 13))
"""How long a session of a role may last."""


class Program(NamedTuple):
    """One that people sign in to by an OpenID Connect provider: `arn` is the provider's."""

    arn: str
    url: str
    client: str

    @property
    def value(self) -> str:
        """In forms."""
        return f"{self.arn} {self.client}"


class ToTrust(NamedTuple):
    """What the form for a trust policy offers: this account's id, ARNs by the names of users, programs."""

    account: str
    people: dict[str, str]
    programs: list[Program]


class RolePages:
    """Roles and programs."""

    def __init__(self, show: Show) -> None:
        self._show = show

    def routes(self) -> Routes:
        """See Routes."""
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
        """What was typed stays after an error."""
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
        """With its provider, or to one that is registered."""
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
        """With its provider, if that has no other."""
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
    """Those that are registered; none for who may not see them."""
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
    """Users and programs of the account."""
    (users,) = await parts(store.iam("ListUsers", MaxItems="1000"))
    people = {each["UserName"]: each["Arn"] for each in users["Users"] or []}
    return ToTrust(account, people, await programs(store))


def typed_trust(form: Form) -> Trust:
    """What the fields for a trust policy say."""
    kind = one(form, "trust")
    if kind == "provider":
        arn, _, client = one(form, "program").partition(" ")
        claim, value = one(form, "claim").strip(), one(form, "value").strip()
        return Trust(kind, arn, client, claim, value)
    if kind == "person":
        return Trust(kind, one(form, "person"))
    return Trust("account", one(form, "account").strip())


def demand_somebody(trust: Trust) -> None:
    """Raises Refused when nobody was chosen; or everybody, by half of what would choose some."""
    if not trust.who:
        raise Refused(400, "", say("roles.principal_required"))
    if bool(trust.claim) != bool(trust.value):
        raise Refused(400, "", say("roles.incomplete_claim"))
