"""Every process frees reference cycles, however few objects it allocates."""

import subprocess
import sys

PROGRAM = """
import asyncio, gc, weakref
from ops.processes import startup

startup.COLLECTION_INTERVAL_SECONDS = 0.05
startup.COLLECTION_CPU_FRACTION_MAX = 1.0

class Connection:
    pass

async def main(stop, ready):
    ready()
    for _ in range(2):
        connection, freed = Connection(), asyncio.Event()
        connection.protocol = connection
        weakref.finalize(connection, freed.set)
        gc.collect()  # a long-lived connection is in the oldest generation when it closes
        del connection
        await asyncio.wait_for(freed.wait(), 10)

startup.run_process(main, ())
"""


def test_a_quiet_process_frees_old_reference_cycles_again_and_again() -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=100, check=False
    )
    assert done.returncode == 0, done.stderr
