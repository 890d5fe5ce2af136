"""Pages for IAM listings, managed policies, access keys and the policy simulator."""

import contextlib
from typing import Any, Final

from fastapi import Request, Response

from gateway.domain.policy.actions import S3_ACTIONS
from ops.console.access_grants import MAY, as_folder, folder_policy, grant_name
from ops.console.forms import Form, demand_seen, form_of, one, parts, to
from ops.console.handlers import Routes, Show
from ops.console.pages.principals import (
    HOLDERS,
    OFFERED_MAX,
    bucket_names,
    demand_bucket,
    listed,
    new_key,
    policy_text,
)
from ops.console.pages.roles import programs
from ops.console.store import Refused, Store
from ops.console.views.policy_summary import policy_words
from ops.text.language import say

PLURALS: Final = {"user": "Users", "group": "Groups", "role": "Roles", "policy": "Policies"}
"""The plural that IAM action names use for each kind of entity."""
TRIED: Final = ("s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:ListBucket")
"""The actions that the policy simulator lists first, with a plain-language label."""
_CHANGES: Final = (
    *("CreateUser", "CreateGroup", "AddUserToGroup", "RemoveUserFromGroup"),
    *("AttachUserPolicy", "AttachGroupPolicy", "AttachRolePolicy"),
    *("DetachUserPolicy", "DetachGroupPolicy", "DetachRolePolicy"),
    *("DeleteUserPolicy", "DeleteGroupPolicy", "DeleteRolePolicy"),
    *("UpdateAccessKey", "DeleteAccessKey", "UpdateRole"),
)
"""The IAM actions that a form may invoke directly, with its fields as parameters."""


