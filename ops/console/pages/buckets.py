"""The pages with the buckets, and that for a new one."""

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
"""A token begins with it where names are looked through that have a text elsewhere than in front."""
ASKED_AT_ONCE: Final = 8
ENCRYPTED: Final = (
    b"<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>"
    b"<SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule>"
    b"</ServerSideEncryptionConfiguration>"
)
_FIELDS: Final = {"Quota": "quota", "SchemeRefused": "scheme", "InvalidInput": "scheme"}
"""Of the form for a new bucket, by the code of what is refused; else it is the name."""


class BucketPages:
    """Lists, makes and deletes buckets."""

    def __init__(self, show: Show, clock: Clock) -> None:
        self._show = show
        self._clock = clock

    def routes(self) -> Routes:
        """See Routes."""
        return (
            ("GET", "/", self._buckets),
            ("GET", "/buckets/facts", self._facts),
            ("GET", "/buckets/new", self._new),
            ("POST", "/buckets", self._create),
            ("POST", "/buckets/delete", self._delete),
            ("POST", "/buckets/count", self._count),
        )

    async def _buckets(self, request: Request, store: Store) -> Response:
        """A page of them; what they are like comes with `_facts`."""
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
            refused = error  # it may still open one whose name it knows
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
        """For buckets.js: what fills the columns of some buckets."""
        names = request.query_params.getlist("bucket")[:NAMES_MAX]
        sizes: dict[str, Any] = {"buckets": [], "all_followed": True, "looks": {}}
        if store.operates and names:
            query = (("buckets", ",".join(names)),)
            sizes = await _or_none(store.administer("GET", "v1/bucket-sizes", query=query)) or sizes
        known = {each["name"]: each for each in sizes["buckets"]}
        turns = asyncio.Semaphore(ASKED_AT_ONCE)

        async def look(name: str) -> tuple[str | None, bool | None]:
            """The admin port tells of all at once; others ask for each bucket."""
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
        """Let the keeper follow what all buckets hold."""
        await store.administer("PUT", "v1/settings", {"bucket_metrics": 20})
        return to("/", say("buckets.counting"))

    async def _new(self, request: Request, store: Store) -> Response:
        return self._show(request, "new_bucket", form={}, error="", field="")

    async def _create(self, request: Request, store: Store) -> Response:
        """Make it, then give it what was asked for. What is typed stays when something is refused."""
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
    """A page of those whose names begin with the text, and then of those that have it elsewhere: for these
    all names are looked through, as far as there is time."""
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
    """With its sign; "–" where it is not known."""
    if grown_bytes is None:
        return "–"
    return f"{'+' if grown_bytes > 0 else '−' if grown_bytes else ''}{size_text(abs(grown_bytes))}"


async def _or_none(asked: Awaitable[Any]) -> Any:
    """None for what the user may not know."""
    try:
        return await asked
    except Refused:
        return None
