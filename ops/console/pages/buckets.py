"""The bucket list and the form that creates a bucket."""

import asyncio
from collections.abc import Awaitable
from typing import Any, Final

from fastapi import Request, Response
from fastapi.responses import JSONResponse

from ops.console.forms import Form, form_of, one, to
from ops.console.handlers import Routes, Show
from ops.console.responses import Bucket
from ops.console.search import LOOK_SECONDS
from ops.console.store import Refused, Store
from ops.console.views.quotas import quota_of, quota_text
from ops.text.language import number_text, say
from ops.text.units import size_text
from placement.runtime.clock import Clock

PAGE_BUCKETS: Final = 50
NAMES_MAX: Final = 100
READ_AT_ONCE: Final = 250
ELSEWHERE: Final = "~"
"""Marks a page token from the second phase of a search, which scans all names for a substring."""
ASKED_AT_ONCE: Final = 8
ENCRYPTED: Final = (
    b"<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>"
    b"<SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule>"
    b"</ServerSideEncryptionConfiguration>"
)
_FIELDS: Final = {"Quota": "quota", "SchemeRefused": "scheme", "InvalidInput": "scheme"}
"""The field of the new-bucket form to highlight for each error code. The default is the name."""


class BucketPages:
    """Handlers that list, create and delete buckets."""

    def __init__(self, show: Show, clock: Clock) -> None:
        self._show = show
        self._clock = clock

    def routes(self) -> Routes:
        return (
            ("GET", "/", self._buckets),
            ("GET", "/buckets/facts", self._facts),
            ("GET", "/buckets/new", self._new),
            ("POST", "/buckets", self._create),
            ("POST", "/buckets/delete", self._delete),
            ("POST", "/buckets/count", self._count),
        )

    async def _buckets(self, request: Request, store: Store) -> Response:
        """Render one page of bucket names. A script fills in the other columns afterward."""
        asked = request.query_params
        prefix, token = asked.get("prefix", ""), asked.get("token", "")
        by_size = asked.get("sort") == "size" and store.operates
        refused: Refused | None = None
        buckets: tuple[Bucket, ...] = ()
        following = ""
        is_counted = True
        try:
            if by_size:
                sizes = await store.administer("GET", "v1/bucket-sizes")
                is_counted = sizes["all_followed"]
                found = (each["name"] for each in sizes["buckets"])
                buckets = tuple(Bucket(name, "") for name in found if prefix in name)
            else:
                buckets, following = await _found(store, self._clock, prefix, token)
        except Refused as error:
            refused = error  # The user may still be able to open a bucket by name.
        return self._show(
            request,
            "buckets",
            buckets=buckets,
            refused=refused,
            prefix=prefix,
            following=following,
            is_searching=following.startswith(ELSEWHERE) and len(buckets) < PAGE_BUCKETS,
            is_first=not token,
            by_size=by_size,
            is_counted=is_counted,
        )

    async def _facts(self, request: Request, store: Store) -> Response:
        """Return the size, quota, versioning and access columns of some buckets as JSON for
        buckets.js.
        """
        names = request.query_params.getlist("bucket")[:NAMES_MAX]
        sizes: dict[str, Any] = {"buckets": [], "all_followed": True, "looks": {}}
        if store.operates and names:
            query = (("buckets", ",".join(names)),)
            sizes = await _or_none(store.administer("GET", "v1/bucket-sizes", query=query)) or sizes
        known = {each["name"]: each for each in sizes["buckets"]}
        turns = asyncio.Semaphore(ASKED_AT_ONCE)

        async def look(name: str) -> tuple[str | None, bool | None]:
            """Return a bucket's versioning state and public flag, from the admin API or else from
            S3.
            """
            if told := sizes.get("looks", {}).get(name):
                return told["versioning"], told["is_public"]
            async with turns:
                asked = _or_none(store.versioning(name)), _or_none(store.is_public(name))
                versioning, public = await asyncio.gather(*asked)
            return versioning, public

        async def of(name: str) -> dict[str, str]:
            versioning, public = await look(name)
            told = {}
            if versioning is not None:
                told["versions"] = say(f"buckets.versions_{versioning or 'Off'}")
            if public is not None:
                told["access"] = say("buckets.public" if public else "buckets.private")
                told["warned"] = "access" if public else ""
            if size := known.get(name):
                told["size"] = size_text(size["size_bytes"])
                told["objects"] = number_text(size["objects"])
                told["quota"] = quota_text(size)
                for span in ("day", "month"):
                    told[span] = growth_text(size.get(f"{span}_bytes"))
            return told

        facts = await asyncio.gather(*map(of, names))
        return JSONResponse(
            {
                "buckets": dict(zip(names, facts, strict=True)),
                "counted": sizes["all_followed"] or not store.operates,
            }
        )

    async def _count(self, request: Request, store: Store) -> Response:
        """Enable bucket metrics, so that the keeper tracks the size of every bucket."""
        await store.administer("PUT", "v1/settings", {"bucket_metrics": 20})
        return to("/", say("buckets.counting"))

    async def _new(self, request: Request, store: Store) -> Response:
        return self._show(request, "new_bucket", form={}, error="", field="")

    async def _create(self, request: Request, store: Store) -> Response:
        """Create a bucket and apply its initial settings. If creation fails, redisplay the form."""
        form = await form_of(request)
        name = one(form, "name").strip()
        try:
            quota = quota_of(one(form, "quota"))
            if scheme := one(form, "scheme").strip():
                await store.administer("GET", "v1/schemes", query=(("scheme", scheme),))
            await store.create_bucket(name, locked="locked" in form)
        except Refused as refused:
            field = _FIELDS.get(refused.code, "name")
            told = {key: values[0] for key, values in form.items()}
            error = str(refused)
            return self._show(
                request, "new_bucket", refused.status, form=told, error=error, field=field
            )
        try:
            await _furnish(store, name, form, quota)
        except Refused as refused:
            return to(
                "/settings", say("buckets.partly_configured", name=name, why=refused), bucket=name
            )
        return to("/", say("created_name", name=name))

    async def _delete(self, request: Request, store: Store) -> Response:
        name = one(await form_of(request), "bucket")
        await store.delete_bucket(name)
        return to("/", say("deleted", name=name))


