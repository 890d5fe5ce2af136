"""Pages for the signed-in user's access keys, for new keys, and for accounts."""

import contextlib
import json
from collections.abc import Sequence
from typing import Any, Final
from urllib.parse import quote, unquote, urlencode

from fastapi import Request, Response

from gateway.domain.identity.iam import ACCESS_KEYS_MAX
from gateway.metadata.keys import ROOT_ACCOUNT_ID
from ops.console.access_grants import Grant, parse_grant
from ops.console.forms import Form, form_value, gather_allowing_denials, read_form, redirect
from ops.console.handlers import Routes, render
from ops.console.own_permissions import OwnPermissions, check_permissions
from ops.console.store import ConsoleError, StoreClient, result_or_default
from ops.text.language import translate

routes = Routes()
KEY_ACTIONS: Final = ("ListAccessKeys", "CreateAccessKey", "UpdateAccessKey", "DeleteAccessKey")
GRANTS_LISTED_MAX: Final = 10


@routes.add("GET", "/keys")
async def _own_keys_page(request: Request, store: StoreClient) -> Response:
    """Render who is signed in and how to connect, with the keys that the user may see."""
    caller = await store.iam("GetCallerIdentity")
    arn = caller["Arn"]
    role = arn.split("/")[1] if ":assumed-role/" in arn else ""
    is_store_root = store.is_root and caller["Account"] == ROOT_ACCOUNT_ID
    # A role has no keys, and IAM cannot change the key of the store's root.
    can = OwnPermissions({})
    if not role and not is_store_root and not store.is_ldap_user:
        can = await check_permissions(store, (KEY_ACTIONS, [arn]))
    return render(
        request,
        "keys",
        caller_arn=arn,
        role=role,
        is_store_root=is_store_root,
        keys=await list_access_keys(store) if can("ListAccessKeys") else None,
        can=can,
        has_room_for_key=has_room_for_key,
        own_key=store.access_key,
        ldap_key_command=f"mc idp ldap accesskey create-with-login {store.public_endpoint}",
        endpoint=store.public_endpoint,
        region=store.region,
    )


@routes.add("POST", "/keys")
async def _create_key(request: Request, store: StoreClient) -> Response:
    form = await read_form(request)
    return await create_access_key(
        request, store, form_value(form, "UserName"), form_value(form, "until")
    )


@routes.add("GET", "/accounts")
async def _accounts_page(
    request: Request,
    store: StoreClient,
    form: Form | None = None,
    error: ConsoleError | None = None,
) -> Response:
    return render(
        request,
        "accounts",
        200 if error is None else error.status,
        accounts=await store.admin_request("GET", "v1/accounts"),
        root_id=ROOT_ACCOUNT_ID,
        typed={name: form_value(form or {}, name) for name in ("name", "email")},
        error=error,
    )


@routes.add("POST", "/accounts")
async def _create_account(request: Request, store: StoreClient) -> Response:
    form = await read_form(request)
    payload = {name: form_value(form, name).strip() for name in ("name", "email")}
    try:
        account = await store.admin_request("POST", "v1/accounts", payload)
    except ConsoleError as error:
        return await _accounts_page(request, store, form, error)
    key = {"AccessKeyId": account["access_key"], "SecretAccessKey": account["secret_key"]}
    title = translate("accounts.created", name=account["name"])
    return _render_new_key(request, store, key, title, "/accounts")


@routes.add("POST", "/accounts/delete")
async def _delete_account(request: Request, store: StoreClient) -> Response:
    name = form_value(await read_form(request), "name")
    if not name or "/" in name:
        raise ConsoleError(400, "", translate("name_missing"))
    await store.admin_request("DELETE", f"v1/accounts/{name}")
    return redirect("/accounts", translate("deleted", name=name))


