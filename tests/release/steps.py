"""The checks that a release must pass, in the order in which they run."""

from typing import NamedTuple

PYTHON = ".venv/bin/python"
PYTEST_SUMMARY = r"^=+ (\d+ .*) in [\d.]+s.* =+$"


class Step(NamedTuple):
    """A command that runs in the fresh clone."""

    name: str
    command: tuple[str, ...]
    summary_pattern: str = r"^(.+)$"
    """Its group, in the last line of output that matches, is shown in the table. With "",
    the table names the log instead."""
    incomplete_pattern: str = ""
    """Output that shows that the command left something out, and so fails the step."""


SET_UP = ("make", "tools", ".venv/.ready-test")

STEPS = (
    Step("lint", ("make", "lint", "docs"), r"^(Success: .*)$"),
    Step("test", ("make", "test"), PYTEST_SUMMARY),
    Step("faults", ("make", "faults"), PYTEST_SUMMARY),
    Step("s3-tests-serve", (PYTHON, "-m", "tests.conformance.s3_tests", "serve")),
    Step("s3-tests-cluster", (PYTHON, "-m", "tests.conformance.s3_tests", "cluster")),
    Step("soak", ("make", "soak"), PYTEST_SUMMARY),
    Step("kube-test", ("make", "kube-test"), PYTEST_SUMMARY),
    Step("endurance", (PYTHON, "-m", "tests.endurance")),
    *(
        Step(
            f"large-{kind}",
            ("make", "bench", f"ARGS=large --kinds {kind} --resume"),
            r"^(.* targets are met)$",
        )
        for kind in ("serve", "etcd", "postgres")
    ),
    Step(
        "compare",
        ("make", "bench", "ARGS=compare --json ../compare.json"),
        summary_pattern="",
        incomplete_pattern=r"is left out, because|not warp",
    ),
)
