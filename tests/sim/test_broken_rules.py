"""Mutation tests: a scenario or seed must fail for every rule that is disabled."""

import ast
import importlib
import operator
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sim.broken import RULES
from tests.sim.broken.promises import PROMISES
from tests.sim.caught import CAUGHT
from tests.sim.scenarios import SCENARIOS

ROOT = Path(__file__).parents[2]


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("every", [12, pytest.param(1, marks=pytest.mark.soak)])
def test_scenarios_pass_and_notice_rules_that_are_taken_out(every: int) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "tests.sim", "--rules", "--every", str(every)],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": "0"},
        capture_output=True,
        text=True,
        timeout=1200,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    noticed = set(re.findall(r"^(\w+): noticed by ", done.stdout, re.MULTILINE))
    assert noticed == set(sorted(RULES)[::every]), done.stdout


@pytest.mark.parametrize(
    "path", sorted((ROOT / "tests/sim/broken").glob("*.py")), ids=lambda path: path.stem
)
def test_what_rules_take_out_is_there(path: Path) -> None:
    names = vars(importlib.import_module(f"tests.sim.broken.{path.stem}"))
    for node in ast.walk(ast.parse(path.read_text())):
        root, *rest = ast.unparse(node).split(".") if isinstance(node, ast.Attribute) else [""]
        if root in names and all(map(str.isidentifier, rest)):
            operator.attrgetter(".".join(rest))(names[root])


def test_sentences_and_scenarios_name_rules_and_no_sentence_is_passed_over() -> None:
    for promise in PROMISES:
        assert promise.rules or promise.otherwise, promise.sentence
        assert set(promise.rules) <= RULES.keys(), promise.sentence
    for script in SCENARIOS.values():
        assert script.rules, script.name
        assert set(script.rules) <= RULES.keys(), script.name
    assert CAUGHT.keys() <= RULES.keys()
