"""Mutation tests: a scenario or seed must fail for every rule that is disabled."""

import ast
import importlib
import operator
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sim.detection import DETECTING_SEEDS, TRIES, run_work, seed_step
from tests.sim.mutations import MUTATIONS
from tests.sim.mutations.promises import PROMISES
from tests.sim.scenarios import SCENARIOS
from tests.sim.worker import TIMEOUT_SECONDS, Worker

ROOT = Path(__file__).parents[2]
SCRIPTED = [(mutation, name) for name, script in SCENARIOS.items() for mutation in script.mutations]
UNSCRIPTED = sorted(MUTATIONS.keys() - {mutation for mutation, _ in SCRIPTED})


@pytest.mark.soak
@pytest.mark.timeout(TIMEOUT_SECONDS)
@pytest.mark.parametrize(("mutation", "scenario"), SCRIPTED)
def test_scenario_detects_its_mutation(worker: Worker, mutation: str, scenario: str) -> None:
    result = worker.run(run_work, (mutation, scenario, 0))
    assert result.is_detected, result.error


@pytest.mark.soak
@pytest.mark.timeout(TIMEOUT_SECONDS)
@pytest.mark.parametrize("mutation", UNSCRIPTED)
def test_seed_detects_a_mutation_without_a_scenario(worker: Worker, mutation: str) -> None:
    seeds = [DETECTING_SEEDS[mutation] + step * seed_step(mutation) for step in range(TRIES)]
    assert any(worker.run(run_work, (mutation, "", seed)).is_detected for seed in seeds)


@pytest.mark.parametrize(
    "path", sorted((ROOT / "tests/sim/mutations").glob("*.py")), ids=lambda path: path.stem
)
def test_attributes_that_mutations_patch_exist(path: Path) -> None:
    names = vars(importlib.import_module(f"tests.sim.mutations.{path.stem}"))
    for node in ast.walk(ast.parse(path.read_text())):
        root, *rest = ast.unparse(node).split(".") if isinstance(node, ast.Attribute) else [""]
        if root in names and all(map(str.isidentifier, rest)):
            operator.attrgetter(".".join(rest))(names[root])


@pytest.mark.slow
def test_every_mutation_fits_the_code_that_it_patches() -> None:
    command = [sys.executable, "-m", "tests.sim.stale_mutations"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr


def test_exemptions_name_existing_tests() -> None:
    for promise in PROMISES:
        for path in re.findall(r"tests/[\w/]+(?:\.py)?", promise.exemption):
            assert (ROOT / path).exists(), promise.rule


def test_every_rule_and_scenario_names_existing_mutations() -> None:
    for promise in PROMISES:
        assert promise.mutations or promise.exemption, promise.rule
        assert set(promise.mutations) <= MUTATIONS.keys(), promise.rule
    for script in SCENARIOS.values():
        assert script.mutations, script.name
        assert set(script.mutations) <= MUTATIONS.keys(), script.name
    assert set(UNSCRIPTED) <= DETECTING_SEEDS.keys() <= MUTATIONS.keys()
