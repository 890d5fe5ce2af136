"""Reads records and data from the primary site. Concurrent reads share requests."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Sequence
from functools import partial
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from gateway.metadata.errors import SiteError
from gateway.metadata.records import BlobRef
from gateway.metadata.sites.records import Position
from gateway.sites import messages
from gateway.sites.client import SiteClient
from gateway.sites.exports import LocalClient
from gateway.sites.messages import (
    DATA_PER_REQUEST_BYTES,
    BlobPiece,
    ChangePage,
    Data,
    PeerRecord,
    RecordPage,
)
from placement.buffer import Buffer
from placement.metastore.coalesce import RequestCoalescer
from placement.runtime.supervised_tasks import cancel_all

_KEYS_PER_REQUEST: Final = 512
_PIECE_WEIGHT_MIN: Final = DATA_PER_REQUEST_BYTES // 256
_PIECES_AHEAD: Final = 4


class _Queued(msgspec.Struct):
    wanted: Any
    weight: int
    future: asyncio.Future[Any] | None = None


def _take_batch(weight_max: int, waiting: deque[_Queued]) -> list[_Queued]:
    batch = [waiting.popleft()]
    weight = batch[0].weight
    while waiting and (weight := weight + waiting[0].weight) <= weight_max:
        batch.append(waiting.popleft())
    return batch


class Primary:
    """The primary's records as of `at`, which only moves forward. Methods raise SiteError.

    `at` is normally the end of the listed changes. It jumps to the present when the primary no
    longer has the records or data of that revision. `read_ahead` is the revision of the last jump.
    """

    def __init__(self, client: SiteClient | LocalClient) -> None:
        self._client = client
        self.at = Position()
        self.read_ahead = self._present = 0
        self._records = RequestCoalescer(
            partial(_take_batch, _KEYS_PER_REQUEST), self._fetch_records, in_flight_max=4
        )
        self._data = RequestCoalescer(
            partial(_take_batch, DATA_PER_REQUEST_BYTES), self._fetch_data, in_flight_max=32
        )

    def close(self) -> None:
        self._records.close()
        self._data.close()

    async def list_changes(self, after: Position) -> ChangePage:
        page = await self._client.call(messages.ListChanges(after), ChangePage)
        if page.changes.gap is None:
            self._present = page.changes.present
            # An earlier keeper may have copied anything up to the present.
            self.read_ahead = self.read_ahead or self._present
            end = page.changes.end
            self.at = replace(end, revision=max(end.revision, self.at.revision, self.read_ahead))
        return page

    def jump_to_present(self) -> None:
        self._jump_to(self._present)

    async def scan(self, start: bytes) -> RecordPage:
        return await self._read_page(messages.ScanRecords(self.at, start))

    async def read(self, wanted: Sequence[bytes]) -> dict[bytes, PeerRecord]:
        """Return those of the records that exist, all from one revision."""
        found: dict[bytes, PeerRecord] = await self._records.submit(_Queued(wanted, len(wanted)))
        return {key: found[key] for key in wanted if key in found}

    async def read_data_key(self, envelope: bytes) -> bytes:
        return await self._read_data(envelope, len(envelope))

    async def read_piece(self, blob: BlobRef, offset: int) -> bytes:
        length = min(blob.size_bytes - offset, DATA_PER_REQUEST_BYTES)
        data = await self._read_data(BlobPiece(blob, offset, length), length) if length else b""
        if len(data) != length:
            raise SiteError(f"the primary has sent {len(data)} bytes instead of {length}")
        return data

    async def _read_data(self, wanted: BlobPiece | bytes, size_bytes: int) -> bytes:
        data: Data = await self._data.submit(_Queued(wanted, max(size_bytes, _PIECE_WEIGHT_MIN)))
        if data.error:
            self.jump_to_present()  # the object may have been replaced since
            raise SiteError(f"the primary cannot read it: {data.error}")
        return data.value

    async def _fetch_records(self, batch: list[_Queued]) -> list[dict[bytes, PeerRecord]]:
        wanted = tuple(key for each in batch for key in each.wanted)
        return [(await self._read_page(messages.ReadRecords(self.at, wanted))).records] * len(batch)

    async def _fetch_data(self, batch: list[_Queued]) -> list[Data]:
        query = messages.ReadData(tuple(each.wanted for each in batch))
        if len(found := await self._client.call(query, list[Data])) != len(batch):
            raise SiteError("the primary has sent an incomplete response")
        return found

    async def _read_page(self, query: messages.ReadRecords | messages.ScanRecords) -> RecordPage:
        page = await self._client.call(query, RecordPage)
        self._jump_to(page.revision)
        return page

    def _jump_to(self, revision: int) -> None:
        if revision > self.at.revision:
            self.at, self.read_ahead = replace(self.at, revision=revision), revision


class PrimaryBlob:
    """A `ResponseStream` of a blob at the primary, which requests a few pieces ahead."""

    is_paced = True

    def __init__(self, primary: Primary, blob: BlobRef) -> None:
        self.size_bytes = blob.size_bytes
        self._read = partial(primary.read_piece, blob)
        self._pieces: deque[asyncio.Task[bytes]] = deque()

    async def chunks(self) -> AsyncGenerator[Sequence[Buffer]]:
        for offset in range(0, self.size_bytes, DATA_PER_REQUEST_BYTES):
            self._pieces.append(asyncio.create_task(self._read(offset)))
            if len(self._pieces) == _PIECES_AHEAD:
                yield [await self._pieces.popleft()]
        while self._pieces:
            yield [await self._pieces.popleft()]

    async def aclose(self) -> None:
        await cancel_all(self._pieces)
