"""The job that probes nodes and drives, and records the slow ones in the metadata."""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial

from gateway.blobs.topology import Topology
from gateway.metadata.slow_hardware import SlowHardwareRecord, build_slow_hardware_write
from ops.keeper.speeds.rules import (
    DRIVE_LIMITS,
    NODE_LIMITS,
    PEERS_MIN,
    DriveActivity,
    ProbeLimits,
    SlownessState,
    do_most_nodes_seem_slow,
    evaluate_probes,
    summarize_activity,
)
from placement.errors import PeerUnavailable
from placement.ids import DriveId
from placement.metastore.interface import Metastore, Txn
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import gather_all
from storage_node.interface import NodeInterface
from storage_node.rpc.client import NodeClient

NAME = "speeds"
EVERY_SECONDS = 5.0
"""The interval between rounds of probes while a node or drive may be turning slow or recovering."""
ROUTINE_PROBE_INTERVAL_SECONDS = 14.0
"""The minimum interval between routine speed probes. They run on every third run of the job."""
STEP_ASIDE_SECONDS = 30.0
"""How long a keeper whose own link may be slow leaves this job to the other keepers."""
NODES_PER_ROUND = 8
NEW_SUSPECTS_MAX = 8
ECHO_SIZE_BYTES = 256 << 10
PROBE_ATTEMPTS = 3
TIMEOUT_SECONDS = 2.0

log = logging.getLogger("ostraka.keeper.speeds")


