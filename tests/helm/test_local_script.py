"""Runs helm/local.sh with stand-ins for Docker, Helm, kubectl and the local clusters' programs."""

import subprocess

import pytest

from tests.helm.generate import CHART

SCRIPT = CHART.parent / "local.sh"
IMAGE = "localhost/ostraka:0123456789ab"
STAND_IN = """#!/bin/sh
echo "${0##*/} $*" >>"$CALLS"
case "$*" in
*current-context) echo "$CONTEXT" ;;
*cluster.server*) echo "$SERVER" ;;
*inspect*) echo sha256:0123456789abcdef ;;
*access-key*) echo ROOT ;;
*secret-key*) echo "it's \\$ecret" ;;
esac
"""


@pytest.fixture
def shell(tmp_path):
    for program in ("docker", "helm", "kubectl", "kind", "k3d", "k3s", "minikube", "sudo"):
        (tmp_path / program).write_text(STAND_IN)
        (tmp_path / program).chmod(0o755)

    def run(command, **variables):
        calls = tmp_path / "calls"
        variables |= {"PATH": f"{tmp_path}:/usr/bin:/bin", "CALLS": str(calls)}
        words = ["/bin/sh", "-c", command, SCRIPT]
        done = subprocess.run(words, env=variables, capture_output=True, text=True, check=False)
        return done, calls.read_text()

    return run


@pytest.mark.parametrize(
    ("context", "loads"),
    [
        ("kind-mine", f"kind load docker-image --name mine {IMAGE}"),
        ("k3d-mine", f"k3d image import --cluster mine {IMAGE}"),
        ("minikube", f"minikube image load {IMAGE}"),
        ("default", "k3s ctr images import -"),
    ],
)
def test_the_built_image_is_loaded_and_installed(shell, context, loads):
    done, calls = shell('"$0" install', CONTEXT=context, SERVER="https://127.0.0.1:6443")
    assert done.returncode == 0, done.stderr
    assert loads in calls
    assert calls.endswith("image.repository=localhost/ostraka,image.tag=0123456789ab\n")


def test_nothing_is_installed_on_a_remote_cluster(shell):
    done, calls = shell('"$0" install', CONTEXT="default", SERVER="https://production.example")
    assert "is not a local" in done.stderr
    assert {call.split()[0] for call in calls.splitlines()} == {"kubectl"}


def test_credentials_reach_the_shell_unchanged(shell):
    done, _ = shell('eval "$("$0" env)"; printenv AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY')
    assert done.stdout == "ROOT\nit's $ecret\n"
