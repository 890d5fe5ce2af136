"""Event loop shutdown. Each test runs in a separate interpreter."""

import subprocess
import sys

import pytest

PRELUDE = """
import asyncio, threading
from ops.processes.event_loop import run_event_loop
"""


def run(program: str, *options: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, *options, "-c", PRELUDE + program],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def test_open_sockets_do_not_block_shutdown_when_warnings_are_errors() -> None:
    done = run(
        """
async def main():
    await asyncio.start_server(lambda *_: None, "127.0.0.1", 0)

run_event_loop(main())
print("ended")
""",
        "-W",
        "error::ResourceWarning",
    )
    assert (done.stdout, done.stderr, done.returncode) == ("ended\n", "", 0)


@pytest.mark.parametrize(
    "stuck",
    [
        "asyncio.get_running_loop().run_in_executor(None, waits)",
        "threading.Thread(target=waits).start()",
    ],
)
def test_stuck_thread_is_reported_and_abandoned(stuck: str) -> None:
    done = run(f"""
def waits():
    threading.Event().wait()

async def main():
    {stuck}

run_event_loop(main(), end_seconds=0.2)
""")
    assert done.returncode == 1
    assert "in waits" in done.stderr
