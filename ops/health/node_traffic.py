"""Tells from the nodes' reports whether the gateways have caught up with a restarted node.

Gateways are not registered, but each connects to every node, so all nodes should report the same
number of connections.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

_GATEWAY_DISCOVERY_SECONDS: Final = 5.0
"""How long after a node's start a gateway may still plan an upload without it."""
_RECONNECT_SECONDS_MAX: Final = 30.0
"""A gateway that has not reached a node this long after its start is presumed to be dead."""


@dataclass(frozen=True, slots=True)
class NodeTraffic:
    """A node's report on its clients."""

    gateway_connections: int
    uptime_seconds: float
    oldest_upload_seconds: float
    gateway_machines: frozenset[str] = frozenset()
    """The physical machines of the gateways, with "" for those that have not named theirs."""
    keeper_machines: frozenset[str] = frozenset()


def node_lacking_gateways(traffic: Mapping[str, NodeTraffic]) -> str:
    """Return a node that has fewer gateways than another one, or "" if all have the same number."""
    connections = {name: report.gateway_connections for name, report in traffic.items()}
    if len(set(connections.values())) < 2:
        return ""
    return min(connections, key=connections.__getitem__)


def nodes_awaiting_gateways(traffic: Mapping[str, NodeTraffic]) -> list[str]:
    """Return the recently started nodes that have fewer gateways than the oldest node.

    A restart waits for equal counts without a time limit. Status must not, because a node can keep
    the connection of a dead gateway.
    """
    if not traffic:
        return []
    oldest = max(traffic.values(), key=lambda report: report.uptime_seconds)
    return sorted(
        name
        for name, report in traffic.items()
        if report.uptime_seconds < _RECONNECT_SECONDS_MAX
        and report.gateway_connections < oldest.gateway_connections
    )


def has_upload_that_missed_a_node(traffic: Mapping[str, NodeTraffic]) -> bool:
    """Return whether an upload is running that began before the gateways knew of every node."""
    if not traffic:
        return False
    oldest_upload = max(report.oldest_upload_seconds for report in traffic.values())
    newest_node = min(report.uptime_seconds for report in traffic.values())
    return bool(oldest_upload) and oldest_upload > newest_node - _GATEWAY_DISCOVERY_SECONDS
