"""Pages that show a bucket as it was, restore and rewind it, and manage its history.

The parameter `at` is a snapshot's name or a timestamp.
"""

from datetime import UTC
from itertools import compress
from typing import Any, Final
from urllib.parse import unquote

import msgspec
from fastapi import Request, Response

from gateway.metadata.history_format.setting_changes import RECORD_FIELDS_BY_SETTING
from gateway.s3.headers import parse_digits
from gateway.s3.history_names import (
    KEEP_SECONDS_MAX,
    history_bucket_name,
    is_snapshot_name,
    parse_time_label,
    time_label,
)
from ops.admin.bucket_history.models import (
    BucketHistoryView,
    BucketSnapshotView,
    RewindPreview,
    RewindView,
    datetime_from_us,
)
from ops.config.past_times import parse_past_time_us
from ops.console.copies import ObjectRef, copy_object
from ops.console.forms import form_value, form_values, read_form, redirect, see_other_redirect
from ops.console.handlers import Routes, breadcrumbs, parent_prefix, render
from ops.console.pages.leaked_keys import read_key_reports
from ops.console.permissions import probe_concurrently, probe_permissions
from ops.console.responses import FolderPage
from ops.console.store import ConsoleError, Query, StoreClient, result_or_default
from ops.console.views.activity import SPAN_SECONDS, Activity, read_activity
from ops.console.views.bucket_history import describe_settings
from ops.console.views.graphs import HEIGHT
from ops.text.language import translate
from ops.text.units import duration_text
from placement.runtime.clock import Clock

routes = Routes()
RETENTION_DAY_CHOICES: Final = (7, 1, 30, 90)
"""The lengths of history that the console offers. The first is the default."""
PREVIEW_ROWS_MAX: Final = 200
_FAILED_ACTIONS: Final = ("over_quota", "damaged", "conflict", "unattributed", "appended")


@routes.add("GET", "/history")
async def _past_folder_page(request: Request, store: StoreClient) -> Response:
    """Render a folder as it was. The `time` parameter is a typed time, and redirects."""
    query = request.query_params
    bucket, at, token = (query.get(name, "") for name in ("bucket", "at", "token"))
    path = breadcrumbs(query.get("prefix", ""))
    here = path[-1][1] if path else ""
    if typed := query.get("time"):
        at = time_label(parse_typed_time_us(typed, store.clock))
        return see_other_redirect("/history", bucket=bucket, prefix=here, at=at)
    history = await _read_history(store, bucket)
    folder = None
    if at and (history is None or history.keep_seconds):
        folder = await _list_past_folder(store, history_bucket_name(bucket, at), here, token)
    is_on = history is not None and history.keep_seconds > 0
    activity = {}
    if history and is_on and not at:
        activity = await _activity_context(request, store, history, here)
    return render(
        request,
        "history",
        404 if at and folder is None else 200,
        **past_folder_context(bucket, here, at),
        **activity,
        undelete_notes=_undelete_notes(request),
        path=path,
        history=history,
        keep=duration_text(history.keep_seconds) if history else "",
        keep_days=RETENTION_DAY_CHOICES,
        snapshots=await _get_from_admin_api(store, bucket, "snapshots", list[BucketSnapshotView])
        if is_on
        else (),
        rewinds=await _get_from_admin_api(store, bucket, "rewinds", list[RewindView])
        if is_on
        else (),
        past_bucket=history_bucket_name(bucket, at),
        folder=folder,
        gone=await _find_keys_deleted_since(store, bucket, folder) if folder else (),
        token=token,
        can_restore=folder is not None
        and (await probe_permissions(store, bucket, here)).can_upload,
    )


async def _activity_context(
    request: Request, store: StoreClient, history: BucketHistoryView, prefix: str
) -> dict[str, Any]:
    """Return the activity chart's template values. Errors are displayed instead of raised."""
    span, cursor = (request.query_params.get(name, "") for name in ("span", "token"))
    span = span if span in SPAN_SECONDS else "day"
    activity: Activity | ConsoleError
    try:
        activity = await read_activity(store, history, prefix, span, cursor)
    except ConsoleError as error:
        activity = error
    return {"activity": activity, "span": span, "spans": SPAN_SECONDS, "height": HEIGHT}


@routes.add("POST", "/history/enable")
async def _enable_history(request: Request, store: StoreClient) -> Response:
    form = await read_form(request)
    bucket = form_value(form, "bucket")
    await set_keep_days(store, bucket, parse_days(form_value(form, "days"), minimum=1))
    return redirect("/history", translate("history.enabled"), bucket=bucket)


