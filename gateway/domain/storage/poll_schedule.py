"""Decides which nodes a process asks for their drive reports in each round of polling.

If every process polled every node in every round, a node's load would grow with the size of the
cluster. So only a small cluster is polled completely. In a larger one, a round covers a few nodes
in rotation, and the nodes whose state the process has a reason to doubt.
"""

from collections.abc import Sequence

SMALL_CLUSTER_NODES = 8
"""With at most this many nodes, every round polls them all."""


def nodes_polled_per_round(nodes: int) -> int:
    """Return how many nodes a round polls in rotation. The number falls as a cluster grows."""
    return nodes if nodes <= SMALL_CLUSTER_NODES else max(SMALL_CLUSTER_NODES**2 // nodes, 1)


class PollSchedule:
    """Chooses which nodes to poll in each round. `start` staggers the rotation among processes."""

    def __init__(self, start: int) -> None:
        self._position = start
        self._requested: set[str] = set()

    def request(self, node: str) -> None:
        """Include a node in the next round."""
        self._requested.add(node)

    def next_round(self, nodes: Sequence[str]) -> list[str]:
        """Return the nodes to poll now, in the order of `nodes`."""
        chosen, self._requested = self._requested, set()
        for _ in range(nodes_polled_per_round(len(nodes))):
            self._position = (self._position + 1) % len(nodes)
            chosen.add(nodes[self._position])
        return [node for node in nodes if node in chosen]
