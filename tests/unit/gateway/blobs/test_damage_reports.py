"""Readers report damaged shards."""

import pytest

from gateway.blobs.read import damage_reports
from gateway.blobs.read.damage_reports import DamageReports
from gateway.domain.storage.read_plan import ShardSource
from placement.ids import BlobId, DriveId
from storage_node.interface import ShardId
from tests.support.doubles.memory_node import MemoryNode

DRIVE, BLOB = DriveId(b"d" * 16), BlobId(b"b" * 16)


async def test_a_shard_is_reported_again_when_it_is_still_damaged_after_a_while(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = MemoryNode([DRIVE])
    reports = DamageReports({"n": node})
    for _ in range(3):
        reports.report(ShardSource(0, DRIVE, "n"), BLOB)
        await reports.close()
    assert node.reported == [(DRIVE, ShardId(BLOB, 0))]
    monkeypatch.setattr(damage_reports, "REPEAT_AFTER_SECONDS", 0.0)
    reports.report(ShardSource(0, DRIVE, "n"), BLOB)
    await reports.close()
    assert len(node.reported) == 2
