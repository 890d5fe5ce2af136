"""Receives uploads from browsers: small files in one request, large files in resumable parts."""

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
    """Handlers for the requests that uploads.js sends."""

    def routes(self) -> Routes:
        return (
            ("PUT", "/objects", self._put),
            ("POST", "/uploads", self._begin),
            ("GET", "/uploads", self._show),
            ("PUT", "/uploads", self._put_part),
            ("POST", "/uploads/complete", self._complete),
            ("DELETE", "/uploads", self._abort),
        )

    async def _put(self, request: Request, store: Store) -> Response:
        """Stream the request body to the store as one object."""
        bucket, key, _ = _named(request)
        headers = _passed_on(request)
        await store.upload(bucket, key, headers, request.stream(), _size(request))
        return Response(status_code=204)

    async def _begin(self, request: Request, store: Store) -> Response:
        """Start a multipart upload and return its ID. With If-None-Match, fail if the key
        exists.
        """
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
        """Return the size and ETag of each uploaded part, so that the browser can resume."""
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
        """Complete a multipart upload, after checking that its parts add up to the file's `size`.

        The ETags in the form are used when the parts cannot be listed. That happens for upload-only
        users, and when the browser retries after a lost response, in which case the ETags let the
        store recognize the completed upload.
        """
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
        if refused.status != 403:  # Upload-only users get the conflict at completion.
            raise
        return False
    return True


async def _stored(store: Store, bucket: str, key: str, upload: str) -> dict[int, tuple[str, int]]:
    """Return the ETag and size of every part of an upload, by part number."""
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
