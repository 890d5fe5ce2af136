"""Runs fixed and random seeds of the cluster simulation. `make sim` runs more."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.timeout(400)
ROOT = Path(__file__).parents[2]


def simulate(*arguments: str) -> str:
    """Run the simulator and return its output.

    It needs a subprocess because it replaces the event loop, threads and logging.
    """
    done = subprocess.run(
        [sys.executable, "-m", "tests.sim", *arguments],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": "0"},
        capture_output=True,
        text=True,
        timeout=1700,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def check(said: str, seeds: int) -> None:
    counts = re.findall(r"^seed \d+: (\d+) operations, (\d+) faults", said, re.MULTILINE)
    assert len(counts) == seeds, said
    assert all(int(done) >= 500 and int(faults) >= 20 for done, faults in counts), said


def test_the_cluster_keeps_its_promises_under_faults_and_a_seed_takes_the_same_course_again() -> (
    None
):
    said = simulate("--seeds", "1", "--seed", "2", "--times", "2")
    check(said, 2)
    first, again, *_ = said.splitlines()
    assert first == again


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_it_does_so_whatever_the_seed() -> None:
    """Each run uses new seeds. The output names any failing seed, which `make sim SEED=`
    repeats.
    """
    said = simulate("--seeds", "40")
    print(said)
    check(said, 40)
