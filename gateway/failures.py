"""Converts a request's exception to an S3 error, and logs bugs and unreadable data."""

import logging

from gateway.http.message import BodyTooLargeError, HttpRequest
from gateway.metadata.records import ObjectRecordDamaged
from gateway.operations.error_map import to_s3_error
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import DataUnreadable

log = logging.getLogger("ostraka.gateway")


def refusal_of(http: HttpRequest, error: Exception) -> S3Error:
    """Convert an exception to an S3Error. Log bugs and unreadable data, and flag them on `http`."""
    if isinstance(error, S3Error):
        return error
    if isinstance(error, BodyTooLargeError):
        return S3Error(ErrorCode.MAX_MESSAGE_LENGTH_EXCEEDED)
    known = to_s3_error(error)
    if known is not None and isinstance(error, DataUnreadable | ObjectRecordDamaged):
        http.met_unreadable = True
        log.warning("request %s: cannot read stored data: %s", http.request_id, error)
    elif known is None or known.code is ErrorCode.INTERNAL_ERROR:
        http.met_bug = True
        log.error("request %s failed", http.request_id, exc_info=error)
    return known or S3Error(ErrorCode.INTERNAL_ERROR)
