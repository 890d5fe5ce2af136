"""Classifies gRPC and etcd errors by whether the request may have been applied.

The messages come from etcd's `api/v3rpc/rpctypes/error.go`. An unknown error is assumed to mean
that the request may have been applied.
"""

from enum import Enum

from placement.errors import (
    DuplicateKey,
    LeaseNotFound,
    MetastoreDenied,
    PlacementError,
    RequestTooLarge,
)


class FailureKind(Enum):
    """The category of a failed etcd request, which determines whether it can be retried."""

    NOT_APPLIED = 0
    """The request had no effect and can be retried on any member."""
    LOST = 1
    """The request may have been applied. Only reads can be retried."""
    COMPACTED = 2
    """The request was rejected because its revision has been compacted."""
    FUTURE = 3
    """The request was rejected because its revision is in the future."""
    FULL = 4
    """etcd is out of space. The write that crosses the quota is applied despite this error."""
    REJECTED = 5
    """The request was rejected for another reason. See `rejection_error`."""


class StatusCode(Enum):
    """The status of a gRPC call. Source: https://grpc.io/docs/guides/status-codes/."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


NOT_SENT_PREFIX = "failed to connect to all addresses"
"""The start of the error details when a call failed before it was sent."""

_STATUS_BY_NUMBER = {status.value: status for status in StatusCode}


class CallFailed(Exception):
    """A gRPC call to etcd failed with the given status and details."""

    def __init__(self, status: StatusCode, details: str) -> None:
        super().__init__(f"{status.name.lower()}: {details}")
        self.status = status
        self.details = details


def status_code(number: int) -> StatusCode:
    return _STATUS_BY_NUMBER.get(number, StatusCode.UNKNOWN)


_FAILURE_KIND_BY_MESSAGE = {
    "etcdserver: no leader": FailureKind.NOT_APPLIED,
    "etcdserver: too many requests": FailureKind.NOT_APPLIED,
    "etcdserver: rpc not supported for learner": FailureKind.NOT_APPLIED,
    "etcdserver: revision of auth store is old": FailureKind.NOT_APPLIED,
    "etcdserver: mvcc: required revision has been compacted": FailureKind.COMPACTED,
    "etcdserver: mvcc: required revision is a future revision": FailureKind.FUTURE,
    "etcdserver: mvcc: database space exceeded": FailureKind.FULL,
}

_ERROR_TYPE_BY_MESSAGE: dict[str, type[PlacementError]] = {
    "etcdserver: duplicate key given in txn request": DuplicateKey,
    "etcdserver: too many operations in txn request": RequestTooLarge,
    "etcdserver: request is too large": RequestTooLarge,
    "etcdserver: requested lease not found": LeaseNotFound,
    "etcdserver: invalid auth token": MetastoreDenied,
    "etcdserver: permission denied": MetastoreDenied,
    "etcdserver: user name is empty": MetastoreDenied,
    "etcdserver: user name not found": MetastoreDenied,
}


def is_response_too_large(failure: CallFailed) -> bool:
    """Return whether gRPC refused to send a response. It words that differently from 4 GiB on."""
    return failure.status is StatusCode.RESOURCE_EXHAUSTED and any(
        text in failure.details for text in ("trying to send message larger", "message too large")
    )


def classify_failure(failure: CallFailed) -> FailureKind:
    code, details = failure.status, failure.details
    known = _FAILURE_KIND_BY_MESSAGE.get(details)
    if known is not None:
        return known
    if details in _ERROR_TYPE_BY_MESSAGE or code is StatusCode.INVALID_ARGUMENT:
        return FailureKind.REJECTED
    if code is StatusCode.RESOURCE_EXHAUSTED and "trying to send message larger" in details:
        return FailureKind.REJECTED
    if code is StatusCode.UNAVAILABLE and details.startswith(NOT_SENT_PREFIX):
        return FailureKind.NOT_APPLIED
    return FailureKind.LOST


def rejection_error(details: str) -> Exception:
    """Return the exception to raise for a request that etcd rejected with these details."""
    kind = _ERROR_TYPE_BY_MESSAGE.get(details)
    if kind is None and "larger than max" in details:
        kind = RequestTooLarge
    return ValueError(details) if kind is None else kind(details)
