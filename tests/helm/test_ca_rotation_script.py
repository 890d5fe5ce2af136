"""Checks which certificates `helm/rotate-secrets.sh … ca` accepts, with a stand-in for kubectl."""

import os
import subprocess

import pytest

from tests.helm.generate import CHART

KUBECTL = r"""#!/bin/sh
case "$*" in
*"get statefulsets"*) echo deployment.apps/pots-gateway ;;
*"volumes[*]"*) echo rotated-secrets ;;
*"@.name=='etcd-tls'"*) echo client ;;
*"@.name"* | *"get secret client-both-cas"*) ;;
*"get pods"*) echo pots-gateway-0 ;;
*apply*) grep -o '"ca.crt": "[^"]*' | cut -d'"' -f4 >both-cas ;;
*"delete secret"*) rm -f both-cas ;;
*exec*ca.crt) cat both-cas || base64 -w0 ca.crt ;;
*ca.crt*) base64 -w0 ca.crt ;;
*tls.crt*) base64 -w0 tls.crt ;;
*) exit 1 ;;
esac
"""
NEW_KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout")


@pytest.fixture(autouse=True)
def release_with_old_ca(tmp_path, monkeypatch):
    (tmp_path / "kubectl").write_text(KUBECTL)
    (tmp_path / "kubectl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.chdir(tmp_path)
    for name in ("old", "new"):
        issue(name, "ca", *NEW_KEY, f"{name}.key")
    issue_leaf("tls", "old")
    (tmp_path / "ca.crt").write_text((tmp_path / "old.crt").read_text())


def issue(name, subject, *options):
    command = ["openssl", "req", "-x509", "-subj", f"/CN={subject}", "-out", f"{name}.crt"]
    subprocess.run([*command, *options], check=True)


def issue_leaf(name, ca):
    signer = ("-CA", f"{ca}.crt", "-CAkey", f"{ca}.key")
    issue(name, "leaf", *NEW_KEY, "leaf.key", *signer, "-addext", "basicConstraints=CA:FALSE")


def rotate(*words, status=0):
    command = [str(CHART.parent / "rotate-secrets.sh"), "clay", "pots", "ca", *words]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stderr


@pytest.mark.parametrize(("file", "reason"), [("leaf.crt", "not a CA"), ("old.crt", "already")])
def test_a_file_without_a_new_ca_is_rejected(tmp_path, file, reason):
    issue_leaf("leaf", "new")
    assert reason in rotate(file, status=1)
    assert not (tmp_path / "both-cas").exists()


def test_finish_accepts_a_reissued_ca_but_not_the_old_one_beside_it(tmp_path):
    rotate("new.crt")
    issue_leaf("tls", "new")
    both = "".join((tmp_path / name).read_text() for name in ("new.crt", "old.crt"))
    (tmp_path / "ca.crt").write_text(both)
    assert "differs" in rotate("new.crt", "--finish", status=1)
    assert (tmp_path / "both-cas").exists()

    issue("ca", "ca", "-key", "new.key")  # as cert-manager does when a secret gets another key
    rotate("new.crt", "--finish")
    assert not (tmp_path / "both-cas").exists()