class SpeedMonitor:
    """Times a transfer to a few nodes in each round, and a flush on the drives that seem slow."""

    def __init__(
        self,
        metastore: Metastore,
        nodes: Mapping[str, NodeInterface],
        topology: Topology,
        clock: Clock,
    ) -> None:
        self._metastore = metastore
        self._nodes = nodes
        self._topology = topology
        self._clock = clock
        self._node_streaks: Mapping[str, int] = {}
        self._drive_streaks: Mapping[DriveId, int] = {}
        self._counters: dict[str, tuple[float, dict[str, dict[str, float]]]] = {}
        """When each node's drive counters were last read, and their values."""
        self._round_at = -math.inf
        self._turn = 0
        self.should_step_aside = False
        """Whether most nodes seemed slow in the last round, so another keeper should measure."""

    async def forget(self) -> None:
        """Discard the measurements, because another keeper may have run the job since."""
        self._node_streaks, self._drive_streaks, self._counters = {}, {}, {}
        self._round_at, self.should_step_aside = -math.inf, False

    async def work(self) -> None:
        """Probe nodes and drives if due, and store which are slow. Raises MetastoreUnavailable."""
        now, topology = self._clock.monotonic(), self._topology
        if not (
            self._node_streaks
            or self._drive_streaks
            or now >= self._round_at + ROUTINE_PROBE_INTERVAL_SECONDS
        ):
            return
        self._round_at = now
        known, unchanged = topology.slow_hardware, topology.slow_hardware_compare
        node_of = {drive.drive_id: drive.node for drive in topology.map.drives}
        nodes = SlownessState(
            frozenset(known.nodes).intersection(node_of.values()), self._node_streaks
        )
        drives = SlownessState(frozenset(known.drives).intersection(node_of), self._drive_streaks)
        nodes, drives = await self._run_probe_round(node_of, nodes, drives)
        self._node_streaks, self._drive_streaks = nodes.streaks, drives.streaks
        found = SlowHardwareRecord(
            nodes=tuple(sorted(nodes.slow)), drives=tuple(sorted(drives.slow))
        )
        if found != known:
            txn = Txn((unchanged,), (build_slow_hardware_write(found),))
            if (await self._metastore.txn(txn)).succeeded:
                names = [*found.nodes, *(drive.hex() for drive in found.drives)]
                log.warning("the slow nodes and drives are now: %s", ", ".join(names) or "none")
            await topology.refresh()

    async def _run_probe_round(
        self,
        node_of: Mapping[DriveId, str],
        nodes: SlownessState[str],
        drives: SlownessState[DriveId],
    ) -> tuple[SlownessState[str], SlownessState[DriveId]]:
        watched = {*nodes.slow, *nodes.streaks}
        watched.update(node_of[d] for d in (*drives.slow, *drives.streaks) if d in node_of)
        clients = self._choose_nodes(set(node_of.values()), watched)
        responses = await gather_all(self._read_activity(*one) for one in clients.items())
        # A node that does not respond at all is offline, not slow.
        online = {
            n: found for n, found in zip(clients, responses, strict=True) if found is not None
        }
        seconds = await self._probe_nodes({name: clients[name] for name in online}, nodes)
        self.should_step_aside = do_most_nodes_seem_slow(seconds)
        nodes = evaluate_probes(nodes, {} if self.should_step_aside else seconds, NODE_LIMITS)
        activity = {
            drive: one
            for name, found in online.items()
            for drive, one in found.items()
            if node_of.get(drive) == name
        }
        chosen = _choose_drives(activity, drives)
        results = await gather_all(
            _shortest_probe_seconds(
                partial(clients[node_of[drive]].time_flush, drive), DRIVE_LIMITS, PROBE_ATTEMPTS
            )
            for drive in chosen
        )
        flushes = {d: best for d, best in zip(chosen, results, strict=True) if best is not None}
        return nodes, evaluate_probes(drives, flushes, DRIVE_LIMITS)

    def _choose_nodes(self, placed: set[str], watched: Collection[str]) -> dict[str, NodeClient]:
        """Return clients for the slow or suspected nodes (`watched`) and a few others in turn."""
        self._counters = {name: one for name, one in self._counters.items() if name in placed}
        others = sorted(placed.intersection(self._nodes).difference(watched))
        count = NODES_PER_ROUND + len(watched)
        self._turn = (self._turn + count) % max(len(others), 1)
        names = sorted(watched) + (others[self._turn :] + others[: self._turn])[:count]
        return {
            name: node.as_probe()
            for name in names
            if isinstance(node := self._nodes.get(name), NodeClient)
        }

    async def _read_activity(
        self, name: str, node: NodeClient
    ) -> dict[DriveId, DriveActivity] | None:
        """Return what a node's drives did since the last call, or None without a response."""
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                counters = (await node.stats())["drives"]
        except PeerUnavailable, TimeoutError:
            return None
        now = self._clock.monotonic()
        then, before = self._counters.get(name, (now, {}))
        self._counters[name] = now, counters
        return {
            DriveId(bytes.fromhex(drive)): summarize_activity(before[drive], after, now - then)
            for drive, after in counters.items()
            if drive in before
        }

    async def _probe_nodes(
        self, clients: Mapping[str, NodeClient], verdicts: SlownessState[str]
    ) -> dict[str, float]:
        """Time one node after another, so that the probes do not compete for this keeper's link."""
        seconds: dict[str, float] = {}
        if len(clients) <= PEERS_MIN and not verdicts.slow:
            return seconds
        for name, node in clients.items():
            # Probes delay the other traffic on a link that is known to be slow.
            attempts = (
                1 if name in verdicts.slow and name not in verdicts.streaks else PROBE_ATTEMPTS
            )
            best = await _shortest_probe_seconds(
                partial(self._time_echo, node), NODE_LIMITS, attempts
            )
            if best is not None:
                seconds[name] = best
        return seconds

    async def _time_echo(self, node: NodeClient) -> float:
        began = self._clock.monotonic()
        await node.echo(ECHO_SIZE_BYTES)
        return self._clock.monotonic() - began


def _choose_drives(
    activity: Mapping[DriveId, DriveActivity], verdicts: SlownessState[DriveId]
) -> list[DriveId]:
    """Return the slow and suspected drives, and a larger number of others to compare them with."""
    quiet = [d for d, one in activity.items() if not one.is_busy and d not in verdicts.slow]
    suspects = [d for d in activity if d in verdicts.slow]
    suspects += [d for d in quiet if d in verdicts.streaks]
    new = [d for d in quiet if activity[d].has_slow_flushes and d not in verdicts.streaks]
    suspects += new[:NEW_SUSPECTS_MAX]
    if not suspects:
        return []
    # A busy drive with a streak is left out, which ends the streak.
    peers = [d for d in activity if d not in suspects and d not in verdicts.streaks]
    return suspects + peers[: len(suspects) + PEERS_MIN]


async def _shortest_probe_seconds(
    probe: Callable[[], Awaitable[float]], limits: ProbeLimits, attempts: int
) -> float | None:
    """Return the shortest duration of a probe, at most `TIMEOUT_SECONDS`, or None if it fails.

    A busy CPU delays some attempts, whereas slow hardware delays all of them.
    """
    best = TIMEOUT_SECONDS
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            for _ in range(attempts):
                if (best := min(best, await probe())) < limits.normal_seconds:
                    break
    except TimeoutError:
        return best
    except PeerUnavailable:  # also raised for a node of an earlier release
        return None
    return best
