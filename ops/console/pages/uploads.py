"""Takes files from browsers: small ones in one request, large ones in parts. An upload in parts goes on
where a connection broke off."""

from typing import Final

from fastapi import Request, Response
from fastapi.responses import JSONResponse

from ops.console import responses as answers
from ops.console.copies import complete
from ops.console.forms import form_of, one
from ops.console.handlers import Routes
from ops.console.store import Query, Refused, Store, read
from ops.text.language import say

_PASSED_ON: Final = ("content-type", "if-none-match")


class UploadPages:
    """Requests of uploads.js."""

    def routes(self) -> Routes:
        """See Routes."""
        return (
            ("PUT", "/objects", self._put),
            ("POST", "/uploads", self._begin),
            ("GET", "/uploads", self._show),
            ("PUT", "/uploads", self._put_part),
            ("POST", "/uploads/complete", self._complete),
            ("DELETE", "/uploads", self._abort),
        )

    async def _put(self, request: Request, store: Store) -> Response:
        """The body is the object."""
        bucket, key, _ = _named(request)
        headers = _passed_on(request)
        await store.upload(bucket, key, headers, request.stream(), _size(request))
        return Response(status_code=204)

    async def _begin(self, request: Request, store: Store) -> Response:
        """Answers with the upload's id. With If-None-Match the key must be free."""
        bucket, key, _ = _named(request)
        headers = _passed_on(request)
        if headers.pop("if-none-match", None) and await _is_there(store, bucket, key):
            raise Refused(412, "PreconditionFailed", say("already_exists"))
        answer = await store.ask("POST", bucket, key, (("uploads", ""),), headers=headers)
        upload = read(
            lambda body: answers.text_in(body, "UploadId", "InitiateMultipartUploadResult"),
            answer.body,
        )
        return JSONResponse({"upload": upload})

    async def _show(self, request: Request, store: Store) -> Response:
        """The parts that are stored: their sizes and entity tags by number."""
        stored = await _stored(store, *_named(request))
        return JSONResponse(
            {
                "parts": {number: size for number, (_, size) in stored.items()},
                "tags": {number: tag for number, (tag, _) in stored.items()},
            }
        )

    async def _put_part(self, request: Request, store: Store) -> Response:
        bucket, key, upload = _named(request)
        number = request.query_params.get("part", "")
        query = (("partNumber", number), ("uploadId", upload))
        tag = await store.upload(bucket, key, {}, request.stream(), _size(request), query)
        return JSONResponse({"tag": tag})

    async def _complete(self, request: Request, store: Store) -> Response:
        """When the parts hold as much as the file (`size`). The form names the entity tag of each. It counts
        where they cannot be listed: for who may only store, and when this is asked again because the answer
        was lost; then the store knows by them that it is done."""
        named = _named(request)
        form = await form_of(request)
        tags = {int(number): one(form, number) for number in form if number.isdecimal()}
        try:
            stored = await _stored(store, *named)
        except Refused as refused:
            if refused.code not in ("AccessDenied", "NoSuchUpload") or not tags:
                raise
        else:
            size_bytes = sum(size for _, size in stored.values())
            if str(size_bytes) != request.query_params.get("size"):
                raise Refused(409, "", say("objects.incomplete_upload", count=size_bytes))
            tags = {number: tag for number, (tag, _) in stored.items()}
        headers = _passed_on(request)
        headers.pop("content-type", None)
        await complete(store, *named, tags, headers)
        return Response(status_code=204)

    async def _abort(self, request: Request, store: Store) -> Response:
        bucket, key, upload = _named(request)
        await store.ask("DELETE", bucket, key, (("uploadId", upload),))
        return Response(status_code=204)


def _named(request: Request) -> tuple[str, str, str]:
    asked = request.query_params
    return asked.get("bucket", ""), asked.get("key", ""), asked.get("upload", "")


def _passed_on(request: Request) -> dict[str, str]:
    return {name: request.headers[name] for name in _PASSED_ON if name in request.headers}


def _size(request: Request) -> int:
    size = request.headers.get("content-length", "")
    if not size.isdecimal():
        raise Refused(411, "MissingContentLength", "")
    return int(size)


async def _is_there(store: Store, bucket: str, key: str) -> bool:
    try:
        await store.head(bucket, key, "")
    except Refused as refused:
        if refused.status == 404:
            return False
        if refused.status != 403:  # who may only write learns it in the end
            raise
        return False
    return True


async def _stored(store: Store, bucket: str, key: str, upload: str) -> dict[int, tuple[str, int]]:
    """Entity tag and size of each part, by number."""
    stored: dict[int, tuple[str, int]] = {}
    marker = ""
    while True:
        query: Query = (("uploadId", upload),)
        if marker:
            query = (*query, ("part-number-marker", marker))
        found, marker = read(
            answers.part_sizes_in, (await store.ask("GET", bucket, key, query)).body
        )
        stored |= found
        if not marker:
            return stored
