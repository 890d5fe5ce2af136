"""Interprets the responses of a remote store: success, rejection of a version, or an outage."""

from collections.abc import Mapping
from http import HTTPStatus
from typing import Final, Protocol

from gateway.http_client.client import OVERLOAD_STATUSES
from gateway.http_client.documents import (
    parse_error,
)
from gateway.http_client.object_writer import Body, Query
from gateway.http_client.s3_client import RemoteRequestError, RemoteResponse
from gateway.s3.elements import name_of, parse_document
from gateway.s3.errors import S3Error

_RETRYABLE_STATUSES: Final = frozenset({401, 407, 408, 425, 429})
STORE_ERROR_CODES: Final = frozenset(
    {
        *("InvalidAccessKeyId", "SignatureDoesNotMatch", "RequestTimeTooSkewed", "NoSuchBucket"),
        *("AuthorizationHeaderMalformed", "PermanentRedirect", "TemporaryRedirect"),
    }
)
"""Error codes that indicate a problem of the remote store, so that the version is retried soon.

Treating them as rejections would keep old versions from ever reaching a store that assigns its own
ids.
"""
_REJECTION_STATUSES: Final = frozenset({400, 411, 413, 414, 431, 501})
"""Statuses that reject the version even without an S3 error code.

Any other response without a code probably comes from a proxy, a login page or a maintenance page.
"""
_FAILURE_REASON_BY_CODE: Final = {
    "AccessDenied": "DstPutObjectNotPermitted",
    "KMS.NotFoundException": "DstKmsKeyNotFound",
    "KMS.DisabledException": "DstKmsKeyInvalidState",
}
"""Failure reasons by the remote store's error code.

Source: S3 User Guide, "Amazon S3 replication failure reasons".
"""


class ReplicaRejected(Exception):
    """The remote store rejected this version but may accept others. `code` is its error code."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class RemoteOverloaded(RemoteRequestError):
    """The remote store asked for fewer requests."""


class RemoteInternalError(RemoteRequestError):
    """The remote store returned 500, which may concern only this version."""


class InvalidRequest(ReplicaRejected):
    """The remote store returned InvalidRequest, for example for a part without a checksum."""


class AlreadyReplicated(ReplicaRejected):
    """The remote store already has this version, because an earlier response was lost.

    Requests that modify a version are unconditional, so for them this is an ordinary rejection.
    """


class RemoteStoreClient(Protocol):
    """A client of a remote S3 store, as implemented by `gateway.http_client.s3_client.S3Client`."""

    async def request(
        self,
        method: str,
        bucket: str,
        key: str = "",
        query: Query = (),
        headers: Mapping[str, str] | None = None,
        body: Body = b"",
        size_bytes: int = 0,
    ) -> RemoteResponse:
        """Send one S3 request. Raises RemoteRequestError if there is no response."""
        ...

    def close(self) -> None: ...


def require_healthy(response: RemoteResponse) -> None:
    is_unable = response.status >= 500 and response.status != HTTPStatus.NOT_IMPLEMENTED
    is_elsewhere = 300 <= response.status < 400
    if is_unable or is_elsewhere or response.status in _RETRYABLE_STATUSES:
        code, _ = parse_error(response.body)
        kind = RemoteOverloaded if response.status in OVERLOAD_STATUSES else RemoteRequestError
        kind = RemoteInternalError if response.status == HTTPStatus.INTERNAL_SERVER_ERROR else kind
        raise kind(f"the remote store returned {response.status} {code}".strip())


def require_success(response: RemoteResponse) -> None:
    """Raise ReplicaRejected or RemoteRequestError unless the response is a success."""
    require_healthy(response)
    if response.status == HTTPStatus.PRECONDITION_FAILED:  # the only condition is `REPLICA_HEADER`
        raise AlreadyReplicated(f"the remote store returned {response.status}")
    if not 200 <= response.status < 300:
        code, _ = parse_error(response.body)
        if not code and response.status not in _REJECTION_STATUSES:
            raise not_s3_error(response)
        message = f"the remote store returned {response.status} {code}".strip()
        if code in STORE_ERROR_CODES:
            raise RemoteRequestError(message)
        raise (InvalidRequest if code == "InvalidRequest" else ReplicaRejected)(message, code)


def not_s3_error(response: RemoteResponse) -> RemoteRequestError:
    return RemoteRequestError(
        f"the remote store returned {response.status}, but not as an S3 response"
    )


def element_text(response: RemoteResponse, root: str, name: str) -> str:
    """Return the text of the element `name` in an XML response.

    A 200 response can still hold an error (S3 API Reference, CompleteMultipartUpload).
    """
    try:
        tree = parse_document(response.body, root)
    except S3Error as error:
        code, _ = parse_error(response.body)
        if not code:
            raise not_s3_error(response) from error
        if code in ("InternalError", "ServiceUnavailable", "SlowDown"):
            raise RemoteRequestError(f"the remote store returned {code}") from error
        raise ReplicaRejected(
            f"the remote store returned {code} instead of a {root}", code
        ) from error
    for child in tree:
        if name_of(child) == name:
            return child.text or ""
    raise ReplicaRejected(f"the remote store returned a {root} without {name}")


def failure_reason(reason: Exception) -> str:
    """Return an event's failure reason: S3's documented one, the error code, or the message."""
    code = reason.code if isinstance(reason, ReplicaRejected) else ""
    return _FAILURE_REASON_BY_CODE.get(code) or code or str(reason)
