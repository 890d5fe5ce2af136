"""Pages for a single object: preview, details, tags, retention, versions and share links."""

import asyncio
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

from fastapi import Request, Response
from fastapi.responses import JSONResponse, RedirectResponse

from gateway.http_client.documents import (
    content_md5_header,
    legal_hold_body,
    retention_body,
    tagging_body,
)
from gateway.s3.headers import METADATA_PREFIX
from ops.console.copies import ObjectRef, copy_object, make_version_current, move_object
from ops.console.forms import (
    Form,
    form_value,
    form_values,
    gather_allowing_denials,
    read_form,
    redirect,
    require_unchanged,
)
from ops.console.handlers import Routes, breadcrumbs, parent_prefix, render
from ops.console.permissions import probe_permissions, unlistable_parents
from ops.console.store import ConsoleError, StoreClient, version_query
from ops.console.views.bucket_history import describe_retention, read_keep_seconds
from ops.console.views.previews import (
    TEXT_SIZE_BYTES_MAX,
    Preview,
    choose_preview,
    csp_with_origin,
    decode_text,
)
from ops.console.views.user_metadata import decode_metadata
from ops.text.language import translate

routes = Routes()
SHARE_LINK_LIFETIMES: Final = {"hour": 3600, "day": 86_400, "week": 604_800}
PREVIEW_URL_TTL_SECONDS: Final = 3 * 3600
"""The lifetime of a preview URL, which is long enough to play a video to the end."""
LOCK_MODES: Final = ("GOVERNANCE", "COMPLIANCE")
_HIDDEN_HEADERS: Final = (
    "date",
    "server",
    "accept-ranges",
    "connection",
    "x-amz-id-2",
    "x-amz-request-id",
)
_HEADERS_WITH_OWN_FIELD: Final = (
    *("content-length", "last-modified", "content-type", "x-amz-version-id"),
    *("x-amz-tagging-count", "x-amz-object-lock-mode", "x-amz-object-lock-legal-hold"),
    "x-amz-object-lock-retain-until-date",
)

_BYPASS_GOVERNANCE: Final = {"x-amz-bypass-governance-retention": "true"}
_NO_HEADERS: Final[Mapping[str, str]] = {}


class RejectedForm(NamedTuple):
    """A rejected form on the object page: its name, the error, and the values that were entered."""

    form: str
    error: str
    entered: dict[str, Any]


@routes.add("GET", "/object")
async def _show_object(request: Request, store: StoreClient) -> Response:
    params = request.query_params
    ref = ObjectRef(params.get("bucket", ""), params.get("key", ""), params.get("version", ""))
    return await _render_object_page(request, store, ref, params.get("after", ""))


async def _render_object_page(
    request: Request,
    store: StoreClient,
    ref: ObjectRef,
    after: str = "",
    failed: RejectedForm | None = None,
    status: int = 200,
) -> Response:
    """Render the object page. If `after` is set, list the versions older than that version."""
    (headers, tags, versions, lock), permissions, unlistable = await asyncio.gather(
        gather_allowing_denials(
            store.head_object(*ref),
            store.get_tags(*ref),
            store.list_versions(ref.bucket, ref.key, after),
            store.get_setting(ref.bucket, "object-lock"),
        ),
        probe_permissions(store, ref.bucket, ref.key),
        unlistable_parents(store, ref.bucket, f"{ref.key}/"),
    )
    if isinstance(headers, ConsoleError) and (
        isinstance(versions, ConsoleError) or not versions.versions
    ):
        raise headers
    preview, preview_url, text = Preview(""), "", None
    context: dict[str, Any] = {}
    if not isinstance(headers, ConsoleError):
        locked = object_lock_form_values(headers)
        context = {
            "delete_prompt": delete_prompt(
                ref, headers, await read_keep_seconds(store, ref.bucket)
            ),
            "details": headers_not_shown_elsewhere(headers),
            "tags_state": object_fingerprint(headers, tags),
            "locked": locked,
            "lock_state": object_fingerprint(headers, locked),
        }
        preview = choose_preview(ref.key, headers.get("content-type", ""))
        preview, preview_url, text = await _load_preview(store, ref, preview)
    page = render(
        request,
        "object",
        status,
        failed=failed or RejectedForm("", "", {}),
        permissions=permissions,
        unlistable=unlistable,
        bucket=ref.bucket,
        key=ref.key,
        version=ref.version,
        headers=headers,
        tags=tags,
        versions=versions,
        is_locked="ObjectLockEnabled" in lock if isinstance(lock, str) else False,
        lock_modes=LOCK_MODES,
        path=breadcrumbs(parent_prefix(ref.key)),
        preview=preview.kind,
        preview_url=preview_url,
        text=text,
        is_truncated=text is not None and int(headers["content-length"]) > TEXT_SIZE_BYTES_MAX,
        **context,
    )
    if preview_url:
        page.headers["content-security-policy"] = csp_with_origin(store.public_endpoint)
    return page


