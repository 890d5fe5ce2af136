"""Rewrites the keys that a request names under MinIO's rules, so that later steps need no others."""

from urllib.parse import quote

from gateway.context import Context
from gateway.domain.imports import IMPORT_HEADER
from gateway.operations.leading_slashes import resolve_key
from gateway.operations.objects.copy_object import COPY_SOURCE_HEADER, parse_copy_source
from gateway.s3.errors import S3Error, invalid_request
from gateway.s3.headers import is_replication_or_import
from gateway.s3.message import S3Request
from placement.runtime.stages import require_task


async def translate_keys(context: Context, request: S3Request, operation_name: str) -> None:
    """Rewrite an authenticated request's key and copy source in place.

    Raises InvalidArgument, and InvalidRequest if the sender takes `/a` and `a` for two objects.
    """
    sent = request.key or ""
    if request.bucket and sent.startswith("/") and not _is_import_by_root(request):
        await require_task()
        upload_id = request.query.get("uploadId", "")
        request.key = await resolve_key(context, request.bucket, sent, upload_id)
        if request.key != sent and is_replication_or_import(request.headers):
            raise _merge_error()
    if operation_name in ("CopyObject", "UploadPartCopy"):
        await require_task()
        await _translate_copy_source(context, request, sent)


async def _translate_copy_source(context: Context, request: S3Request, sent_target: str) -> None:
    path, separator, query = request.headers[COPY_SOURCE_HEADER].partition("?")
    source = parse_copy_source({COPY_SOURCE_HEADER: path.replace("+", "%2B")})
    key = await resolve_key(context, source.bucket, source.key)
    # A move would then delete the only copy, and a restore would overwrite another object.
    is_onto_itself = (source.bucket, key) == (request.bucket, request.key)
    changes_stored_name = key == sent_target != request.key
    if (is_onto_itself and source.key != sent_target) or changes_stored_name:
        raise _merge_error()
    request.headers[COPY_SOURCE_HEADER] = quote(f"{source.bucket}/{key}") + separator + query


def _merge_error() -> S3Error:
    return invalid_request(
        "MinIO compatibility is on, so the keys with and without a leading slash would be the same"
        " object. Choose another key, or turn the setting off."
    )


def _is_import_by_root(request: S3Request) -> bool:
    """An import's source may have both `/a` and `a`. Nobody else may hide `a` behind a new `/a`."""
    principal = request.principal
    return IMPORT_HEADER in request.headers and principal is not None and principal.is_unrestricted
