"""Paced bodies keep every byte, and pay for exactly the bytes that they transfer."""

from collections.abc import AsyncGenerator, Sequence
from typing import Any

import pytest

from gateway.blobs.write.buffers import WriteBuffers
from gateway.s3.message import DeclinableBuffers
from gateway.s3.payload import BytesBody
from gateway.tenants.pacing import PacedBody, PacedStream, WholeBodyStream
from placement.buffer import Buffer
from placement.schemes import Scheme

DATA = bytes(range(250)) * 4


class Budget:
    """A budget that grants slices of 64 bytes."""

    limits_bytes = True
    paid_bytes = 0

    def try_take_bytes(self, size_bytes: int) -> bool:
        return False

    async def acquire_bytes(self, size_bytes_max: int) -> int:
        self.paid_bytes += min(size_bytes_max, 64)
        return min(size_bytes_max, 64)

    def give_back_bytes(self, size_bytes: int) -> None:
        self.paid_bytes -= size_bytes

    def require_waiting_client(self) -> None:
        pass


class DeclinableStream:
    """A stream like that of a blob, which yields declined bytes again."""

    is_paced = False

    size_bytes = len(DATA)

    def __init__(self) -> None:
        self.group = DeclinableBuffers()

    async def chunks(self) -> AsyncGenerator[Sequence[Buffer]]:
        offset = 0
        while offset < len(DATA):
            end = min(offset + 300, len(DATA))
            self.group = DeclinableBuffers([DATA[offset:end][:100], DATA[offset:end][100:]])
            yield self.group
            offset = end - self.group.declined_bytes


@pytest.mark.parametrize("socket_bytes", [7, 64, 1000])
@pytest.mark.parametrize("is_declinable", [True, False])
async def test_stream_is_complete_whatever_the_socket_accepts(
    socket_bytes: int, is_declinable: bool
) -> None:
    budget, blob, received = Budget(), DeclinableStream(), b""
    async for group in PacedStream(
        blob if is_declinable else WholeBodyStream(DATA), budget
    ).chunks():
        assert isinstance(group, DeclinableBuffers)
        assert not blob.group, "the rest of a step stays where the read budget can evict it"
        data = b"".join(group)
        received += data[:socket_bytes]
        assert len(received) <= budget.paid_bytes
        group.decline(len(data[socket_bytes:]))
    assert (received, budget.paid_bytes) == (DATA, len(DATA))


@pytest.mark.parametrize("declared_bytes", [len(DATA), None])
async def test_request_body_is_complete(declared_bytes: int | None) -> None:
    raw: Any = BytesBody(DATA)
    raw.size_bytes, budget = declared_bytes, Budget()
    body = PacedBody(raw, budget)
    assert body.take_if_received() is None
    assert (await body.read_all(len(DATA)), budget.paid_bytes) == (DATA, len(DATA))


async def test_paced_upload_takes_no_shared_receive_buffer() -> None:
    shared = WriteBuffers(Scheme(4, 2), 1)
    await shared.with_own_receive_buffers().buffers.acquire()
    assert shared.buffers.try_acquire() is not None
