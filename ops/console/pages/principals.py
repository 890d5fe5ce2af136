"""Pages for a single user, group or role: policies, access keys, members and trust policy."""

import asyncio
import contextlib
import itertools
import json
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple
from urllib.parse import unquote, urlencode

from fastapi import Request, Response

from ops.console.access_grants import (
    MAY,
    Grant,
    as_folder,
    folder_policy,
    former_name,
    grant_name,
    granted,
)
from ops.console.forms import Form, demand_seen, form_of, one, parts, to
from ops.console.handlers import Routes, Show
from ops.console.pages.roles import HOURS, demand_somebody, typed_trust, whom_to_trust
from ops.console.store import Refused, Store
from ops.console.trust import trust_in, trust_policy
from ops.text.language import say
from placement.runtime.clock import Clock

HOLDERS: Final = {"user": "User", "group": "Group", "role": "Role"}
"""The word that IAM action names use for each kind of principal."""


FOLDERS_TOLD_MAX: Final = 10
OFFERED_MAX: Final = 200
"""The maximum number of names that a form suggests."""


class Failed(NamedTuple):
    """A rejected policy document as it was entered. `policy` is its name, or "" for a trust
    policy.
    """

    policy: str
    text: str
    error: str


class HolderPages:
    """Handlers for the page of a user, group or role."""

    def __init__(self, show: Show, clock: Clock) -> None:
        self._show = show
        self._clock = clock

    def routes(self) -> Routes:
        return (
            ("GET", "/identity/user", self._user),
            ("GET", "/identity/group", self._group),
            ("GET", "/identity/role", self._role),
            ("POST", "/identity/grant", self._grant),
            ("POST", "/identity/document", self._save_document),
        )

    async def _user(self, request: Request, store: Store) -> Response:
        return await self._holder(request, store, "user", request.query_params.get("name", ""))

    async def _group(self, request: Request, store: Store) -> Response:
        return await self._holder(request, store, "group", request.query_params.get("name", ""))

    async def _role(self, request: Request, store: Store) -> Response:
        return await self._holder(request, store, "role", request.query_params.get("name", ""))

    async def _holder(
        self,
        request: Request,
        store: Store,
        kind: str,
        name: str,
        failed: Failed | None = None,
        status: int = 200,
    ) -> Response:
        title = HOLDERS[kind]
        named = {f"{title}Name": name}
        described, attached, inline, every, buckets = await parts(
            store.iam(f"Get{title}", **named),
            store.iam(f"ListAttached{title}Policies", **named),
            store.iam(f"List{title}Policies", **named),
            store.iam("ListPolicies", MaxItems="1000"),
            bucket_names(store),
        )
        if isinstance(described, Refused):
            raise described
        about = described[title]
        documents, further = await asyncio.gather(
            parts(
                *(
                    store.iam(f"Get{title}Policy", PolicyName=policy, **named)
                    for policy in listed(inline, "PolicyNames")
                )
            ),
            _FURTHER[kind](store, name, about, failed),
        )
        own = [
            (each["PolicyName"], text := policy_text(each["PolicyDocument"]), granted(text))
            for each in documents
            if not isinstance(each, Refused)
        ]
        if failed is not None and failed.policy not in ("", *(policy for policy, _, _ in own)):
            own.append((failed.policy, "", None))  # Keep the input even if the policy was deleted.
        return self._show(
            request,
            "holder",
            status,
            kind=kind,
            title=title,
            name=name,
            described=about,
            attached=listed(attached, "AttachedPolicies"),
            inline=own,
            every_policy=listed(every, "Policies"),
            buckets=buckets,
            offered_max=OFFERED_MAX,
            today=self._day(),
            may=tuple(MAY),
            failed=failed or Failed("", "", ""),
            **further,
        )

    async def _grant(self, request: Request, store: Store) -> Response:
        """Grant access to a folder by adding an inline policy to a principal.

        The form on a folder's page sends the field `new`. In that case, a user who does not exist
        is created and given an access key.
        """
        form = await form_of(request)
        kind, name = one(form, "kind"), one(form, "name")
        bucket, may, folder = one(form, "bucket").strip(), one(form, "may"), one(form, "folder")
        if may not in MAY or kind not in HOLDERS or not bucket:
            raise Refused(400, "", say("grants.incomplete"))
        await demand_bucket(store, bucket)
        if "new" not in form:  # The folder was typed, not taken from a listing.
            folder = as_folder(folder)
        grant = Grant(bucket, folder, may, self._until(form))
        told = {
            f"{HOLDERS[kind]}Name": name,
            "PolicyName": await _name_for(store, kind, name, grant),
            "PolicyDocument": folder_policy(*grant),
        }
        try:
            await store.iam(f"Put{HOLDERS[kind]}Policy", **told)
        except Refused as refused:
            if refused.code != "NoSuchEntity" or kind != "user" or "new" not in form:
                raise
            await store.iam("CreateUser", UserName=name)
            await store.iam("PutUserPolicy", **told)
            return await new_key(self._show, request, store, name)
        note = say(
            "grants.granted", name=name, may=say(f"grants.{may}"), place=f"{bucket}/{grant.folder}"
        )
        return to(f"/identity/{kind}", note, name=name)

    def _until(self, form: Form) -> str:
        """Return the last valid day of a grant, or "" for no expiry.

        Raises Refused if the user chose a custom date that is missing or in the past.
        """
        days = one(form, "days")
        if days.isdecimal():
            return self._day(min(int(days), 3650))
        until = one(form, "until") if days != "ever" else ""
        if days == "until" and until < self._day():
            raise Refused(400, "", say("grants.invalid_date"))
        return until

    def _day(self, later: int = 0) -> str:
        """Return the UTC date `later` days from today, in ISO 8601 format."""
        now = datetime.fromtimestamp(self._clock.now_ns() / 1e9, UTC)
        return (now + timedelta(days=later)).date().isoformat()

    async def _save_document(self, request: Request, store: Store) -> Response:
        """Save an inline policy or a trust policy. On error, redisplay the user's input.

        The document comes from the field `text`, or is built from the trust form.
        """
        form = await form_of(request)
        kind, name, policy = one(form, "kind"), one(form, "name"), one(form, "policy")
        if kind not in HOLDERS:
            raise Refused(404, "", say("error_page.not_found"))
        trust = typed_trust(form)
        text = one(form, "text") if "text" in form else trust_policy(trust)
        try:
            await demand_seen(form, lambda: _shown_text(store, kind, name, policy))
            if policy:
                named = {f"{HOLDERS[kind]}Name": name, "PolicyName": policy}
                await store.iam(f"Put{HOLDERS[kind]}Policy", PolicyDocument=text, **named)
            else:
                if "text" not in form:
                    demand_somebody(trust)
                await store.iam("UpdateAssumeRolePolicy", RoleName=name, PolicyDocument=text)
        except Refused as refused:
            failed = Failed(policy, text, str(refused))
            return await self._holder(request, store, kind, name, failed, refused.status)
        return to(f"/identity/{kind}", say("identity.policy_saved"), name=name)


