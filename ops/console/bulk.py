"""Deletes, restores, copies and moves many objects in short steps.

Each step does a bounded amount of work and returns a cursor for the next step, so the browser can
show progress and the user can stop the job.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from gateway.s3.xml import document, element
from ops.console import responses as answers
from ops.console.copies import Named, copy, digest, leading_markers, move, restore
from ops.console.errors import explained
from ops.console.store import Refused, Store, read
from ops.text.language import say

DELETED_A_STEP: Final = 1000
COPIED_A_STEP: Final = 64
AT_ONCE: Final = 8
FAILURES_SHOWN_MAX: Final = 20
ACTIONS: Final = ("delete", "restore", "copy", "move", "empty")
"""The bulk actions that `Job.action` can name."""
_NOT_FOR_XML: Final = re.compile("[\0-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")


@dataclass(frozen=True, slots=True)
class Job:
    """A bulk action on the given keys and on everything in the given folders.

    Copies and moves replace the key prefix `base` with `target`. The action "empty" deletes every
    version.
    """

    action: str
    bucket: str
    keys: tuple[str, ...] = ()
    folders: tuple[str, ...] = ()
    base: str = ""
    target_bucket: str = ""
    target: str = ""


@dataclass(slots=True)
class Step:
    """The outcome of one step of a bulk job. `next_cursor` is "" after the last step."""

    done: int = 0
    failed: int = 0
    reasons: list[str] = field(default_factory=list)
    first: Refused | None = None
    following: str = ""

    def fail(self, key: str, why: Refused) -> None:
        """Count a key as failed, and keep its error for display."""
        self.failed += 1
        self.first = self.first or why
        if len(self.reasons) < FAILURES_SHOWN_MAX:
            self.reasons.append(f"{key}: {why}")

    def take(self, later: "Step") -> None:
        """Add the counts of a later step to this result, and take over its cursor."""
        self.done += later.done
        self.failed += later.failed
        self.first = self.first or later.first
        self.following = later.following


class _Place(NamedTuple):
    """The position at which a step resumes: a folder index, and the last key and version done."""

    folder: int
    key: str = ""
    version: str = ""

    @classmethod
    def of(cls, text: str) -> "_Place":
        folder, _, rest = text.partition("/")
        version, _, key = rest.partition("/")
        if not folder.isdecimal():
            raise Refused(400, "", say("error_page.not_found"))
        return cls(int(folder), key, version)

    def __str__(self) -> str:
        return f"{self.folder}/{self.version}/{self.key}"


async def step(store: Store, job: Job, begins: str) -> Step:
    """Run one step of a bulk job from `cursor`. An empty cursor starts with the job's keys.

    Raises Refused if a folder cannot be listed.
    """
    done = Step()
    if not begins:
        if job.keys:
            await _on_keys(store, job, job.keys, done)
        done.following = str(_Place(0)) if job.folders else ""
        return done
    place = _Place.of(begins)
    if place.folder >= len(job.folders):
        return done
    after = await _on_folder(store, job, job.folders[place.folder], place, done)
    if after is None and place.folder + 1 < len(job.folders):
        after = _Place(place.folder + 1)
    done.following = "" if after is None else str(after)
    return done


async def _on_keys(store: Store, job: Job, keys: Iterable[str], done: Step) -> None:
    match job.action:
        case "delete":
            await delete(store, job.bucket, [(key, "") for key in keys], done)
        case "restore":
            await _each(keys, lambda key: restore(store, job.bucket, key), done)
        case "copy" | "move":
            act = copy if job.action == "copy" else move

            async def transfer(key: str) -> None:
                target = Named(job.target_bucket, job.target + key.removeprefix(job.base))
                await act(store, Named(job.bucket, key), target)

            await _each(keys, transfer, done)
        case _:
            raise Refused(404, "", say("error_page.not_found"))


async def _on_folder(
    store: Store, job: Job, folder: str, place: _Place, done: Step
) -> _Place | None:
    """Process one page of a folder. Return the next cursor, or None at the end of the folder."""
    if job.action in ("restore", "empty"):
        return await _on_versions(store, job, folder, place, done)
    most = DELETED_A_STEP if job.action == "delete" else COPIED_A_STEP
    query = (
        *(("list-type", "2"), ("encoding-type", "url"), ("max-keys", str(most))),
        *(("prefix", folder), ("start-after", place.key)),
    )
    found = read(answers.folder_in, (await store.ask("GET", job.bucket, query=query)).body)
    await _on_keys(store, job, [each.key for each in found.objects], done)
    return place._replace(key=found.objects[-1].key) if found.following else None


async def _on_versions(
    store: Store, job: Job, folder: str, place: _Place, done: Step
) -> _Place | None:
    query = (
        *(("versions", ""), ("encoding-type", "url"), ("max-keys", str(DELETED_A_STEP))),
        ("prefix", folder),
        *((("key-marker", place.key),) if place.key else ()),
        *((("version-id-marker", place.version),) if place.version else ()),
    )
    answer = await store.ask("GET", job.bucket, query=query)
    found, (key, version) = read(answers.flat_versions_in, answer.body)
    if job.action == "restore" and key and len({each.key for each in found}) > 1:
        # The last key's versions may continue on the next page, so leave that key for the next
        # step.
        found = tuple(each for each in found if each.key != found[-1].key)
        key, version = found[-1].key, ""
    wanted = found if job.action == "empty" else _hiding(found)
    await delete(store, job.bucket, [(each.key, each.version) for each in wanted], done)
    if key:
        return _Place(place.folder, key, version)
    if job.action == "empty":
        await _abort_uploads(store, job.bucket, folder)
    return None


def _hiding(found: tuple[answers.Listed, ...]) -> list[answers.Listed]:
    """Return the delete markers that hide an existing version, given one page of versions."""
    of_keys: dict[str, list[answers.Listed]] = {}
    for each in found:
        of_keys.setdefault(each.key, []).append(each)
    return [
        marker
        for versions in of_keys.values()
        if versions[0].is_latest and not all(each.is_marker for each in versions)
        for marker in leading_markers(tuple(versions))
    ]


async def delete(store: Store, bucket: str, named: list[tuple[str, str]], done: Step) -> None:
    """Delete (key, version ID) pairs in batches. An empty version ID deletes the current object."""
    odd = [each for each in named if _NOT_FOR_XML.search(each[0])]
    plain = [each for each in named if each not in odd] if odd else named

    async def delete_one(each: tuple[str, str]) -> None:
        await store.delete(bucket, *each)

    await _each(odd, delete_one, done)
    for begin in range(0, len(plain), DELETED_A_STEP):
        some = plain[begin : begin + DELETED_A_STEP]
        objects = (
            f"<Object>{element('Key', key)}"
            f"{element('VersionId', version) if version else ''}</Object>"
            for key, version in some
        )
        body = document("Delete", ("<Quiet>true</Quiet>", *objects))
        try:
            answer = await store.ask(
                "POST", bucket, query=(("delete", ""),), body=body, headers=digest(body)
            )
            undeleted = [
                (
                    key,
                    Refused(403 if code == "AccessDenied" else 409, code, explained(code, message)),
                )
                for key, code, message in read(answers.undeleted_in, answer.body)
            ]
        except Refused as refused:
            undeleted = [(key, refused) for key, _ in some]
        done.done += len(some) - len(undeleted)
        for key, why in undeleted:
            done.fail(key, why)


async def _each(
    wanted: Iterable[str] | Iterable[tuple[str, str]],
    act: Callable[..., Awaitable[None]],
    done: Step,
) -> None:
    """Run `action` on the items with limited concurrency, counting successes and failures.

    One item's Refused does not stop the others. CredentialsOver stops all of them and is raised.
    """
    left = list(wanted)[::-1]

    async def act_on_some() -> None:
        while left:
            one = left.pop()
            try:
                await act(one)
                done.done += 1
            except Refused as refused:
                done.fail(one if isinstance(one, str) else one[0], refused)

    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(AT_ONCE):
                group.create_task(act_on_some())
    except ExceptionGroup as several:
        raise several.exceptions[0] from several


async def _abort_uploads(store: Store, bucket: str, folder: str) -> None:
    """Abort the incomplete multipart uploads in a folder, which use space but are not listed."""
    query = (("uploads", ""), ("encoding-type", "url"), ("prefix", folder))
    while found := read(answers.uploads_in, (await store.ask("GET", bucket, query=query)).body):
        for key, upload in found:
            await store.ask("DELETE", bucket, key, (("uploadId", upload),))
