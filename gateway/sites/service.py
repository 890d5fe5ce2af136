"""Answers the other site's requests, and refuses clients' writes at a standby."""

import asyncio
from contextlib import suppress
from http import HTTPStatus
from typing import Final

import msgspec
from msgspec.structs import replace

from gateway.blobs.errors import ObjectsError
from gateway.blobs.write.bodies import StreamBody
from gateway.context import Context
from gateway.domain.encryption import EncryptionError
from gateway.http.message import HttpRequest
from gateway.kms.interface import KeyServiceError
from gateway.metadata.errors import NoSuchBucket, SiteError, SiteIsReadOnly
from gateway.metadata.records import RecordError
from gateway.metadata.sites.journal import read_journal
from gateway.metadata.sites.records import KEPT_BUCKET_ID, SiteRole, SiteState
from gateway.metadata.sites.roles import SiteEntry
from gateway.operations.objects.encryption import data_key_for_copy_source
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Response
from gateway.sites import channel, exports, messages
from gateway.sites.messages import BlobPiece, Data

SITE_OPERATION: Final = "SiteRequest"
SITE_COPY_OPERATION: Final = "SiteCopy"
"""The label of the peer's routine reads, which would flood the audit log."""
_REQUEST_SIZE_BYTES_MAX: Final = 8 << 20


async def require_writable_site(context: Context, http: HttpRequest) -> None:
    """Raise SiteIsReadOnly before a write's body is read. The commit checks again."""
    if http.method in ("GET", "HEAD"):
        return
    with suppress(NoSuchBucket):
        entry = await context.metadata.buckets.get_cached_or_read(http.bucket)
        if entry.bucket_id == KEPT_BUCKET_ID:
            return
    if await context.metadata.site_fence.is_read_only():
        raise SiteIsReadOnly


class SiteService:
    """Serves the requests that carry `SITE_HEADER`."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._metadata = context.metadata
        self._roles = context.metadata.site_roles

    async def __call__(self, http: HttpRequest) -> S3Response:
        http.operation = SITE_OPERATION
        header, now_ms = http.headers[channel.SITE_HEADER], self._context.clock.machine_ms()
        site = await self._roles.read()
        if site is None or 0 < site.record.invitation_ends_ms < now_ms:
            raise S3Error(ErrorCode.ACCESS_DENIED)
        secret = self._roles.open_secret(site)
        if (sent_ms := channel.verify_header(secret, header)) is None:
            raise S3Error(ErrorCode.ACCESS_DENIED)
        if abs(sent_ms - now_ms) > channel.CLOCK_SKEW_MS_MAX:
            return S3Response(HTTPStatus.PRECONDITION_FAILED.value)
        sealed = await http.body.read_all(_REQUEST_SIZE_BYTES_MAX)
        result: object = None
        error = ""
        try:
            body = channel.unseal(secret, header, channel.REQUEST, sealed)
            request = msgspec.msgpack.decode(body, type=messages.Request)
            changes_role = isinstance(
                request.query, messages.Join | messages.HandOver | messages.Resume
            )
            if request.sender.generation == site.state.generation and not changes_role:
                http.operation = SITE_COPY_OPERATION
            result = await self._dispatch(site, request)
        except msgspec.DecodeError:
            error = "it does not understand the request; run the same release at both sites"
        except SiteError as refusal:
            error = str(refusal)
        body = msgspec.msgpack.encode((site.state, error, result))
        sealed = channel.seal(secret, header, channel.RESPONSE, body, self._context.randomness)
        return S3Response(200, [("Content-Type", "application/octet-stream")], sealed)

    async def _dispatch(self, site: SiteEntry, request: messages.Request) -> object:
        sender, query = request.sender, request.query
        if sender.site_id == site.state.site_id:
            raise SiteError("the address leads back to this site")
        if isinstance(query, messages.Join) != bool(site.record.invitation_ends_ms):
            raise SiteError("it is not paired with this site")
        if isinstance(query, messages.Join):
            return await self._accept(site, sender, query)
        if await self._roles.yield_to(site, sender):
            site = await self._roles.read() or site
        if isinstance(query, messages.GetProgress):
            return site.progress
        if site.state.role is SiteRole.STANDBY or sender.generation != site.state.generation:
            raise SiteError("it is not this site's primary")
        match query:
            case messages.HandOver():
                last = await self._set_role(site, SiteRole.HANDING_OVER)
                journal = await read_journal(self._metadata.metastore)
                return journal.has_passed(query.confirmed) and query.confirmed.revision >= last
            case messages.Resume():
                return await self._set_role(site, SiteRole.PRIMARY)
            case messages.ReadData():
                return await self._read_data(query)
            case _:
                return await exports.run_query(self._context, query)

    async def _accept(self, site: SiteEntry, sender: SiteState, join: messages.Join) -> bytes:
        context = self._context
        if join.region not in (None, context.region):
            raise SiteError(
                f"its clients sign for another region; start this site with --region {context.region}"
            )
        if join.encrypts_at_rest and not context.encrypts_everything:
            raise SiteError(
                "it does not encrypt at rest, and a standby stores objects as its primary does;"
                " use --encrypt-at-rest at both sites or at neither"
            )
        exchange = channel.KeyExchange(context.randomness)
        secret = exchange.derive_secret(self._roles.open_secret(site), join.public_key)
        paired = replace(
            site.record,
            secret=self._roles.seal_secret(secret),
            peer_address=sender.address,
            invitation_ends_ms=0,
        )
        await self._roles.save(site, paired)
        return exchange.public_key

    async def _set_role(self, site: SiteEntry, role: SiteRole) -> int:
        if site.state.role is role:
            return site.mod_revision
        return await self._roles.save(site, site.with_state(role=role))

    async def _read_data(self, query: messages.ReadData) -> list[Data]:
        pieces = [each for each in query.wanted if isinstance(each, BlobPiece)]
        if sum(each.length for each in pieces) > messages.DATA_PER_REQUEST_BYTES or any(
            each.offset + each.length > each.blob.size_bytes for each in pieces
        ):
            raise SiteError("the request asks for too much data")
        return await asyncio.gather(*map(self._read_one, query.wanted))

    async def _read_one(self, wanted: BlobPiece | bytes) -> Data:
        objects = self._context.objects
        try:
            if isinstance(wanted, bytes):
                return Data(await data_key_for_copy_source(self._context, wanted, None) or b"")
            if wanted.length == wanted.blob.size_bytes:
                return Data(await objects.read_bytes(wanted.blob))
            stream = await objects.read([(wanted.blob, wanted.offset, wanted.length)])
            return Data(await StreamBody(stream).read_all(wanted.length))
        except (ObjectsError, KeyServiceError, EncryptionError, RecordError) as error:
            return Data(b"", str(error) or type(error).__name__)
