"""Rewrites the keys that a request names under MinIO's rules, so that later steps need no others."""

from urllib.parse import quote

from gateway.context import Context
from gateway.domain.imports import IMPORT_HEADER
from gateway.operations.leading_slashes import resolve_key
from gateway.operations.objects.copy_object import COPY_SOURCE_HEADER, parse_copy_source
from gateway.s3.message import S3Request
from placement.runtime.stages import require_task


async def translate_keys(context: Context, request: S3Request, operation_name: str) -> None:
    """Rewrite an authenticated request's key and copy source in place. Raises InvalidArgument."""
    if request.bucket and request.key and request.key.startswith("/") and not _is_import(request):
        await require_task()
        upload_id = request.query.get("uploadId", "")
        request.key = await resolve_key(context, request.bucket, request.key, upload_id)
    if operation_name in ("CopyObject", "UploadPartCopy"):
        await require_task()
        path, separator, query = request.headers[COPY_SOURCE_HEADER].partition("?")
        source = parse_copy_source({COPY_SOURCE_HEADER: path.replace("+", "%2B")})
        key = await resolve_key(context, source.bucket, source.key)
        request.headers[COPY_SOURCE_HEADER] = quote(f"{source.bucket}/{key}") + separator + query


def _is_import(request: S3Request) -> bool:
    """An import's source may have both `/a` and `a`. Nobody else may hide `a` behind a new `/a`."""
    principal = request.principal
    return (
        IMPORT_HEADER in request.headers
        and principal is not None
        and principal.fast_path_account == principal.account_id
    )
