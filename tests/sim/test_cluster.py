"""Runs the cluster simulation with new seeds, and checks that a seed always repeats its run."""

import random
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sim.profiles import PROFILES
from tests.sim.run import require_passed, run_seed
from tests.sim.worker import TIMEOUT_SECONDS, Worker

ROOT = Path(__file__).parents[2]


@pytest.mark.timeout(400)
def test_short_run_passes_and_is_deterministic() -> None:
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "tests.sim",
            "--seeds=1",
            "--seed=2",
            "--times=2",
            "--operations=130",
        ],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    first, again, *_ = done.stdout.splitlines()
    assert first == again
    counts = re.match(r"seed 2: (\d+) operations, (\d+) faults", first)
    assert counts is not None, first
    assert int(counts[1]) >= 125
    assert int(counts[2]) >= 10


@pytest.mark.soak
@pytest.mark.timeout(TIMEOUT_SECONDS)
def test_fixed_seed_passes_and_is_deterministic(worker: Worker) -> None:
    first = worker.run(run_seed, 2)
    require_passed(first)
    worker.close()  # a new process has other memory addresses, which must not matter
    assert worker.run(run_seed, 2).digest == first.digest


@pytest.mark.soak
@pytest.mark.timeout(TIMEOUT_SECONDS)
@pytest.mark.parametrize("profile", range(len(PROFILES)), ids=[one.name for one in PROFILES])
def test_new_seed_passes(worker: Worker, profile: int) -> None:
    """`make sim SEEDS=1 SEED=...` repeats the seed that a failure names."""
    seed = random.randrange(10**8) * len(PROFILES) + profile
    print(f"seed {seed}")
    require_passed(worker.run(run_seed, seed))
