"""Asks all nodes at once how their drives are."""

import asyncio
from collections.abc import Iterable, Mapping
from typing import Final

from placement.errors import PeerUnavailable
from placement.ids import DriveId
from storage_node.interface import LOST, DriveCondition, DriveReport, NodeInterface

REPORT_TIMEOUT_SECONDS: Final = 3.0
SERVED: Final = frozenset(each.value for each in DriveCondition if each not in LOST)
"""Conditions of drives that are there, as operators are told them."""


def gone_of(reports: Iterable[DriveReport]) -> frozenset[DriveId]:
    """Drives that cannot be used."""
    return frozenset(report.drive for report in reports if report.condition in LOST)


async def reports_of_nodes(nodes: Mapping[str, NodeInterface]) -> list[tuple[str, DriveReport]]:
    """Each with its node's name. Nodes that do not answer are left out."""

    async def ask(name: str, node: NodeInterface) -> list[tuple[str, DriveReport]]:
        try:
            async with asyncio.timeout(REPORT_TIMEOUT_SECONDS):
                return [(name, report) for report in await node.reports()]
        except (PeerUnavailable, TimeoutError):
            return []

    answers = await asyncio.gather(*(ask(*item) for item in list(nodes.items())))
    return [one for answer in answers for one in answer]
