"""Describes a stored blob, and the conditions and writes needed to commit it to the metadata."""

from typing import Protocol

import msgspec

from gateway.metadata.records import BlobRef
from placement.metastore.interface import Compare, Put, Txn, TxnResult


class ShardsNotStored(Exception):
    """A `ShardsAndTxnSender` could not store every shard, so its transaction was not run.

    `gateway.blobs.write.commit.commit_blob` catches this and stores the shards on other drives.
    """


class ShardsAndTxnSender(Protocol):
    """Sends a blob's shards and the transaction that commits the blob in a single call.

    The shards are durable before the transaction is evaluated.
    """

    @property
    def are_shards_stored(self) -> bool:
        """Whether the shards are stored, so that later transactions are sent without them."""
        ...

    async def txn(self, txn: Txn) -> TxnResult:
        """Store the shards, then run `txn` like `Metastore.txn`. Raises ShardsNotStored."""
        ...


class StoredBlob(msgspec.Struct, frozen=True, gc=False):
    """A blob whose shards are durable, with the requirements for committing its record.

    The transaction that commits the record must include the writes in `puts` and the conditions in
    `compares`. These require that the cluster map is unchanged, that the commit is not too late,
    and that the repair of any skipped drive is still requested.
    """

    ref: BlobRef
    compares: tuple[Compare, ...]
    puts: tuple[Put, ...]
    reduced_width: bool
    """Whether too few drives forced a narrower erasure scheme. If so, queue it for re-encoding."""
    carrier: ShardsAndTxnSender | None = None
    """Sends the shards together with the commit transaction. None if they are already stored.
    """