async def _load_preview(
    store: StoreClient, ref: ObjectRef, preview: Preview
) -> tuple[Preview, str, str | None]:
    """Return an object's preview type, with either a presigned URL or its text.

    Media is loaded from the S3 port, so that it never runs in the console's origin.
    """
    try:
        if preview.kind == "text":
            headers = {"range": f"bytes=0-{TEXT_SIZE_BYTES_MAX - 1}"}
            query = version_query(ref.version)
            response = await store.request("GET", ref.bucket, ref.key, query, headers=headers)
            text = decode_text(response.body)
            return (preview, "", text) if text else (Preview(""), "", None)
        if preview.kind:
            address = store.presign(*ref, PREVIEW_URL_TTL_SECONDS, served_as=preview.media_type)
            return preview, address, None
    except ConsoleError:  # The object is empty, or its content is not readable.
        pass
    return Preview(""), "", None


@routes.add("GET", "/object/places")
async def _shards_page(request: Request, store: StoreClient) -> Response:
    """Render the drive and health of each of an object's shards, for operators."""
    params = request.query_params
    ref = ObjectRef(params.get("bucket", ""), params.get("key", ""), params.get("version", ""))
    parameters = (("bucket", ref.bucket), ("key", ref.key), ("version_id", ref.version))
    query = (*parameters, ("after", params.get("after", "")))
    response = await store.admin_request("GET", "v1/object-shards", query=query)
    before = params.get("before", "")[:9]
    return render(
        request,
        "shards",
        bucket=ref.bucket,
        key=ref.key,
        version=ref.version,
        blobs=response["blobs"],
        after=response["after"],
        before=int(before) if before.isdecimal() else 0,
    )


@routes.add("GET", "/download")
async def _download(request: Request, store: StoreClient) -> Response:
    """Redirect to a presigned URL, so that objects are never served from this origin."""
    params = request.query_params
    ref = params.get("bucket", ""), params.get("key", ""), params.get("version", "")
    await store.head_object(*ref)  # Show our own error page if access is denied.
    return RedirectResponse(store.presign(*ref, 60, served_as="attachment"), 303)


@routes.add("GET", "/thumbnail")
async def _thumbnail_source(request: Request, store: StoreClient) -> Response:
    """Redirect to the image from which thumbnails.js draws a thumbnail."""
    bucket, key = request.query_params.get("bucket", ""), request.query_params.get("key", "")
    preview = choose_preview(key, "")
    if preview.kind != "image":
        raise ConsoleError(404, "", translate("error_page.not_found"))
    url = store.presign(bucket, key, "", PREVIEW_URL_TTL_SECONDS, served_as=preview.media_type)
    return RedirectResponse(url, 303)


@routes.add("POST", "/link")
async def _create_share_link(request: Request, store: StoreClient) -> Response:
    """Return a presigned URL and its expiration time as JSON for share.js."""
    form = await read_form(request)
    ref = _object_ref(form)
    duration = form_value(form, "term")
    if duration not in SHARE_LINK_LIFETIMES:
        raise ConsoleError(400, "", translate("link.invalid_duration"))
    link = store.presign(*ref, SHARE_LINK_LIFETIMES[duration])
    expires = datetime.fromtimestamp(store.clock.now_ns() / 1e9, UTC)
    expires += timedelta(seconds=SHARE_LINK_LIFETIMES[duration])
    return JSONResponse({"link": link, "expires": expires.isoformat(timespec="seconds")})


@routes.add("POST", "/object/transfer")
async def _copy_or_move_object(request: Request, store: StoreClient) -> Response:
    form = await read_form(request)
    source = _object_ref(form)
    target = ObjectRef(
        form_value(form, "target_bucket").strip() or source.bucket,
        form_value(form, "target_key"),
    )
    is_copy = "copy" in form or bool(source.version)
    try:
        if target == source._replace(version=""):
            raise ConsoleError(400, "", translate("object.same_name"))
        if is_copy:
            await copy_object(store, source, target)
        else:
            await move_object(store, source, target)
    except ConsoleError as error:
        entered = {"key": target.key, "bucket": target.bucket}
        return await _render_with_error(request, store, source, "transfer", entered, error)
    note = translate("object.copied" if is_copy else "object.moved", name=target.key)
    return redirect("/object", note, bucket=target.bucket, key=target.key)


@routes.add("POST", "/object/restore")
async def _restore_version(request: Request, store: StoreClient) -> Response:
    ref = _object_ref(await read_form(request))
    await make_version_current(store, *ref)
    note = translate("bulk.restore_one", name=ref.key)
    return redirect("/object", note, bucket=ref.bucket, key=ref.key)


@routes.add("POST", "/object/tags")
async def _set_tags(request: Request, store: StoreClient) -> Response:
    form = await read_form(request)
    ref = _object_ref(form)
    pairs = zip(form.get("name", []), form.get("value", []), strict=False)
    tags = [(name.strip(), value.strip()) for name, value in pairs]
    tags = [tag for tag in tags if any(tag)]  # The store rejects invalid and duplicate tags.

    async def current_state() -> str:
        return object_fingerprint(await store.head_object(*ref), await store.get_tags(*ref))

    try:
        await require_unchanged(form, current_state)
        await _put_subresource(store, ref, "tagging", tagging_body(tags))
    except ConsoleError as error:
        return await _render_with_error(request, store, ref, "tags", {"tags": tags}, error)
    return _redirect_to_object(ref, translate("object.tags_saved"))


