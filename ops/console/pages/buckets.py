"""The bucket list and the form that creates a bucket."""

import asyncio
from collections.abc import Awaitable
from typing import Any, Final

from fastapi import Request, Response
from fastapi.responses import JSONResponse

from ops.console.forms import Form, form_value, read_form, redirect
from ops.console.handlers import Renderer, Routes
from ops.console.responses import Bucket
from ops.console.search import SCAN_SECONDS
from ops.console.store import ConsoleError, StoreClient
from ops.console.views.quotas import parse_size_limit, quota_usage_text
from ops.text.language import number_text, translate
from ops.text.units import size_text
from placement.runtime.clock import Clock

PAGE_BUCKETS: Final = 50
NAMES_MAX: Final = 100
SCAN_PAGE_SIZE: Final = 250
SCAN_MARKER: Final = "~"
"""Marks a page token from the second phase of a search, which scans all names for a substring."""
CONCURRENCY: Final = 8
DEFAULT_ENCRYPTION: Final = (
    b"<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>"
    b"<SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule>"
    b"</ServerSideEncryptionConfiguration>"
)
_ERROR_FIELDS: Final = {"Quota": "quota", "SchemeRefused": "scheme", "InvalidInput": "scheme"}
"""The field of the new-bucket form to highlight for each error code. The default is the name."""


class BucketPages:
    """Handlers that list, create and delete buckets."""

    def __init__(self, render: Renderer, clock: Clock) -> None:
        self._render = render
        self._clock = clock

    def routes(self) -> Routes:
        return (
            ("GET", "/", self._bucket_list_page),
            ("GET", "/buckets/facts", self._bucket_details),
            ("GET", "/buckets/new", self._new_bucket_form),
            ("POST", "/buckets", self._create),
            ("POST", "/buckets/delete", self._delete),
            ("POST", "/buckets/count", self._enable_size_tracking),
        )

    async def _bucket_list_page(self, request: Request, store: StoreClient) -> Response:
        """Render one page of bucket names. A script fills in the other columns afterward."""
        query = request.query_params
        prefix, token = query.get("prefix", ""), query.get("token", "")
        by_size = query.get("sort") == "size" and store.is_operator
        error: ConsoleError | None = None
        buckets: tuple[Bucket, ...] = ()
        next_token = ""
        is_counted = True
        try:
            if by_size:
                sizes = await store.admin_request("GET", "v1/bucket-sizes")
                is_counted = sizes["all_followed"]
                names = (each["name"] for each in sizes["buckets"])
                buckets = tuple(Bucket(name, "") for name in names if prefix in name)
            else:
                buckets, next_token = await _search_buckets(store, self._clock, prefix, token)
        except ConsoleError as failure:
            error = failure  # The user may still be able to open a bucket by name.
        return self._render(
            request,
            "buckets",
            buckets=buckets,
            error=error,
            prefix=prefix,
            next_token=next_token,
            is_searching=next_token.startswith(SCAN_MARKER) and len(buckets) < PAGE_BUCKETS,
            is_first=not token,
            by_size=by_size,
            is_counted=is_counted,
        )

    async def _bucket_details(self, request: Request, store: StoreClient) -> Response:
        """Return the remaining columns of the bucket list as JSON for buckets.js."""
        names = request.query_params.getlist("bucket")[:NAMES_MAX]
        sizes: dict[str, Any] = {"buckets": [], "all_followed": True, "looks": {}}
        if store.is_operator and names:
            query = (("buckets", ",".join(names)),)
            sizes = (
                await _result_or_none(store.admin_request("GET", "v1/bucket-sizes", query=query))
                or sizes
            )
        sizes_by_name = {each["name"]: each for each in sizes["buckets"]}
        semaphore = asyncio.Semaphore(CONCURRENCY)

        async def settings_of(name: str) -> tuple[str | None, bool | None]:
            """Return a bucket's versioning state and whether it is public."""
            if settings := sizes.get("looks", {}).get(name):
                return settings["versioning"], settings["is_public"]
            async with semaphore:
                requests = (
                    _result_or_none(store.get_versioning(name)),
                    _result_or_none(store.is_public(name)),
                )
                versioning, public = await asyncio.gather(*requests)
            return versioning, public

        async def columns_of(name: str) -> dict[str, str]:
            versioning, public = await settings_of(name)
            columns = {}
            if versioning is not None:
                columns["versions"] = translate(f"buckets.versions_{versioning or 'Off'}")
            if public is not None:
                columns["access"] = translate("buckets.public" if public else "buckets.private")
                columns["warned"] = "access" if public else ""
            if size := sizes_by_name.get(name):
                columns["size"] = size_text(size["size_bytes"])
                columns["objects"] = number_text(size["objects"])
                columns["quota"] = quota_usage_text(size)
                for span in ("day", "month"):
                    columns[span] = growth_text(size.get(f"{span}_bytes"))
            return columns

        details = await asyncio.gather(*map(columns_of, names))
        return JSONResponse(
            {
                "buckets": dict(zip(names, details, strict=True)),
                "counted": sizes["all_followed"] or not store.is_operator,
            }
        )

    async def _enable_size_tracking(self, request: Request, store: StoreClient) -> Response:
        """Enable bucket metrics, so that the keeper tracks the size of every bucket."""
        await store.admin_request("PUT", "v1/settings", {"bucket_metrics": 20})
        return redirect("/", translate("buckets.counting"))

    async def _new_bucket_form(self, request: Request, store: StoreClient) -> Response:
        return self._render(request, "new_bucket", form={}, error="", field="")

    async def _create(self, request: Request, store: StoreClient) -> Response:
        """Create a bucket and apply its initial settings. If creation fails, redisplay the form."""
        form = await read_form(request)
        name = form_value(form, "name").strip()
        try:
            quota = parse_size_limit(form_value(form, "quota"))
            if scheme := form_value(form, "scheme").strip():
                await store.admin_request("GET", "v1/schemes", query=(("scheme", scheme),))
            await store.create_bucket(name, locked="locked" in form)
        except ConsoleError as failure:
            field = _ERROR_FIELDS.get(failure.code, "name")
            entered = {key: values[0] for key, values in form.items()}
            error = str(failure)
            return self._render(
                request, "new_bucket", failure.status, form=entered, error=error, field=field
            )
        try:
            await _apply_initial_settings(store, name, form, quota)
        except ConsoleError as failure:
            return redirect(
                "/settings",
                translate("buckets.partly_configured", name=name, why=failure),
                bucket=name,
            )
        return redirect("/", translate("created_name", name=name))

    async def _delete(self, request: Request, store: StoreClient) -> Response:
        name = form_value(await read_form(request), "bucket")
        await store.delete_bucket(name)
        return redirect("/", translate("deleted", name=name))


