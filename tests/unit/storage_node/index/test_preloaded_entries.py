"""Requests for many shards read their index entries together, and never see an outdated one."""

import random
from contextlib import closing

from placement.ids import BlobId
from storage_node.index.index import ShardIndex, encode_entry
from storage_node.interface import GetShardRequest, ShardId, ShardInfo, ShardOutcome
from storage_node.rpc.client import NodeClient
from tests.contract.test_node import served_node
from tests.support.storage.nodes import body_of, copies


def test_a_preloaded_entry_gives_way_to_changes_before_and_after_their_write_back(tmp_path):
    moved, deleted = keys = b"m" * 17, b"d" * 17
    old, new = (encode_entry(segment, 0, 0, 0, 0, 0) for segment in (1, 2))
    with closing(ShardIndex(str(tmp_path / "index"))) as index:
        index.write_back(dict.fromkeys(keys, old), {}, {})
        with index.preload(keys):
            assert list(map(index.find, keys)) == [old, old]
            index.move(moved, new)
            index.remove(deleted)
            changes, marks = index.begin_write_back()
            with index.preload(keys):
                assert list(map(index.find, keys)) == [new, None]
                index.write_back(changes, marks, {})
                index.end_write_back()
                assert list(map(index.find, keys)) == [new, None]


async def test_background_requests_need_no_query_per_shard(tmp_path):
    body, chance = body_of(b"x"), random.Random(1)
    async with served_node(tmp_path, NodeClient) as (client, drives, node):
        blobs = [BlobId(chance.randbytes(16)) for _ in range(200)]
        await client.put([one for blob in blobs for one in copies(drives, blob, body, 1)], [body])
        drive, job = node.drives[drives[0]], client.at_priority(0)
        await drive.index_writer.write_back()
        queries: list[str] = []
        drive.index._reader.set_trace_callback(queries.append)

        shards = [(drive.id, ShardId(blob, 0)) for blob in blobs]
        assert all(isinstance(one, ShardInfo) for one in await job.stat(shards))
        reads = [GetShardRequest(*one, 0, len(body)) for one in shards]
        assert all(one == body for one in await job.get(reads))
        assert set(await job.delete(shards)) == {ShardOutcome.DONE}
        assert len(queries) < len(shards) / 10
        assert set(await job.stat(shards)) == {ShardOutcome.MISSING}
        assert not drive.index._preloaded
