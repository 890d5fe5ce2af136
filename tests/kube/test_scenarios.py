"""Runs the Kubernetes scenarios in `make kube-test`, and checks that they touch no unnamed cluster."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.kube.__main__ import EXIT_UNAVAILABLE
from tests.kube.cluster import PRIVATE, choose_context
from tests.kube.private_layout import IPV6
from tests.kube.programs import REPOSITORY, Unavailable
from tests.kube.release import LAYOUTS
from tests.kube.scenarios import SCENARIO_NAMES, plan

PARTS = [
    pytest.param("", layout, [scenario.name for scenario in scenarios], id=f"{layout}-{stage}")
    for layout, stage, scenarios in plan(LAYOUTS, SCENARIO_NAMES)
]
ON_IPV6 = [
    pytest.param(IPV6.context, "3x4", ["install", "helm-test", "rollout-restart"], id="3x4-ipv6"),
    pytest.param(IPV6.context, "single", ["install", "helm-test"], id="single-ipv6"),
]


@pytest.mark.kube
@pytest.mark.resumed_alone
@pytest.mark.timeout(2 * 3600)
@pytest.mark.parametrize(("context", "layout", "scenarios"), PARTS + ON_IPV6)
def test_the_chart_passes_every_scenario(context: str, layout: str, scenarios: list[str]) -> None:
    named = os.environ.get("CONTEXT", "")
    if context and named not in ("", PRIVATE):
        pytest.skip("this part needs a private cluster")
    context = context or named
    command = [sys.executable, "-m", "tests.kube", "test", "--context", context, "--layout", layout]
    command += ["--scenario", *scenarios]
    with subprocess.Popen(command, cwd=REPOSITORY, stderr=subprocess.PIPE, text=True) as process:
        try:
            _, errors = process.communicate()
        finally:
            process.terminate()  # Unlike SIGKILL, this lets it stop the cluster after a timeout.
    if process.returncode == EXIT_UNAVAILABLE:
        pytest.skip(errors.strip())
    assert process.returncode == 0, errors


def test_the_current_context_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("KUBECONFIG", raising=False)
    assert choose_context("") == PRIVATE

    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "elsewhere"))
    with pytest.raises(Unavailable, match="CONTEXT=NAME"):
        choose_context("")

    monkeypatch.delenv("KUBECONFIG")
    (tmp_path / ".kube").mkdir()
    (tmp_path / ".kube/config").write_text("current-context: production\n")
    with pytest.raises(Unavailable, match="CONTEXT=NAME"):
        choose_context("")
    assert choose_context("kind-ostraka") == "kind-ostraka"
