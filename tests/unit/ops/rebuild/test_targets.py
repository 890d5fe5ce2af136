"""A rebuild waits until all drives are readable, and uses a higher incarnation than theirs."""

import asyncio
from pathlib import Path

import msgspec

from ops.rebuild.targets import next_rebuild_identity, wait_for_drives
from placement.ids import DriveId, Slot
from storage_node.formats.identity import create_identity
from storage_node.formats.metadata_mark import MARK_FILE_NAME, MetadataMark, encode_mark
from storage_node.interface import DriveCondition, DriveReport
from storage_node.io.files import OsFileLayer
from tests.support.doubles.memory_node import MemoryNode
from tests.support.doubles.metadata_doubles import SeededRandomness
from tests.support.waiting import eventually_async

DRIVES = [DriveId(bytes([n]) * 16) for n in range(1, 4)]


class StartingNode(MemoryNode):
    """A node with one drive that is not ready yet."""

    last = DriveCondition.FAILED

    async def reports(self) -> tuple[DriveReport, ...]:
        *others, last = await super().reports()
        return (*others, msgspec.structs.replace(last, path="/d3", condition=self.last))


async def test_rebuild_waits_for_failed_and_recovering_drives() -> None:
    node, messages = StartingNode(DRIVES), list[str]()
    waiting = asyncio.create_task(wait_for_drives({"n": node}, 3, messages.append))
    await eventually_async(lambda: "2 of 3 drives can be read: start the nodes" in messages)
    node.last = DriveCondition.RECOVERING
    await eventually_async(lambda: "waiting for /d3" in messages)
    assert not waiting.done()
    node.last = DriveCondition.FULL
    await asyncio.wait_for(waiting, 5)


def test_rebuild_uses_a_higher_incarnation_than_the_drive_marks(tmp_path: Path) -> None:
    """An older etcd was restored while the nodes ran, so snapshot parts already use that
    incarnation.
    """
    create_identity(
        OsFileLayer(),
        SeededRandomness(1),
        str(tmp_path),
        cluster_id=b"c" * 16,
        slot=Slot(0),
        incarnation=1,
        adopted_by_drives_flag=False,
    )
    assert next_rebuild_identity(tmp_path, b"k" * 32).incarnation == 2
    (tmp_path / MARK_FILE_NAME).write_bytes(encode_mark(MetadataMark(b"c" * 16, 2, 900, 3, 4)))
    assert next_rebuild_identity(tmp_path, b"k" * 32).incarnation == 3
