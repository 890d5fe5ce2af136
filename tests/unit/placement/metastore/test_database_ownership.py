"""A writer waits for, or refuses, a database in which another writer commits."""

import asyncio
import math
from unittest.mock import AsyncMock

import pytest

from placement.metastore.postgres.database import LogHead, LogPosition, Snapshot
from placement.metastore.postgres.ownership import (
    DatabaseInUse,
    add_elected_flag,
    require_no_other_writer,
)
from tests.sim.loop import Process, VirtualLoop

ELECTED, CUT_OFF = add_elected_flag(7), 7


def seconds_waited(token, *, until, is_known, witness=None, skew_seconds=0):
    """Return the virtual time that the check takes if another writer commits until `until`."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        loop = runner.get_loop()
        assert isinstance(loop, VirtualLoop)

        async def read(_):
            last = math.floor(min(loop.time(), until))
            age_seconds = loop.time() - last + skew_seconds
            return Snapshot(
                LogHead(LogPosition(last, token, 1), 0, "1", "1", age_seconds, False), (), (), ()
            )

        database = AsyncMock(read=read, read_client_hosts=AsyncMock(return_value=["10.0.0.1"]))
        runner.run(
            require_no_other_writer(
                database,
                Process(0, "writer", loop),
                etcd_already_uses_database=is_known,
                read_witness=AsyncMock(return_value=witness),
            )
        )
        return round(loop.time())


@pytest.mark.parametrize(
    ("token", "is_known"), [(ELECTED, False), (CUT_OFF, False), (ELECTED, True)]
)
def test_new_or_copied_etcd_is_refused(token, is_known):
    with pytest.raises(DatabaseInUse, match=r"10\.0\.0\.1"):
        seconds_waited(token, until=math.inf, is_known=is_known)


def test_recovery_from_a_lost_etcd_waits_only_for_an_idle_log():
    assert seconds_waited(ELECTED, until=-60, is_known=False) == 0
    assert seconds_waited(CUT_OFF, until=8, is_known=False) == 18
    assert seconds_waited(ELECTED, until=0, is_known=False, skew_seconds=-3600) == 10


def test_successor_waits_only_right_after_a_crash():
    assert seconds_waited(ELECTED, until=0, is_known=True, witness=LogPosition(0, ELECTED, 1)) == 0
    assert seconds_waited(CUT_OFF, until=math.inf, is_known=True) == 0
    assert seconds_waited(ELECTED, until=-4, is_known=True) == 0
    assert seconds_waited(ELECTED, until=0, is_known=True) == 2
