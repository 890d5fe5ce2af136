"""`--resume` repeats everything that has not passed on exactly this source."""

import subprocess
import sys
from functools import partial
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


def create_project(tmp_path, source=TEST_FILE):
    project = tmp_path / "project"
    project.mkdir()
    for name in ("test_a", "test_b"):
        (project / f"{name}.py").write_text(source)
    for command in ("init", "add .", "-c user.name=a -c user.email=a@b commit -m tests"):
        subprocess.run(["git", *command.split()], cwd=project, check=True, capture_output=True)
    return project


def resume(project, *options):
    ran = project.parent / "ran"
    ran.write_text("")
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
    return done.returncode, ran.read_text().split(), warnings


@pytest.mark.parametrize("options", [(), ("-n", "1")], ids=["one process", "xdist"])
def test_only_unfinished_files_of_the_same_source_are_repeated(tmp_path, options):
    project = create_project(tmp_path)
    run = partial(resume, project, *options)
    (tmp_path / "test_b fails").touch()
    assert run() == (1, ["test_a", "test_b"], 0)
    (project / "test_a.py").write_text(f"{TEST_FILE}\n# changed\n")
    assert run() == (1, ["test_a", "test_b"], 0)
    (tmp_path / "test_b fails").unlink()
    assert run() == (0, ["test_b"], 1)
    assert run() == (0, ["test_a", "test_b"], 0)


def test_a_test_that_is_resumed_alone_is_not_repeated_with_its_file(tmp_path):
    marker = "import pytest\npytestmark = pytest.mark.resumed_alone\n"
    project = create_project(tmp_path, marker + TEST_FILE)
    (tmp_path / "test_b fails").touch()
    assert resume(project) == (1, ["test_a", "test_b"], 0)
    assert resume(project) == (1, [], 0)


def test_a_run_with_other_markers_does_not_share_the_record(tmp_path):
    """`make soak` and `make kube-test` differ only in `-m`, and a run that passes deletes its record."""
    project = create_project(tmp_path)
    (tmp_path / "test_b fails").touch()
    assert resume(project, "-m", "not one") == (1, ["test_a", "test_b"], 0)
    (tmp_path / "test_b fails").unlink()
    assert resume(project, "-m", "not other") == (0, ["test_a", "test_b"], 0)
    assert resume(project, "-m", "not one") == (0, ["test_b"], 1)
