"""The website endpoint, which serves buckets as static websites to anonymous readers.

For a host BUCKET.DOMAIN under a configured domain, the bucket is BUCKET. For any other host, the
bucket name is the host name.
"""

import html
import re
from collections.abc import Sequence
from functools import partial
from http import HTTPStatus
from typing import Final

from gateway.access.authorization import ANONYMOUS, attach_authorizer
from gateway.app import NO_BODY
from gateway.context import Context
from gateway.domain.website import (
    MOVED_PERMANENTLY,
    RoutingRule,
    Website,
    build_redirect_url,
    directory_redirect_location,
    find_routing_rule,
    object_key_for_website_path,
)
from gateway.failures import convert_failure_to_s3_error
from gateway.http.message import HttpRequest
from gateway.metadata.buckets.website import unpack_website
from gateway.metrics import RequestCounts
from gateway.operations.buckets.cors import cors_response_headers
from gateway.operations.leading_slashes import find_shortened_keys, resolve_key
from gateway.operations.objects.get_object import OPERATIONS
from gateway.operations.objects.headers import WEBSITE_REDIRECT
from gateway.s3.addressing import bucket_of_host, parse_address, split_path_and_query
from gateway.s3.errors import ClientDisconnected, ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.tenants.throttle import RateLimited
from placement.runtime.stages import require_task

WEBSITE_OPERATION_NAME: Final = "Website"
"""The operation label for website requests in logs and metrics."""
_READ_OPERATIONS: Final = {operation.match.method: operation for operation in OPERATIONS}
_HOST_PATTERN: Final = re.compile(r"[a-z0-9][a-z0-9._-]{1,253}")


class WebsiteEndpoint:
    """The application that serves the website port of one gateway process."""

    def __init__(self, context: Context, *, domains: Sequence[str], counts: RequestCounts) -> None:
        self._context = context
        self._counts = counts
        self._domains = tuple(domain.lower().removesuffix(".") for domain in domains)

    async def __call__(self, http: HttpRequest) -> S3Response:
        """Handle a website request, with CORS headers and with errors as HTML pages."""
        http.operation = WEBSITE_OPERATION_NAME
        await require_task()
        self._counts.inflight += 1
        try:
            await self._wait_for_turn(http)
            serve = partial(self._serve, http)
            response = await (http.throttle.run(serve) if http.throttle else serve())
        except ClientDisconnected:
            raise
        except Exception as error:
            response = _error_page(http, convert_failure_to_s3_error(http, error))
        finally:
            self._counts.inflight -= 1
        if http.throttle is not None:
            http.throttle.pace_response(response)
        if http.bucket and "origin" in http.headers:
            added = await cors_response_headers(
                self._context, http.bucket, http.method, http.headers
            )
            response.headers = [*response.headers, *added]
        return response

    async def _wait_for_turn(self, http: HttpRequest) -> None:
        """Schedule a request as the anonymous tenant's, and prepare for its bucket's rate limit."""
        tenants = self._context.tenants
        if tenants is not None:
            if (turn := tenants.enter(http, None)) is not None:
                await turn
            tenants.throttle(http, None)

    async def _serve(self, http: HttpRequest) -> S3Response:
        if http.method not in _READ_OPERATIONS:
            raise S3Error(ErrorCode.METHOD_NOT_ALLOWED, headers={"Allow": "GET, HEAD"})
        host = _host_without_port(http.headers.get("host", "")).removesuffix(".")
        raw_path, _ = split_path_and_query(http.target)
        bucket = bucket_of_host(host, self._domains) or host
        http.bucket = bucket
        if _HOST_PATTERN.fullmatch(bucket) is None:
            raise S3Error(ErrorCode.NO_SUCH_BUCKET, details={"BucketName": bucket})
        # S3 websites treat "+" in a path literally, whereas the S3 API decodes it as a space.
        path = raw_path.replace(b"+", b"%2B")
        key = parse_address(b"/" + bucket.encode() + path, "").key or ""
        http.key = key
        entry = await self._context.metadata.buckets.read_unchecked(bucket)
        website = unpack_website(entry.record.website, bucket)
        if website is None:
            raise S3Error(ErrorCode.NO_SUCH_WEBSITE, details={"BucketName": bucket})
        if website.redirect_all is not None:
            return _build_redirect_response(http, RoutingRule(redirect=website.redirect_all), key)
        if key.startswith("/") and self._context.dialect.drops_leading_slashes:
            http.key = key = await self._drop_leading_slashes(bucket, website, key)
        rule = find_routing_rule(website, key)
        if rule is not None:
            return _build_redirect_response(http, rule, key)
        try:
            return await self._serve_document(http, object_key_for_website_path(website, key))
        except ClientDisconnected, RateLimited:
            raise
        except Exception as error:
            s3_error = convert_failure_to_s3_error(http, error)
            return await self._serve_fallback(http, website, key, s3_error)

    async def _drop_leading_slashes(self, bucket: str, website: Website, key: str) -> str:
        """Shorten a path as MinIO does, unless its object or index is stored with the slashes."""
        directory = key.removesuffix("/") + "/"
        documents = {object_key_for_website_path(website, path) for path in (key, directory)}
        shortened = await find_shortened_keys(self._context, bucket, documents)
        return key.lstrip("/") if shortened.keys() == documents else key

    async def _serve_document(self, http: HttpRequest, key: str) -> S3Response:
        """Serve an object, or its redirect, which takes precedence over ranges and conditions."""
        redirect = _object_redirect(await self._read(http, "HEAD", key))
        if redirect is not None:
            return redirect
        return await self._read(http, http.method, key, is_conditional=True)

    async def _serve_fallback(
        self, http: HttpRequest, website: Website, key: str, s3_error: S3Error
    ) -> S3Response:
        """Return a redirect or an error page for a document that could not be served."""
        missing = s3_error.code in (ErrorCode.NO_SUCH_KEY, ErrorCode.ACCESS_DENIED)
        if missing and key and not key.endswith("/"):
            try:
                await self._read(http, "HEAD", object_key_for_website_path(website, f"{key}/"))
            except RateLimited:
                raise
            except Exception as error:
                if (failure := convert_failure_to_s3_error(http, error)).code.status >= 500:
                    s3_error = failure
            else:
                return S3Response(302, [("Location", directory_redirect_location(key))])
        status = s3_error.code.status
        if status >= 500:  # alerts must count the failure even if a rule redirects the visitor
            http.error_code = s3_error.code.code
        rule = find_routing_rule(website, key, status)
        if rule is not None:
            return _build_redirect_response(http, rule, key)
        if status < 500 and (error_key := website.error_key):
            try:
                if self._context.dialect.drops_leading_slashes:
                    error_key = await resolve_key(self._context, http.bucket, error_key)
                page = await self._read(http, http.method, error_key)
            except ClientDisconnected, RateLimited:
                raise
            except Exception as error:
                convert_failure_to_s3_error(http, error)
            else:
                http.error_code = s3_error.code.code
                redirect = _object_redirect(
                    page
                )  # S3 also follows a redirect set on the error document
                if redirect is not None:
                    return redirect
                page.status = status
                if s3_error.code is ErrorCode.INVALID_RANGE:
                    page.headers = [*page.headers, *s3_error.headers.items()]
                return page
        return _error_page(http, s3_error)

    async def _read(
        self, http: HttpRequest, method: str, key: str, *, is_conditional: bool = False
    ) -> S3Response:
        """Read an object from the bucket as an anonymous caller.

        The visitor's range and preconditions apply only with `is_conditional`. The other headers
        always do, because policies can test them.
        """
        headers = {
            name: text
            for name, text in http.headers.items()
            if _is_forwarded_header(name)
            and (is_conditional or not name.startswith(("range", "if-")))
        }
        request = S3Request(
            method=method,
            bucket=http.bucket,
            key=key,
            query={},
            headers=headers,
            raw_path=http.target,
            raw_query=b"",
            body=NO_BODY,
            request_id=http.request_id,
            secure=http.secure,
            remote=http.remote,
            tls_version=http.tls_version,
            prefers_stream=http.prefers_stream,
            throttle=http.throttle,
            dialect=self._context.dialect,
        )
        operation = _READ_OPERATIONS[method]
        request.principal = attach_authorizer(
            self._context, request, ANONYMOUS, operation.permission, name=operation.name
        )
        try:
            return await operation.handle(self._context, request)
        finally:
            request.principal = None  # break the reference cycle through the authorizer


