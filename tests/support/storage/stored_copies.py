"""Stores test data on a node as one copy per drive."""

import os

from placement.ids import BlobId, DriveId
from storage_node.interface import ShardOutcome
from storage_node.node import Node
from tests.support.node_calls import put_shards
from tests.support.storage.nodes import body_of, copies


async def store(node: Node, drives: list[DriveId], data: bytes) -> BlobId:
    """Store `data` as a new blob with a copy on each drive, and return the blob's id."""
    blob, body = BlobId(os.urandom(16)), body_of(data)
    assert set(await put_shards(node, copies(drives, blob, body, len(data)), [body])) == {
        ShardOutcome.STORED
    }
    return blob
