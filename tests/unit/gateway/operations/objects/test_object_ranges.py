"""Reads of object ranges hold little of the part table, and protect their blobs."""

import random

import pytest

from gateway.metadata.objects.read_leases import GcProtectedStream
from gateway.operations.objects import ranges
from tests.support.doubles.object_service import Service, bytes_of, service

__all__ = ["service"]


async def test_range_continues_beyond_the_parts_in_memory(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ranges, "PARTS_IN_MEMORY_MAX", 2)
    size = 5 << 20
    data = random.Random(1).randbytes(2 * size + 100)
    upload = await service.create()
    parts = [(n + 1, await service.part(upload, n + 1, data[n * size :][:size])) for n in range(3)]
    await service.complete(upload, parts)
    response = await service.get("key", range=f"bytes={size - 7}-{2 * size + 9}")
    assert await bytes_of(response) == data[size - 7 : 2 * size + 10]


async def test_range_within_one_stripe_is_protected_because_it_may_be_read_again(
    service: Service,
) -> None:
    await service.put("key", bytes(1 << 20))
    assert isinstance((await service.get("key", range="bytes=0-49999")).body, GcProtectedStream)
