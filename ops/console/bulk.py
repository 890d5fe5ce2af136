"""Deletes, restores, copies and moves many objects in short steps.

Each step does a bounded amount of work and returns a cursor for the next step, so the browser can
show progress and the user can stop the job.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from gateway.http_client.documents import content_md5_header
from gateway.s3.xml import document, element
from ops.console import responses
from ops.console.copies import (
    ObjectRef,
    copy_object,
    make_version_current,
    move_object,
    newest_delete_markers,
)
from ops.console.errors import describe_error
from ops.console.store import ConsoleError, StoreClient, nonempty_query, parse_response
from ops.console.undo import Deletion, find_deleted
from ops.text.language import translate

DELETES_PER_STEP: Final = 1000
COPIES_PER_STEP: Final = 64
CONCURRENCY: Final = 8
FAILURE_REASONS_MAX: Final = 20
ACTIONS: Final = ("delete", "restore", "copy", "move", "empty", "undo")
_INVALID_IN_XML: Final = re.compile("[\0-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")


@dataclass(frozen=True, slots=True)
class BulkJob:
    """A bulk action on the given keys and on everything in the given folders.

    Copies and moves replace the key prefix `base` with `target`. The action "empty" deletes every
    version, and "undo" restores the objects of the encoded `deletion`.
    """

    action: str
    bucket: str
    keys: tuple[str, ...] = ()
    folders: tuple[str, ...] = ()
    base: str = ""
    target_bucket: str = ""
    target: str = ""
    deletion: str = ""


@dataclass(slots=True)
class StepResult:
    """The outcome of one step of a bulk job. `next_cursor` is "" after the last step."""

    done: int = 0
    failed: int = 0
    reasons: list[str] = field(default_factory=list)
    first_error: ConsoleError | None = None
    next_cursor: str = ""

    def record_failure(self, key: str, error: ConsoleError) -> None:
        self.failed += 1
        self.first_error = self.first_error or error
        if len(self.reasons) < FAILURE_REASONS_MAX:
            self.reasons.append(f"{key}: {error}")

    def merge(self, later: StepResult) -> None:
        """Add the counts of the job's next batch to this result, and take over its cursor."""
        self.done += later.done
        self.failed += later.failed
        self.first_error = self.first_error or later.first_error
        self.next_cursor = later.next_cursor


class _Cursor(NamedTuple):
    """Where a bulk job resumes: the index of a folder, and the last key and version processed."""

    folder: int
    key: str = ""
    version: str = ""

    @classmethod
    def parse(cls, text: str) -> _Cursor:
        folder, _, rest = text.partition("/")
        version, _, key = rest.partition("/")
        if not folder.isdecimal():
            raise ConsoleError(400, "", translate("error_page.not_found"))
        return cls(int(folder), key, version)

    def __str__(self) -> str:
        return f"{self.folder}/{self.version}/{self.key}"


async def run_bulk_job_step(store: StoreClient, job: BulkJob, cursor: str) -> StepResult:
    """Run one step of a bulk job from `cursor`. An empty cursor starts with the job's keys.

    Raises ConsoleError if a folder cannot be listed.
    """
    if job.action == "undo":
        return await _undo_step(store, Deletion.parse(job.deletion), cursor)
    result = StepResult()
    if not cursor:
        if job.keys:
            await _apply_to_keys(store, job, job.keys, result)
        result.next_cursor = str(_Cursor(0)) if job.folders else ""
        return result
    position = _Cursor.parse(cursor)
    if position.folder >= len(job.folders):
        return result
    after = await _apply_to_folder(store, job, job.folders[position.folder], position, result)
    if after is None and position.folder + 1 < len(job.folders):
        after = _Cursor(position.folder + 1)
    result.next_cursor = "" if after is None else str(after)
    return result


async def _undo_step(store: StoreClient, deletion: Deletion, cursor: str) -> StepResult:
    """Copy some deleted objects back from the history. A key that was written again is reported."""
    sources, cursor = await find_deleted(store, deletion, cursor, COPIES_PER_STEP)
    result = StepResult(next_cursor=cursor)

    async def restore(key: str) -> None:
        await copy_object(store, ObjectRef(sources[key], key), ObjectRef(deletion.bucket, key))

    await _run_concurrently_and_count(sources, restore, result)
    return result


async def _apply_to_keys(
    store: StoreClient, job: BulkJob, keys: Iterable[str], result: StepResult
) -> None:
    match job.action:
        case "delete":
            await delete_objects(store, job.bucket, [(key, "") for key in keys], result)
        case "restore":
            await _run_concurrently_and_count(
                keys, lambda key: make_version_current(store, job.bucket, key), result
            )
        case "copy" | "move":
            action = copy_object if job.action == "copy" else move_object

            async def transfer(key: str) -> None:
                target = ObjectRef(job.target_bucket, job.target + key.removeprefix(job.base))
                await action(store, ObjectRef(job.bucket, key), target)

            await _run_concurrently_and_count(keys, transfer, result)
        case _:
            raise ConsoleError(404, "", translate("error_page.not_found"))


