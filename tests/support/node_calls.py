"""Calls to a storage node in the test's own process."""

import asyncio
from collections.abc import Sequence

from placement.buffer import Buffer
from storage_node.interface import PutShardRequest, ShardOutcome
from storage_node.node import Node


async def put_shards(
    node: Node, shards: Sequence[PutShardRequest], payload: Sequence[Buffer]
) -> tuple[ShardOutcome, ...]:
    """Store shards on a local node, with the interface of a node client's `put`."""
    settled: asyncio.Future[list[ShardOutcome]] = asyncio.get_running_loop().create_future()
    node.put(
        shards,
        memoryview(b"".join(payload)),
        lambda outcomes: None if settled.done() else settled.set_result(outcomes),
    )
    return tuple(await settled)
