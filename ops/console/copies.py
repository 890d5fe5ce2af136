"""Copies, moves and restores objects on the server side. No data passes through the console."""

from base64 import b64encode
from hashlib import md5
from typing import Final, NamedTuple
from urllib.parse import quote, urlencode

from gateway.s3.xml import document, element
from ops.console import responses as answers
from ops.console.store import Query, Refused, Store, of_version, read
from ops.text.language import say

PART_SIZE_BYTES: Final = 512 << 20
"""Larger objects are copied in parts of this size, because one copy is limited to 5 GiB."""
_KEPT: Final = (
    *("content-type", "cache-control", "content-disposition", "content-encoding"),
    *("content-language", "expires", "x-amz-storage-class", "x-amz-website-redirect-location"),
)


class Named(NamedTuple):
    """A reference to an object, or to a specific version of an object."""

    bucket: str
    key: str
    version: str = ""


async def copy(store: Store, source: Named, target: Named, *, replace: bool = False) -> None:
    """Copy an object with its metadata and tags.

    Raises Refused if the target already exists, unless `replace` is set.
    """
    only_new = {} if replace else {"if-none-match": "*"}
    told = await store.head(*source)
    size_bytes = int(told.get("content-length", "0"))
    headers = {"x-amz-copy-source": _source(source), **only_new}
    try:
        if size_bytes <= PART_SIZE_BYTES:
            answer = await store.ask("PUT", target.bucket, target.key, headers=headers)
            _demand_success(answer.body)
        else:
            await _copy_in_parts(store, source, target, told, only_new)
    except Refused as refused:
        raise _taken(refused, target) from refused


async def move(store: Store, source: Named, target: Named) -> None:
    """Move an object, by renaming it if possible. Raises Refused if the target already exists."""
    is_folder = source.key.endswith("/") or target.key.endswith("/")  # Folders cannot be renamed.
    if source.bucket == target.bucket and not is_folder:
        headers = {"x-amz-rename-source": "/" + quote(source.key), "if-none-match": "*"}
        query = (("renameObject", ""),)
        try:
            await store.ask("PUT", target.bucket, target.key, query, headers=headers)
        except Refused as refused:
            raise _taken(refused, target) from refused
        return
    told = await store.head(*source)
    await copy(store, source, target)
    try:
        await store.delete(source.bucket, source.key, etag=told["etag"])
    except Refused as refused:
        if refused.code != "PreconditionFailed":
            raise
        # The source was overwritten after the copy, so deleting it would lose data.
        raise Refused(409, "", say("object.replaced_during_move")) from refused


async def restore(store: Store, bucket: str, key: str, version: str = "") -> None:
    """Restore a version by copying it over the current object.

    If `version` is empty, undelete the key by removing its delete markers instead.
    """
    if version:
        await copy(store, Named(bucket, key, version), Named(bucket, key), replace=True)
        return
    found = (await store.versions(bucket, key, "")).found
    markers = leading_markers(found)
    if len(markers) == len(found):
        raise Refused(404, "", say("object.no_previous_version"))
    for marker in markers:
        await store.delete(bucket, key, marker.version)


def leading_markers(versions: tuple[answers.Listed, ...]) -> list[answers.Listed]:
    """Return the delete markers at the start of a key's versions, which are ordered newest
    first.
    """
    found = []
    for each in versions:
        if not each.is_marker:
            break
        found.append(each)
    return found


async def _copy_in_parts(
    store: Store, source: Named, target: Named, told: dict[str, str], only_new: dict[str, str]
) -> None:
    headers = {
        name: value
        for name, value in told.items()
        if name in _KEPT or name.startswith("x-amz-meta-")
    }
    if tags := await store.tags(*source):
        headers["x-amz-tagging"] = urlencode(tags)
    place = target.bucket, target.key
    begun = await store.ask("POST", *place, (("uploads", ""),), headers=headers)
    upload = read(
        lambda body: answers.text_in(body, "UploadId", "InitiateMultipartUploadResult"), begun.body
    )
    try:
        tags_of_parts = {}
        size_bytes = int(told["content-length"])
        for number, begin in enumerate(range(0, size_bytes, PART_SIZE_BYTES), 1):
            end = min(begin + PART_SIZE_BYTES, size_bytes) - 1
            query: Query = (("partNumber", str(number)), ("uploadId", upload))
            asked = {
                "x-amz-copy-source": _source(source),
                "x-amz-copy-source-range": f"bytes={begin}-{end}",
                "x-amz-copy-source-if-match": told["etag"],
            }
            try:
                answer = await store.ask("PUT", *place, query, headers=asked)
            except Refused as refused:
                if refused.code != "PreconditionFailed":
                    raise
                raise Refused(409, "", say("errors.OperationAborted")) from refused
            _demand_success(answer.body)
            tags_of_parts[number] = read(
                lambda body: answers.text_in(body, "ETag", "CopyPartResult"), answer.body
            )
        await complete(store, *place, upload, tags_of_parts, only_new)
    except Refused:
        await store.ask("DELETE", *place, (("uploadId", upload),))
        raise


async def complete(
    store: Store,
    bucket: str,
    key: str,
    upload: str,
    entity_tags: dict[int, str],
    headers: dict[str, str],
) -> None:
    """Complete a multipart upload, given the ETag of each part by part number."""
    parts = (
        f"<Part>{element('PartNumber', str(number))}{element('ETag', tag)}</Part>"
        for number, tag in sorted(entity_tags.items())
    )
    body = document("CompleteMultipartUpload", parts)
    query = (("uploadId", upload),)
    _demand_success((await store.ask("POST", bucket, key, query, body, headers=headers)).body)


def digest(body: bytes) -> dict[str, str]:
    """Return the Content-MD5 header that S3 requires for some request bodies."""
    return {"content-md5": b64encode(md5(body, usedforsecurity=False).digest()).decode()}


def _source(named: Named) -> str:
    text = quote(f"{named.bucket}/{named.key}")
    return text + "".join(f"?versionId={quote(value)}" for _, value in of_version(named.version))


def _demand_success(body: bytes) -> None:
    """Raise Refused if a 200 response contains an error, as it can after a long operation."""
    code, message = answers.refusal_in(body)
    if code or message:
        raise Refused(409 if code == "PreconditionFailed" else 500, code, message)


def _taken(refused: Refused, target: Named) -> Refused:
    if refused.code != "PreconditionFailed":
        return refused
    return Refused(409, refused.code, say("object.already_exists", name=target.key))
