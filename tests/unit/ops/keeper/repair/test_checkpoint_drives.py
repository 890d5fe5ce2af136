"""A checkpoint cannot vouch for a new drive."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from ops.keeper.repair.catch_up.follower import CatchUp, CatchUpContext, CheckpointLost
from storage_node.interface import DriveCondition
from tests.support.doubles.class_maps import class_map
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.memory_metastore import MemoryMetastore

CLUSTER = class_map("hhhhhhh")
*KEPT, LAST = (each.drive_id for each in CLUSTER.drives)
OPENING = b"a" * 8 + bytes(8)


def view_of(live):
    return SimpleNamespace(
        live=frozenset(live),
        present=frozenset(live),
        drives_in_use=frozenset(live),
        absent=frozenset(),
        slow=frozenset(),
        placement=SimpleNamespace(map=SimpleNamespace(stored_format=7, drives=CLUSTER.drives)),
        drives_by_id={each.drive_id: each for each in CLUSTER.drives},
    )


async def begin(view):
    reports = [
        SimpleNamespace(drive=each, condition=DriveCondition.UP, history=OPENING)
        for each in (*KEPT, LAST)
    ]
    context = CatchUpContext(
        metastore=MemoryMetastore(FakeClock()),
        objects=Mock(),
        nodes={CLUSTER.drives[0].node: Mock(reports=AsyncMock(return_value=reports))},
        clock=FakeClock(),
        repairs=Mock(),
        on_request=Mock(),
        led=tuple,
        node_runs=Mock(),
    )
    return await CatchUp.begin(context, view)


async def test_a_drive_that_joins_during_a_step_needs_a_scan():
    catch_up = await begin(view_of(KEPT))
    with pytest.raises(CheckpointLost, match="added"):
        await catch_up.advance(view_of([*KEPT, LAST]), None)
