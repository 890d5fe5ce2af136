"""The time limit of tests that block the interpreter."""

import subprocess
import sys
from pathlib import Path

STUCK = """
import ctypes, signal, pytest

@pytest.mark.timeout(0.2)
def test_stuck():
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    ctypes.PyDLL(None).sleep(60)  # holds the GIL

def test_next():
    pass
"""


def test_a_test_that_is_stuck_in_c_code_fails_and_the_others_run(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(STUCK)
    options = [
        "-c",
        "/dev/null",
        "-p",
        "tests.support.time_limits",
        "-p",
        "no:cacheprovider",
        "-n",
        "1",
    ]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options, str(tmp_path)],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert "1 failed, 1 passed" in done.stdout
    assert "crashed while running 'test_it.py::test_stuck'" in done.stdout
    assert "in test_stuck" in done.stderr
