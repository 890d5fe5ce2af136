"""`ostraka server` starts a real store from the command line and the variables of MinIO."""

import os
import re
import shutil
import socket
import subprocess
import urllib.error
import urllib.request
from contextlib import contextmanager
from pathlib import Path

import pytest

from ops.processes import liveness
from tests.support import warm_start
from tests.support.local_cluster import descendants
from tests.support.store_process import CLEAN_ENVIRONMENT, StoreProcess
from tests.support.waiting import eventually

KEYS = {"MINIO_ROOT_USER": "minio", "MINIO_ROOT_PASSWORD": "minio123"}
ADDRESS = ("--address", "127.0.0.1:0")


@contextmanager
def running(directory, *words, address=ADDRESS, **variables):
    """Run a command, wait for MinIO's log line, and yield the store and a client."""
    store = StoreProcess(directory)
    store._stdout, output = os.pipe()
    environment = {**CLEAN_ENVIRONMENT, "HOME": str(directory), **variables}
    store.process = warm_start.start([*words, *address], environment, output, output)
    os.close(output)
    try:
        while not (ready := re.search(r"^API: (\S+)\n", store.output, re.MULTILINE)):
            assert store.process.poll() is None, store.output
            store.read(0.2)
        store.endpoint = ready[1]
        if "MINIO_ROOT_USER" in variables:
            store.environment = {
                "OSTRAKA_ROOT_ACCESS_KEY": variables["MINIO_ROOT_USER"],
                "OSTRAKA_ROOT_SECRET_KEY": variables["MINIO_ROOT_PASSWORD"],
            }
        yield store, store.client()
        assert store.stop() == 0
    finally:
        store.kill()


def status_of(url: str) -> int:
    try:
        with urllib.request.urlopen(url, timeout=30) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def test_a_stop_before_all_processes_are_ready_is_not_a_failure(tmp_path):
    environment = {**CLEAN_ENVIRONMENT, "HOME": str(tmp_path), **KEYS}
    process = warm_start.start(["server", str(tmp_path), *ADDRESS], environment, 2, 2)
    try:
        eventually(lambda: any(pid != process.pid for pid in descendants(process.pid)), 30)
    finally:
        process.terminate()
    assert process.wait(60) == 0


def test_a_typical_compose_service_works(tmp_path, monkeypatch):
    (tmp_path / "by-mkdir").mkdir()
    (tmp_path / ".minio.sys/buckets/by-mkdir").mkdir(parents=True)
    words = ("minio", "server", "--quiet", str(tmp_path), "--console-address", ":0")
    buckets = "open:download;closed:private"
    with running(tmp_path, *words, **KEYS, MINIO_DEFAULT_BUCKETS=buckets) as (store, s3):
        names = [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]
        assert names == ["by-mkdir", "closed", "open"]
        for bucket, status in (("open", 200), ("closed", 403)):
            s3.put_object(Bucket=bucket, Key="key", Body=b"clay")
            assert status_of(f"{store.endpoint}/{bucket}/key") == status
        for check in ("live", "ready", "cluster"):
            assert status_of(f"{store.endpoint}/minio/health/{check}") == 200
            assert status_of(store._announced(r"^console (\S+)") + f"/minio/health/{check}") == 200
        assert status_of(store._announced(r"^console (\S+)")) == 200
        assert "minio123" not in store.output
        assert status_of(f"{store.endpoint}/open//key") == 404

        monkeypatch.setattr(liveness, "find_running_stores", lambda: [tmp_path])
        assert liveness.check_store(must_be_ready=False)
        assert liveness.check_store(must_be_ready=True)
    assert not liveness.check_store(must_be_ready=False)

    with running(tmp_path, "server", str(tmp_path), "--minio-compatibility", **KEYS) as (store, s3):
        assert status_of(f"{store.endpoint}/open//key") == 200
        assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == names
        assert s3.get_object(Bucket="open", Key="key")["Body"].read() == b"clay"


def test_several_directories_survive_the_loss_of_the_first(tmp_path):
    words, body = ("server", f"{tmp_path}/data{{1...4}}"), os.urandom(1 << 20)
    with running(tmp_path / "data1", *words, MINIO_DEFAULT_BUCKETS="pots") as (store, s3):
        assert "there are no default keys" in store.output
        s3.put_object(Bucket="pots", Key="key", Body=body)
        with pytest.raises(s3.exceptions.ClientError, match="InvalidAccessKeyId"):
            store.client("minioadmin", "minioadmin").list_buckets()

    alone = warm_start.run(["server", f"{tmp_path}/data2", *ADDRESS], CLEAN_ENVIRONMENT, 60)
    assert "Give all of them" in alone.stderr

    shutil.rmtree(tmp_path / "data1")
    with running(tmp_path / "data1", *words) as (store, s3):
        assert s3.get_object(Bucket="pots", Key="key")["Body"].read() == body


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs IPv6")
def test_an_address_without_a_host_accepts_ipv4_and_ipv6(tmp_path):
    with running(tmp_path, "server", str(tmp_path), address=("--address", ":0")) as (store, _):
        for host in ("127.0.0.1", "[::1]"):
            assert (
                status_of(f"{store.endpoint.replace('127.0.0.1', host)}/minio/health/live") == 200
            )


def test_mc_ready_waits_and_accepts_global_options(tmp_path, monkeypatch):
    (tmp_path / "python").write_text('#!/bin/sh\necho "$3"')
    (tmp_path / "python").chmod(0o700)
    script = Path(__file__).parents[3] / "ops/packaging/image/mc"
    for line, expected in {
        "ready local": (0, "--wait"),
        "--insecure -C dir ready local": (0, "--wait"),
        "ping local --count 1": (0, ""),
        "ping local -x": (0, "--wait"),
        "mb ready": (2, ""),
        "-C": (2, ""),
    }.items():
        done = subprocess.run(
            [script, *line.split()],
            env={"PATH": str(tmp_path)},
            capture_output=True,
            text=True,
            check=False,
        )
        assert (done.returncode, done.stdout.strip()) == expected, line
    results = [True, False, False]
    monkeypatch.setattr(liveness, "check_store", lambda must_be_ready: results.pop())
    liveness.wait_until_ready()
    assert not results