@routes.add("POST", "/history/keep")
async def _set_retention(request: Request, store: StoreClient) -> Response:
    """Change how long history is kept. If that deletes history, ask for confirmation first."""
    form = await read_form(request)
    bucket, days = form_value(form, "bucket"), parse_days(form_value(form, "days"), minimum=0)
    try:
        await set_keep_days(store, bucket, days, discard="discard" in form)
    except ConsoleError as error:
        if error.code != "ConfirmationRequired":
            raise
        return render(request, "history_confirm", bucket=bucket, days=days)
    note = translate("history.saved", count=days) if days else translate("history.disabled")
    return redirect("/settings", note, bucket=bucket)


@routes.add("POST", "/history/snapshots")
async def _create_snapshot(request: Request, store: StoreClient) -> Response:
    bucket, name = await _read_snapshot_form(request)
    await store.admin_request("POST", f"v1/buckets/{bucket}/snapshots", {"name": name})
    return redirect("/history", translate("created_name", name=name), bucket=bucket)


@routes.add("POST", "/history/snapshots/delete")
async def _delete_snapshot(request: Request, store: StoreClient) -> Response:
    bucket, name = await _read_snapshot_form(request)
    await store.admin_request("DELETE", f"v1/buckets/{bucket}/snapshots/{name}")
    return redirect("/history", translate("deleted", name=name), bucket=bucket)


@routes.add("POST", "/history/restore")
async def _restore_file(request: Request, store: StoreClient) -> Response:
    """Copy an object's past state over its current one. This needs no admin permissions."""
    form = await read_form(request)
    bucket, key = form_value(form, "bucket"), unquote(form_value(form, "key"))
    source = ObjectRef(history_bucket_name(bucket, form_value(form, "at")), key)
    await copy_object(store, source, ObjectRef(bucket, key), replace=True)
    note = translate("bulk.restore_one", name=key)
    return redirect("/objects", note, bucket=bucket, prefix=parent_prefix(key))


@routes.add("GET", "/history/preview")
async def _rewind_preview_page(request: Request, store: StoreClient) -> Response:
    """Render what a rewind would change, offering to undo only the changes of `requester`."""
    query = request.query_params
    bucket, prefix, at = (query.get(name, "") for name in ("bucket", "prefix", "at"))
    by, with_settings = query.get("by", ""), bool(query.get("with_settings"))
    body = _rewind_request(at, prefix, by, with_settings=with_settings)
    wanted = tuple((name, str(value)) for name, value in body.items())
    preview = await _get_from_admin_api(store, bucket, "rewind-preview", RewindPreview, wanted)
    changes = sorted(
        preview.changes, key=lambda each: (each.action not in _FAILED_ACTIONS, each.key)
    )
    return render(
        request,
        "rewind_preview",
        **past_folder_context(bucket, prefix, at),
        preview=preview,
        changes=changes[:PREVIEW_ROWS_MAX],
        by=by,
        requester=by or query.get("requester", ""),
        key_reports=await read_key_reports(store, by or query.get("requester", "")),
        may_be_cut="may_be_cut" in query,
        with_settings=with_settings,
        failed_actions=_FAILED_ACTIONS,
    )


@routes.add("POST", "/history/rewind")
async def _start_rewind(request: Request, store: StoreClient) -> Response:
    form = await read_form(request)
    bucket, at, prefix, by, settings = form_values(
        form, "bucket", "at", "prefix", "by", "with_settings"
    )
    wanted = _rewind_request(at, unquote(prefix), by, with_settings=bool(settings))
    rewind = await store.admin_request("POST", f"v1/buckets/{bucket}/rewinds", wanted)
    return see_other_redirect("/history/rewind", bucket=bucket, id=rewind["id"])


@routes.add("GET", "/history/rewind")
async def _rewind_page(request: Request, store: StoreClient) -> Response:
    """Render a rewind's progress or result. The page reloads itself while the rewind runs."""
    bucket, number = (request.query_params.get(name, "") for name in ("bucket", "id"))
    rewind = await _get_from_admin_api(store, bucket, _rewind_path(number), RewindView)
    at = rewind.snapshot or time_label(rewind.time_us)
    page = render(
        request,
        "rewind",
        **past_folder_context(bucket, rewind.prefix, at),
        rewind=rewind,
        state=_rewind_state(request, rewind),
        failed_actions=_FAILED_ACTIONS,
        undelete_notes=_undelete_notes(request),
    )
    if rewind.state == "running":
        page.headers["refresh"] = "2"
    return page


@routes.add("POST", "/history/cancel")
async def _cancel_rewind(request: Request, store: StoreClient) -> Response:
    form = await read_form(request)
    bucket, number = form_value(form, "bucket"), form_value(form, "id")
    await store.admin_request("POST", f"v1/buckets/{bucket}/{_rewind_path(number)}/cancel")
    return see_other_redirect("/history/rewind", bucket=bucket, id=number)


async def set_keep_days(
    store: StoreClient, bucket: str, days: int, *, discard: bool = False
) -> None:
    """Set a bucket's history retention (0 is off). Deleting existing history requires `discard`."""
    body = {"keep_seconds": days * 86_400, "discard": discard}
    await store.admin_request("PUT", f"v1/buckets/{bucket}/history", body)


