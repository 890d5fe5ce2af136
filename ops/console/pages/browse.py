"""Pages that show what lies in a bucket, and do things to many objects."""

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
"""Browsers send larger files in parts of so much, and more when there would be too many."""
STEPS_WITHOUT_SCRIPT: Final = 20
"""Browsers that run no script wait for so many steps, and send the form again for more."""


class BrowsePages:
    """Folders, and the work on what is ticked there."""

    def __init__(self, show: Show, clock: Clock) -> None:
        self._show = show
        self._clock = clock

    def routes(self) -> Routes:
        """See Routes."""
        return (
            ("GET", "/objects", self._folder),
            ("POST", "/folders", self._make_folder),
            ("POST", "/zip", self._download),
            ("POST", "/objects/{action}", self._act),
        )

    async def _folder(self, request: Request, store: Store) -> Response:
        """With `part` only the list, for looking.js. With `folder`, somebody typed it."""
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
        """As the store lists it, or what was found by looking through it. Refused for who may not see it."""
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
        """An empty object whose key ends in a slash, as other S3 browsers make them."""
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
        """What is ticked, as one file."""
        job = _job("download", await form_of(request))
        if not job.keys and not job.folders:
            raise Refused(400, "", say("objects.none_selected"))
        await store.folder(job.bucket, job.base, "")  # who may not list is told so on a page
        name = (path_of(job.base) or [(job.bucket, "")])[-1][0]
        plain = "".join(char if char.isascii() and char.isalnum() else "_" for char in name)

        async def sent() -> AsyncIterator[bytes]:
            try:
                async for piece in archive(store, job):
                    yield piece
            finally:
                store.close()  # again: connections were opened since

        names = f"filename=\"{plain}.zip\"; filename*=UTF-8''{quote(name, safe='')}.zip"
        headers = {"content-disposition": f"attachment; {names}"}
        return StreamingResponse(sent(), media_type="application/zip", headers=headers)

    async def _act(self, request: Request, store: Store) -> Response:
        """A step of the work for scripts; for others all of it, within bounds."""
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
        """A version; or the object with that entity tag, and not what was stored in its place since."""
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
    """What became of the work, in a sentence."""
    if done == 1 and len(job.keys) == 1:
        return say(f"bulk.{job.action}_one", name=job.keys[0])
    said = say(f"bulk.{job.action}", count=done)
    return f"{said} {say('bulk.more')}" if is_more else said


def _job(action: str, form: Form) -> Job:
    folders = [unquote(folder) for folder in form.get("folder", [])]
    if "" in folders and action != "empty":  # would be the whole bucket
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
    """For steps.js, which sends the form with `begins` again as long as there is something following.
    The note counts what former steps have `done`."""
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
    """To where the form was."""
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
    """Users whom access can be given to; none for who does not manage them."""
    if not store.manages or not wanted:
        return []
    try:
        found = await store.iam("ListUsers", MaxItems="200")
    except Refused:
        return []
    return [each["UserName"] for each in found["Users"] or []]


async def _keeps_versions(store: Store, bucket: str, *, wanted: bool) -> bool:
    """Whether what is deleted there can come back, as far as the user may know."""
    try:
        return not wanted or bool(await store.versioning(bucket))
    except Refused:
        return True


async def _has_versions(store: Store, bucket: str, prefix: str) -> bool:
    """Whether a folder that looks empty holds what was deleted."""
    try:
        found = await store.folder(bucket, prefix, "", deleted=True)
    except Refused:
        return False
    return bool(found.prefixes or found.objects)
