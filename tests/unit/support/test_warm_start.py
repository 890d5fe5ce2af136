"""Commands that are started by fork from a process that has loaded them."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import warm_start
from tests.support.waiting import eventually


def test_a_command_has_its_own_words_environment_and_status() -> None:
    environment = {**os.environ, "OSTRAKA_ACCESS_LOG": "of that command"}
    done = warm_start.run(["serve", "/nowhere", "--drives", "0"], environment, 30)
    assert done.returncode == 2
    assert (done.stdout, done.stderr.partition(":")[0]) == ("", "ostraka")
    done = warm_start.run(["--help"], os.environ, 30)
    assert done.returncode == 0
    assert "serve" in done.stdout


def test_one_that_runs_can_be_waited_for_and_ended(tmp_path: Path) -> None:
    with (tmp_path / "output").open("wb") as output:
        words = ["serve", str(tmp_path / "data"), "--port", "0", "--admin-port", "0"]
        started = warm_start.start(words, os.environ, output.fileno(), output.fileno())
    assert started.poll() is None
    with pytest.raises(subprocess.TimeoutExpired):
        started.wait(0.05)
    assert os.getpgid(started.pid) == started.pid
    started.kill()
    assert started.wait(20) == -9
    assert started.poll() == -9
    started.terminate()  # its id may be another's by now


def test_commands_exit_with_the_process_that_started_them(tmp_path: Path) -> None:
    program = f"""
import os
from tests.support import warm_start
words = ["serve", {str(tmp_path / "data")!r}, "--port", "0", "--admin-port", "0"]
print(warm_start.start(words, os.environ, 2, 2).pid, flush=True)
os.kill(os.getpid(), 9)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    pid = int(done.stdout)
    eventually(lambda: not Path(f"/proc/{pid}").exists(), 10)