def _object_redirect(response: S3Response) -> S3Response | None:
    target = dict(response.headers).get(WEBSITE_REDIRECT)
    return None if target is None else S3Response(MOVED_PERMANENTLY, [("Location", target)])


def _is_forwarded_header(name: str) -> bool:
    """Return whether a website request's header is passed to GetObject. Credentials are not."""
    return not name.startswith("x-amz-") and name != "authorization"


def _host_without_port(host: str) -> str:
    name, colon, port = host.lower().rpartition(":")
    return name if colon and (port.isdigit() or not port) else host.lower()


def _build_redirect_response(http: HttpRequest, rule: RoutingRule, key: str) -> S3Response:
    protocol = "https" if http.secure else "http"
    host = http.headers.get("host", "")
    location = build_redirect_url(rule, key, protocol=protocol, host=host)
    return S3Response(rule.redirect.code, [("Location", location)])


def _error_page(http: HttpRequest, s3_error: S3Error) -> S3Response:
    """Render the built-in HTML page for an error."""
    http.error_code = s3_error.code.code
    status = s3_error.code.status
    title = f"{status} {HTTPStatus(status).phrase}"
    fields = {"Code": s3_error.code.code, "Message": str(s3_error), "RequestId": http.request_id}
    items = "".join(f"<li>{name}: {html.escape(text)}</li>" for name, text in fields.items())
    text = (
        f"<html><head><title>{title}</title></head>"
        f"<body><h1>{title}</h1><ul>{items}</ul></body></html>\n"
    ).encode()
    headers = [("Content-Type", "text/html; charset=utf-8"), *s3_error.headers.items()]
    if http.method == "HEAD":
        return S3Response(status, headers, b"", content_length=len(text))
    return S3Response(status, headers, text)
