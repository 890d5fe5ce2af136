"""Builds the operations on a bucket's settings, and reads or updates the bucket for them."""

from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from gateway.context import Context
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import BucketRecord
from gateway.operation import (
    Handler,
    Operation,
    ResourceKind,
    RouteMatch,
    get_bucket_name,
    get_principal,
)
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response


def required_document(request: S3Request) -> bytes:
    """Return the request's XML body. Raises MissingRequestBodyError if it is empty."""
    if not request.document:
        raise S3Error(ErrorCode.MISSING_REQUEST_BODY)
    return request.document


async def find_bucket(context: Context, request: S3Request) -> BucketEntry:
    """Read the bucket's current entry. Raises NoSuchBucket, NotBucketOwner or AccessDenied."""
    return await context.metadata.bucket(get_bucket_name(request), get_principal(request))


async def update_bucket_record(
    context: Context, request: S3Request, change: Callable[[BucketRecord], BucketRecord]
) -> BucketEntry:
    """Apply `change` to the bucket's record and return the updated entry.

    Raises BucketBusy, or an error from `change` or `find_bucket`.
    """
    return await context.metadata.change_bucket(
        get_bucket_name(request), get_principal(request), change
    )


async def set_bucket_fields(context: Context, request: S3Request, **fields: Any) -> None:
    """Set fields of the bucket's record. Raises the same errors as `update_bucket_record`."""
    await update_bucket_record(
        context, request, lambda record: msgspec.structs.replace(record, **fields)
    )


class BucketSetting:
    """Builds the operations that put, get and delete one subresource of buckets, such as `?cors`."""

    def __init__(
        self, subresource: str, document_limit_bytes: int = SETTINGS_DOCUMENT_LIMIT_BYTES
    ) -> None:
        self._query = (subresource,)
        self._document_limit_bytes = document_limit_bytes

    def operation(self, method: str, name: str, permission: str, handle: Handler) -> Operation:
        """Build an S3 operation on this bucket setting. Only a PUT reads a request body."""
        return Operation(
            name=name,
            match=RouteMatch(method, ResourceKind.BUCKET, self._query),
            permission=permission,
            handle=handle,
            document_limit_bytes=self._document_limit_bytes if method == "PUT" else 0,
        )

    def put(
        self,
        name: str,
        permission: str,
        store: Callable[[Context, S3Request], Awaitable[None]],
        *,
        status: int = 200,
    ) -> Operation:
        """Build the setting's PUT operation, which calls `store` and sends an empty response."""

        async def handle(context: Context, request: S3Request) -> S3Response:
            await store(context, request)
            return S3Response(status)

        return self.operation("PUT", name, permission, handle)

    def get(
        self, name: str, permission: str, render: Callable[[BucketEntry], S3Response]
    ) -> Operation:
        """Build the setting's GET operation. `render` may raise if the setting is unset."""

        async def handle(context: Context, request: S3Request) -> S3Response:
            return render(await find_bucket(context, request))

        return self.operation("GET", name, permission, handle)

    def delete(self, name: str, permission: str, **unset: Any) -> Operation:
        """Build the setting's DELETE operation, which resets the bucket's fields to `unset`."""

        async def handle(context: Context, request: S3Request) -> S3Response:
            await set_bucket_fields(context, request, **unset)
            return S3Response(204)

        return self.operation("DELETE", name, permission, handle)
