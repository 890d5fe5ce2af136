"""The canary's bucket, which exists only in the memory of the process that runs a canary.

It has no bucket record, so no gateway can list or address it. Its object records are stored under
`keys.CANARY` instead of `keys.OBJECTS`, so listings, accounting, repair, events and rebuilds never
see them. The sweep follows any owner key, so it needs no exception.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from gateway.blobs.store import ObjectStore
from gateway.blobs.topology import Topology
from gateway.blobs.write.staging import StagedBlob, StagedBytes
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import Buckets
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import BucketRecord
from gateway.metadata.sealing import SealingKey
from gateway.metadata.store import Metadata
from gateway.metadata.transactions.retry import Transactions, TxnOutcome
from gateway.metadata.transactions.stored_blob import ShardsAndTxnSender, StoredBlob
from gateway.s3.message import Principal
from placement.errors import PeerUnavailable
from placement.ids import BlobId, BucketId, DriveId
from placement.metastore.interface import KeyValue, Metastore, Put, Txn
from placement.runtime.clock import Clock, Randomness
from placement.runtime.supervised_tasks import gather_all
from storage_node.interface import NodeInterface, ShardId, ShardOutcome
from storage_node.rpc.put_and_commit import PutAndCommitClient

OWNER: Final = Principal("canary", "", "", "", "")
"""The owner of the canary's bucket. Its id is not numeric, so no account's quota applies to it."""
_BUCKET_ID: Final = BucketId(bytes(8))


class _CanaryBucketEntry(BucketEntry):
    __slots__ = ()

    def object_key(self, key: str) -> bytes:
        return keys.CANARY + super().object_key(key).removeprefix(keys.OBJECTS)


BUCKET: Final[BucketEntry] = _CanaryBucketEntry(
    name=".canary",  # not a valid bucket name, so CreateBucket rejects it
    record=BucketRecord(bucket_id=_BUCKET_ID, owner=OWNER.account_id, region="", created_ms=0),
    mod_revision=0,  # commits compare that the bucket's key is absent
    bucket_id=_BUCKET_ID,
    fast_path_owner=OWNER.account_id,
)


class _CanaryBuckets(Buckets):
    def cache_entry(self, name: str, found: KeyValue | None) -> BucketEntry:
        return BUCKET

    async def get_cached_or_read(self, name: str) -> BucketEntry:
        return BUCKET


class CanaryTransactions(Transactions):
    """Commits like a gateway, but queues no garbage for a blob whose shards are already deleted.

    Otherwise an idle store would always have garbage to collect and changes to copy to the drives.
    """

    deleted_blob = b""

    async def _run_with_retries(self, txn: Txn, carrier: ShardsAndTxnSender | None) -> TxnOutcome:
        entry = keys.garbage(self.deleted_blob)
        writes = tuple(op for op in txn.success if not (isinstance(op, Put) and op.key == entry))
        return await super()._run_with_retries(Txn(txn.compares, writes, txn.failure), carrier)


def canary_metadata(
    metastore: Metastore, transactions: Transactions, clock: Clock, randomness: Randomness
) -> Metadata:
    """Return a view of the metadata whose only bucket is the canary's. It needs no `start`."""
    return Metadata(
        metastore,
        clock=clock,
        randomness=randomness,
        sealing_key=SealingKey(randomness.token(32)),  # the canary has no secrets to seal
        transactions=transactions,
        buckets=_CanaryBuckets(metastore, transactions, clock=clock, randomness=randomness),
    )


class _ProbedNodes(Mapping[str, NodeInterface]):
    """Node connections for test requests, which do not slow down background recovery."""

    def __init__(self, nodes: Mapping[str, NodeInterface]) -> None:
        self._nodes = nodes

    def __getitem__(self, name: str) -> NodeInterface:
        return self._nodes[name].as_probe()

    def __contains__(self, name: object) -> bool:
        return name in self._nodes

    def __iter__(self) -> Iterator[str]:
        return iter(self._nodes)

    def __len__(self) -> int:
        return len(self._nodes)


class CanaryObjects(ObjectStore):
    """Stores blobs like a gateway, and remembers the last one so that it can be deleted at once."""

    def __init__(
        self,
        nodes: Mapping[str, NodeInterface],
        topology: Topology,
        clock: Clock,
        randomness: Randomness,
        joint: PutAndCommitClient | None,
    ) -> None:
        super().__init__(
            _ProbedNodes(nodes), topology, clock, randomness, joint=joint, marks_damage=False
        )
        self._last: StagedBlob | None = None

    async def commit(self, staged: StagedBlob, owner_key: bytes, record: bytes) -> StoredBlob:
        """Store a blob's shards, and remember the blob for `delete_last_blob`."""
        self._last = staged
        return await super().commit(staged, owner_key, record)

    def defer_commit(
        self, staged: StagedBlob, owner_key: bytes, record: bytes
    ) -> StoredBlob | None:
        """Prepare to send a blob's shards with the transaction, and remember the blob."""
        self._last = staged
        return super().defer_commit(staged, owner_key, record)

    async def delete_last_blob(self) -> bytes:
        """Delete the last blob's shards. Return its id, or b"" if a shard may be left."""
        blob, self._last = self._last, None
        if not isinstance(blob, StagedBytes):
            return b""
        shards: dict[str, list[tuple[DriveId, ShardId]]] = {}
        # A shard may also have reached a drive that did not respond in time.
        for index, drive in dict.fromkeys([*blob.stored.items(), *enumerate(blob.plan.targets)]):
            shard = (drive.drive_id, ShardId(BlobId(blob.ref.blob), index))
            shards.setdefault(drive.node, []).append(shard)
        are_deleted = await gather_all(
            self._delete_shards_on_node(*each) for each in shards.items()
        )
        return blob.ref.blob if all(are_deleted) else b""

    async def _delete_shards_on_node(
        self, node: str, shards: list[tuple[DriveId, ShardId]]
    ) -> bool:
        """Delete shards on one node, with one flush. Return whether none is left."""
        try:
            outcomes = await self._nodes[node].delete(shards)
        except KeyError, PeerUnavailable:
            return False
        return all(outcome in (ShardOutcome.DONE, ShardOutcome.MISSING) for outcome in outcomes)
