"""Sends a small blob's shards together with the transaction that commits the blob."""

from collections.abc import Callable

from gateway.blobs.write.small_blobs import single_node_message
from gateway.blobs.write.staging import StagedBytes
from gateway.metadata.transactions.stored_blob import ShardsNotStored
from placement.errors import OutcomeUnknown, PlacementError
from placement.metastore.interface import Txn, TxnResult
from storage_node.interface import ShardOutcome
from storage_node.rpc.put_and_commit import PutAndCommitClient

_STORED = ShardOutcome.STORED


class ShardsAndCommitSender:
    """Sends a small blob's shards and its commit transaction to one process in a single call."""

    def __init__(
        self, staged: StagedBytes, envelope: Callable[[int], bytes], joint: PutAndCommitClient
    ) -> None:
        self.are_shards_stored = False
        self._staged = staged
        self._puts, self._payload = single_node_message(staged, envelope)
        self._joint = joint

    async def txn(self, txn: Txn) -> TxnResult:
        """Store the shards and run the transaction, noting the stored shards for cleanup."""
        targets = self._staged.plan.targets
        try:
            outcomes, result = await self._joint.put_and_commit(self._puts, self._payload, txn)
        except OutcomeUnknown:
            raise
        except PlacementError:
            self._staged.stored = dict(enumerate(targets))  # they may have been stored
            raise
        if result is None:
            self._staged.stored = {
                index: targets[index] for index, one in enumerate(outcomes) if one is _STORED
            }
            raise ShardsNotStored(
                f"{len(self._staged.stored)} of {len(targets)} shards were stored"
            )
        self._staged.stored = dict(enumerate(targets))
        self.are_shards_stored = True
        return result