class IdentityPages:
    """Handlers for IAM listings, managed policies, access keys and the policy simulator."""

    def __init__(self, show: Show) -> None:
        self._show = show

    def routes(self) -> Routes:
        return (
            ("GET", "/identity", self._list),
            ("GET", "/identity/policy", self._policy),
            ("GET", "/identity/try", self._try),
            ("POST", "/identity/change", self._change),
            ("POST", "/identity/policy", self._save_policy),
            ("POST", "/identity/delete", self._delete),
            ("GET", "/keys", self._own_keys),
            ("POST", "/keys", self._create_key),
        )

    async def _list(self, request: Request, store: Store) -> Response:
        asked = request.query_params
        kind = asked.get("kind", "user")
        if kind not in PLURALS:
            raise Refused(404, "", say("error_page.not_found"))
        plural = PLURALS[kind]
        marker = {"Marker": asked["after"]} if asked.get("after") else {}
        scope = {"Scope": "Local"} if kind == "policy" else {}
        found = await store.iam(f"List{plural}", MaxItems="100", **scope, **marker)
        return self._show(
            request,
            "identity",
            kind=kind,
            kinds=tuple(PLURALS),
            found=found[plural] or [],
            title=kind.capitalize(),
            following=found.get("Marker", ""),
            programs=await programs(store) if kind == "role" else [],
        )

    async def _policy(self, request: Request, store: Store) -> Response:
        arn = request.query_params.get("arn", "")
        if not arn:
            return self._policy_page(request, buckets=await bucket_names(store))
        policy = (await store.iam("GetPolicy", PolicyArn=arn))["Policy"]
        version, entities = await parts(
            store.iam("GetPolicyVersion", PolicyArn=arn, VersionId=policy["DefaultVersionId"]),
            store.iam("ListEntitiesForPolicy", PolicyArn=arn),
        )
        text = ""
        if not isinstance(version, Refused):
            text = policy_text(version["PolicyVersion"]["Document"])
        users = [
            (kind, each[f"{title}Name"])
            for kind, title in HOLDERS.items()
            for each in listed(entities, f"Policy{title}s")
        ]
        return self._policy_page(
            request, name=policy["PolicyName"], policy=policy, text=text, users=users
        )

    def _policy_page(self, request: Request, status: int = 200, **told: Any) -> Response:
        """Render the policy editor. Values missing from `context` default to those of a new
        policy.
        """
        new: dict[str, Any] = {"policy": None, "name": "", "text": "", "users": [], "error": ""}
        more = {"asked": {}, "buckets": [], "may": tuple(MAY), "policy_words": policy_words}
        return self._show(request, "policy", status, **{**new, **more, **told})

    async def _save_policy(self, request: Request, store: Store) -> Response:
        """Create a managed policy or a new version of one. On error, redisplay the user's input."""
        form = await form_of(request)
        name, arn, text = one(form, "name").strip(), one(form, "arn"), one(form, "text")
        if "write" in form:
            return await self._written_policy(request, store, form, name, text)
        try:
            if arn:
                await demand_seen(form, lambda: _default_version(store, arn))
                await _save_version(store, arn, text)
            else:
                made = await store.iam("CreatePolicy", PolicyName=name, PolicyDocument=text)
                arn = made["Policy"]["Arn"]
        except Refused as refused:
            policy = (await store.iam("GetPolicy", PolicyArn=arn))["Policy"] if arn else None
            told = {"policy": policy, "text": text, "name": name, "error": str(refused)}
            return self._policy_page(request, refused.status, **told)
        return to("/identity/policy", say("identity.policy_saved"), arn=arn)

    async def _written_policy(
        self, request: Request, store: Store, form: Form, name: str, text: str
    ) -> Response:
        """Render the policy editor with a document generated for the folder given in the form."""
        bucket, folder, may = (one(form, field).strip() for field in ("bucket", "folder", "may"))
        asked = {"bucket": bucket, "folder": folder, "may": may}
        try:
            if not bucket or may not in MAY:
                raise Refused(400, "", say("grants.incomplete"))
            await demand_bucket(store, bucket)
        except Refused as refused:
            told = {"name": name, "text": text, "asked": asked, "error": str(refused)}
            buckets = await bucket_names(store)
            return self._policy_page(request, refused.status, buckets=buckets, **told)
        folder = as_folder(folder)
        return self._policy_page(
            request,
            name=name or grant_name(bucket, folder, may),
            text=folder_policy(bucket, folder, may),
            asked=asked,
        )

    async def _change(self, request: Request, store: Store) -> Response:
        """Run the IAM action that a form names. The store checks whether the user may do it."""
        form = await form_of(request)
        action = one(form, "action")
        if action not in _CHANGES:
            raise Refused(404, "", say("error_page.not_found"))
        told = {name: values[0] for name, values in form.items() if name[:1].isupper()}
        await store.iam(action, **told)
        note = say(f"changes.{action}")
        if action in ("CreateUser", "CreateGroup"):  # Go to the new entity's page to set it up.
            kind = action.removeprefix("Create").lower()
            return to(f"/identity/{kind}", note, name=one(form, f"{HOLDERS[kind]}Name"))
        return _back(form, note)

    async def _delete(self, request: Request, store: Store) -> Response:
        """Delete a user, group, role or policy, together with everything that depends on it."""
        form = await form_of(request)
        kind, name = one(form, "kind"), one(form, "name")
        if kind == "policy":
            await _delete_policy(store, name)
        elif kind in HOLDERS:
            await _release(store, kind, name)
            await store.iam(f"Delete{HOLDERS[kind]}", **{f"{HOLDERS[kind]}Name": name})
        return to("/identity", say("deleted", name=name.rpartition("/")[2]), kind=kind)

    # Access keys

    async def _own_keys(self, request: Request, store: Store) -> Response:
        """Render the signed-in user's access keys, or the role of an assumed-role session."""
        arn = str((await store.iam("GetCallerIdentity"))["Arn"])
        if ":assumed-role/" in arn:
            return self._show(request, "role_session", role=arn.split("/")[1])
        keys = listed(await store.iam("ListAccessKeys"), "AccessKeyMetadata")
        return self._show(request, "keys", keys=keys, own=store.access_key)

    async def _create_key(self, request: Request, store: Store) -> Response:
        form = await form_of(request)
        return await new_key(self._show, request, store, one(form, "UserName"), one(form, "until"))

    # Policy simulator

    async def _try(self, request: Request, store: Store) -> Response:
        asked = request.query_params
        kind, name = asked.get("kind", "user"), asked.get("name", "")
        action, bucket, key = asked.get("action", ""), asked.get("bucket", ""), asked.get("key", "")
        result, error = None, ""
        holders, buckets = await _offered(store)
        if name and action and bucket and kind in HOLDERS:
            try:
                result = await _tried(store, kind, name, action, bucket, key)
            except Refused as refused:
                error = str(refused)
        return self._show(
            request,
            "try",
            kind=kind,
            name=name,
            action=action,
            bucket=bucket,
            key=key,
            result=result,
            error=error,
            kinds=tuple(HOLDERS),
            tried=TRIED,
            actions=sorted(S3_ACTIONS),
            holders=holders,
            buckets=buckets,
        )


async def _offered(store: Store) -> tuple[list[tuple[str, str]], list[str]]:
    """Return the (name, kind) pairs of principals, and the bucket names, that the simulator
    suggests.
    """
    buckets, *lists = await parts(
        bucket_names(store),
        *(store.iam(f"List{PLURALS[kind]}", MaxItems=str(OFFERED_MAX)) for kind in HOLDERS),
    )
    holders = [
        (each[f"{title}Name"], kind)
        for (kind, title), some in zip(HOLDERS.items(), lists, strict=True)
        for each in listed(some, PLURALS[kind])
    ]
    return holders, buckets


