"""Pages for a single object: preview, details, tags, retention, versions and share links."""

import asyncio
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

from fastapi import Request, Response
from fastapi.responses import RedirectResponse

from gateway.s3.xml import document, element
from ops.console.copies import Named, copy, digest, move, restore
from ops.console.forms import Form, demand_seen, form_of, one, parts, to
from ops.console.handlers import Routes, Show, folder_of, path_of
from ops.console.permissions import rights_in, shut_above
from ops.console.store import Refused, Store, of_version
from ops.console.views.previews import TEXT_SIZE_BYTES_MAX, Preview, preview_of, text_in
from ops.text.language import say
from placement.runtime.clock import Clock

LINK_SECONDS: Final = {"hour": 3600, "day": 86_400, "week": 604_800}
PREVIEW_SECONDS: Final = 3 * 3600
"""The lifetime of a preview URL, which is long enough to play a video to the end."""
LOCK_MODES: Final = ("GOVERNANCE", "COMPLIANCE")
_LEFT_OUT: Final = (
    "date",
    "server",
    "accept-ranges",
    "connection",
    "x-amz-id-2",
    "x-amz-request-id",
)
_SHOWN_ELSEWHERE: Final = (
    *("content-length", "last-modified", "content-type", "x-amz-version-id"),
    *("x-amz-tagging-count", "x-amz-object-lock-mode", "x-amz-object-lock-legal-hold"),
    "x-amz-object-lock-retain-until-date",
)

_BYPASS: Final = {"x-amz-bypass-governance-retention": "true"}
_NO_MORE: Final[Mapping[str, str]] = {}


class Failed(NamedTuple):
    """A rejected form on the object page: its name, the error, and the values that were entered."""

    form: str
    error: str
    typed: dict[str, Any]


