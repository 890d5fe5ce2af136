"""Commands that operators use to inspect a running store."""

import json
import shutil
import threading
from pathlib import Path
from typing import Any

from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually


def test_trace_and_top_show_current_requests(store: StoreProcess, s3: Any, bucket: str) -> None:
    ids: list[str] = []
    done = threading.Event()

    def work() -> None:
        while not done.wait(0.05):
            put = s3.put_object(Bucket=bucket, Key="seen\n1", Body=b"x")
            ids.append(put["ResponseMetadata"]["RequestId"])
            s3.list_objects_v2(Bucket=bucket)

    client = threading.Thread(target=work)
    client.start()
    try:
        argv = ("trace", "--bucket", bucket, "--key", "seen", "--count", "4")
        trace = store.run_admin(*argv, "--json")
        top = store.run_admin("top", "--every", "0.5", "--count", "2", "--json")
        people = store.run_admin("top", "--every", "0.5", "--count", "1")
    finally:
        done.set()
        client.join()
    requests = [json.loads(line) for line in trace.stdout.splitlines()]
    assert requests, trace.output
    assert {request["operation"] for request in requests} == {"PutObject"}
    assert {request["request_id"] for request in requests} <= set(ids)
    samples = [json.loads(line) for line in top.stdout.splitlines()]
    assert len(samples) == 2
    counted = {
        place["operation"]
        for sample in samples
        for place in sample["places"]
        if place["bucket"] == bucket
    }
    assert counted == {"PutObject", "ListObjectsV2"}
    assert sum(drive["operations"] for sample in samples for drive in sample["drives"]) > 0
    assert bucket in people.stdout, people.output


def test_doctor_runs_all_checks_and_warns_about_a_shared_disk(store: StoreProcess) -> None:
    eventually(lambda: store.admin("status")["state"] == "ok", 30)
    result = store.run_admin("doctor")
    assert result.exit_code == 1, "the drives are directories on one disk"
    assert "several drives are on one disk" in result.stdout
    assert "drives: fine" in result.stdout
    for absent in ("etcd:", "network:", "certificates:"):
        assert absent not in result.stdout
    pages = [line.split()[1] for line in result.stdout.splitlines() if line.startswith("    see ")]
    assert pages
    assert all(Path(page).is_absolute() and Path(page).is_file() for page in pages)


def test_speedtest_measures_throughput_and_cleans_up(store: StoreProcess, s3: Any) -> None:
    argv = ("speedtest", "--size", "100000", "--seconds", "0.2", "--clients", "2")
    levels = store.admin(*argv, "--endpoint", store.endpoint)
    assert {level["operation"] for level in levels} == {"PUT", "GET"}
    assert all(level["bytes_per_second"] > 0 for level in levels)
    assert not [b for b in s3.list_buckets()["Buckets"] if b["Name"].startswith("speedtest-")]


def test_backup_restores_a_store_whose_directory_is_lost(tmp_path: Path) -> None:
    mounts = [tmp_path / f"mount{number}" for number in range(3)]
    for mount in mounts:
        mount.mkdir()
    options = ("--workers", "1", *(word for mount in mounts for word in ("--drive", str(mount))))
    soon = {"ops.keeper.metadata_snapshots.FIRST_RUN_DELAY_SECONDS_MAX": 0.1}
    store = StoreProcess(tmp_path / "data", options, constants=soon)
    backup = tmp_path / "backup.tar"
    try:
        store.start()
        s3 = store.client()
        s3.create_bucket(Bucket="kept")
        s3.put_object(Bucket="kept", Key="k", Body=b"x" * 200_000)
        argv = ("backup", "create", str(backup), "--dir", str(store.directory), "--json")
        eventually(lambda: store.run_admin(*argv).exit_code == 0, 30)
        assert backup.stat().st_mode & 0o777 == 0o600
        assert "exists already" in store.refused(*argv)
        credentials = store.credentials
        store.stop()
        shutil.rmtree(store.directory)
        restored = store.run_admin_offline("backup", "restore", str(backup), str(store.directory))
        assert restored.exit_code == 0, restored.output
        store.start()
        assert store.credentials == credentials
        body = store.client().get_object(Bucket="kept", Key="k")["Body"].read()
        assert body == b"x" * 200_000
    finally:
        store.kill()
    backup.write_bytes(backup.read_bytes()[:5000])
    damaged = store.run_admin_offline("backup", "check", str(backup))
    assert damaged.exit_code == 1
    assert damaged.stderr.count("\n") == 1
