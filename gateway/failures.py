"""Converts a request's exception to an S3 error, and logs the causes that the client is not told."""

import logging

from gateway.http.message import BodyTooLargeError, HttpRequest
from gateway.metadata.records import ObjectRecordDamaged
from gateway.operations.error_map import to_s3_error
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import DataUnreadable
from gateway.tenants.throttle import RateLimited

log = logging.getLogger("ostraka.gateway")

WARNING_INTERVAL_SECONDS = 10.0
_next_warning_at: dict[type[Exception], float] = {}


def convert_failure_to_s3_error(http: HttpRequest, error: Exception) -> S3Error:
    """Convert an exception to an S3Error. Log bugs and unreadable data, and flag them on `http`."""
    if isinstance(error, S3Error):
        return error
    if isinstance(error, RateLimited):
        http.is_rate_limited = True
        return S3Error(ErrorCode.SLOW_DOWN, str(error), headers={"Retry-After": "1"})
    if isinstance(error, BodyTooLargeError):
        return S3Error(ErrorCode.MAX_MESSAGE_LENGTH_EXCEEDED)
    s3_error = to_s3_error(error)
    if s3_error is not None and isinstance(error, DataUnreadable | ObjectRecordDamaged):
        http.had_unreadable_data = True
        log.warning("request %s: cannot read stored data: %s", http.request_id, error)
    elif s3_error is None or s3_error.code is ErrorCode.INTERNAL_ERROR:
        http.had_internal_error = True
        log.error("request %s failed", http.request_id, exc_info=error)
    elif s3_error.message == ErrorCode.SERVICE_UNAVAILABLE.message:
        _log_unavailability(http, error)
    return s3_error or S3Error(ErrorCode.INTERNAL_ERROR)


def _log_unavailability(http: HttpRequest, error: Exception) -> None:
    """Log the cause of a 503, but not for every request of an outage."""
    kind, now = type(error), http.received_monotonic
    if now >= _next_warning_at.get(kind, now):
        _next_warning_at[kind] = now + WARNING_INTERVAL_SECONDS
        cause = f", caused by {error.__cause__!r}" if error.__cause__ else ""
        log.warning("request %s got a 503: %r%s", http.request_id, error, cause)
