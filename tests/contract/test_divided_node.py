"""A node with drive processes answers like a node without. Here they share the test's event loop."""

import asyncio
import errno
import shutil
import socket
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from ops.config.environment import NODE_PROCESSES
from ops.errors import OperationFailed
from ops.monitoring import node_health
from ops.processes.drives import group_sender
from ops.processes.drives.count import choose_process_count, default_process_count
from ops.processes.drives.drive_process import DriveProcess, PortSecurity
from ops.processes.drives.opening import open_node
from ops.processes.drives.pool import DriveProcessPool, fork_drive_processes
from ops.runtime.process_metrics import ProcessMonitor
from placement.errors import PeerUnavailable
from placement.ids import BlobId, DriveId
from placement.key_chain import KeyChain, encode_keys
from placement.rpc.client import ChildAddress, RpcClient
from placement.rpc.handshake import ClusterKey, TcpEndpoint
from placement.runtime.supervised_tasks import cancel_and_wait
from storage_node.drive import supervisor
from storage_node.drive.appends import describe_puts
from storage_node.drive.lock import PrelockedFiles
from storage_node.interface import (
    BLOB_IDS_END,
    CommitShardRequest,
    GetShardRequest,
    PutShardRequest,
    ShardId,
    ShardOutcome,
    ShardSearch,
    Superseded,
)
from storage_node.io.machine_probe import MachineProbe
from storage_node.node import Node
from storage_node.rpc.client import RemoteNodeClient
from tests.support.storage.nodes import body_of, copies, envelope_of, node_config
from tests.support.waiting import eventually_async

KEY, NEW_KEY = b"k" * 32, b"n" * 32
SMALL, OTHER, LARGE, UNKNOWN = (BlobId(bytes([number]) * 16) for number in range(1, 5))
UNKNOWN_DRIVE = DriveId(UNKNOWN)
DRIVES = 5


class PoolWithoutForks(DriveProcessPool):
    def end_node(self, number, reason):
        raise AssertionError(reason)


