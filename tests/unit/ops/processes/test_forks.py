"""Processes started with fork(2). Each test runs in a separate interpreter."""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.waiting import eventually

PRELUDE = """
import math, os, signal, sys, time
from ops.processes.forks import STOP, fork
"""


def run(program: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", PRELUDE + program],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def test_child_exit_status_is_reported() -> None:
    done = run("""
def fails():
    raise ValueError("that went wrong")

def leaves():
    raise SystemExit("start me again")

for program in (lambda: 0, lambda: 7, fails, leaves, lambda: os.kill(os.getpid(), 9)):
    child = fork(program, "child", [])
    assert child.wait(math.inf)
    print(child.returncode)
    child.send_signal(signal.SIGKILL)  # its id may be another's by now
""")
    assert done.stdout.split() == ["0", "7", "1", "1", "-9"]
    assert "ValueError: that went wrong" in done.stderr
    assert "start me again\n" in done.stderr


def test_child_does_not_run_the_cleanup_of_its_parent() -> None:
    done = run("""
print("once")
try:
    fork(lambda: 0, "child", []).wait(math.inf)
finally:
    print("cleaned up")
""")
    assert done.stdout.split("\n") == ["once", "cleaned up", ""]


def test_child_exits_even_if_its_output_cannot_be_flushed(tmp_path: Path) -> None:
    program = """
def program():
    print("text")
    sys.stderr.write("warned")
    return 0

with open(sys.argv[1], "a", buffering=1) as report:
    try:
        child = fork(program, "child", [])
        child.wait(math.inf)
        fork(program, "one more", []).wait(math.inf)
        report.write(f"{child.returncode}\\n")
    except OSError as error:
        report.write(f"{error}\\n")
"""
    report = tmp_path / "report"
    environment = {**os.environ, "PYTHONUNBUFFERED": ""}  # as users start it
    with open("/dev/full", "w") as full:
        subprocess.run(
            [sys.executable, "-c", PRELUDE + program, str(report)],
            stdout=full,
            stderr=full,
            env=environment,
            timeout=60,
            check=False,
        )
    assert report.read_text() == "0\n"


def test_child_inherits_neither_signal_handlers_nor_excluded_descriptors() -> None:
    done = run("""
def program():
    try:
        os.fstat(hidden)
    except OSError:
        os.write(shown, b"closed")
    time.sleep(60)

signal.signal(signal.SIGTERM, lambda *_: None)
hidden, theirs = os.pipe()
mine, shown = os.pipe()
child = fork(program, "child", [hidden])
print(os.read(mine, 10).decode())
for number in (signal.SIGINT, signal.SIGTERM):  # which come to all, from a terminal or from systemd
    os.kill(child.pid, number)
assert not child.wait(0.3)
child.send_signal(STOP)
assert child.wait(10)
print(child.returncode, os.fstat(hidden).st_ino > 0)
""")
    assert done.stdout.split() == ["closed", "-12", "True"], done.stderr


def test_children_have_names_and_die_with_their_parent() -> None:
    parent = subprocess.Popen(
        [
            sys.executable,
            "-c",
            PRELUDE + "print(fork(lambda: time.sleep(60), 'ostraka x', []).pid, flush=True)\n"
            "time.sleep(60)",
        ],
        stdout=subprocess.PIPE,
        text=True,
    )
    with parent:
        assert parent.stdout is not None
        child = Path("/proc") / parent.stdout.readline().strip()
        eventually(lambda: (child / "cmdline").read_bytes().rstrip(b"\0") == b"ostraka x", 10)
        assert (child / "comm").read_text() == "ostraka x\n"
        parent.kill()
        eventually(lambda: has_ended(child), 10)


def test_oom_killer_prefers_a_child_to_its_parent() -> None:
    done = run("""
from pathlib import Path
score = Path("/proc/self/oom_score_adj")
child = fork(lambda: print(score.read_text()) or 0, "child", [])
child.wait(math.inf)
print(score.read_text())
""")
    child, parent = (int(text) for text in done.stdout.split())
    assert child > parent or parent == 1000


def test_child_runs_even_if_its_process_name_cannot_be_set() -> None:
    done = run("""
from pathlib import Path
whole = Path("/proc/self/stat").read_text()
Path.read_text = lambda _: " ".join(whole.split()[:44])  # as an emulator may tell it
child = fork(lambda: 0, "child", [])
child.wait(math.inf)
print(child.returncode)
""")
    assert done.stdout == "0\n", done.stderr


def has_ended(process: Path) -> bool:
    """Return whether the process has exited, even if it has not been reaped yet."""
    try:
        return "(zombie)" in (process / "status").read_text()
    except OSError:
        return True
