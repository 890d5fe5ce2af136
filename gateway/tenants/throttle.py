"""Applies the rate limits of a caller and of a bucket to one request."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from itertools import takewhile
from typing import Final, TypeVar

import msgspec

from gateway.http.message import ClientConnection
from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry
from gateway.s3.errors import ClientDisconnected
from gateway.s3.message import CallerCheck, Principal, ResponseStream, S3Response
from gateway.tenants.demands import OUTSIDERS
from gateway.tenants.limiter import RateLimiter
from gateway.tenants.pacing import PacedStream, WholeBodyStream
from gateway.tenants.usage import Tenant
from placement.runtime.stages import require_task

WAIT_SECONDS_MAX: Final = 20.0
"""The longest wait of a request for its turns. It is well below the read timeouts of SDKs."""
_SUBJECT_NOUNS: Final = {
    "account": "account",
    "user": "user or role",
    "key": "access key",
    "bucket": "bucket",
}

T = TypeVar("T")


class RateLimited(Exception):
    """A request exceeds a rate limit. The client gets SlowDown, unless the request can wait.

    This is not an S3Error, because operations take an S3Error from an authorizer for a denial.
    """

    def __init__(self, message: str, request_subject: str = "") -> None:
        super().__init__(message)
        self.request_subject = request_subject


class CallerLimits(msgspec.Struct, frozen=True, gc=False):
    """The subjects of a caller that have a limit on requests, and those with a limit on bytes."""

    account_id: str = ""
    request_subjects: tuple[str, ...] = ()
    byte_subjects: tuple[str, ...] = ()


NO_LIMITS: Final = CallerLimits()


def find_caller_limits(limiter: RateLimiter, principal: Principal | None) -> CallerLimits:
    """Return the limits of a caller's access key, user or role, and account.

    Temporary credentials count against the access key that obtained them.
    """
    if principal is None or not principal.access_key:
        return NO_LIMITS
    subjects = (
        keys.rate_limit_subject("key", principal.requester),
        keys.rate_limit_subject("user", principal.identity_id),
        keys.rate_limit_subject("account", principal.account_id),
    )
    return CallerLimits(
        principal.account_id,
        tuple(filter(limiter.requests.limit, subjects)),
        tuple(filter(limiter.bytes.limit, subjects)),
    )


class RequestThrottle:
    """The rate limits that apply to one request. Implements `gateway.s3.message.Throttle`.

    The caller's limits are added once its signature is verified, and the bucket's once the request
    is authorized. A rejected request uses up nothing.
    """

    __slots__ = (
        "_byte_subjects",
        "_caller",
        "_connection",
        "_has_bucket",
        "_limiter",
        "_reserved",
        "_waiting_since",
        "is_caller_unchanged",
        "tenant",
    )

    def __init__(
        self, limiter: RateLimiter, tenant: Tenant, connection: ClientConnection | None
    ) -> None:
        self.tenant = tenant
        self.is_caller_unchanged: CallerCheck | None = None
        self._connection = connection
        self._waiting_since: float | None = None
        """When a limit first delayed the request's data."""
        self._limiter = limiter
        self._caller = NO_LIMITS
        self._has_bucket = False
        self._reserved: tuple[str, ...] = ()
        """The limits on requests whose turn this request has waited for."""
        self._byte_subjects: tuple[str, ...] = ()

    def admit_caller(self, limits: CallerLimits) -> None:
        """Count the request against its caller's limits. Raises RateLimited."""
        self._caller, limiter = limits, self._limiter
        for subject in limits.request_subjects:
            allowance = limiter.requests.in_use.get(subject)
            if allowance is not None and allowance.prepaid:
                allowance.prepaid -= 1
            else:
                self._take_request(subject)
        if limiter.waiting_bodies:
            for subject in limits.byte_subjects:
                self._require_room_for_body(subject)
        self._byte_subjects = limits.byte_subjects

    def admit_to_bucket(self, entry: BucketEntry) -> None:
        """Count an authorized request against its bucket's limit, once. Raises RateLimited."""
        limiter = self._limiter
        found = None if self._has_bucket else limiter.table.buckets.get(entry.bucket_id)
        if found is not None:
            subject, record = found
            if limiter.waiting_bodies:
                self._require_room_for_body(subject)
            if record.requests_per_second:
                is_owner = record.account_id == self._caller.account_id
                charged = subject if is_owner else OUTSIDERS + subject
                allowance = limiter.requests.in_use.get(charged)
                if allowance is not None and allowance.prepaid:
                    allowance.prepaid -= 1
                else:
                    self._take_request(charged)
            if record.bytes_per_second:
                self._byte_subjects += (subject,)
        self._has_bucket = True

    async def run(
        self, attempt: Callable[[], Awaitable[T]], can_repeat: Callable[[], bool] = lambda: True
    ) -> T:
        """Run a step that authorizes the request, and run it again if it has had to wait."""
        while True:
            try:
                return await attempt()
            except RateLimited as limited:
                if not can_repeat():
                    raise
                await self.wait(limited)

    async def wait(self, limited: RateLimited) -> None:
        """Wait for a turn at the limit that was reached, and admit the caller again.

        Raises RateLimited if there is no room or the wait is too long, and ClientDisconnected.
        """
        try:
            await require_task()
            await self._reserve(limited)
            self.require_waiting_client()
            if self.is_caller_unchanged is not None and not await self.is_caller_unchanged():
                raise limited
        except BaseException:
            self._give_back_requests(self._reserved)
            self._reserved = ()
            raise
        try:
            self.admit_caller(self._caller)
        except RateLimited as by_another:
            await self.wait(by_another)

    async def _reserve(self, limited: RateLimited) -> None:
        subject, tenant, now = limited.request_subject, self.tenant, self._limiter.monotonic()
        allowance = self._limiter.requests.in_use.get(subject)
        if allowance is None or allowance.is_backlogged(tenant.tenant_id):
            raise limited
        self._waiting_since = since = self._waiting_since or now
        allowance.rejected = max(allowance.rejected - 1, 0)
        try:
            async with asyncio.timeout(since + WAIT_SECONDS_MAX - now):
                seconds = await allowance.acquire(tenant.tenant_id, 1, since)
        except TimeoutError:
            allowance.rejected += 1
            raise limited from None
        tenant.usage.paced_seconds += seconds
        self._reserved += (subject,)

    def pace_copy(self, source: BucketEntry, stream: ResponseStream) -> ResponseStream:
        """Pace the data that a copy reads. It also counts against the limit of its source bucket.

        Raises RateLimited.
        """
        subject = keys.rate_limit_subject("bucket", source.bucket_id.hex())
        if subject not in self._byte_subjects and self._limiter.bytes.limit(subject):
            self._require_room_for_body(subject)
            self._byte_subjects += (subject,)
        return PacedStream(stream, self) if self._byte_subjects else stream

    def pace_response(self, response: S3Response) -> None:
        """Replace the response's body with a paced one, unless it can be sent at once.

        Streams of unknown length are keep-alive data or event notifications, and are not paced.
        """
        body = response.body
        if not self._byte_subjects or not body:
            return
        if not isinstance(body, bytes):
            if body.size_bytes <= 0:
                return
        elif self.try_take_bytes(len(body)):
            return
        else:
            body = WholeBodyStream(body)
        self._connection = None  # a client that has closed only its sending side gets its response
        response.body = PacedStream(body, self)

    @property
    def limits_bytes(self) -> bool:
        return bool(self._byte_subjects)

    def try_take_bytes(self, size_bytes: int) -> bool:
        """Take tokens for a whole body from every limit, or from none if the body must wait."""
        allowances, subjects = self._limiter.bytes, self._byte_subjects
        for subject in subjects:
            allowance = allowances.in_use.get(subject) or allowances.open(subject)
            if allowance is None:
                continue
            if allowance.prepaid >= size_bytes:
                allowance.prepaid -= size_bytes
            elif not allowance.try_take(self._limiter.monotonic(), size_bytes):
                self._give_back_to(subjects[: subjects.index(subject)], size_bytes)
                return False
        return True

    async def acquire_bytes(self, size_bytes_max: int) -> int:
        """Wait until the next slice of a body may be transferred, and return its size.

        Raises ClientDisconnected.
        """
        allowances, now = self._limiter.bytes, self._limiter.monotonic()
        since = now if self._waiting_since is None else self._waiting_since
        size_bytes = size_bytes_max
        for allowance in filter(None, map(allowances.open, self._byte_subjects)):
            size_bytes = min(size_bytes, allowance.slice_bytes)
        # Each allowance is looked up only now, because its limit may be removed during a wait.
        for allowance in filter(None, map(allowances.open, self._byte_subjects)):
            self._limiter.waiting_bodies += 1
            try:
                seconds = await allowance.acquire(self.tenant.tenant_id, size_bytes, since)
            finally:
                self._limiter.waiting_bodies -= 1
            if seconds:
                self.tenant.usage.paced_seconds += seconds
                self._waiting_since = since
                self.require_waiting_client()
        return size_bytes

    def require_waiting_client(self) -> None:
        """Raise ClientDisconnected if a limit has delayed the request and its client has left.

        Socket buffers can hold the whole body of a client that has timed out. Storing it late would
        use up the limit, and could overwrite what that client has written since.
        """
        connection = None if self._waiting_since is None else self._connection
        if connection is not None and connection.has_client_closed():
            raise ClientDisconnected

    def give_back_bytes(self, size_bytes: int) -> None:
        self._give_back_to(self._byte_subjects, size_bytes)

    def _give_back_to(self, subjects: tuple[str, ...], size_bytes: int) -> None:
        for allowance in filter(None, map(self._limiter.bytes.in_use.get, subjects)):
            allowance.give_back(size_bytes)

    def _take_request(self, subject: str) -> None:
        allowance = self._limiter.requests.open(subject)
        if allowance is None or subject in self._reserved:
            return
        if allowance.waiting.count or not allowance.take(self._limiter.monotonic()):
            allowance.rejected += 1
            charged = takewhile(subject.__ne__, self._caller.request_subjects)
            raise self._reject(subject, "requests", charged)
        allowance.prepay()

    def _require_room_for_body(self, subject: str) -> None:
        allowance = self._limiter.bytes.in_use.get(subject)
        if allowance is not None and allowance.is_backlogged(self.tenant.tenant_id):
            allowance.rejected += 1
            raise self._reject(subject, "bytes", self._caller.request_subjects)

    def _give_back_requests(self, subjects: Iterable[str]) -> None:
        for allowance in filter(None, map(self._limiter.requests.in_use.get, subjects)):
            allowance.give_back()

    def _reject(self, subject: str, unit: str, charged: Iterable[str]) -> RateLimited:
        """Return what the request took from the limits in `charged`, and build its error."""
        self._give_back_requests(each for each in charged if each not in self._reserved)
        self._byte_subjects = ()
        kind = _SUBJECT_NOUNS[subject.removeprefix(OUTSIDERS).partition("/")[0]]
        return RateLimited(
            f"The {kind} has reached its limit of {unit} per second. Please reduce your request rate.",
            subject if unit == "requests" else "",
        )