async def _tried(
    store: Store, kind: str, name: str, action: str, bucket: str, key: str
) -> dict[str, Any]:
    title = HOLDERS[kind]
    source = (await store.iam(f"Get{title}", **{f"{title}Name": name}))[title]["Arn"]
    is_listing = action.startswith("s3:ListBucket")
    resource = f"arn:aws:s3:::{bucket}" + (f"/{key}" if key and not is_listing else "")
    told = {"ActionNames.member.1": action, "ResourceArns.member.1": resource}
    if is_listing:
        entry = "ContextEntries.member.1"
        told |= {f"{entry}.ContextKeyName": "s3:prefix", f"{entry}.ContextKeyType": "string"}
        told[f"{entry}.ContextKeyValues.member.1"] = as_folder(key) or "/"
    with contextlib.suppress(Refused):  # If the bucket policy is unreadable, simulate without it.
        if policy := await store.setting(bucket, "policy"):
            told["ResourcePolicy"] = policy
    answer = await store.iam("SimulatePrincipalPolicy", PolicySourceArn=source, **told)
    result: dict[str, Any] = answer["EvaluationResults"][0]
    return result


async def _release(store: Store, kind: str, name: str) -> None:
    """Remove the keys, memberships and policies that prevent a principal from being deleted.

    Policies are removed last, so that their Deny statements still apply if an earlier step fails.
    """
    title = HOLDERS[kind]
    named = {f"{title}Name": name}
    if kind == "user":
        for key in (await store.iam("ListAccessKeys", **named))["AccessKeyMetadata"] or []:
            await store.iam("DeleteAccessKey", AccessKeyId=key["AccessKeyId"], **named)
        for group in (await store.iam("ListGroupsForUser", **named))["Groups"] or []:
            await store.iam("RemoveUserFromGroup", GroupName=group["GroupName"], **named)
    if kind == "group":
        while users := (await store.iam("GetGroup", MaxItems="1000", **named))["Users"]:
            for user in users:
                await store.iam("RemoveUserFromGroup", UserName=user["UserName"], **named)
    attached = await store.iam(f"ListAttached{title}Policies", **named)
    for each in attached["AttachedPolicies"] or []:
        await store.iam(f"Detach{title}Policy", PolicyArn=each["PolicyArn"], **named)
    inline = await store.iam(f"List{title}Policies", MaxItems="1000", **named)
    for policy in inline["PolicyNames"] or []:
        await store.iam(f"Delete{title}Policy", PolicyName=policy, **named)


async def _default_version(store: Store, arn: str) -> str:
    return str((await store.iam("GetPolicy", PolicyArn=arn))["Policy"]["DefaultVersionId"])


async def _save_version(store: Store, arn: str, text: str) -> None:
    """Save a document as a policy's new default version.

    At the version limit, delete the oldest non-default version. That happens only after the store
    has validated the document.
    """
    told = {"PolicyArn": arn, "PolicyDocument": text, "SetAsDefault": "true"}
    try:
        await store.iam("CreatePolicyVersion", **told)
    except Refused as refused:
        if refused.code != "LimitExceeded" or "versions" not in refused.told:
            raise
        oldest = (await _other_versions(store, arn))[-1]
        await store.iam("DeletePolicyVersion", PolicyArn=arn, VersionId=oldest)
        await store.iam("CreatePolicyVersion", **told)


async def _delete_policy(store: Store, arn: str) -> None:
    """Delete a managed policy and all its versions. An attached policy is left untouched."""
    if (await store.iam("GetPolicy", PolicyArn=arn))["Policy"]["AttachmentCount"] != "0":
        raise Refused(409, "DeleteConflict", say("errors.DeleteConflict"))
    for version in await _other_versions(store, arn):
        await store.iam("DeletePolicyVersion", PolicyArn=arn, VersionId=version)
    await store.iam("DeletePolicy", PolicyArn=arn)


async def _other_versions(store: Store, arn: str) -> list[str]:
    """Return the IDs of a policy's non-default versions, newest first."""
    found = (await store.iam("ListPolicyVersions", PolicyArn=arn))["Versions"] or []
    return [each["VersionId"] for each in found if each["IsDefaultVersion"] != "true"]


def _back(form: Form, note: str) -> Response:
    """Redirect to the page of the principal that a form changed."""
    kind, name = one(form, "kind"), one(form, "name")
    if kind in HOLDERS and name:
        return to(f"/identity/{kind}", note, name=name)
    return to("/keys" if kind == "keys" else "/identity", note)
