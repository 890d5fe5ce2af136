"""Runs helm/restore-secrets.sh with a stand-in for kubectl, whose pod is a local shell."""

import base64
import json
import subprocess

import pytest

from tests.helm.generate import CHART

KEY = bytes(range(31)) + b"\n"
KUBECTL = r"""#!/bin/sh
case "$*" in
*"get pods"*) printf %s "$PODS" ;;
*secret.secretName*) printf key ;;
*secretKeyRef*) printf root ;;
*"get secret"*) printf %s "$SAVED" ;;
*"exec oldest"*) sh -c "$(echo "$8" | sed s,/etc/ostraka/key/,,)" ;;
*apply*) cat; echo ;;
*) exit 1 ;;
esac
"""


@pytest.fixture
def restore(tmp_path):
    (tmp_path / "kubectl").write_text(KUBECTL)
    (tmp_path / "kubectl").chmod(0o755)
    (tmp_path / "cluster.key").write_bytes(KEY)
    (tmp_path / "ostraka").write_text("#!/bin/sh")
    (tmp_path / "ostraka").chmod(0o755)

    def run(**changes):
        variables = {
            "PATH": f"{tmp_path}:/usr/bin:/bin",
            "PODS": "oldest newer",
            "OSTRAKA_ROOT_ACCESS_KEY": "ROOT",
            "OSTRAKA_ROOT_SECRET_KEY": 'a "$ecret"',
        }
        done = subprocess.run(
            [CHART.parent / "restore-secrets.sh", "clay", "pots"],
            cwd=tmp_path, env=variables | changes, capture_output=True, text=True, check=False,
        )  # fmt: skip
        assert bool(done.returncode) == bool(done.stderr)
        return done.stderr, [
            (secret["metadata"]["name"], *map(base64.b64decode, secret["data"].values()))
            for secret in map(json.loads, done.stdout.splitlines())
        ]

    return run


def test_secrets_are_restored_byte_for_byte(restore):
    assert restore() == ("", [("root", b"ROOT", b'a "$ecret"'), ("key", KEY)])


def test_rotated_root_keys_are_preferred(restore, tmp_path):
    for name in ("access-key", "secret-key"):
        (tmp_path / name).write_text(f"new {name}")
    _, saved = restore(POD_ROTATED_SECRETS=str(tmp_path))
    assert saved[0] == ("root", b"new access-key", b"new secret-key")


def test_nothing_is_saved_unless_the_pod_has_the_right_key(restore, tmp_path):
    results = {"different cluster keys": restore(SAVED="b3RoZXI="), "No gateway": restore(PODS="")}
    (tmp_path / "cluster.key").unlink()
    results["does not have the cluster key"] = restore()
    for reason, (error, saved) in results.items():
        assert reason in error
        assert saved == []


@pytest.mark.parametrize(
    ("response", "lost"),
    [("the cluster key does not match", "rotated-key"), ("InvalidAccessKeyId", "rotated-root")],
)
def test_keys_from_before_a_rotation_are_reported(restore, tmp_path, response, lost):
    (tmp_path / "ostraka").write_text(f"#!/bin/sh\necho {response} >&2; exit 1")
    error, saved = restore()
    assert lost in error
    assert len(saved) == 2  # pods need the original secrets too


def test_a_check_that_times_out_is_not_a_success(restore, tmp_path):
    (tmp_path / "ostraka").write_text("#!/bin/sh\nexit 124")
    assert "did not confirm" in restore()[0]
