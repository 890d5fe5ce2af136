"""Copies, moves and restores objects on the server side. No data passes through the console."""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import takewhile
from typing import Final, NamedTuple
from urllib.parse import quote, urlencode

from gateway.http_client.documents import SentPart, completion_body, parse_error
from gateway.s3.history_names import parse_history_bucket_name
from ops.console import responses
from ops.console.store import ConsoleError, Query, StoreClient, parse_response, version_query
from ops.text.language import translate

PART_SIZE_BYTES: Final = 512 << 20
"""Larger objects are copied in parts of this size, because one copy is limited to 5 GiB."""
_COPIED_HEADERS: Final = (
    *("content-type", "cache-control", "content-disposition", "content-encoding"),
    *("content-language", "expires", "x-amz-storage-class", "x-amz-website-redirect-location"),
)
_RESTORED_HEADERS: Final = (
    *("x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id"),
    *("x-amz-storage-class", "x-amz-website-redirect-location"),
)


class ObjectRef(NamedTuple):
    """A reference to an object, or to a specific version of an object."""

    bucket: str
    key: str
    version: str = ""


async def copy_object(
    store: StoreClient, source: ObjectRef, target: ObjectRef, *, replace: bool = False
) -> None:
    """Copy an object with its metadata and tags.

    Raises ConsoleError if the target already exists, unless `replace` is set.
    """
    precondition = {} if replace else {"if-none-match": "*"}
    source_headers = await store.head_object(*source)
    size_bytes = int(source_headers.get("content-length", "0"))
    headers = {"x-amz-copy-source": _copy_source(source), **precondition}
    headers |= _restored_headers(source, source_headers)
    with precondition_as_409("object.already_exists", target.key, code="PreconditionFailed"):
        if size_bytes <= PART_SIZE_BYTES:
            response = await store.request("PUT", target.bucket, target.key, headers=headers)
            _require_success(response.body)
        else:
            await _copy_in_parts(store, source, target, source_headers, precondition)


async def move_object(store: StoreClient, source: ObjectRef, target: ObjectRef) -> None:
    """Move an object, by renaming it if possible. Raises ConsoleError if the target exists."""
    is_folder = source.key.endswith("/") or target.key.endswith("/")  # Folders cannot be renamed.
    if source.bucket == target.bucket and not is_folder:
        headers = {"x-amz-rename-source": "/" + quote(source.key), "if-none-match": "*"}
        query = (("renameObject", ""),)
        with precondition_as_409("object.already_exists", target.key, code="PreconditionFailed"):
            await store.request("PUT", target.bucket, target.key, query, headers=headers)
        return
    source_headers = await store.head_object(*source)
    await copy_object(store, source, target)
    # If the source was overwritten after the copy, deleting it would lose data.
    with precondition_as_409("object.replaced_during_move"):
        await store.delete(source.bucket, source.key, etag=source_headers["etag"])


async def make_version_current(
    store: StoreClient, bucket: str, key: str, version: str = ""
) -> None:
    """Restore a version by copying it over the current object.

    If `version` is empty, undelete the key by removing its delete markers instead.
    """
    if version:
        await copy_object(
            store, ObjectRef(bucket, key, version), ObjectRef(bucket, key), replace=True
        )
        return
    versions = (await store.list_versions(bucket, key, "")).versions
    markers = newest_delete_markers(versions)
    if len(markers) == len(versions):
        raise ConsoleError(404, "", translate("object.no_previous_version"))
    for marker in markers:
        await store.delete(bucket, key, marker.version)


def newest_delete_markers(
    versions: tuple[responses.ListedObject, ...],
) -> list[responses.ListedObject]:
    """Return the delete markers at the start of a key's versions, given newest first."""
    return list(takewhile(lambda each: each.is_marker, versions))


async def _copy_in_parts(
    store: StoreClient,
    source: ObjectRef,
    target: ObjectRef,
    source_headers: dict[str, str],
    precondition: dict[str, str],
) -> None:
    headers = {
        name: value
        for name, value in source_headers.items()
        if name in _COPIED_HEADERS or name.startswith("x-amz-meta-")
    } | _restored_headers(source, source_headers)
    if tags := await store.get_tags(*source):
        headers["x-amz-tagging"] = urlencode(tags)
    destination = target.bucket, target.key
    upload = await start_upload(store, *destination, headers)
    try:
        part_etags = {}
        size_bytes = int(source_headers["content-length"])
        for number, begin in enumerate(range(0, size_bytes, PART_SIZE_BYTES), 1):
            end = min(begin + PART_SIZE_BYTES, size_bytes) - 1
            query: Query = (("partNumber", str(number)), ("uploadId", upload))
            part_headers = {
                "x-amz-copy-source": _copy_source(source),
                "x-amz-copy-source-range": f"bytes={begin}-{end}",
                "x-amz-copy-source-if-match": source_headers["etag"],
            }
            with precondition_as_409("errors.OperationAborted"):
                response = await store.request("PUT", *destination, query, headers=part_headers)
            _require_success(response.body)
            part_etags[number] = parse_response(
                lambda body: responses.element_text(body, "ETag", "CopyPartResult"), response.body
            )
        await complete_upload(store, *destination, upload, part_etags, precondition)
    except ConsoleError:
        await store.request("DELETE", *destination, (("uploadId", upload),))
        raise


async def start_upload(store: StoreClient, bucket: str, key: str, headers: dict[str, str]) -> str:
    """Start a multipart upload, and return its ID."""
    response = await store.request("POST", bucket, key, (("uploads", ""),), headers=headers)
    root = "InitiateMultipartUploadResult"
    return parse_response(lambda xml: responses.element_text(xml, "UploadId", root), response.body)


async def complete_upload(
    store: StoreClient,
    bucket: str,
    key: str,
    upload: str,
    etags: dict[int, str],
    headers: dict[str, str],
) -> None:
    """Complete a multipart upload, given the ETag of each part by part number."""
    body = completion_body(SentPart(number, etag) for number, etag in etags.items())
    query = (("uploadId", upload),)
    _require_success((await store.request("POST", bucket, key, query, body, headers=headers)).body)


def _restored_headers(source: ObjectRef, source_headers: dict[str, str]) -> dict[str, str]:
    """Return headers that preserve the attributes which a copy from bucket history would reset."""
    if parse_history_bucket_name(source.bucket) is None:
        return {}
    return {name: source_headers[name] for name in _RESTORED_HEADERS if name in source_headers}


def _copy_source(source: ObjectRef) -> str:
    text = quote(f"{source.bucket}/{source.key}")
    return text + "".join(
        f"?versionId={quote(value)}" for _, value in version_query(source.version)
    )


def _require_success(body: bytes) -> None:
    """Raise ConsoleError if a 200 response contains an error, as it can after a long operation."""
    code, message = parse_error(body)
    if code or message:
        raise ConsoleError(409 if code == "PreconditionFailed" else 500, code, message)


@contextmanager
def precondition_as_409(text: str, name: str = "", *, code: str = "") -> Iterator[None]:
    """Turn a failed precondition into a 409 error about `name`, with the translation key `text`."""
    try:
        yield
    except ConsoleError as error:
        if error.code != "PreconditionFailed":
            raise
        raise ConsoleError(409, code, translate(text, name=name)) from error
