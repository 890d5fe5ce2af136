"""`--resume` repeats everything that has not passed on exactly this source."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
TEST_FILE = """
from pathlib import Path

def test_first():
    with open("../ran", "a") as ran:
        print(Path(__file__).stem, file=ran)

def test_second():
    assert not Path("..", Path(__file__).stem + " fails").exists()
"""


@pytest.mark.parametrize("options", [(), ("-n", "1")], ids=["one process", "xdist"])
def test_only_unfinished_files_of_the_same_source_are_repeated(tmp_path, options):
    project = tmp_path / "project"
    project.mkdir()
    for name in ("test_a", "test_b"):
        (project / f"{name}.py").write_text(TEST_FILE)
    for command in ("init", "add .", "-c user.name=a -c user.email=a@b commit -m tests"):
        subprocess.run(["git", *command.split()], cwd=project, check=True, capture_output=True)

    def run():
        (tmp_path / "ran").write_text("")
        plugins = ["-p", "xdist.plugin", "-p", "tests.support.resumed_runs"]
        done = subprocess.run(
            [sys.executable, "-m", "pytest", *plugins, "--resume", *options],
            cwd=project,
            env={
                "PATH": "/usr/bin",
                "PYTHONPATH": str(ROOT),
                "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            },
            capture_output=True,
            check=False,
        )
        warnings = done.stdout.count(b"find the cause: test_b.py::test_second")
        return done.returncode, (tmp_path / "ran").read_text().split(), warnings

    (tmp_path / "test_b fails").touch()
    assert run() == (1, ["test_a", "test_b"], 0)
    (project / "test_a.py").write_text(f"{TEST_FILE}\n# changed\n")
    assert run() == (1, ["test_a", "test_b"], 0)
    (tmp_path / "test_b fails").unlink()
    assert run() == (0, ["test_b"], 1)
    assert run() == (0, ["test_a", "test_b"], 0)