@asynccontextmanager
async def serve(config, processes):
    """Yield the node, its server and its key chain, with a function that connects a client."""
    async with AsyncExitStack() as stack:
        pool, keys = PoolWithoutForks(), KeyChain(KEY)
        for _ in range(processes):
            pair = socket.socketpair(type=socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
            own, other = map(stack.enter_context, pair)
            pool.channels.append(own)
            running = DriveProcess("drives", other, PortSecurity()).run(asyncio.Event(), Mock())
            stack.push_async_callback(cancel_and_wait, asyncio.create_task(running))
            stack.callback(asyncio.get_running_loop().remove_reader, other)
        opened = await open_node(pool, config, PrelockedFiles(()), AsyncMock(), keys=keys)
        stack.push_async_callback(opened.node.close)
        server = opened.build_server({}, "node")
        stack.push_async_callback(server.close)
        port = await server.listen_tcp("127.0.0.1", 0, ClusterKey(keys))

        def dial(key=KEY, child=None):
            endpoint = TcpEndpoint("127.0.0.1", port, ClusterKey(key))
            rpc = RpcClient.dial(endpoint, name="test", child=child)
            stack.push_async_callback(rpc.close)
            return rpc

        rpc = dial()
        await eventually_async(lambda: rpc.connected, 30)
        client = RemoteNodeClient(rpc)
        stack.push_async_callback(client.close)
        drives = [report.drive for report in opened.node.reports()]
        yield SimpleNamespace(
            node=opened.node, server=server, keys=keys, dial=dial, client=client, drives=drives
        )


def without_age(infos):
    return [
        one if isinstance(one, ShardOutcome) else msgspec.structs.astuple(one)[:-1] for one in infos
    ]


async def send_every_request(client, drives):
    """Return the responses, without what differs between runs."""
    marks = {one.drive: one.mark for one in await client.arrivals(dict.fromkeys(drives, b""), 9)}
    bodies = [body_of(bytes([n]) * 10) for n in range(DRIVES)]
    small, other, large = (
        [(drive, ShardId(blob, n)) for n, drive in enumerate(drives)]
        for blob in (SMALL, OTHER, LARGE)
    )
    absent = [(drives[1], ShardId(UNKNOWN, 0))]
    puts = [
        PutShardRequest(drive, SMALL, n, envelope_of(SMALL, n, 10), 18 * n, 18)
        for n, drive in enumerate(drives)
    ]
    responses = [await client.put(puts, bodies)]
    responses.append(await client.put(copies(drives, OTHER, bodies[0], 10), bodies[:1]))
    staged = await client.open(large)
    responses += [await client.append(one, [bodies[n]]) for n, one in enumerate(staged)]
    await client.abort([(one.drive, one.token) for one in staged[1:3]])
    commits = [
        CommitShardRequest(one.drive, one.token, envelope_of(LARGE, n, 10), 18)
        for n, one in enumerate(staged)
    ]
    responses.append(await client.commit(commits))
    shards = small + absent + large
    responses.append(
        await client.get([GetShardRequest(*one, 8, n) for n, one in enumerate(shards)])
    )
    responses.append(without_age(await client.stat(shards, verify=True)))
    blobs = [LARGE, UNKNOWN, SMALL]
    responses += [sorted(without_age(infos)) for infos in await client.locate(blobs)]
    responses += map(sorted, await client.holders(blobs))
    responses += map(sorted, (await client.holders_on(dict.fromkeys(drives[1:], blobs))).values())
    responses.append({one.drive: one.keys for one in await client.arrivals(marks, 9)})
    responses.append(set(await client.shard_keys(b"", BLOB_IDS_END, 9)))
    responses.append(without_age(await client.list(drives[4], None, 9)))
    responses.append(without_age((await client.search(ShardSearch(drives[4]))).shards))
    responses.append(await client.time_flush(drives[2]) > 0)
    for drive in drives:
        await client.report_damage(drive, ShardId(UNKNOWN, 1))
    responses += [set(await client.damaged(9)), len(await client.damaged(3))]
    await client.begin_term(2)
    for shard in other:
        with pytest.raises(Superseded):
            await client.delete_surplus(1, [shard])
    responses += [await client.delete_surplus(2, absent + other), await client.delete(shards)]
    responses.append(await client.get([]))
    return responses


@pytest.mark.parametrize("is_direct", [False, True])
async def test_responses_are_those_of_a_single_process(tmp_path, is_direct):
    (tmp_path / "one").mkdir()
    async with serve(node_config(tmp_path / "one", DRIVES), 0) as single:
        drives = single.drives
    shutil.copytree(tmp_path / "one", tmp_path / "three")
    responses = []
    for name, processes in (("one", 0), ("three", 3)):
        async with serve(node_config(tmp_path / name, DRIVES, drives), processes) as served:
            await eventually_async(lambda: served.node.trouble.is_healthy(), 30)
            assert served.drives == drives
            if processes and is_direct:
                await served.client.reports()
                served.server._handlers.clear()
            responses.append(await send_every_request(served.client, drives))
    assert responses[0] == responses[1]


async def test_every_request_is_served(tmp_path):
    async with serve(node_config(tmp_path), 0) as single:
        verbs = single.server._handlers.keys()
    async with serve(node_config(tmp_path), 2) as divided:
        assert divided.server._handlers.keys() == verbs


async def test_an_unknown_drive_fails_only_its_own_shard(tmp_path):
    async with serve(node_config(tmp_path), 3) as served:
        await served.client.reports()
        body = body_of(b"x")
        outcomes = await served.client.put(
            copies([UNKNOWN_DRIVE, served.drives[2]], SMALL, body, 1), [body]
        )
        assert outcomes == (ShardOutcome.DRIVE_FAILED, ShardOutcome.STORED)


@pytest.mark.parametrize("is_direct", [False, True])
async def test_staged_shards_end_with_their_connection(tmp_path, is_direct):
    async with serve(node_config(tmp_path), 2) as served:
        if is_direct:
            await served.client.reports()
        await served.client.open([(drive, ShardId(LARGE, 0)) for drive in served.drives])
        assert (await served.client.stats())["staged"] == 3
        served.server.connections[0].protocol.abort()
        await eventually_async(lambda: not served.node.stats()["staged"], 30)


async def test_a_drive_process_requires_a_current_key_and_proves_its_name(tmp_path):
    async with serve(node_config(tmp_path), 2) as served:
        await served.client.reports()
        child = ChildAddress(1, served.client._direct.layout.names[1])
        rotated = encode_keys([KEY, NEW_KEY])
        old, new = served.dial(KEY, child), served.dial(rotated, child)
        misled = served.dial(KEY, child._replace(number=0))
        await eventually_async(lambda: "instead of" in misled._last_failure, 30)
        await eventually_async(lambda: old.connected and bool(new._last_failure), 30)
        assert not new.connected
        served.keys.update(rotated, None)
        await eventually_async(lambda: new.connected and not old.connected, 30)


async def test_a_problem_in_any_process_ends_the_health_watch(tmp_path):
    async with serve(node_config(tmp_path), 3) as served:
        assert served.node.trouble.is_healthy()
        await served.client.report_damage(served.drives[2], ShardId(UNKNOWN, 0))
        async with asyncio.timeout(30):
            assert [beat async for beat in served.client.watch_health()] == []


async def test_the_start_fails_only_if_the_drives_of_all_processes_are_foreign(tmp_path):
    def expecting(*ids):
        config = node_config(tmp_path, 2, list(ids))
        return replace(config, drives=tuple(replace(one, may_adopt=False) for one in config.drives))

    async with serve(node_config(tmp_path, 2), 2) as served:
        first = served.drives[0]
    async with serve(expecting(first, UNKNOWN), 2) as served:
        assert [report.condition.value for report in served.node.reports()] == ["up", "failed"]
    with pytest.raises(OperationFailed):
        async with serve(expecting(OTHER, UNKNOWN), 2):
            pass


async def test_a_group_that_needs_many_messages_keeps_its_order(tmp_path, monkeypatch):
    monkeypatch.setattr(group_sender, "MESSAGE_SIZE_BYTES", 200)
    monkeypatch.setattr(group_sender, "UNANSWERED_SIZE_BYTES_MAX", 500)
    async with serve(node_config(tmp_path), 2) as served:
        drives, body = [*served.drives, UNKNOWN_DRIVE] * 5, body_of(b"x")
        done = asyncio.get_running_loop().create_future()
        appends = describe_puts(copies(drives, SMALL, body, 1), memoryview(body))
        served.node.append_group(appends, done.set_result)
        assert [one is ShardOutcome.STORED for one in await done] == [
            one != UNKNOWN_DRIVE for one in drives
        ]
        assert len((await served.client.holders([SMALL]))[0]) == 15


async def test_a_client_that_leaves_during_a_forwarded_open_leaves_no_shard(tmp_path, monkeypatch):
    open_shards = Node.open_shards

    async def open_and_disconnect(node, shards):
        staged = await open_shards(node, shards)
        served.server.connections[0].protocol.abort()
        return staged

    monkeypatch.setattr(Node, "open_shards", open_and_disconnect)
    async with serve(node_config(tmp_path), 2) as served:
        with pytest.raises(PeerUnavailable):
            await served.client.open([(served.drives[1], ShardId(LARGE, 0))])
        await served.node.refresh()
        await eventually_async(lambda: not served.node.stats()["staged"], 10)


@pytest.mark.parametrize(("processes", "is_direct"), [(0, False), (2, False), (2, True)])
async def test_a_cancelled_open_leaves_no_shard(tmp_path, monkeypatch, processes, is_direct):
    """Status takes a forgotten shard for a running upload, which holds up rolling restarts."""
    open_shards = Node.open_shards

    async def open_and_cancel(node, shards):
        staged = await open_shards(node, shards)
        opening.cancel()
        return staged

    monkeypatch.setattr(Node, "open_shards", open_and_cancel)
    async with serve(node_config(tmp_path), processes) as served:
        if is_direct:
            await served.client.reports()
        shards = [(drive, ShardId(LARGE, 0)) for drive in served.drives]
        opening = asyncio.create_task(served.client.open(shards))
        await asyncio.wait([opening])
        await served.node.refresh()
        await eventually_async(lambda: not served.node.stats()["staged"], 10)


async def test_a_burst_of_forwarded_reads_does_not_end_the_node(tmp_path):
    async with serve(node_config(tmp_path), 2) as served:
        drive, body = served.drives[0], body_of(bytes(200_000))
        (staged,) = await served.client.open([(drive, ShardId(LARGE, 0))])
        await served.client.append(staged, [body])
        envelope = envelope_of(LARGE, 0, 200_000)
        await served.client.commit([CommitShardRequest(drive, staged.token, envelope, len(body))])

        async def read():
            request = GetShardRequest(drive, staged.shard, 0, len(body))
            assert bytes((await served.client.get([request]))[0]) == body

        await read()
        await asyncio.gather(*[read() for _ in range(400)])


async def test_forwarded_writes_to_a_stuck_drive_delay_no_other_drive(tmp_path, monkeypatch):
    resumed = asyncio.Event()

    async def append(node, token, payload):
        if token == stuck.token:
            await resumed.wait()
        return ShardOutcome.DONE

    monkeypatch.setattr(Node, "append", append)
    async with serve(node_config(tmp_path), 2) as served:
        shards = [(drive, ShardId(LARGE, 0)) for drive in served.drives]
        stuck, _, neighbor = await served.client.open(shards)
        connections, piece = [served.dial() for _ in range(2)], [bytes(1 << 20)]
        await eventually_async(lambda: all(rpc.connected for rpc in connections), 30)
        clients = [RemoteNodeClient(rpc) for rpc in connections]
        writes = asyncio.gather(*[client.append(stuck, piece) for client in clients * 40])
        await eventually_async(
            lambda: sum(one.pending_request_count for one in served.server.connections) == 80, 30
        )
        try:
            await asyncio.wait_for(served.client.append(neighbor, piece), 10)
        finally:
            resumed.set()
            assert set(await writes) == {ShardOutcome.DONE}


async def test_one_drive_of_all_processes_compacts_for_space_at_a_time(tmp_path, monkeypatch):
    seen, copying, finished = set(), set(), asyncio.Event()

    async def compact(drive, committer, offload, room_bytes, dead_share=None):
        seen.add(drive)
        if dead_share is not None:
            copying.add(drive)
            await finished.wait()

    monkeypatch.setattr(supervisor, "compact_one_segment", compact)
    monkeypatch.setattr(supervisor, "LOW_FREE_SPACE_FRACTION", 2)
    async with serve(node_config(tmp_path), 3):
        await eventually_async(lambda: len(seen) == 3, 30)
        finished.set()
        assert len(copying) == 1
        await eventually_async(lambda: len(copying) == 3, 30)


async def test_a_node_is_not_ready_while_a_drive_process_hangs(tmp_path, monkeypatch):
    async def read_state(process):
        await asyncio.Event().wait()

    async with serve(node_config(tmp_path), 2) as served:
        health = node_health.NodeHealth(ProcessMonitor("node"))
        health.node, health.settling = served.node, Mock()
        health.name = "node"
        assert not await health.why_unready()
        assert bytes(tmp_path) in await health.metrics()
        monkeypatch.setattr(node_health, "REFRESH_TIMEOUT_SECONDS", 0.01)
        monkeypatch.setattr(DriveProcess, "read_state", read_state)
        assert "does not respond" in await health.why_unready()
        assert bytes(tmp_path) not in await health.metrics()


async def test_a_process_that_died_before_the_start_is_reported(tmp_path):
    pool, (own, other) = PoolWithoutForks(), socket.socketpair()
    pool.channels.append(own)
    other.close()
    with own, pytest.raises(AssertionError, match="cannot be reached"):
        await open_node(pool, node_config(tmp_path), PrelockedFiles(()), AsyncMock())


def test_a_node_that_cannot_fork_holds_its_drives_itself(monkeypatch):
    first = Mock()
    fork = Mock(side_effect=[first, OSError(errno.EAGAIN, "too many processes")])
    monkeypatch.setattr("ops.processes.drives.pool.fork", fork)
    monkeypatch.setenv(NODE_PROCESSES, "3")
    with fork_drive_processes(3) as pool:
        assert not pool.channels
        first.send_signal.assert_called_once()


@pytest.mark.parametrize(
    ("cpus", "drives", "count"),
    [(2, 12, 1), (7, 12, 1), (8, 12, 4), (16, 12, 6), (32, 12, 12), (32, 1, 1), (128, 60, 12)],
)
def test_default_number_of_processes(cpus, drives, count):
    assert default_process_count(cpus, drives) == count


@pytest.mark.parametrize(("text", "count"), [("3", 3), ("9", 4), ("0", 1), ("²", 1), ("", 1)])
def test_chosen_number_of_processes(monkeypatch, text, count):
    monkeypatch.setattr("ops.processes.drives.count.usable_cpus", lambda: 2)
    monkeypatch.setenv(NODE_PROCESSES, text)
    assert choose_process_count(4) == count


async def test_every_process_sends_test_writes_to_the_current_drives(tmp_path, monkeypatch):
    probes = []

    def create_probe(*arguments):
        probes.append(MachineProbe(*arguments))
        return probes[-1]

    monkeypatch.setattr("storage_node.node.MachineProbe", create_probe)
    removed, kept, added = node_config(tmp_path, 3).drives
    async with serve(node_config(tmp_path, 2), 2) as served:
        assert not await served.node.add_drive(added)
        await served.node.remove_drive(removed.slot)
        assert [set(probe.roots.values()) for probe in probes] == [{kept.path, added.path}] * 2
