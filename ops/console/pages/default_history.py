"""Operator pages for the default history retention of buckets, and for undeleting buckets."""

import re
from typing import Any
from urllib.parse import urlencode

import msgspec
from fastapi import Request, Response
from fastapi.responses import RedirectResponse

from gateway.s3.history_names import parse_time_label
from ops.admin.bucket_history.deleted_buckets import DeletedBucketPage, UndeletedBucket
from ops.console.forms import Form, form_value, read_form, redirect, safe_redirect_path
from ops.console.handlers import Routes, render
from ops.console.pages.history import (
    RETENTION_DAY_CHOICES,
    parse_days,
    parse_typed_time_us,
    past_folder_context,
)
from ops.console.store import ConsoleError, StoreClient
from ops.console.views.bucket_history import default_history_text, read_default_keep_seconds
from ops.text.language import translate
from placement.runtime.clock import Clock

routes = Routes()


@routes.add("GET", "/buckets/default-history")
async def _default_history_page(request: Request, store: StoreClient) -> Response:
    seconds = await read_default_keep_seconds(store)
    return render(
        request,
        "default_history",
        is_on=seconds > 0,
        state=default_history_text(seconds),
        days=-(-seconds // 86_400) or RETENTION_DAY_CHOICES[0],
    )


@routes.add("POST", "/buckets/default-history")
async def _set_default_history(request: Request, store: StoreClient) -> Response:
    form = await read_form(request)
    seconds = 0 if "off" in form else parse_days(form_value(form, "days"), minimum=1) * 86_400
    await store.admin_request("PUT", "v1/settings", {"default_keep_seconds": seconds})
    return redirect(safe_redirect_path(form_value(form, "back")), default_history_text(seconds))


@routes.add("GET", "/buckets/deleted")
async def _deleted_buckets_page(request: Request, store: StoreClient) -> Response:
    """List deleted buckets. The query's `at` suggests a time to restore to, from another rewind."""
    after, at = (request.query_params.get(name, "") for name in ("after", "at"))
    found = await store.admin_request("GET", "v1/deleted-buckets", query=(("after", after),))
    deleted = msgspec.convert(found, DeletedBucketPage)
    return render(
        request, "deleted_buckets", **past_folder_context("", "", at), deleted=deleted, after=after
    )


@routes.add("POST", "/buckets/undelete")
async def _undelete(request: Request, store: StoreClient) -> Response:
    """Undelete a bucket and show its rewind. Warnings go in the URL, since that page reloads."""
    form = await read_form(request)
    path = f"{_deleted_bucket_path(form)}/undelete"
    found = await store.admin_request("POST", path, _parse_undelete(form, store.clock))
    result = msgspec.convert(found, UndeletedBucket)
    query = {
        "bucket": result.bucket,
        "id": result.rewind_id or "",
        "undeleted": "partly" if result.may_be_incomplete else "fully",
        "other_deletes": result.other_deletes,
        "applied": result.settings,
        "dropped": result.dropped_settings,
    }
    page = "/history" if result.rewind_id is None else "/history/rewind"
    return RedirectResponse(f"{page}?{urlencode(query, doseq=True)}", 303)


def _parse_undelete(form: Form, clock: Clock) -> dict[str, Any]:
    """Build an undelete request. The form's `at` is a timestamp, "typed", or "" to undo deletes."""
    at, by = form_value(form, "at"), form_value(form, "by")
    with_settings, time_us = "with_settings" in form, parse_time_label(at)
    if at and time_us is None:
        time_us = parse_typed_time_us(form_value(form, "time"), clock)
    if time_us is None and (by or with_settings):
        raise ConsoleError(400, "", translate("undelete.needs_time"))
    name = form_value(form, "name").strip()
    return {"name": name, "time_us": time_us, "by": by, "with_settings": with_settings}


@routes.add("POST", "/buckets/discard")
async def _discard_deleted_bucket(request: Request, store: StoreClient) -> Response:
    await store.admin_request("DELETE", _deleted_bucket_path(await read_form(request)))
    return redirect("/buckets/deleted", translate("undelete.discarded"))


def _deleted_bucket_path(form: Form) -> str:
    bucket_id = form_value(form, "id")
    if not re.fullmatch("[0-9a-f]{16}", bucket_id):
        raise ConsoleError(404, "", translate("errors.NoSuchBucket"))
    return f"v1/deleted-buckets/{bucket_id}"
