"""Runs helm/rotate-secrets.sh with a stand-in for kubectl, whose pod is a local store."""

import base64
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from ops.config.credentials import credentials_from_environment
from ops.store.key_file import read_cluster_key
from placement.key_chain import encode_keys
from tests.helm.generate import CHART
from tests.helm.test_scripts import environment_of, run
from tests.support.rotations import is_accepted
from tests.support.store_process import served_until_killed
from tests.support.waiting import eventually

KUBECTL = r"""#!/bin/sh
printf '%s\n' "$*" >>arguments
case "$*" in
*"get statefulsets"*) echo statefulset.apps/pots-store ;;
*"volumes[*]"*) echo "${VOLUMES:-tmp rotated-secrets}" ;;
*"get pods"*) echo pots-store-0 ;;
*"get secrets"* | *annotate* | *"delete pods"*) ;;
*apply*)
    secret=$(cat)
    case $secret in *"${UNSAVED:-no secret}"*) exit 1 ;; esac
    echo "$secret" >"$(echo "$secret" | grep -o 'pots-rotated-[a-z]*')" ;;
*"base64 -w0"*) grep -o '"access-key": "[^"]*' pots-rotated-root | cut -d'"' -f4 ;;
*exec*)
    while [ "$1" != -- ]; do shift; done
    shift
    for word; do
        shift
        case $word in --dir=*) word=--dir=$PWD/store ;; esac
        set -- "$@" "$word"
    done
    exec "$@" ;;
*) exit 1 ;;
esac
"""


@pytest.fixture
def rotate(tmp_path):
    (tmp_path / "kubectl").write_text(KUBECTL)
    (tmp_path / "kubectl").chmod(0o755)
    path = {"PATH": f"{tmp_path}:{Path(sys.executable).parent}:/usr/bin:/bin"}

    def run_script(*words, status=0, **variables):
        done = subprocess.run(
            [CHART.parent / "rotate-secrets.sh", "clay", "pots", *words], cwd=tmp_path,
            env=os.environ | path | variables, capture_output=True, text=True, check=False,
        )  # fmt: skip
        assert done.returncode == status, done.stderr
        return done.stdout + done.stderr

    return run_script


def read_secret(file):
    data = json.loads(file.read_text())["data"]
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


@pytest.mark.faults
@pytest.mark.timeout(300)
def test_interrupted_rotation_continues_and_jobs_get_the_new_keys(rotate, tmp_path):
    words, export = ("cluster-key", "new key", "--leaked"), tmp_path / "new key"
    with served_until_killed(tmp_path / "store", ("--workers", "1", "--drives", "3")) as store:
        key_file, job_variables = store.directory / "cluster.key", environment_of(store)
        old_key, old_root = key_file.read_bytes(), store.credentials

        rotate(*words, status=1, UNSAVED="rotated-key")
        assert key_file.read_bytes() == old_key
        assert export.stat().st_mode & 0o077 == 0
        new_key = export.read_text()
        rotate(*words, status=1, UNSAVED="rotated-root")
        output = rotate(*words)
        (tmp_path / "other").write_bytes(encode_keys([old_key, bytes(32)]))
        assert "does not belong" in rotate("cluster-key", "other", status=1)

        assert key_file.read_text() == export.read_text() == new_key
        assert read_secret(tmp_path / "pots-rotated-key") == {"cluster.key": new_key}
        eventually(lambda: not is_accepted(store.endpoint, old_root), 10)
        root = read_secret(tmp_path / "pots-rotated-root")
        for value in (new_key.strip(), root["secret-key"]):
            assert value not in output + (tmp_path / "arguments").read_text()
        for name, value in root.items():
            (tmp_path / name).write_text(value)
        (tmp_path / "wanted.json").write_text('{"accounts": [], "buckets": [{"name": "logs"}]}')
        job_variables["POD_ROOT_ACCESS_KEY"] = old_root[0]
        for job in (["round_trip.py"], ["provision.py", str(tmp_path / "wanted.json")]):
            done = run(*job, **job_variables, POD_ROTATED_SECRETS=str(tmp_path))
            assert done.returncode == 0, done.stderr


def test_mistakes_are_rejected_before_anything_changes(rotate, tmp_path):
    (tmp_path / "empty").touch()
    assert "Usage" in rotate("cluster-key", "--leaked", status=1)
    assert "earlier chart" in rotate("root-keys", status=1, VOLUMES="rotated-secrets\ntmp")
    assert "not an exported key" in rotate("cluster-key", "empty", status=1)
    assert "missing/new.key" in rotate("cluster-key", "missing/new.key", status=1)
    assert "not a certificate" in rotate("ca", "empty", status=1)
    calls = (tmp_path / "arguments").read_text().splitlines()
    assert {call.split()[2] for call in calls} == {"get"}


def test_a_mounted_key_replaces_only_its_predecessor_in_the_pod(tmp_path, monkeypatch):
    keys = [bytes([number]) * 32 for number in range(3)]
    given, mounted, other = tmp_path / "given", tmp_path / "cluster.key", tmp_path / "other"
    monkeypatch.setenv("POD_ROTATED_SECRETS", str(tmp_path))
    monkeypatch.setenv("OSTRAKA_CLUSTER_KEY_FILE", str(given))
    given.write_bytes(keys[0])
    other.write_bytes(keys[0])
    assert read_cluster_key(given) == keys[0]
    mounted.write_bytes(encode_keys(keys[:2]))
    assert read_cluster_key(given) == encode_keys(keys[:2])
    assert read_cluster_key(other) == keys[0]
    given.write_bytes(encode_keys(keys))
    assert read_cluster_key(given) == encode_keys(keys)


@pytest.mark.parametrize(("given", "used"), [("old-root", "new-root"), ("observer", "observer")])
def test_mounted_root_keys_replace_only_the_keys_of_the_pod(tmp_path, given, used):
    (tmp_path / "access-key").write_text("new-root")
    (tmp_path / "secret-key").write_text("new-root-secret")
    pod = {"POD_ROTATED_SECRETS": str(tmp_path), "POD_ROOT_ACCESS_KEY": "old-root\n"}
    keys = {"OSTRAKA_ROOT_ACCESS_KEY": f"{given}\n", "OSTRAKA_ROOT_SECRET_KEY": f"{given}-secret"}
    found = credentials_from_environment(pod | keys)
    assert found is not None
    assert (found.access_key, found.secret_key) == (used, f"{used}-secret")
