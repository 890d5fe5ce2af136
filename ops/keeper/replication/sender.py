"""Copies one version or delete marker to a bucket of another store.

A multipart object goes in the parts that it has, so that it gets the same ETag there.
"""

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from http import HTTPStatus
from typing import Final, Protocol

from gateway.context import Context
from gateway.domain.replication import REPLICA_HEADER, ReplicationRule
from gateway.domain.versions import version_text
from gateway.http.response_head import SERVER_NAME
from gateway.http_client.s3_client import RemoteRequestError, RemoteResponse
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.records import ObjectRecord, PartRef
from gateway.objects.manifest import parts_of
from gateway.operations.objects.encryption import source_data_key
from gateway.operations.objects.lock_headers import BYPASS
from gateway.operations.objects.ranges import stream_range
from gateway.s3.elements import name_of, parse_document
from gateway.s3.errors import S3Error
from ops.keeper.replication import requests as says
from placement.buffer import Buffer

_TRY_AGAIN: Final = frozenset({401, 407, 408, 425, 429})
_OF_EVERY_VERSION: Final = frozenset(
    {
        *("InvalidAccessKeyId", "SignatureDoesNotMatch", "RequestTimeTooSkewed", "NoSuchBucket"),
        *("AuthorizationHeaderMalformed", "PermanentRedirect", "TemporaryRedirect"),
    }
)
"""Errors that say nothing of the version which is sent: were each refused for them, those that are not
current any more would never come to a store that gives ids of its own."""
_OF_WHAT_IS_SENT: Final = frozenset({400, 411, 413, 414, 431, 501})
"""Statuses that say something of the version even where no error of S3 comes with them. Any other answer
without one is not the store's but of what stands before it: a proxy, a login, a page that says "back soon"."""
_DELETED_THERE: Final = frozenset({"NoSuchKey", "NoSuchVersion", "MethodNotAllowed"})
"""Errors of what would change a version that was deleted, or is behind a delete marker."""
_PART_PAUSES_SECONDS: Final = (1.0, 4.0, 16.0)
"""Before a part is sent again: of thousands one may fail, and all would begin anew."""
_AT_ONCE_SIZE_BYTES_MAX: Final = 256 << 10
"""Bodies up to this go with the head of their request; larger ones when the store has said that it wants
them."""
Query = tuple[tuple[str, str], ...]
Note = Callable[[str], Awaitable[None]]


class Refused(Exception):
    """The other store will not take this version as it is; it may take others. `code` is that of its
    answer, if there is one."""

    def __init__(self, told: str, code: str = "") -> None:
        super().__init__(told)
        self.code = code


class _InvalidRequest(Refused):
    """The code of the answer. Among others, a part without a checksum is refused so."""


class _IsThere(Refused):
    """The other store has this version already: the answer to an earlier try was lost. Of what changes a
    version this is a refusal like others: nobody makes a condition there."""


class Store(Protocol):
    """Another store, as `gateway.http_client.s3_client.S3Client` speaks to it."""

    async def request(
        self,
        method: str,
        bucket: str,
        key: str = "",
        query: Query = (),
        headers: Mapping[str, str] | None = None,
        body: bytes | AsyncIterator[Buffer] = b"",
        size_bytes: int = 0,
    ) -> RemoteResponse:
        """Raises RemoteFailed when there is no answer."""
        ...

    def close(self) -> None:
        """After the last question."""
        ...