def parse_typed_time_us(typed: str, clock: Clock) -> int:
    try:
        return parse_past_time_us(typed, clock.now_ns() // 1000, UTC)
    except ValueError as error:
        raise ConsoleError(400, "", translate("history.invalid_time")) from error


def parse_days(text: str, *, minimum: int) -> int:
    days, days_max = parse_digits(text, 10), KEEP_SECONDS_MAX // 86_400
    if days is None or not minimum <= days <= days_max:
        raise ConsoleError(400, "", translate("history.invalid_days", limit=days_max))
    return days


async def _read_snapshot_form(request: Request) -> tuple[str, str]:
    """Return the names of the bucket and the snapshot."""
    form = await read_form(request)
    name = form_value(form, "name").strip()
    if not is_snapshot_name(name):
        raise ConsoleError(400, "", translate("history.snapshot_rule"))
    return form_value(form, "bucket"), name


async def _find_keys_deleted_since(store: StoreClient, bucket: str, past: FolderPage) -> set[str]:
    """Return the keys and subfolders in the historical listing `past` that are known to be gone."""

    async def is_gone(name: str) -> bool:
        listing = store.list_folder(bucket, name, "", is_flat=True, limit=1)
        if (page := await result_or_default(listing, None, on="AccessDenied")) is None:
            return False
        return not page.objects or (name not in past.prefixes and page.objects[0].key != name)

    names = [*past.prefixes, *(each.key for each in past.objects)]
    return set(compress(names, await probe_concurrently(is_gone, names)))


def past_folder_context(bucket: str, prefix: str, at: str) -> dict[str, Any]:
    """Return the template values that identify a folder at the snapshot or time `at`."""
    return {
        "bucket": bucket,
        "prefix": prefix,
        "at": at,
        "at_us": parse_time_label(at),
        "time_label": time_label,
        "iso_time": lambda time_us: datetime_from_us(time_us).strftime("%Y-%m-%dT%H:%M:%SZ"),
    }


def _rewind_request(at: str, prefix: str, by: str, *, with_settings: bool) -> dict[str, Any]:
    """Return a rewind's parameters. Unused ones are omitted, since earlier releases reject them."""
    time_us = parse_time_label(at)
    options = {"prefix": prefix, "by": by, "with_settings": with_settings}
    return {
        **({"snapshot": at} if time_us is None else {"time_us": time_us}),
        **{name: value for name, value in options.items() if value},
    }


def _rewind_state(request: Request, rewind: RewindView) -> str:
    """Return the state to show. It is "done" only if nothing suggests that objects are missing."""
    query = request.query_params
    if not rewind.is_complete:
        return rewind.outcome
    if query.get("undeleted") == "partly" or query.get("other_deletes", "0") != "0":
        return "uncertain"
    is_empty = not (rewind.totals.restored or rewind.totals.versions)
    return "empty" if "undeleted" in query and is_empty else "done"


def _undelete_notes(request: Request) -> list[tuple[str, str]]:
    """Return the (style, text) messages about a bucket undelete, from the page's query string."""
    query = request.query_params
    if "undeleted" not in query:
        return []
    is_partial = query["undeleted"] == "partly"
    notes = [
        ("warn", translate("undelete.partly"))
        if is_partial
        else ("info", translate("undelete.back"))
    ]
    if others := parse_digits(query.get("other_deletes", "0"), 10):
        notes.append(("warn", translate("undelete.other_deletes", count=others)))
    for kind in ("applied", "dropped"):
        names = describe_settings(
            name for name in query.getlist(kind) if name in RECORD_FIELDS_BY_SETTING
        )
        if names:
            notes.append(("warn", translate(f"undelete.settings_{kind}", names=names)))
    return notes


def _rewind_path(number: str) -> str:
    if not (number.isascii() and number.isdecimal()):
        raise ConsoleError(404, "", translate("error_page.not_found"))
    return f"rewinds/{number}"


async def _get_from_admin_api[T](
    store: StoreClient, bucket: str, path: str, kind: type[T], query: Query = ()
) -> T:
    found = await store.admin_request("GET", f"v1/buckets/{bucket}/{path}", query=query)
    return msgspec.convert(found, kind)


async def _read_history(store: StoreClient, bucket: str) -> BucketHistoryView | None:
    """Return a bucket's history settings, which only the operator can read."""
    return (
        await _get_from_admin_api(store, bucket, "history", BucketHistoryView)
        if store.is_operator
        else None
    )


async def _list_past_folder(
    store: StoreClient, past_bucket: str, prefix: str, token: str
) -> FolderPage | None:
    """List a folder as it was in the past. Return None if the history does not reach that time."""
    try:
        return await store.list_folder(past_bucket, prefix, token)
    except ConsoleError as error:
        if error.code in ("NoSuchBucket", "InvalidBucketName"):
            return None
        raise