@routes.add("POST", "/object/lock")
async def _set_lock(request: Request, store: StoreClient) -> Response:
    """Update an object's retention and legal hold, sending only what the user changed.

    The form shows retention only to the day, so resending an unchanged one could alter it, or
    fail because it has expired.
    """
    form = await read_form(request)
    ref = _object_ref(form)
    mode, until, hold = form_values(form, "mode", "until", "hold")
    was_mode, was_until, was_hold = form_values(form, "was_mode", "was_until", "was_hold")

    async def current_state() -> str:
        headers = await store.head_object(*ref)
        return object_fingerprint(headers, object_lock_form_values(headers))

    try:
        await require_unchanged(form, current_state)
        if bool(mode) != bool(until):
            raise ConsoleError(400, "", translate("object.lock_incomplete"))
        if hold != was_hold:
            body = legal_hold_body("ON" if hold else "OFF")
            await _put_subresource(store, ref, "legal-hold", body)
        if (mode, until) != (was_mode, was_until):
            body = retention_body(mode, f"{until}T23:59:59Z")
            # The user saw this governance retention and chose to change it, so request a
            # bypass.
            bypass = _BYPASS_GOVERNANCE if was_mode == "GOVERNANCE" else _NO_HEADERS
            await _put_subresource(store, ref, "retention", body, bypass)
    except ConsoleError as error:
        entered = {"mode": mode, "until": until, "hold": hold}
        return await _render_with_error(request, store, ref, "lock", entered, error)
    return _redirect_to_object(ref, translate("object.lock_saved"))


async def _render_with_error(
    request: Request,
    store: StoreClient,
    ref: ObjectRef,
    form: str,
    entered: dict[str, Any],
    error: ConsoleError,
) -> Response:
    """Render the object page with an error in one form, keeping the user's input."""
    if error.status >= 500:
        raise error
    failed = RejectedForm(form, str(error), entered)
    return await _render_object_page(request, store, ref, "", failed, error.status)


def _redirect_to_object(ref: ObjectRef, note: str) -> Response:
    version = {"version": ref.version} if ref.version else {}
    return redirect("/object", note, bucket=ref.bucket, key=ref.key, **version)


def delete_prompt(ref: ObjectRef, headers: dict[str, str], keep_seconds: int | None) -> str:
    """Return the confirmation prompt for a deletion, which says whether it can be undone.

    For the null version that is unknown, because versioning may be suspended.
    """
    version = headers.get("x-amz-version-id", "")
    if (retention := describe_retention(keep_seconds)) and (ref.version or version in ("", "null")):
        question = "history.delete_version_confirm" if ref.version else "object.delete_confirm"
        return f"{translate(question, name=ref.key)} {retention}"
    if ref.version:
        return translate("object.delete_version_confirm", name=ref.key)
    if version == "null":
        return translate("object.delete_confirm", name=ref.key)
    return translate(
        "object.delete_confirm_versioned" if version else "object.delete_confirm_unversioned",
        name=ref.key,
    )


def headers_not_shown_elsewhere(headers: dict[str, str]) -> list[tuple[str, str]]:
    """Return the object's headers that the page does not display elsewhere."""
    hidden = (*_HIDDEN_HEADERS, *_HEADERS_WITH_OWN_FIELD)
    return [
        (name, decode_metadata(value) if name.startswith(METADATA_PREFIX) else value)
        for name, value in sorted(headers.items())
        if name not in hidden
    ]


def object_fingerprint(headers: Mapping[str, str], extra: object) -> str:
    """Return a string that changes whenever the object is overwritten or `extra` changes.

    It also works in unversioned buckets.
    """
    names = ("x-amz-version-id", "etag", "last-modified")
    return repr(([headers.get(name) for name in names], extra))


def object_lock_form_values(headers: Mapping[str, str]) -> dict[str, str]:
    """Extract the lock form's values (retention mode, last day, legal hold) from object headers."""
    return {
        "mode": headers.get("x-amz-object-lock-mode", ""),
        "until": headers.get("x-amz-object-lock-retain-until-date", "")[:10],
        "hold": "on" if headers.get("x-amz-object-lock-legal-hold") == "ON" else "",
    }


async def _put_subresource(
    store: StoreClient,
    ref: ObjectRef,
    name: str,
    body: bytes,
    extra: Mapping[str, str] = _NO_HEADERS,
) -> None:
    query = ((name, ""), *version_query(ref.version))
    headers = {**content_md5_header(body), **extra}
    await store.request("PUT", ref.bucket, ref.key, query, body, headers=headers)


def _object_ref(form: Form) -> ObjectRef:
    bucket, key, version = form_values(form, "bucket", "key", "version")
    return ObjectRef(bucket, unquote(key), version)