class ReplicaSender:
    """To one bucket there."""

    def __init__(self, context: Context, store: Store, bucket: str) -> None:
        self._context = context
        self._store = store
        self._bucket = bucket
        self.sent_bytes = 0
        self._wants_checksums = False

    async def send(self, version: ObjectEntry, rule: ReplicationRule, note: Note) -> bool:
        """Whether the store did not have it yet. `note` is told of an upload that begins: whoever goes on
        after this process ends it. Raises Refused; RemoteFailed when the store is unwell; and what reading
        the object raises."""
        record, key = self._record(version), version.key
        with contextlib.suppress(_IsThere):
            if record.delete_marker:
                done = await self._ask("DELETE", key, headers=says.replica_header(record))
                if done.status != HTTPStatus.NO_CONTENT:
                    raise _no_answer_of_s3(done)
            elif record.etag_parts:
                await self._send_parts(record, key, rule, note)
            else:
                headers = {
                    **says.headers_of_object(record, rule),
                    **says.headers_of_body(record),
                    **says.replica_header(record),
                }
                await self._send_bytes(record, key, (), headers, 0, record.size_bytes)
            return True
        return False

    async def end_upload(self, key: str, upload_id: str) -> None:
        """One that will not be completed, if it is still there. Raises RemoteFailed."""
        query = (("uploadId", upload_id),)
        _demand_well(await self._store.request("DELETE", self._bucket, key, query))

    async def keeps_ids(self) -> bool:
        """Whether versions have the same ids there, and so the same order, in whatever order they are
        sent. Raises as `send`."""
        answer = await self._store.request("HEAD", self._bucket)
        _demand_well(answer)
        if answer.status == HTTPStatus.NOT_FOUND:
            raise _no_answer_of_s3(answer)
        # Many a proxy puts its own name in place of the store's.
        return REPLICA_HEADER in answer.headers or answer.headers.get("server") == SERVER_NAME

    async def amend(
        self, version: ObjectEntry, *, is_current: bool, may_end_retention: bool
    ) -> None:
        """Send what may change of a version that was sent: tags, retention, legal hold. A store that
        gave it another id is told of the current one only. `may_end_retention`: one that the version has
        there may be left from here; else it is the other bucket's own, and stays. Raises as `send`."""
        record, key = self._record(version), version.key
        query: Query = (("versionId", version_text(says.id_there(record))),)
        found = await self._look_at(key, query)
        if found.status >= 300 and not await self.keeps_ids():
            if not is_current:
                return
            query = ()
            found = await self._look_at(key, query)
        yields = may_end_retention and says.yields_governance(
            found.headers, record.retention, self._context.clock.now_ms()
        )
        try:
            await self._change(record, key, query, yields=yields)
        except Refused as refusal:
            # Why it could not be looked at is told only now: no body comes with a HEAD.
            if found.status < 300 or refusal.code not in _DELETED_THERE:
                raise

    async def _look_at(self, key: str, query: Query) -> RemoteResponse:
        found = await self._store.request("HEAD", self._bucket, key, query)
        _demand_well(found)
        if found.status < 300 and "etag" not in found.headers:
            raise _no_answer_of_s3(found)
        return found

    async def _change(self, record: ObjectRecord, key: str, query: Query, *, yields: bool) -> None:
        """`yields`: a retention in governance mode is to be passed over."""
        if record.tags:
            await self._ask("PUT", key, (("tagging", ""), *query), says.tagging(record.tags))
        else:
            await self._ask("DELETE", key, (("tagging", ""), *query))
        if record.retention is not None or yields:
            headers = {BYPASS: "true"} if yields else {}
            body = says.retention(record.retention)
            await self._ask("PUT", key, (("retention", ""), *query), body, headers)
        if record.hold is not None:
            await self._ask("PUT", key, (("legal-hold", ""), *query), says.legal_hold(record))

    def _record(self, version: ObjectEntry) -> ObjectRecord:
        return says.without_past_retention(version.record, self._context.clock.now_ms())

    async def _send_parts(
        self, record: ObjectRecord, key: str, rule: ReplicationRule, note: Note
    ) -> None:
        is_wanted = self._wants_checksums
        try:
            await self._send_upload(record, key, rule, note, is_wanted=is_wanted)
        except _InvalidRequest:
            if is_wanted or says.is_locked(record):
                raise
            # A bucket with a default retention takes no part without one, and does not say so before.
            await self._send_upload(record, key, rule, note, is_wanted=True)
            self._wants_checksums = True

    async def _send_upload(
        self,
        record: ObjectRecord,
        key: str,
        rule: ReplicationRule,
        note: Note,
        *,
        is_wanted: bool,
    ) -> None:
        """`is_wanted`: checksums of the parts are (`replica_requests.part_checksum`)."""
        headers = {
            **says.headers_of_object(record, rule),
            **says.headers_of_upload(record, is_wanted=is_wanted),
        }
        begun = await self._ask("POST", key, (("uploads", ""),), headers=headers)
        upload_id = _text_in(begun, "InitiateMultipartUploadResult", "UploadId")
        upload = (("uploadId", upload_id),)
        try:
            await note(upload_id)
            sent, offset = [], 0
            for part in await parts_of(record, self._context.objects):
                proof = says.part_checksum(record, part.checksum, is_wanted=is_wanted)
                sent.append(await self._send_part(record, key, upload, part, offset, proof))
                offset += part.size_bytes
            if not says.is_same(record, sent):
                raise Refused("the parts have other ETags there")
            body = says.completion(sent)
            done = await self._ask("POST", key, upload, body, says.replica_header(record))
            _text_in(done, "CompleteMultipartUploadResult", "ETag")
        except Exception:  # who breaks it off cannot wait for a store
            with contextlib.suppress(RemoteRequestError):
                await self.end_upload(key, upload_id)
            raise

    async def _send_part(
        self,
        record: ObjectRecord,
        key: str,
        upload: Query,
        part: PartRef,
        offset: int,
        proof: tuple[dict[str, str], str],
    ) -> says.SentPart:
        headers, checksum = proof
        query = (("partNumber", str(part.number)), *upload)
        pauses = iter(_PART_PAUSES_SECONDS)
        while True:
            try:
                answer = await self._send_bytes(
                    record, key, query, headers, offset, part.size_bytes
                )
                break
            except RemoteRequestError:
                if (seconds := next(pauses, None)) is None:
                    raise
                await self._context.clock.sleep(seconds)
        is_encrypted = "x-amz-server-side-encryption" in answer.headers
        etag = answer.headers.get("etag", "")
        return says.SentPart(part.number, etag, checksum, is_encrypted)

    async def _send_bytes(
        self,
        record: ObjectRecord,
        key: str,
        query: Query,
        headers: Mapping[str, str],
        offset: int,
        size_bytes: int,
    ) -> RemoteResponse:
        data_key = await source_data_key(self._context, record.encryption, None)
        stream = await stream_range(self._context, record, offset, size_bytes, data_key)

        async def pieces() -> AsyncIterator[Buffer]:
            async for group in stream.chunks():
                for piece in group:
                    yield piece

        body: bytes | AsyncIterator[Buffer]
        if size_bytes > _AT_ONCE_SIZE_BYTES_MAX:
            body = pieces()
        else:
            body = b"".join([bytes(piece) async for piece in pieces()])
        answer = await self._store.request(
            "PUT", self._bucket, key, query, headers, body, size_bytes
        )
        _demand_taken(answer)
        if "etag" not in answer.headers:
            raise _no_answer_of_s3(answer)
        self.sent_bytes += size_bytes
        return answer

    async def _ask(
        self,
        method: str,
        key: str,
        query: Query = (),
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
    ) -> RemoteResponse:
        said = {**(headers or {}), **says.proof_of(body)}
        answer = await self._store.request(method, self._bucket, key, query, said, body, len(body))
        _demand_taken(answer)
        return answer