async def _apply_to_folder(
    store: StoreClient, job: BulkJob, folder: str, cursor: _Cursor, result: StepResult
) -> _Cursor | None:
    """Process one page of a folder. Return the next cursor, or None at the end of the folder."""
    if job.action in ("restore", "empty"):
        return await _apply_to_versions(store, job, folder, cursor, result)
    limit = DELETES_PER_STEP if job.action == "delete" else COPIES_PER_STEP
    page = await store.list_folder(job.bucket, folder, cursor.key, is_flat=True, limit=limit)
    await _apply_to_keys(store, job, [each.key for each in page.objects], result)
    return cursor._replace(key=page.objects[-1].key) if page.next_token else None


async def _apply_to_versions(
    store: StoreClient, job: BulkJob, folder: str, cursor: _Cursor, result: StepResult
) -> _Cursor | None:
    query = (
        *(("versions", ""), ("encoding-type", "url"), ("max-keys", str(DELETES_PER_STEP))),
        ("prefix", folder),
        *nonempty_query({"key-marker": cursor.key, "version-id-marker": cursor.version}),
    )
    versions, (key, version) = await store.get(responses.parse_all_versions, query, job.bucket)
    if job.action == "restore" and key and len({each.key for each in versions}) > 1:
        # The last key's versions may continue on the next page, so leave that key for the next
        # step.
        versions = tuple(each for each in versions if each.key != versions[-1].key)
        key, version = versions[-1].key, ""
    items = versions if job.action == "empty" else _markers_to_remove(versions)
    await delete_objects(store, job.bucket, [(each.key, each.version) for each in items], result)
    if key:
        return _Cursor(cursor.folder, key, version)
    if job.action == "empty":
        await _abort_uploads(store, job.bucket, folder)
    return None


def _markers_to_remove(entries: tuple[responses.ListedObject, ...]) -> list[responses.ListedObject]:
    """Return the delete markers that hide an existing version, given one page of versions."""
    by_key: dict[str, list[responses.ListedObject]] = {}
    for each in entries:
        by_key.setdefault(each.key, []).append(each)
    return [
        marker
        for versions in by_key.values()
        if versions[0].is_latest and not all(each.is_marker for each in versions)
        for marker in newest_delete_markers(tuple(versions))
    ]


async def delete_objects(
    store: StoreClient, bucket: str, items: list[tuple[str, str]], result: StepResult
) -> None:
    """Delete (key, version ID) pairs in batches. An empty version ID deletes the current object."""
    unbatchable = [each for each in items if _INVALID_IN_XML.search(each[0])]
    batchable = [each for each in items if each not in unbatchable] if unbatchable else items

    async def delete_one(each: tuple[str, str]) -> None:
        await store.delete(bucket, *each)

    await _run_concurrently_and_count(unbatchable, delete_one, result)
    for begin in range(0, len(batchable), DELETES_PER_STEP):
        batch = batchable[begin : begin + DELETES_PER_STEP]
        objects = (
            f"<Object>{element('Key', key)}"
            f"{element('VersionId', version) if version else ''}</Object>"
            for key, version in batch
        )
        body = document("Delete", ("<Quiet>true</Quiet>", *objects))
        try:
            response = await store.request(
                "POST", bucket, query=(("delete", ""),), body=body, headers=content_md5_header(body)
            )
            undeleted = [
                (
                    key,
                    ConsoleError(
                        403 if code == "AccessDenied" else 409, code, describe_error(code, message)
                    ),
                )
                for key, code, message in parse_response(
                    responses.parse_delete_errors, response.body
                )
            ]
        except ConsoleError as batch_error:
            undeleted = [(key, batch_error) for key, _ in batch]
        result.done += len(batch) - len(undeleted)
        for key, error in undeleted:
            result.record_failure(key, error)


async def _run_concurrently_and_count(
    items: Iterable[str] | Iterable[tuple[str, str]],
    action: Callable[..., Awaitable[None]],
    result: StepResult,
) -> None:
    """Run `action` on the items with limited concurrency, counting successes and failures.

    One item's ConsoleError does not stop the others. CredentialsInvalid stops all of them and is
    raised.
    """
    pending = list(items)[::-1]

    async def worker() -> None:
        while pending:
            item = pending.pop()
            try:
                await action(item)
                result.done += 1
            except ConsoleError as error:
                result.record_failure(item if isinstance(item, str) else item[0], error)

    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(CONCURRENCY):
                group.create_task(worker())
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from errors


async def _abort_uploads(store: StoreClient, bucket: str, folder: str) -> None:
    """Abort the incomplete multipart uploads in a folder, which use space but are not listed."""
    query = (("uploads", ""), ("encoding-type", "url"), ("prefix", folder))
    while uploads := await store.get(responses.parse_uploads, query, bucket):
        for key, upload in uploads:
            await store.request("DELETE", bucket, key, (("uploadId", upload),))
