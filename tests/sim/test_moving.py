"""Runs fixed seeds of the storage class simulation, `tests.sim.moving`."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from ops.keeper.gc.sweep import GRACE_SECONDS as SWEEP_GRACE_SECONDS
from ops.keeper.repair.scheme_change import LEASE_SECONDS
from tests.sim.run import QUIET_SECONDS
from tests.sim.tilt import TILTS

ROOT = Path(__file__).parents[2]


def simulate(*arguments: str) -> tuple[int, str]:
    """Run the simulation, and return its exit status and output."""
    done = subprocess.run(
        [sys.executable, "-m", "tests.sim.moving", *arguments],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": "0"},
        capture_output=True,
        text=True,
        timeout=800,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seeds", [1, pytest.param(8, marks=pytest.mark.soak)])
def test_objects_that_move_are_neither_lost_nor_brought_back(seeds: int) -> None:
    status, said = simulate("--seeds", str(seeds), "--seed", "3")
    assert status == 0, said
    counts = [int(count) for count in re.findall(r"^  (\d+) moves$", said, re.MULTILINE)]
    assert len(counts) == seeds, said
    # Any code change can alter a seed's run so that it moves no object.
    assert sum(count > 0 for count in counts) > seeds // 2, said


def test_rest_is_waited_for_longer_than_a_copy_of_a_keeper_that_died_holds_the_sweep_off() -> None:
    assert LEASE_SECONDS + SWEEP_GRACE_SECONDS + max(t.sweep_seconds for t in TILTS) < QUIET_SECONDS


@pytest.mark.soak
@pytest.mark.timeout(900)
@pytest.mark.parametrize("rule", ["moves_ignore_what_they_replace"])
def test_a_rule_of_moves_taken_out_is_noticed(rule: str) -> None:
    status, said = simulate("--seeds", "4", "--seed", "207", "--rule", rule)
    assert status == 1, said
    assert "FAILED" in said