async def _name_for(store: Store, kind: str, name: str, grant: Grant) -> str:
    """Choose the name of the inline policy for a grant.

    The name replaces an existing policy only if that policy grants the same access, including one
    that an earlier release created.
    """
    about = (grant.bucket, grant.folder, grant.may)
    former = former_name(*about)
    if grant.is_again(granted(await _document(store, kind, name, former))):
        return former
    for number in itertools.count():  # The size limit on inline policies bounds this loop.
        own = grant_name(*about, number)
        document = await _document(store, kind, name, own)
        if not document or grant.is_again(granted(document)):
            break
    return own


async def _document(store: Store, kind: str, name: str, policy: str) -> str:
    """Return the document of an inline policy, or "" if it is missing or not readable."""
    title = HOLDERS[kind]
    named = {f"{title}Name": name, "PolicyName": policy}
    try:
        return unquote((await store.iam(f"Get{title}Policy", **named))["PolicyDocument"])
    except Refused as refused:
        if refused.status >= 500:
            raise
        return ""


async def _shown_text(store: Store, kind: str, name: str, policy: str) -> str:
    """Return an inline policy as the page displays it, or the trust policy if `policy` is ""."""
    if not policy:
        role = (await store.iam("GetRole", RoleName=name))["Role"]
        return policy_text(role["AssumeRolePolicyDocument"])
    document = await _document(store, kind, name, policy)
    return _in_lines(document) if document else ""


async def _of_user(
    store: Store, name: str, about: dict[str, Any], failed: Failed | None
) -> dict[str, Any]:
    keys, groups, every_group = await parts(
        store.iam("ListAccessKeys", UserName=name),
        store.iam("ListGroupsForUser", UserName=name),
        store.iam("ListGroups", MaxItems="1000"),
    )
    joined = listed(groups, "Groups")
    others = [each for each in listed(every_group, "Groups") if each not in joined]
    return {
        "keys": listed(keys, "AccessKeyMetadata"),
        "groups": joined,
        "other_groups": others,
    }


