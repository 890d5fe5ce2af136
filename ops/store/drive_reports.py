"""Collects drive reports from all nodes concurrently."""

import asyncio
from collections.abc import Mapping
from typing import Final

from placement.errors import PeerUnavailable
from storage_node.interface import LOST, DriveCondition, DriveReport, NodeInterface

REPORT_TIMEOUT_SECONDS: Final = 3.0
USABLE_CONDITIONS: Final = frozenset(each.value for each in DriveCondition if each not in LOST)
"""The names of the drive conditions in which a drive is usable."""
RESERVED_BYTES = 80 << 20
"""The free space that a full drive needs before it accepts shards again."""


async def collect_drive_reports(
    nodes: Mapping[str, NodeInterface],
) -> list[tuple[str, DriveReport]]:
    """Return (node name, report) for every drive. Nodes that do not respond are skipped."""

    async def query(name: str, node: NodeInterface) -> list[tuple[str, DriveReport]]:
        try:
            async with asyncio.timeout(REPORT_TIMEOUT_SECONDS):
                return [(name, report) for report in await node.reports()]
        except PeerUnavailable, TimeoutError:
            return []

    responses = await asyncio.gather(*(query(*item) for item in list(nodes.items())))
    return [one for response in responses for one in response]
