"""The S3 request pipeline: parse the address, authenticate, route, execute and record metrics.

Each operation (`gateway.operation`) declares only what is specific to it. This module is the only
place that dispatches requests to operations and converts exceptions to error responses.

A request starts without a task, in a batch with others (`placement.runtime.stages`). Only the common
cases of GetObject and HeadObject stay there. Every other path calls `require_task` first.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec

from gateway.access.authorization import (
    ANONYMOUS,
    INITIATOR_ACTIONS,
    PUT_OBJECT,
    attach_authorizer,
    authorize_before_body,
    authorize_service_request,
    can_use_owner_fast_path,
    check_anonymous_request,
    load_upload_for_authorization,
)
from gateway.access.caller_identity import (
    get_session_token,
    is_identity_unchanged,
    look_up_identity,
)
from gateway.context import Context
from gateway.failures import convert_failure_to_s3_error
from gateway.http.message import HttpRequest
from gateway.iam.service import IamService, is_iam_or_sts_request
from gateway.metadata.errors import NotBucketOwner
from gateway.metadata.identities.accounts import Identity
from gateway.metrics import RequestCounts
from gateway.minio.admin.service import MINIO_BUCKET, MinioAdmin, is_admin_request
from gateway.minio.health import MinioHealth, is_health_probe
from gateway.minio.key_names import translate_keys
from gateway.minio.replication import translate_request
from gateway.operation import Operation, ResourceKind
from gateway.operations.buckets.cors import PREFLIGHT, cors_response_headers, handle_preflight
from gateway.operations.history.history_buckets import get_history_handler, read_only_error
from gateway.operations.history.past_objects import find_source_bucket
from gateway.operations.keepalive_responses import KeepaliveStream
from gateway.operations.multipart.source_version import MINIO_REPLICATION_HEADER
from gateway.router import Router
from gateway.s3.addressing import parse_address, parse_query, split_path_and_query
from gateway.s3.authentication import SignatureClaim, parse_unverified_signature
from gateway.s3.control import is_control_request
from gateway.s3.dialect import MINIO_DIALECT
from gateway.s3.errors import ClientDisconnected, ErrorCode, S3Error, invalid_value, render_error
from gateway.s3.history_names import HISTORY_SUFFIX, HistoryBucketName, parse_history_bucket_name
from gateway.s3.message import BUCKET_REGION, DecodedBody, S3Request, S3Response
from gateway.s3.payload import (
    Payload,
    UndecodedBody,
    buffer_unsized_body,
    has_body_headers,
    make_payload,
)
from gateway.s3.signature import STREAMING_UNSIGNED_TRAILER, UNSIGNED_PAYLOAD, VerifiedSignature
from gateway.s3.unsupported_headers import reject_unsupported_headers
from gateway.s3_control.service import (
    control_error_response,
    execute_control_request,
    route_control_request,
)
from gateway.sites.channel import SITE_HEADER
from gateway.sites.service import SiteService, require_writable_site
from gateway.tenants.control import TenantControl
from gateway.tenants.throttle import RateLimited
from placement.runtime.stages import next_stage, require_task

_NANOSECONDS_PER_SECOND = 1_000_000_000
_CREATE_BUCKET: Final = "CreateBucket"
_UPLOAD_ACTIONS: Final = INITIATOR_ACTIONS | {PUT_OBJECT}
"""Permissions needed by requests that continue a multipart upload."""
HEALTH_OPERATION = "Health"
"""The operation label for health probes in logs and metrics."""
UNROUTED_OPERATION = "Unrouted"
"""The operation label for requests that failed before they were routed."""
RATE_LIMITED_CODE = "RateLimited"
"""The code label in metrics for a SlowDown that a rate limit caused, which is not a failure."""


class Gateway:
    """The application that serves the S3 port of one gateway process."""

    def __init__(
        self,
        context: Context,
        operations: Sequence[Operation],
        *,
        domains: Sequence[str],
        counts: RequestCounts,
    ) -> None:
        self._context = context
        self._router = Router(operations)
        self._domains = tuple(domain.lower() for domain in domains)
        self._counts = counts
        self._tenants = context.tenants
        self._iam_service = IamService(context)
        self._minio_admin = MinioAdmin(context, self._iam_service.provider_keys)
        self._minio_health = MinioHealth(context)

    async def __call__(self, http: HttpRequest) -> S3Response:
        """Handle one request. Errors become error responses, which get CORS headers too."""
        self._counts.inflight += 1
        try:
            response = await self._dispatch(http)
        except ClientDisconnected:
            raise
        except Exception as error:
            response = self._error_response(http, error)
        finally:
            self._counts.inflight -= 1
        if http.throttle is not None:
            http.throttle.pace_response(response)
        if "origin" in http.headers and http.operation != PREFLIGHT:
            await require_task()
            cors_headers = await cors_response_headers(
                self._context, http.bucket, http.method, http.headers
            )
            response.headers = [*response.headers, *cors_headers]
        return response

    async def _dispatch(self, http: HttpRequest) -> S3Response:
        request = self._parse_request(http)
        if is_control_request(request):
            await require_task()
            return await self._execute_control_request(request, http)
        if request.method == "OPTIONS" and (
            request.bucket is not None or request.dialect.allows_any_origin
        ):
            http.operation = PREFLIGHT
            await require_task()
            return await handle_preflight(self._context, request)
        if request.bucket is None and request.method == "POST":
            await require_task()
            if SITE_HEADER in request.headers:
                return await SiteService(self._context)(http)
            if is_iam_or_sts_request(request):
                return await self._iam_service(request, http)
        if request.bucket == MINIO_BUCKET and await is_admin_request(self._context, request):
            return await self._minio_admin(request, http)
        verified = self._authenticate(request, http)
        if verified is None:
            if is_health_probe(request):
                http.operation = HEALTH_OPERATION
                await require_task()
                return await self._minio_health(request)
        elif not isinstance(verified, VerifiedSignature):
            verified = await self._verify_with_uncached_identity(request, verified)
        http.principal = request.principal
        tenants = self._tenants
        if tenants is not None and (turn := tenants.enter(http, request.principal)) is not None:
            await turn
        await next_stage()

        operation = self._route(request, http)
        if tenants is not None and tenants.limits:
            await _admit_caller(
                self._context, tenants, request, http, is_form=operation.authenticates_itself
            )
        if not operation.is_object_read:
            await require_task()
            if self._context.metadata.site_fence.seems_read_only:
                await require_writable_site(self._context, http)
        if operation.authenticates_itself:
            return await self._execute_form_upload(operation, request, http, verified)
        reject_unsupported_headers(operation.name, request.headers, request.query, request.key)
        if request.dialect is MINIO_DIALECT:
            await translate_keys(self._context, request, operation.name)
            http.key = request.key or ""
        principal = request.principal
        if principal is not None and can_use_owner_fast_path(self._context, request, principal):
            if request.throttle is not None:
                await http.throttle.run(partial(self._admit_to_cached_bucket, http))
            try:
                return await self._execute(operation, request, http, verified)
            except NotBucketOwner:
                pass  # the cached bucket owner was wrong or has changed
        if (
            request.bucket is not None
            and request.bucket.endswith(HISTORY_SUFFIX)
            and operation.name != _CREATE_BUCKET
            and (name := parse_history_bucket_name(request.bucket)) is not None
        ):
            return await self._execute_history_read(operation, request, http, name)
        return await self._authorize_and_execute(operation, request, http, verified)

    async def _admit_to_cached_bucket(self, http: HttpRequest) -> None:
        if (entry := self._context.metadata.buckets.cached.get(http.bucket)) is not None:
            http.throttle.admit_to_bucket(entry)

    def _authenticate(
        self, request: S3Request, http: HttpRequest
    ) -> VerifiedSignature | SignatureClaim | None:
        """Verify the request's signature if the caller's identity is cached.

        Return the parsed but unverified signature if the identity must be looked up first, and None
        if the request is anonymous.
        """
        claim = parse_unverified_signature(request, region=self._context.signing_region)
        if claim is None:
            return None
        http.access_key = claim.access_key
        metadata = self._context.metadata
        identity = metadata.cached_identity(claim.access_key)
        if identity is None and (token := get_session_token(request)):
            identity = metadata.accounts.cached_session_identity(claim.access_key, token)
        return claim if identity is None else self._verify_signature(request, claim, identity)

    async def _verify_with_uncached_identity(
        self, request: S3Request, claim: SignatureClaim
    ) -> VerifiedSignature:
        """Look up an identity that is not cached, and verify the signature."""
        await require_task()
        token = get_session_token(request)
        identity = await look_up_identity(self._context.metadata, claim.access_key, token)
        return self._verify_signature(request, claim, identity)

    def _verify_signature(
        self, request: S3Request, claim: SignatureClaim, identity: Identity
    ) -> VerifiedSignature:
        request.principal, secret = identity
        return claim.verify(secret, self._context.clock.machine_ns() / _NANOSECONDS_PER_SECOND)

    def _route(self, request: S3Request, http: HttpRequest) -> Operation:
        if MINIO_REPLICATION_HEADER in request.headers:
            translate_request(request)
        operation = self._router.resolve(
            request.method, request.bucket, request.key, request.query, request.headers
        )
        http.operation = operation.name
        return operation

    async def _authorize_and_execute(
        self,
        operation: Operation,
        request: S3Request,
        http: HttpRequest,
        verified: VerifiedSignature | None,
    ) -> S3Response:
        """Execute a request that must be checked against policies and ACLs."""
        principal = request.principal
        if principal is None:
            check_anonymous_request(request, operation.name)
            principal, verified = ANONYMOUS, _anonymous_payload_mode(request)
        request.principal = principal = attach_authorizer(
            self._context, request, principal, operation.permission, name=operation.name
        )
        try:
            if "uploadId" in operation.match.query and operation.permission in _UPLOAD_ACTIONS:
                await load_upload_for_authorization(request, principal)
            if operation.authorize_after_body and principal.access_key:
                pass  # authorized after the XML body has been read
            elif (
                operation.match.resource is ResourceKind.SERVICE or operation.name == _CREATE_BUCKET
            ):
                authorize_service_request(principal)
            elif operation.document_limit_bytes or http.body.size_bytes is None:
                # Authorize before reading the body.
                await require_task()
                check = partial(authorize_before_body, self._context, request, principal)
                await (http.throttle.run(check) if http.throttle else check())
            if http.throttle is not None:
                execute = partial(self._execute, operation, request, http, verified)
                response: S3Response = await http.throttle.run(
                    execute, partial(_has_whole_body, request)
                )
                return response
            return await self._execute(operation, request, http, verified)
        finally:
            request.principal = None  # break the reference cycle through the authorizer

    async def _execute_history_read(
        self,
        operation: Operation,
        request: S3Request,
        http: HttpRequest,
        name: HistoryBucketName,
    ) -> S3Response:
        """Execute a request for a snapshot or an earlier state of a bucket. No body is read."""
        await require_task()
        context, handle = self._context, get_history_handler(operation)
        if request.principal is None:
            raise S3Error(ErrorCode.ACCESS_DENIED, headers={BUCKET_REGION: context.region})
        # The source bucket's access logs and CORS rules apply.
        http.bucket = await find_source_bucket(context.metadata, name) or http.bucket
        request.principal = attach_authorizer(
            context, request, request.principal, operation.permission, name=operation.name
        )
        try:
            read = partial(handle, context, request)
            return await (request.throttle.run(read) if request.throttle else read())
        finally:
            request.principal = None  # break the reference cycle through the authorizer

    async def _execute(
        self,
        operation: Operation,
        request: S3Request,
        http: HttpRequest,
        verified: VerifiedSignature | None,
    ) -> S3Response:
        assert verified is not None
        if (
            not operation.is_object_read
            or http.body.size_bytes != 0
            or has_body_headers(request.headers, verified)
        ):
            await _attach_body(operation, request, http.body, verified)
        response = await operation.handle(self._context, request)
        if isinstance(response.body, KeepaliveStream):
            response.body.error_response = partial(self._error_response, http)
        if response.deletes:
            http.deletes = response.deletes
        return response

    async def _execute_control_request(self, request: S3Request, http: HttpRequest) -> S3Response:
        """Execute a request of S3 Control, which has its own paths and error format."""
        http.bucket = http.key = ""
        try:
            operation = route_control_request(request)
            http.operation, http.bucket = operation.name, request.bucket or ""
            verified = self._authenticate(request, http)
            if isinstance(verified, SignatureClaim):
                verified = await self._verify_with_uncached_identity(request, verified)
            http.principal = request.principal
            if (tenants := self._tenants) is not None:
                if (turn := tenants.enter(http, request.principal)) is not None:
                    await turn
                await _admit_caller(self._context, tenants, request, http)
            execute = partial(self._authorize_and_execute, operation, request, http, verified)
            return await execute_control_request(self._context, request, operation, execute)
        except ClientDisconnected:
            raise
        except Exception as error:
            return control_error_response(http, error)

    async def _execute_form_upload(
        self,
        operation: Operation,
        request: S3Request,
        http: HttpRequest,
        verified: VerifiedSignature | None,
    ) -> S3Response:
        """Execute an operation that carries its credentials in a form body (PostObject)."""
        if parse_history_bucket_name(http.bucket) is not None:
            raise read_only_error(operation)
        if verified is not None:
            raise invalid_value("Only one auth mechanism allowed")
        reject_unsupported_headers(operation.name, request.headers, request.query)
        if self._tenants is not None:
            request.on_authenticated = partial(self._tenants.identify_form_caller, http)
        raw = await buffer_unsized_body(http.body)
        request.body = make_payload(
            request.headers, raw, _FORM_PLACEHOLDER_SIGNATURE, body_checksums=False
        )
        try:
            return await operation.handle(self._context, request)
        finally:
            if request.principal is not None:
                http.access_key = request.principal.access_key
                http.principal = msgspec.structs.replace(request.principal, authorizer=None)
                http.key = request.key or ""
                request.principal = None  # break the reference cycle through the authorizer

    def _parse_request(self, http: HttpRequest) -> S3Request:
        raw_path, raw_query = split_path_and_query(http.target)
        headers, dialect = http.headers, self._context.dialect
        address = parse_address(
            dialect.escape_path(raw_path), headers.get("host", ""), self._domains
        )
        http.bucket, http.key = address.bucket or "", address.key or ""
        return S3Request(
            method=http.method,
            bucket=address.bucket,
            key=address.key,
            query=parse_query(raw_query) if raw_query else {},
            headers=headers,
            raw_path=raw_path,
            raw_query=raw_query,
            body=NO_BODY,
            request_id=http.request_id,
            secure=http.secure,
            remote=http.remote,
            virtual_host=address.virtual_host,
            tls_version=http.tls_version,
            host_id=http.host_id,
            prefers_stream=http.prefers_stream,
            dialect=dialect,
        )

    def _error_response(self, http: HttpRequest, error: Exception) -> S3Response:
        s3_error = convert_failure_to_s3_error(http, error)
        http.error_code = s3_error.code.code
        resource = http.target.partition(b"?")[0].decode("latin-1")
        document = render_error(s3_error, resource, http.request_id, http.host_id)
        headers = [("Content-Type", "application/xml"), *s3_error.headers.items()]
        if http.method == "HEAD":
            return S3Response(s3_error.code.status, headers, b"", content_length=len(document))
        return S3Response(s3_error.code.status, headers, document)

    def record_metrics(self, http: HttpRequest) -> None:
        """Record a request's metrics after the last byte of its response has been sent.

        This also ends the request for its tenant, which lets a queued request start.
        """
        code = http.error_code or str(http.status)
        if (tenant := http.tenant) is not None:
            tenant.open_requests -= 1
            tenant.requests += 1
            tenant.body_bytes += http.bytes_in + http.bytes_out
            if http.end_turn is not None:
                http.end_turn(http)
            if http.is_rate_limited:
                code = RATE_LIMITED_CODE
                tenant.usage.rejected_requests += 1
        if http.had_internal_error:
            self._counts.internal_errors += 1
        if http.had_unreadable_data:
            self._counts.unreadable_reads += 1
        counts = self._counts.operation(http.operation or UNROUTED_OPERATION)
        counts.codes[code] = counts.codes.get(code, 0) + 1
        counts.latency.observe(http.total_seconds)
        counts.first_byte.observe(http.first_byte_seconds)
        counts.received_bytes += http.bytes_in
        counts.sent_bytes += http.bytes_out


async def _admit_caller(
    context: Context,
    tenants: TenantControl,
    request: S3Request,
    http: HttpRequest,
    *,
    is_form: bool = False,
) -> None:
    recheck = partial(
        is_identity_unchanged, context.metadata, request.principal, get_session_token(request)
    )
    try:
        tenants.throttle(http, request.principal, is_form=is_form, recheck=recheck)
    except RateLimited as limited:
        await http.throttle.wait(limited)
    request.throttle, request.prefers_stream = http.throttle, http.prefers_stream


def _has_whole_body(request: S3Request) -> bool:
    """Return whether an operation could run again."""
    body = request.body
    return (
        not isinstance(body, Payload) or body.is_unread or len(request.document) == body.size_bytes
    )


async def _attach_body(
    operation: Operation, request: S3Request, raw: UndecodedBody, verified: VerifiedSignature
) -> None:
    """Validate the headers that describe the body and give the request its payload or document."""
    payload = request.body
    # On a second attempt, the existing Payload may hold the only copy of the body.
    if not isinstance(payload, Payload) or not payload.is_unread:
        # aws-chunked bodies declare their decoded length. Other chunked bodies are buffered.
        if raw.size_bytes is None and not verified.framed:
            await require_task()
            raw = await buffer_unsized_body(raw)
        request.body = payload = make_payload(
            request.headers,
            raw,
            verified,
            length_required=operation.length_required,
            body_checksums=operation.body_checksums,
        )
        payload.is_protected |= request.trusts_transport
    if operation.document_limit_bytes and not request.document:
        request.document = await payload.read_document(operation.document_limit_bytes)


class _UnauthenticatedBodyGuard:
    """A placeholder body that prevents reads until the request has been authenticated."""

    is_paced = False

    def __init__(self) -> None:
        self.size_bytes = 0
        self.trailers: dict[str, str] = {}

    async def read_into(self, buffer: memoryview) -> int:
        raise AssertionError("the body must not be read before authentication")

    async def read_all(self, limit_bytes: int) -> bytes:
        raise AssertionError("the body must not be read before authentication")


NO_BODY: Final[DecodedBody] = _UnauthenticatedBodyGuard()
"""The placeholder for a request body that is absent or must not be read yet."""

_FORM_PLACEHOLDER_SIGNATURE: Final = VerifiedSignature(UNSIGNED_PAYLOAD)
"""The placeholder signature of a form upload, whose body no header signature covers."""


def _anonymous_payload_mode(request: S3Request) -> VerifiedSignature:
    """Return how the body of an anonymous request must be decoded and verified.

    An anonymous client can still send an aws-chunked body or declare the body's SHA-256.
    """
    form = request.headers.get("x-amz-content-sha256", UNSIGNED_PAYLOAD)
    return VerifiedSignature(form, framed=form == STREAMING_UNSIGNED_TRAILER)