async def _found(
    store: Store, clock: Clock, text: str, token: str
) -> tuple[tuple[Bucket, ...], str]:
    """Return one page of matching buckets, and the token of the next page.

    Names that start with `text` come first. Names that contain it elsewhere follow, and require a
    scan of all names, which stops at a time limit.
    """
    found: tuple[Bucket, ...] = ()
    if not token.startswith(ELSEWHERE):
        found, following = await store.buckets(text, token, PAGE_BUCKETS)
        if following or not text:
            return found, following
    after, ends = token.removeprefix(ELSEWHERE), clock.monotonic() + LOOK_SECONDS
    while True:
        some, after = await store.buckets("", after, READ_AT_ONCE)
        found += tuple(
            each for each in some if text in each.name and not each.name.startswith(text)
        )
        if not after or len(found) >= PAGE_BUCKETS or clock.monotonic() >= ends:
            return found, after and ELSEWHERE + after


async def _furnish(store: Store, name: str, form: Form, quota: int | None) -> None:
    if "versioned" in form and "locked" not in form:
        await store.set_versioning(name, enabled=True)
    if "encrypted" in form:
        await store.ask("PUT", name, query=(("encryption", ""),), body=ENCRYPTED)
    if quota is not None:
        await store.administer("PUT", f"v1/buckets/{name}/quota", {"max_bytes": quota})
    if scheme := one(form, "scheme").strip():
        await store.administer("PUT", f"v1/bucket-schemes/{name}", {"scheme": scheme})


def growth_text(grown_bytes: int | None) -> str:
    """Format a change in size with its sign, or as a dash if it is unknown."""
    if grown_bytes is None:
        return "–"
    return f"{'+' if grown_bytes > 0 else '−' if grown_bytes else ''}{size_text(abs(grown_bytes))}"


async def _or_none(asked: Awaitable[Any]) -> Any:
    """Await a request, and return None if it fails with Refused."""
    try:
        return await asked
    except Refused:
        return None