async def _search_buckets(
    store: StoreClient, clock: Clock, text: str, token: str
) -> tuple[tuple[Bucket, ...], str]:
    """Return one page of matching buckets, and the token of the next page.

    Names that start with `text` come first. Names that contain it elsewhere follow, and require a
    scan of all names, which stops at a time limit.
    """
    matches: tuple[Bucket, ...] = ()
    if not token.startswith(SCAN_MARKER):
        matches, next_token = await store.list_buckets(text, token, PAGE_BUCKETS)
        if next_token or not text:
            return matches, next_token
    after, deadline = token.removeprefix(SCAN_MARKER), clock.monotonic() + SCAN_SECONDS
    while True:
        page, after = await store.list_buckets("", after, SCAN_PAGE_SIZE)
        matches += tuple(
            each for each in page if text in each.name and not each.name.startswith(text)
        )
        if not after or len(matches) >= PAGE_BUCKETS or clock.monotonic() >= deadline:
            return matches, after and SCAN_MARKER + after


async def _apply_initial_settings(
    store: StoreClient, name: str, form: Form, quota: int | None
) -> None:
    if "versioned" in form and "locked" not in form:
        await store.set_versioning(name, enabled=True)
    if "encrypted" in form:
        await store.request("PUT", name, query=(("encryption", ""),), body=DEFAULT_ENCRYPTION)
    if quota is not None:
        await store.admin_request("PUT", f"v1/buckets/{name}/quota", {"max_bytes": quota})
    if scheme := form_value(form, "scheme").strip():
        await store.admin_request("PUT", f"v1/bucket-schemes/{name}", {"scheme": scheme})


def growth_text(grown_bytes: int | None) -> str:
    """Format a change in size with its sign, or as a dash if it is unknown."""
    if grown_bytes is None:
        return "–"
    return f"{'+' if grown_bytes > 0 else '−' if grown_bytes else ''}{size_text(abs(grown_bytes))}"


async def _result_or_none(request: Awaitable[Any]) -> Any:
    """Await a request, and return None if it fails with ConsoleError."""
    try:
        return await request
    except ConsoleError:
        return None