async def _of_group(
    store: Store, name: str, about: dict[str, Any], failed: Failed | None
) -> dict[str, Any]:
    group, everybody = await parts(
        store.iam("GetGroup", GroupName=name, MaxItems="1000"),
        store.iam("ListUsers", MaxItems="1000"),
    )
    members = listed(group, "Users")
    known = {each["UserName"] for each in members}
    others = [each for each in listed(everybody, "Users") if each["UserName"] not in known]
    return {"members": members, "other_users": others}


async def _of_role(
    store: Store, name: str, about: dict[str, Any], failed: Failed | None
) -> dict[str, Any]:
    text = policy_text(about["AssumeRolePolicyDocument"])
    typed = failed.text if failed is not None and not failed.policy else text
    account = about["Arn"].split(":")[4]
    return {
        "trust_text": text,
        "trust": trust_in(typed),
        "to_trust": await whom_to_trust(store, account),
        "hours": HOURS,
    }


_FURTHER: Final = {"user": _of_user, "group": _of_group, "role": _of_role}
"""For each kind of principal, the function that loads its page's additional template values."""


async def new_key(
    show: Show, request: Request, store: Store, user: str, until: str = ""
) -> Response:
    """Create an access key and render the page that shows its secret and the user's folder URLs.

    An empty `user` means the signed-in user. `until` is the last valid day, or "" for no expiry.
    """
    named = {"UserName": user} if user else {}
    if until:
        named["ExpirationDate"] = f"{until}T23:59:59Z"
    made = (await store.iam("CreateAccessKey", **named))["AccessKey"]
    grants: list[Grant] = []
    if user:
        with contextlib.suppress(Refused):  # The secret must be shown even if this fails.
            grants = await _grants_of(store, user)
    console = request.headers.get("origin") or f"{request.url.scheme}://{request.url.netloc}"
    addresses = [
        (
            f"{console}/objects?{urlencode({'bucket': each.bucket, 'prefix': each.folder})}",
            each.until,
        )
        for each in grants
    ] or [(f"{console}/", "")]
    return show(request, "new_key", made=made, user=user, addresses=addresses)


async def _grants_of(store: Store, user: str) -> list[Grant]:
    """Return the folder grants in the inline policies of a user and of the user's groups."""
    (groups,) = await parts(store.iam("ListGroupsForUser", UserName=user))
    holders = [("User", user), *(("Group", each["GroupName"]) for each in listed(groups, "Groups"))]
    lists = await parts(
        *(store.iam(f"List{title}Policies", **{f"{title}Name": name}) for title, name in holders)
    )
    documents = await parts(
        *(
            store.iam(f"Get{title}Policy", PolicyName=policy, **{f"{title}Name": name})
            for (title, name), found in zip(holders, lists, strict=True)
            for policy in listed(found, "PolicyNames")[:FOLDERS_TOLD_MAX]
        )
    )
    texts = [each["PolicyDocument"] for each in documents if not isinstance(each, Refused)]
    return [grant for text in texts if (grant := granted(unquote(text)))]


async def demand_bucket(store: Store, name: str) -> None:
    """Raise Refused if a bucket does not exist. A bucket that denies access counts as existing."""
    try:
        await store.versioning(name)
    except Refused as refused:
        if refused.code in ("NoSuchBucket", "InvalidBucketName"):
            raise Refused(404, "", say("grants.no_bucket", name=name)) from refused
        if refused.status != 403:
            raise


async def bucket_names(store: Store) -> list[str]:
    """Return bucket names to suggest in a form, or an empty list if listing is denied."""
    try:
        found, _ = await store.buckets(limit=OFFERED_MAX)
    except Refused:
        return []
    return [each.name for each in found]


def policy_text(encoded: str) -> str:
    """Decode a URL-encoded policy document from an IAM response, and indent it."""
    return _in_lines(unquote(encoded))


def _in_lines(document: str) -> str:
    return json.dumps(json.loads(document), indent=2, ensure_ascii=False)


def listed(found: dict[str, Any] | Refused, name: str) -> list[Any]:
    """Return the named list from an IAM response, or an empty list if the request failed."""
    return [] if isinstance(found, Refused) else found[name] or []