async def list_access_keys(store: StoreClient, **user: str) -> list[dict[str, str]] | None:
    """Return a user's access keys, by default the signed-in user's, or None if that is denied."""
    response = await result_or_default(
        store.iam("ListAccessKeys", MaxItems="1000", **user), None, on=403
    )
    return None if response is None else response["AccessKeyMetadata"] or []


def has_room_for_key(keys: Sequence[dict[str, str]] | None) -> bool:
    """Return whether a user is below the limit of access keys, which excludes service accounts."""
    return sum("ServiceAccount" not in each for each in keys or ()) < ACCESS_KEYS_MAX


async def create_access_key(
    request: Request, store: StoreClient, user: str, until: str = ""
) -> Response:
    """Create an access key and render the page that shows its secret and how to use it.

    An empty `user` means the signed-in user. `until` is the last valid day, or "" for no expiry.
    """
    principal = {"UserName": user} if user else {}
    if until:
        principal["ExpirationDate"] = f"{until}T23:59:59Z"
    key = (await store.iam("CreateAccessKey", **principal))["AccessKey"]
    if not user:
        return _render_new_key(request, store, key, translate("keys.created"), "/keys")
    grants: list[Grant] = []
    with contextlib.suppress(ConsoleError):  # The secret must be shown even if this fails.
        grants = await _user_grants(store, user)
    title, back = translate("keys.created_for", name=user), f"/identity/user?name={quote(user)}"
    return _render_new_key(request, store, key, title, back, grants)


def _render_new_key(
    request: Request,
    store: StoreClient,
    key: dict[str, str],
    title: str,
    done_url: str,
    grants: Sequence[Grant] = (),
) -> Response:
    """Render a new key. The download is a data URL, because the console never stores the secret."""
    console = request.headers.get("origin") or f"{request.url.scheme}://{request.url.netloc}"
    addresses = [
        (
            f"{console}/objects?{urlencode({'bucket': each.bucket, 'prefix': each.folder})}",
            each.until,
        )
        for each in grants
    ] or [(f"{console}/", "")]
    credentials = {
        "endpoint": store.public_endpoint,
        "region": store.region,
        "access_key": key["AccessKeyId"],
        "secret_key": key["SecretAccessKey"],
        "console_url": addresses[0][0],
        **({"expires": key["ExpirationDate"]} if "ExpirationDate" in key else {}),
    }
    listable = (f"{each.bucket}/{each.folder}" for each in grants if each.level != "store")
    return render(
        request,
        "new_key",
        title=title,
        credentials=credentials,
        download="data:application/json," + quote(json.dumps(credentials, indent=2) + "\n"),
        addresses=addresses,
        location=next(listable, ""),
        done_url=done_url,
    )


async def _user_grants(store: StoreClient, user: str) -> list[Grant]:
    """Return the folder grants in the inline policies of a user and of the user's groups."""
    (groups,) = await gather_allowing_denials(store.iam("ListGroupsForUser", UserName=user))
    principals = [
        ("User", user),
        *(("Group", each["GroupName"]) for each in list_from_iam_response(groups, "Groups")),
    ]
    lists = await gather_allowing_denials(
        *(store.iam(f"List{title}Policies", **{f"{title}Name": name}) for title, name in principals)
    )
    documents = await gather_allowing_denials(
        *(
            store.iam(f"Get{title}Policy", PolicyName=policy, **{f"{title}Name": name})
            for (title, name), names in zip(principals, lists, strict=True)
            for policy in list_from_iam_response(names, "PolicyNames")[:GRANTS_LISTED_MAX]
        )
    )
    texts = [each["PolicyDocument"] for each in documents if not isinstance(each, ConsoleError)]
    return [grant for text in texts if (grant := parse_grant(unquote(text)))]


def list_from_iam_response(response: dict[str, Any] | ConsoleError, name: str) -> list[Any]:
    """Return the named list from an IAM response, or an empty list if the request failed."""
    return [] if isinstance(response, ConsoleError) else response[name] or []
