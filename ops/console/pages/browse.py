"""Pages that list the contents of a bucket and run bulk actions on selected objects."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any, Final
from urllib.parse import quote, unquote, urlencode

from fastapi import Request, Response
from fastapi.responses import JSONResponse, RedirectResponse, StreamingResponse

from ops.console.access_grants import MAY, as_folder
from ops.console.archive import archive
from ops.console.bulk import ACTIONS, Job, Step, step
from ops.console.forms import Form, form_of, is_scripted, one, to, with_note
from ops.console.handlers import Routes, Show, path_of
from ops.console.permissions import may_see, rights_in, shut_above
from ops.console.responses import Folder
from ops.console.search import ORDERS, Looked, View, look, rank
from ops.console.store import PAGE_KEYS, Refused, Store
from ops.text.language import say
from placement.runtime.clock import Clock

UPLOAD_PART_SIZE_BYTES: Final = 64 << 20
"""Browsers upload larger files in parts of this size, or in larger parts if there are too many."""
STEPS_WITHOUT_SCRIPT: Final = 20
"""The number of bulk steps that one request runs when the browser has JavaScript disabled."""


class BrowsePages:
    """Handlers for folder listings, and for bulk actions on the selected items."""

    def __init__(self, show: Show, clock: Clock) -> None:
        self._show = show
        self._clock = clock

    def routes(self) -> Routes:
        return (
            ("GET", "/objects", self._folder),
            ("POST", "/folders", self._make_folder),
            ("POST", "/zip", self._download),
            ("POST", "/objects/{action}", self._act),
        )

    async def _folder(self, request: Request, store: Store) -> Response:
        """Render a folder listing.

        The `part` parameter requests only the table, for search.js. The `folder` parameter is a
        name that the user typed, and redirects to the normalized prefix.
        """
        if typed := request.query_params.get("folder"):
            asked = {"bucket": request.query_params.get("bucket", ""), "prefix": as_folder(typed)}
            return RedirectResponse(f"/objects?{urlencode(asked)}", 303)
        view, token = _view(request), request.query_params.get("token", "")
        is_part = "part" in request.query_params
        path = path_of(view.prefix)
        here = path[-1][1] if path else ""
        listed, rights, shut, people, keeps, sees_deleted = await asyncio.gather(
            self._listed(store, view, token),
            rights_in(store, view.bucket, here),
            shut_above(store, view.bucket, "" if is_part else here),
            _people(store, wanted=not is_part),
            _keeps_versions(store, view.bucket, wanted=not is_part),
            may_see(store, view.bucket, here, deleted=True),
        )
        common: dict[str, Any] = {
            "bucket": view.bucket,
            "here": here,
            "path": path,
            "shut": shut,
            "part_size": UPLOAD_PART_SIZE_BYTES,
            "is_listed": not isinstance(listed, Refused),
        }
        if isinstance(listed, Refused):
            if is_part or view.deleted or not rights.store:
                raise listed
            return self._show(request, "only_store", **common)
        folder, looked = listed
        is_empty = not (folder.prefixes or folder.objects or token or view.deleted or view.text)
        seen = request.query_params.get("seen", "")[:12]
        return self._show(
            request,
            "object_list" if is_part else "objects",
            **common,
            prefix=view.prefix,
            view=view,
            rights=rights,
            folder=folder,
            looked=looked,
            names=(int(seen) if seen.isdecimal() else 0) + (looked.names if looked else 0),
            most=PAGE_KEYS,
            rank=rank,
            is_first=not token,
            keeps=keeps,
            sees_deleted=sees_deleted,
            people=people,
            may=tuple(MAY),
            hidden=is_empty and await _has_versions(store, view.bucket, view.prefix),
        )

    async def _listed(
        self, store: Store, view: View, token: str
    ) -> tuple[Folder, Looked | None] | Refused:
        """List or search a folder. If access is denied, return the error instead of raising it."""
        try:
            if view.is_plain:
                asked = view.bucket, view.prefix, token
                return await store.folder(*asked, deleted=view.deleted), None
            looked = await look(store, self._clock, view, token)
        except Refused as refused:
            if refused.code != "AccessDenied":
                raise
            return refused
        return looked.folder, looked

    async def _make_folder(self, request: Request, store: Store) -> Response:
        """Create a folder as other S3 browsers do: as an empty object whose key ends in a slash."""
        form = await form_of(request)
        bucket, prefix = one(form, "bucket"), unquote(one(form, "prefix"))
        name = one(form, "name").strip().strip("/")
        if not name:
            raise Refused(400, "", say("name_missing"))
        folder = f"{prefix}{name}/"
        try:
            await store.ask("PUT", bucket, folder, headers={"if-none-match": "*"})
        except Refused as refused:
            if refused.code != "PreconditionFailed":
                raise
        return to("/objects", say("created_name", name=name), bucket=bucket, prefix=folder)

    async def _download(self, request: Request, store: Store) -> Response:
        """Stream the selected objects and folders as a ZIP file."""
        job = _job("download", await form_of(request))
        if not job.keys and not job.folders:
            raise Refused(400, "", say("objects.none_selected"))
        await store.folder(job.bucket, job.base, "")  # Show an error page if listing is denied.
        name = (path_of(job.base) or [(job.bucket, "")])[-1][0]
        plain = "".join(char if char.isascii() and char.isalnum() else "_" for char in name)

        async def sent() -> AsyncIterator[bytes]:
            try:
                async for piece in archive(store, job):
                    yield piece
            finally:
                store.close()  # Streaming reopened connections after the handler returned.

        names = f"filename=\"{plain}.zip\"; filename*=UTF-8''{quote(name, safe='')}.zip"
        headers = {"content-disposition": f"attachment; {names}"}
        return StreamingResponse(sent(), media_type="application/zip", headers=headers)

    async def _act(self, request: Request, store: Store) -> Response:
        """Run a bulk action: one step for a script, or a limited number of steps for a plain
        form.
        """
        form = await form_of(request)
        action = request.path_params["action"]
        version, etag = one(form, "version"), one(form, "etag")
        if action not in ACTIONS:
            raise Refused(404, "", say("error_page.not_found"))
        job = _job(action, form)
        if (version or etag) and action == "delete":
            return await self._delete_shown(store, job, version, etag)
        if is_scripted(request):
            return _told(form, job, await step(store, job, unquote(one(form, "begins"))))
        done = await step(store, job, "")
        for _ in range(STEPS_WITHOUT_SCRIPT):
            if done.following:
                done.take(await step(store, job, done.following))
        if why := done.first:
            if done.failed + done.done == 1:
                raise why
            message = say(
                f"bulk.{action}_failed", count=done.failed, all=done.failed + done.done, why=why
            )
            raise Refused(why.status, why.code, message)
        return _back(form, job, note(job, done.done, is_more=bool(done.following)))

    async def _delete_shown(self, store: Store, job: Job, version: str, etag: str) -> Response:
        """Delete a specific version, or the current object only if it still has the given ETag."""
        key = job.keys[0] if job.keys else ""
        try:
            is_marker = await store.delete(
                job.bucket, key, version, etag="" if version else f'"{etag}"'
            )
        except Refused as refused:
            if refused.code != "PreconditionFailed":
                raise
            raise Refused(409, "", say("object.not_deleted", name=key)) from refused
        note = say("objects.marker_removed" if version and is_marker else "deleted", name=key)
        return to("/objects", note, bucket=job.bucket, prefix=job.base)


def note(job: Job, done: int, *, is_more: bool = False) -> str:
    """Return the message that reports how many objects a finished bulk job processed."""
    if done == 1 and len(job.keys) == 1:
        return say(f"bulk.{job.action}_one", name=job.keys[0])
    said = say(f"bulk.{job.action}", count=done)
    return f"{said} {say('bulk.more')}" if is_more else said


def _job(action: str, form: Form) -> Job:
    folders = [unquote(folder) for folder in form.get("folder", [])]
    if "" in folders and action != "empty":  # An empty prefix would select the whole bucket.
        raise Refused(400, "", say("name_missing"))
    target = one(form, "target").strip().strip("/")
    job = Job(
        action,
        one(form, "bucket"),
        tuple(unquote(key) for key in form.get("key", [])),
        tuple(folders),
        "".join(prefix for _, prefix in path_of(unquote(one(form, "prefix")))[-1:]),
        one(form, "target_bucket").strip(),
        f"{target}/" if target else "",
    )
    if action in ("copy", "move"):
        if not job.target_bucket:
            raise Refused(400, "", say("objects.no_target"))
        if job.target_bucket == job.bucket and any(
            job.target.startswith(folder) for folder in folders
        ):
            raise Refused(400, "", say("objects.into_itself"))
    return job


def _told(form: Form, job: Job, done: Step) -> Response:
    """Return a step's result as JSON for bulk.js, which resubmits the form until no cursor is left.

    The final message includes the count of earlier steps, from the form field `done`.
    """
    response = JSONResponse(
        {
            "done": done.done,
            "failed": done.failed,
            "reasons": done.reasons,
            "following": quote(done.following),
        }
    )
    former = one(form, "done")
    if done.following or done.failed:
        return response
    return with_note(response, note(job, done.done + int(former if former.isdecimal() else 0)))


def _back(form: Form, job: Job, said: str) -> Response:
    """Redirect to the page from which a bulk action was submitted."""
    if one(form, "page") == "settings":
        return to("/settings", said, bucket=job.bucket)
    shown = {"deleted": "on"} if one(form, "deleted") else {}
    return to("/objects", said, bucket=job.bucket, prefix=unquote(one(form, "prefix")), **shown)


def _view(request: Request) -> View:
    asked = request.query_params
    order = asked.get("sort", "")
    return View(
        asked.get("bucket", ""),
        asked.get("prefix", ""),
        asked.get("find", "").strip(),
        order if order in ORDERS else "",
        rising="rising" in asked,
        deleted="deleted" in asked,
        deep="deep" in asked,
    )


async def _people(store: Store, *, wanted: bool) -> list[str]:
    """Return user names to suggest in the grant form, or none if the session cannot list users."""
    if not store.manages or not wanted:
        return []
    try:
        found = await store.iam("ListUsers", MaxItems="200")
    except Refused:
        return []
    return [each["UserName"] for each in found["Users"] or []]


async def _keeps_versions(store: Store, bucket: str, *, wanted: bool) -> bool:
    """Return whether a bucket has versioning. Assume that it does if the setting cannot be read."""
    try:
        return not wanted or bool(await store.versioning(bucket))
    except Refused:
        return True


async def _has_versions(store: Store, bucket: str, prefix: str) -> bool:
    """Return whether a folder contains anything when deleted objects are included."""
    try:
        found = await store.folder(bucket, prefix, "", deleted=True)
    except Refused:
        return False
    return bool(found.prefixes or found.objects)