class ObjectPages:
    """Handlers that display and modify a single object."""

    def __init__(self, show: Show, clock: Clock) -> None:
        self._show = show
        self._clock = clock

    def routes(self) -> Routes:
        return (
            ("GET", "/object", self._object),
            ("GET", "/object/places", self._places),
            ("GET", "/download", self._download),
            ("POST", "/link", self._link),
            ("POST", "/object/transfer", self._transfer),
            ("POST", "/object/restore", self._restore),
            ("POST", "/object/tags", self._set_tags),
            ("POST", "/object/lock", self._set_lock),
        )

    async def _object(self, request: Request, store: Store) -> Response:
        asked = request.query_params
        named = Named(asked.get("bucket", ""), asked.get("key", ""), asked.get("version", ""))
        return await self._page(request, store, named, asked.get("after", ""))

    async def _page(
        self,
        request: Request,
        store: Store,
        named: Named,
        after: str = "",
        failed: Failed | None = None,
        status: int = 200,
    ) -> Response:
        """Render the object page. If `after` is set, list the versions older than that version."""
        (described, tags, versions, lock), rights, shut = await asyncio.gather(
            parts(
                store.head(*named),
                store.tags(*named),
                store.versions(named.bucket, named.key, after),
                store.setting(named.bucket, "object-lock"),
            ),
            rights_in(store, named.bucket, named.key),
            shut_above(store, named.bucket, f"{named.key}/"),
        )
        if isinstance(described, Refused) and (isinstance(versions, Refused) or not versions.found):
            raise described
        preview, shown, text = Preview(""), "", None
        about: dict[str, Any] = {}
        if not isinstance(described, Refused):
            locked = lock_in(described)
            about = {
                "question": question_of(named, described),
                "details": details_of(described),
                "tagged": version_in(described, tags),
                "locked": locked,
                "held": version_in(described, locked),
            }
            preview = preview_of(named.key, described.get("content-type", ""))
            preview, shown, text = await self._previewed(store, named, preview)
        page = self._show(
            request,
            "object",
            status,
            failed=failed or Failed("", "", {}),
            rights=rights,
            shut=shut,
            bucket=named.bucket,
            key=named.key,
            version=named.version,
            described=described,
            tags=tags,
            versions=versions,
            is_locked="ObjectLockEnabled" in lock if isinstance(lock, str) else False,
            lock_modes=LOCK_MODES,
            path=path_of(folder_of(named.key)),
            terms=tuple(LINK_SECONDS),
            preview=preview.kind,
            shown=shown,
            text=text,
            is_cut=text is not None and int(described["content-length"]) > TEXT_SIZE_BYTES_MAX,
            **about,
        )
        if shown:
            page.headers["content-security-policy"] = policy_with(store.public_endpoint)
        return page

    async def _previewed(
        self, store: Store, named: Named, preview: Preview
    ) -> tuple[Preview, str, str | None]:
        """Return an object's preview type, with either a presigned URL or its text.

        Media is loaded from the S3 port, so that it never runs in the console's origin.
        """
        try:
            if preview.kind == "text":
                headers = {"range": f"bytes=0-{TEXT_SIZE_BYTES_MAX - 1}"}
                query = of_version(named.version)
                answer = await store.ask("GET", named.bucket, named.key, query, headers=headers)
                text = text_in(answer.body)
                return (preview, "", text) if text else (Preview(""), "", None)
            if preview.kind:
                address = store.link(*named, PREVIEW_SECONDS, served_as=preview.media_type)
                return preview, address, None
        except Refused:  # The object is empty, or its content is not readable.
            pass
        return Preview(""), "", None

    async def _places(self, request: Request, store: Store) -> Response:
        """Render the drive and health of each of an object's shards, for operators."""
        asked = request.query_params
        named = Named(asked.get("bucket", ""), asked.get("key", ""), asked.get("version", ""))
        told = (("bucket", named.bucket), ("key", named.key), ("version_id", named.version))
        query = (*told, ("after", asked.get("after", "")))
        found = await store.administer("GET", "v1/object-shards", query=query)
        before = asked.get("before", "")[:9]
        return self._show(
            request,
            "places",
            bucket=named.bucket,
            key=named.key,
            version=named.version,
            blobs=found["blobs"],
            after=found["after"],
            before=int(before) if before.isdecimal() else 0,
        )

    async def _download(self, request: Request, store: Store) -> Response:
        """Redirect to a presigned download URL, so that content is never served from this
        origin.
        """
        asked = request.query_params
        named = asked.get("bucket", ""), asked.get("key", ""), asked.get("version", "")
        await store.head(*named)  # Show our own error page if access is denied.
        return RedirectResponse(store.link(*named, 60, served_as="attachment"), 303)

    async def _link(self, request: Request, store: Store) -> Response:
        form = await form_of(request)
        named = _named(form)
        term = one(form, "term")
        if term not in LINK_SECONDS:
            raise Refused(400, "", say("link.invalid_duration"))
        link = store.link(*named, LINK_SECONDS[term])
        ends = datetime.fromtimestamp(self._clock.now_ns() / 1e9, UTC)
        ends += timedelta(seconds=LINK_SECONDS[term])
        return self._show(
            request,
            "link",
            bucket=named.bucket,
            key=named.key,
            link=link,
            ends=ends.isoformat(timespec="seconds"),
            is_temporary=store.is_temporary,
        )

    async def _transfer(self, request: Request, store: Store) -> Response:
        """Rename, copy or move an object."""
        form = await form_of(request)
        source = _named(form)
        target = Named(one(form, "target_bucket").strip() or source.bucket, one(form, "target_key"))
        is_copy = "copy" in form or bool(source.version)
        try:
            if target == source._replace(version=""):
                raise Refused(400, "", say("object.same_name"))
            if is_copy:
                await copy(store, source, target)
            else:
                await move(store, source, target)
        except Refused as refused:
            typed = {"key": target.key, "bucket": target.bucket}
            return await self._corrected(request, store, source, "transfer", typed, refused)
        note = say("object.copied" if is_copy else "object.moved", name=target.key)
        return to("/object", note, bucket=target.bucket, key=target.key)

    async def _restore(self, request: Request, store: Store) -> Response:
        named = _named(await form_of(request))
        await restore(store, *named)
        note = say("bulk.restore_one", name=named.key)
        return to("/object", note, bucket=named.bucket, key=named.key)

    async def _set_tags(self, request: Request, store: Store) -> Response:
        form = await form_of(request)
        named = _named(form)
        pairs = zip(form.get("name", []), form.get("value", []), strict=False)
        tags = [(name.strip(), value.strip()) for name, value in pairs]
        tags = [tag for tag in tags if any(tag)]  # The store rejects invalid and duplicate tags.

        async def now() -> str:
            return version_in(await store.head(*named), await store.tags(*named))

        try:
            await demand_seen(form, now)
            await _put(store, named, "tagging", tagging(tags))
        except Refused as refused:
            return await self._corrected(request, store, named, "tags", {"tags": tags}, refused)
        return self._shown_again(named, say("object.tags_saved"))

    async def _set_lock(self, request: Request, store: Store) -> Response:
        """Update an object's retention and legal hold, sending only what the user changed.

        The form shows retention only to the day, so resending an unchanged one could alter it, or
        fail because it has expired.
        """
        form = await form_of(request)
        named = _named(form)
        mode, until, hold = (one(form, name) for name in ("mode", "until", "hold"))
        was_mode, was_until, was_hold = (
            one(form, name) for name in ("was_mode", "was_until", "was_hold")
        )

        async def now() -> str:
            described = await store.head(*named)
            return version_in(described, lock_in(described))

        try:
            await demand_seen(form, now)
            if bool(mode) != bool(until):
                raise Refused(400, "", say("object.lock_incomplete"))
            if hold != was_hold:
                body = document("LegalHold", (element("Status", "ON" if hold else "OFF"),))
                await _put(store, named, "legal-hold", body)
            if (mode, until) != (was_mode, was_until):
                members = element("Mode", mode), element("RetainUntilDate", f"{until}T23:59:59Z")
                body = document("Retention", members if until else ())
                # The user saw this governance retention and chose to change it, so request a
                # bypass.
                ending = _BYPASS if was_mode == "GOVERNANCE" else _NO_MORE
                await _put(store, named, "retention", body, ending)
        except Refused as refused:
            typed = {"mode": mode, "until": until, "hold": hold}
            return await self._corrected(request, store, named, "lock", typed, refused)
        return self._shown_again(named, say("object.lock_saved"))

    async def _corrected(
        self,
        request: Request,
        store: Store,
        named: Named,
        form: str,
        typed: dict[str, Any],
        refused: Refused,
    ) -> Response:
        """Render the object page with an error in one form, keeping the user's input."""
        if refused.status >= 500:
            raise refused
        failed = Failed(form, str(refused), typed)
        return await self._page(request, store, named, "", failed, refused.status)

    def _shown_again(self, named: Named, note: str) -> Response:
        version = {"version": named.version} if named.version else {}
        return to("/object", note, bucket=named.bucket, key=named.key, **version)