def _demand_well(answer: RemoteResponse) -> None:
    is_unable = answer.status >= 500 and answer.status != HTTPStatus.NOT_IMPLEMENTED
    is_elsewhere = 300 <= answer.status < 400
    if is_unable or is_elsewhere or answer.status in _TRY_AGAIN:
        raise RemoteRequestError(f"it answered {answer.status} {_code_of(answer.body)}".strip())


def _demand_taken(answer: RemoteResponse) -> None:
    """Raises Refused, RemoteFailed, _IsThere."""
    _demand_well(answer)
    if answer.status == HTTPStatus.PRECONDITION_FAILED:  # the only condition is `REPLICA_HEADER`
        raise _IsThere(f"it answered {answer.status}")
    if not 200 <= answer.status < 300:
        code = _code_of(answer.body)
        if not code and answer.status not in _OF_WHAT_IS_SENT:
            raise _no_answer_of_s3(answer)
        told = f"it answered {answer.status} {code}".strip()
        if code in _OF_EVERY_VERSION:
            raise RemoteRequestError(told)
        raise (_InvalidRequest if code == "InvalidRequest" else Refused)(told, code)


def _no_answer_of_s3(answer: RemoteResponse) -> RemoteRequestError:
    return RemoteRequestError(f"it answered {answer.status}, and not as a store of S3 does")


def _text_in(answer: RemoteResponse, root: str, name: str) -> str:
    """The text of an element in the answer. One of success may hold an error after all (S3 API
    Reference, CompleteMultipartUpload)."""
    try:
        tree = parse_document(answer.body, root)
    except S3Error as error:
        code = _code_of(answer.body)
        if not code:
            raise _no_answer_of_s3(answer) from error
        if code in ("InternalError", "ServiceUnavailable", "SlowDown"):
            raise RemoteRequestError(f"it answered {code}") from error
        raise Refused(f"it answered what is no {root}: {code}", code) from error
    for child in tree:
        if name_of(child) == name:
            return child.text or ""
    raise Refused(f"it answered a {root} without {name}")


def _code_of(body: bytes) -> str:
    """The code of an S3 error, for the log."""
    try:
        return next(
            (
                child.text or ""
                for child in parse_document(body, "Error")
                if name_of(child) == "Code"
            ),
            "",
        )
    except S3Error:
        return ""
