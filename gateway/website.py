"""The website port: serves buckets as websites to anonymous readers.

The bucket is BUCKET in a host BUCKET.DOMAIN of the domains that are served, else the host itself.
"""

import html
import re
from collections.abc import Sequence
from http import HTTPStatus
from typing import Final

from gateway.app import NO_BODY
from gateway.authorization import ANONYMOUS, admit
from gateway.context import Context
from gateway.domain.website import (
    MOVED,
    RoutingRule,
    Website,
    document_key,
    folder_location,
    location_of,
    routed,
)
from gateway.failures import refusal_of
from gateway.http.message import HttpRequest
from gateway.metadata.buckets.website import stored_website
from gateway.operations.buckets.cors import headers_of_answer
from gateway.operations.objects.get_object import OPERATIONS
from gateway.operations.objects.headers import WEBSITE_REDIRECT
from gateway.s3.addressing import bucket_of_host, locate, split_target
from gateway.s3.errors import ClientDisconnected, ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response

WEBSITE: Final = "Website"
"""Label of the website port's requests in logs and metrics."""
_READS: Final = {operation.match.method: operation for operation in OPERATIONS}
_HOST: Final = re.compile(r"[a-z0-9][a-z0-9._-]{1,253}")


class WebsitePort:
    """The application behind the website port of one process."""

    def __init__(self, context: Context, *, domains: Sequence[str]) -> None:
        self._context = context
        self._domains = tuple(domain.lower() for domain in domains)

    async def __call__(self, http: HttpRequest) -> S3Response:
        """Answer one request; errors are pages. The bucket's rules tell browsers which other websites may
        use an answer."""
        http.operation = WEBSITE
        try:
            response = await self._answer(http)
        except ClientDisconnected:
            raise
        except Exception as error:
            response = _page(http, refusal_of(http, error))
        if http.bucket and "origin" in http.headers:
            added = await headers_of_answer(self._context, http.bucket, http.method, http.headers)
            response.headers = [*response.headers, *added]
        return response

    async def _answer(self, http: HttpRequest) -> S3Response:
        if http.method not in _READS:
            raise S3Error(ErrorCode.METHOD_NOT_ALLOWED, headers={"Allow": "GET, HEAD"})
        host = http.headers.get("host", "")
        raw_path, _ = split_target(http.target)
        bucket = bucket_of_host(host, self._domains) or _name_of(host)
        http.bucket = bucket
        if _HOST.fullmatch(bucket) is None:
            raise S3Error(ErrorCode.NO_SUCH_BUCKET, details={"BucketName": bucket})
        # Browsers send a plus as it is, and S3's websites take it so; its API reads a space.
        path = raw_path.replace(b"+", b"%2B")
        key = locate(b"/" + bucket.encode() + path, "").key or ""
        http.key = key
        entry = await self._context.metadata.buckets.read_unasked(bucket)
        website = stored_website(entry.record.website, bucket)
        if website is None:
            raise S3Error(ErrorCode.NO_SUCH_WEBSITE, details={"BucketName": bucket})
        if website.redirect_all is not None:
            return _redirect(http, RoutingRule(redirect=website.redirect_all), key)
        rule = routed(website, key)
        if rule is not None:
            return _redirect(http, rule, key)
        try:
            return await self._document(http, document_key(website, key))
        except ClientDisconnected:
            raise
        except Exception as error:
            refusal = refusal_of(http, error)
            if not 400 <= refusal.code.status < 500:
                raise refusal from error
            return await self._instead(http, website, key, refusal)

    async def _document(self, http: HttpRequest, key: str) -> S3Response:
        """The object, or where it says that it is, whatever part of it or conditions are asked for."""
        moved = _moved(await self._read(http, "HEAD", key, {}))
        if moved is not None:
            return moved
        return await self._read(http, http.method, key, http.headers)

    async def _instead(
        self, http: HttpRequest, website: Website, key: str, refusal: S3Error
    ) -> S3Response:
        """What is answered when the document cannot be: a redirect, or the page for errors."""
        status = refusal.code.status
        missing = refusal.code in (ErrorCode.NO_SUCH_KEY, ErrorCode.ACCESS_DENIED)
        if missing and key and not key.endswith("/"):
            try:
                await self._read(http, "HEAD", document_key(website, f"{key}/"), {})
            except Exception as error:
                refusal_of(http, error)
            else:
                return S3Response(302, [("Location", folder_location(key))])
        rule = routed(website, key, status)
        if rule is not None:
            return _redirect(http, rule, key)
        if website.error_key:
            try:
                page = await self._read(http, http.method, website.error_key, {})
            except ClientDisconnected:
                raise
            except Exception as error:
                refusal_of(http, error)
            else:
                http.error_code = refusal.code.code
                moved = _moved(page)  # S3 follows the word of the page for errors, too
                if moved is not None:
                    return moved
                page.status = status
                return page
        return _page(http, refusal)

    async def _read(
        self, http: HttpRequest, method: str, key: str, headers: dict[str, str]
    ) -> S3Response:
        """An object of the bucket as somebody who did not sign reads it."""
        request = S3Request(
            method=method,
            bucket=http.bucket,
            key=key,
            query={},
            headers={name: text for name, text in headers.items() if _is_readers(name)},
            raw_path=http.target,
            raw_query=b"",
            body=NO_BODY,
            request_id=http.request_id,
            secure=http.secure,
            remote=http.remote,
        )
        operation = _READS[method]
        request.principal = admit(
            self._context, request, ANONYMOUS, operation.permission, name=operation.name
        )
        asked = operation.decode(request)
        request.principal = None  # its admission refers to the request: a cycle
        return operation.encode(await operation.handle(self._context, asked))


def _moved(found: S3Response) -> S3Response | None:
    """The redirect of an object that says that it is elsewhere."""
    target = dict(found.headers).get(WEBSITE_REDIRECT)
    return None if target is None else S3Response(MOVED, [("Location", target)])


def _is_readers(name: str) -> bool:
    """Headers that a browser sends of itself; no signatures, no keys."""
    return not name.startswith("x-amz-") and name != "authorization"


def _name_of(host: str) -> str:
    name, colon, port = host.lower().rpartition(":")
    return name if colon and (port.isdigit() or not port) else host.lower()


def _redirect(http: HttpRequest, rule: RoutingRule, key: str) -> S3Response:
    protocol = "https" if http.secure else "http"
    host = http.headers.get("host", "")
    location = location_of(rule, key, protocol=protocol, host=host)
    return S3Response(rule.redirect.code, [("Location", location)])


def _page(http: HttpRequest, refusal: S3Error) -> S3Response:
    """A page of our own that says what was refused."""
    http.error_code = refusal.code.code
    status = refusal.code.status
    title = f"{status} {HTTPStatus(status).phrase}"
    told = {"Code": refusal.code.code, "Message": str(refusal), "RequestId": http.request_id}
    items = "".join(f"<li>{name}: {html.escape(text)}</li>" for name, text in told.items())
    text = (
        f"<html><head><title>{title}</title></head>"
        f"<body><h1>{title}</h1><ul>{items}</ul></body></html>\n"
    ).encode()
    headers = [("Content-Type", "text/html; charset=utf-8"), *refusal.headers.items()]
    if http.method == "HEAD":
        return S3Response(status, headers, b"", content_length=len(text))
    return S3Response(status, headers, text)