def tagging(tags: Iterable[tuple[str, str]]) -> bytes:
    """Build the XML body of a PutObjectTagging request."""
    each = (f"<Tag>{element('Key', name)}{element('Value', value)}</Tag>" for name, value in tags)
    return document("Tagging", (f"<TagSet>{''.join(each)}</TagSet>",))


def question_of(named: Named, headers: dict[str, str]) -> str:
    """Return the confirmation prompt for a deletion, which says whether it can be undone.

    For the null version that is unknown, because versioning may be suspended.
    """
    if named.version:
        return say("object.delete_version_confirm", name=named.key)
    version = headers.get("x-amz-version-id", "")
    if version == "null":
        return say("object.delete_confirm", name=named.key)
    return say(
        "object.delete_confirm_versioned" if version else "object.delete_confirm_unversioned",
        name=named.key,
    )


def details_of(headers: dict[str, str]) -> list[tuple[str, str]]:
    """Return the object's headers that the page does not display elsewhere."""
    left_out = (*_LEFT_OUT, *_SHOWN_ELSEWHERE)
    return [(name, value) for name, value in sorted(headers.items()) if name not in left_out]


def policy_with(origin: str) -> str:
    """Return a Content-Security-Policy that also allows images, media and frames from `origin`."""
    return (
        "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self';"
        f" img-src 'self' {origin}; media-src {origin}; frame-src {origin};"
        " form-action 'self'; frame-ancestors 'none'; base-uri 'none'"
    )


def version_in(headers: Mapping[str, str], more: object) -> str:
    """Return a string that changes whenever the object is overwritten or `more` changes.

    It also works in unversioned buckets.
    """
    names = ("x-amz-version-id", "etag", "last-modified")
    return repr(([headers.get(name) for name in names], more))


def lock_in(headers: Mapping[str, str]) -> dict[str, str]:
    """Extract the lock form's values (retention mode, last day, legal hold) from object headers."""
    return {
        "mode": headers.get("x-amz-object-lock-mode", ""),
        "until": headers.get("x-amz-object-lock-retain-until-date", "")[:10],
        "hold": "on" if headers.get("x-amz-object-lock-legal-hold") == "ON" else "",
    }


async def _put(
    store: Store, named: Named, name: str, body: bytes, more: Mapping[str, str] = _NO_MORE
) -> None:
    """PUT an XML subresource of an object, such as its tagging or retention."""
    query = ((name, ""), *of_version(named.version))
    headers = {**digest(body), **more}
    await store.ask("PUT", named.bucket, named.key, query, body, headers=headers)


def _named(form: Form) -> Named:
    return Named(one(form, "bucket"), unquote(one(form, "key")), one(form, "version"))
