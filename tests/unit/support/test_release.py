"""`make release` resumes, and reports a pass only for what has passed on the commit."""

import subprocess

import pytest

from tests.bench.large.results import Comparison, StepResult, find_finished_steps, format_results
from tests.release.__main__ import main
from tests.release.results import evaluate_output
from tests.release.steps import STEPS, Step


class Project:
    """A repository whose two steps count their runs. The second passes if its file says `good`."""

    def __init__(self, root, capsys):
        self.root, self.checkout, self._capsys = root, root / "checkout", capsys
        self.checkout.mkdir()
        self._git("init", "--quiet")
        count = f"echo $0 >> {root}/runs; echo done $TESTS"
        self.steps = [
            Step("first", ("sh", "-c", count, "first")),
            Step(
                "second", ("sh", "-c", f"{count}; grep -q good state || cd {root}/luck", "second")
            ),
        ]

    def _git(self, *words):
        identity = ("-c", "user.name=Test", "-c", "user.email=test@example.com")
        return subprocess.check_output(["git", *identity, *words], cwd=self.checkout, text=True)

    def commit(self, state):
        (self.checkout / "state").write_text(state)
        self._git("add", "state")
        self._git("commit", "--quiet", "--message", state)
        return self._git("rev-parse", "HEAD")[:8]

    def release(self, *arguments):
        """Return the exit code, the steps that ran, and each row's result and commit."""
        (self.root / "runs").write_text("")
        options = [*arguments, "--directory", str(self.root / "release")]
        code = main(options, self.checkout, ("true",), self.steps)
        self.output = self._capsys.readouterr().out
        rows = [tuple(line.split(" | ")[1:3]) for line in self.output.splitlines()[-2:]]
        return code, (self.root / "runs").read_text().split(), rows


@pytest.fixture
def project(tmp_path, capsys):
    return Project(tmp_path, capsys)


def test_a_repetition_runs_what_has_not_passed_and_names_the_failure(project, monkeypatch):
    monkeypatch.setenv("TESTS", "narrowed")
    commit = project.commit("bad")
    passed = ("passed", commit)
    assert project.release("first") == (0, ["first"], [passed, ("not run", "")])
    assert "narrowed" not in project.output
    assert project.release("--show")[:2] == (1, [])
    assert project.release() == (1, ["second"], [passed, ("failed", commit)])
    (project.root / "luck").mkdir()
    assert project.release() == (0, ["second"], [passed, ("passed (failed attempts: 1)", commit)])


def test_a_new_commit_starts_again_unless_a_pass_is_kept(project):
    project.commit("good")
    project.release()
    broken = project.commit("bad")
    assert project.release()[:2] == (1, ["first", "second"])
    fixed = project.commit("good again")
    with pytest.raises(SystemExit, match="no passing result"):
        project.release("--keep", "second")
    rows = [("passed on an earlier commit", broken), ("passed", fixed)]
    assert project.release("--keep", "first") == (0, ["second"], rows)


def test_a_step_that_edits_the_clone_fails_and_misleads_no_other(project):
    project.steps[0] = Step("first", ("sh", "-c", "echo good | tee state"))
    commit = project.commit("bad")
    assert project.release() == (1, ["second"], [("failed", commit)] * 2)


def test_uncommitted_changes_are_rejected(project):
    project.commit("bad")
    (project.checkout / "state").write_text("good")
    with pytest.raises(SystemExit, match="uncommitted"):
        project.release()


def test_a_step_that_left_out_its_work_fails():
    steps = {step.name: step for step in STEPS}
    summary = "=== 8 passed, 1 skipped in 61.20s (0:01:01) ===\nmake: leaving\n"
    assert evaluate_output(steps["test"], 0, summary) == (True, "8 passed, 1 skipped")
    assert not evaluate_output(steps["test"], 0, "make: nothing to be done")[0]
    assert not evaluate_output(steps["compare"], 0, "MinIO is left out, because…\ntable")[0]
    assert evaluate_output(steps["compare"], 0, "Garage is left out of the layout three-tls")[0]


def test_the_large_stores_resume_on_one_commit_and_report_their_targets():
    results = {
        "idle": StepResult("", "new", [Comparison("met", 1, 2, 2), Comparison("missed", 1, 3, 2)]),
        "scrub": StepResult("", "new", error="timeout"),
        "sweep": StepResult("", "old"),
        "rows": StepResult("", "new-dirty"),
    }
    assert find_finished_steps(results, "new") == {"idle"}
    assert find_finished_steps(results, "new-dirty") == set()
    (step,) = [step for step in STEPS if step.name == "large-serve"]
    summary = "3 of 4 steps ran to their end, and 1 of 2 targets are met"
    assert evaluate_output(step, 1, format_results(results)) == (False, summary)


def test_a_failure_before_an_interruption_is_named():
    (soak,) = [step for step in STEPS if step.name == "soak"]
    output = "Failed earlier on the same source, so find the cause: a\n=== 2 passed in 1.20s ===\n"
    assert evaluate_output(soak, 0, output) == (True, "2 passed; 1 of them failed earlier")
