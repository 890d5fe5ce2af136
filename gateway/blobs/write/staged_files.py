"""Staged files of large blobs on the nodes: open, write, commit and abort."""

import asyncio
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial

from gateway.blobs.topology import Topology
from gateway.blobs.write.buffers import WriteBuffers
from gateway.blobs.write.hashing import Hashing
from gateway.blobs.write.large_blobs import LargeWriter, WriterThreads
from gateway.blobs.write.staging import StagedFiles, geometry_of
from gateway.domain.storage.write_plan import WritePlan
from gateway.metadata.records import BlobRef
from gateway.s3.message import DecodedBody
from placement.buffer import Buffer
from placement.errors import PeerUnavailable
from placement.ids import BlobId
from storage_node.interface import (
    CommitShardRequest,
    NodeInterface,
    ShardId,
    ShardOutcome,
    StagedShard,
)


class ShardFileWriter:
    """Opens, writes, commits and aborts the shard files of large blobs on the nodes."""

    def __init__(
        self, nodes: Mapping[str, NodeInterface], topology: Topology, threads: WriterThreads
    ) -> None:
        self._nodes = nodes
        self._topology = topology
        self._threads = threads

    async def open(self, ref: BlobRef, plan: WritePlan) -> tuple[StagedShard, ...] | None:
        """Open a staged file on every target drive.

        Return None if a drive fails. The failure is recorded, so the caller can make a new plan.
        """
        blob = BlobId(ref.blob)
        opened: list[StagedShard | ShardOutcome] = [ShardOutcome.DRIVE_FAILED] * len(plan.targets)

        async def on_node(name: str, indices: Sequence[int]) -> None:
            wanted = [(plan.targets[i].drive_id, ShardId(blob, i)) for i in indices]
            responses = await self._nodes[name].open(wanted)
            for index, response in zip(indices, responses, strict=True):
                opened[index] = response

        try:
            await self._call_nodes_concurrently(plan, range(len(plan.targets)), on_node)
        except BaseException:
            early = [shard for shard in opened if isinstance(shard, StagedShard)]
            await asyncio.shield(self._abort_staged_shards(plan, early))
            raise
        shards: list[StagedShard] = []
        for index, response in enumerate(opened):
            if isinstance(response, ShardOutcome):
                self._topology.health.record_outcome(plan.targets[index].drive_id, response)
            else:
                shards.append(response)
        if len(shards) == len(opened):
            return tuple(shards)
        await self._abort_staged_shards(plan, shards)
        return None

    async def receive(
        self,
        staged: StagedFiles,
        body: DecodedBody,
        digests: Hashing,
        memory: WriteBuffers,
        *,
        may_end_early: bool = False,
        count_received: Callable[[], int] | None = None,
    ) -> None:
        """Write the entire body into the staged files, and abort them on any failure."""
        writer = LargeWriter(
            staged,
            digests,
            memory,
            self._threads,
            may_end_early=may_end_early,
            count_received=count_received,
            bind_checksums=self._topology.map.binds_fragments,
        )
        succeeded = False
        try:
            await writer.receive(body, partial(self._append, staged))
            if staged.failed:
                # These files will never be committed, and a full drive needs the space.
                left_out = [shard for shard in staged.shards if shard.shard.index in staged.failed]
                await self._abort_staged_shards(staged.plan, left_out)
            succeeded = True
        finally:
            for index in staged.failed:
                drive = staged.plan.targets[index].drive_id
                self._topology.health.record_outcome(drive, writer.failed_shard_outcome(index))
            if not succeeded:
                await asyncio.shield(self.abort(staged))

    async def commit(self, staged: StagedFiles, envelope: Callable[[int], bytes]) -> set[int]:
        """Make the shard files durable under their final names, and return the successful
        indices.
        """
        length = geometry_of(staged.ref).shard_size_bytes
        plan = staged.plan
        outcomes = dict.fromkeys(range(len(plan.targets)), ShardOutcome.DRIVE_FAILED)
        alive = [i for i in outcomes if i not in staged.failed]

        async def on_node(name: str, indices: Sequence[int]) -> None:
            commits = [
                CommitShardRequest(
                    plan.targets[i].drive_id, staged.shards[i].token, envelope(i), length
                )
                for i in indices
            ]
            responses = await self._nodes[name].commit(commits)
            outcomes.update(zip(indices, responses, strict=True))

        await self._call_nodes_concurrently(plan, alive, on_node)
        for index in alive:
            if outcomes[index] is ShardOutcome.STORED:
                staged.stored[index] = plan.targets[index]
            else:
                staged.failed.add(index)
                self._topology.health.record_outcome(plan.targets[index].drive_id, outcomes[index])
        return set(staged.stored)

    async def abort(self, staged: StagedFiles) -> None:
        """Delete the staged files that were not committed."""
        left = [s for s in staged.shards if s.shard.index not in staged.stored]
        staged.failed.update(shard.shard.index for shard in left)
        await self._abort_staged_shards(staged.plan, left)

    async def _abort_staged_shards(self, plan: WritePlan, shards: Sequence[StagedShard]) -> None:
        by_index = {shard.shard.index: shard for shard in shards}

        async def on_node(name: str, indices: Sequence[int]) -> None:
            dropped = [(by_index[i].drive, by_index[i].token) for i in indices]
            await self._nodes[name].abort(dropped)

        await self._call_nodes_concurrently(plan, list(by_index), on_node)

    async def _append(self, staged: StagedFiles, index: int, buffers: Sequence[Buffer]) -> bool:
        node = staged.plan.targets[index].node
        try:
            outcome = await self._nodes[node].append(staged.shards[index], buffers)
        except PeerUnavailable:
            self._topology.health.record_unreachable(node)
            return False
        return outcome in (ShardOutcome.DONE, ShardOutcome.STORED)

    async def _call_nodes_concurrently(
        self,
        plan: WritePlan,
        shard_indices: Sequence[int],
        on_node: Callable[[str, Sequence[int]], Coroutine[object, object, None]],
    ) -> None:
        """Call `on_node` for all nodes concurrently. Unreachable nodes are recorded and skipped."""
        by_node: dict[str, list[int]] = {}
        for index in shard_indices:
            by_node.setdefault(plan.targets[index].node, []).append(index)

        async def guarded(name: str, indices: Sequence[int]) -> None:
            try:
                await on_node(name, indices)
            except PeerUnavailable:
                self._topology.health.record_unreachable(name)

        if len(by_node) == 1:
            ((name, indices),) = by_node.items()
            await guarded(name, indices)
            return
        async with asyncio.TaskGroup() as group:
            for name, indices in by_node.items():
                group.create_task(guarded(name, indices))
