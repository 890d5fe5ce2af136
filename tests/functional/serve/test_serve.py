"""`ostraka serve`: startup, shutdown, startup errors, ports, TLS and accounts."""

import asyncio
import contextlib
import hashlib
import itertools
import json
import os
import re
import shutil
import signal
import socket
import stat
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import pytest
from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from gateway.metadata import keys
from ops.cli.admin.client import URL_DEFAULT
from ops.cli.admin.client import call as call_admin
from placement.ids import Epoch
from placement.metastore.interface import Put, Txn
from placement.metastore.sqlite.store import SqliteMetastore
from placement.runtime.clock import SystemClock
from tests.functional.conftest import error_of
from tests.support import warm_start
from tests.support.aws_session import SESSION
from tests.support.iam_clients import client_of
from tests.support.store_process import CLEAN_ENVIRONMENT, StoreProcess, processes_of, served
from tests.support.waiting import eventually


def test_secret_key_is_printed_only_on_the_first_start(directory: Path) -> None:
    store = StoreProcess(directory)
    try:
        store.start()
        access_key, secret_key = store.credentials
        assert access_key in store.output
        assert secret_key in store.output
        assert stat.S_IMODE((directory / "credentials.json").stat().st_mode) == 0o600
        s3 = store.client()
        s3.create_bucket(Bucket="kept")
        s3.put_object(Bucket="kept", Key="a", Body=b"body")
        assert store.stop() == 0
        store.start()
        assert secret_key not in store.output
        assert f"the secret key is in {directory / 'credentials.json'}" in store.output
        assert "web console (--console-port" in store.output
        assert store.client().get_object(Bucket="kept", Key="a")["Body"].read() == b"body"
        assert store.stop() == 0
    finally:
        store.kill()


def test_directory_in_use_gives_a_one_line_error(store: StoreProcess) -> None:
    status, output = StoreProcess(store.directory).run_to_end()
    assert status == 1
    assert "in use by another ostraka process" in output
    assert "Traceback" not in output


def test_port_in_use_gives_a_one_line_error(store: StoreProcess, tmp_path: Path) -> None:
    port = store.endpoint.rpartition(":")[2]
    other = StoreProcess(tmp_path / "other", options=("--port", port))
    status, output = other.run_to_end()
    assert status == 1
    assert not (other.directory / "credentials.json").exists()  # the next start shows root's keys
    assert f"port {port}: Address already in use" in output
    assert "Traceback" not in output


def test_unknown_variables_and_options_are_errors(directory: Path) -> None:
    status, output = StoreProcess(directory, environment={"OSTRAKA_PROT": "1"}).run_to_end()
    assert status == 2
    assert "OSTRAKA_PROT" in output
    status, output = StoreProcess(directory, options=("--prot", "1")).run_to_end()
    assert status == 2
    assert not directory.exists()


def test_credentials_of_the_environment_are_used_and_not_written(directory: Path) -> None:
    environment = {
        "OSTRAKA_ROOT_ACCESS_KEY": "ROOTACCESSKEY",
        "OSTRAKA_ROOT_SECRET_KEY": "a-secret-of-the-test",
    }
    store = StoreProcess(directory, ("--workers", "1"), environment)
    try:
        store.start()
        assert "a-secret-of-the-test" not in store.output
        assert "credentials.json" not in store.output
        assert not (directory / "credentials.json").exists()
        assert store.client().list_buckets()["Buckets"] == []
    finally:
        store.kill()
    for path in directory.rglob("*"):
        if path.is_file():
            assert b"a-secret-of-the-test" not in path.read_bytes(), path


@pytest.fixture(scope="module")
def stopped_store(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory of a store that was started once and stopped. Tests must copy it, not change
    it.
    """
    folder = tmp_path_factory.mktemp("stopped") / "data"
    with served(folder, ("--workers", "1")):
        pass
    return folder


@pytest.fixture
def stopped(stopped_store: Path, directory: Path) -> StoreProcess:
    """A copy of `stopped_store` that the test may damage."""
    shutil.copytree(stopped_store, directory, ignore=shutil.ignore_patterns("run"))
    return StoreProcess(directory)


def test_store_starts_and_reports_missing_and_foreign_drives(
    stopped: StoreProcess,
) -> None:
    missing, foreign = stopped.directory / "drive2", stopped.directory / "drive3"
    shutil.rmtree(missing)
    shutil.rmtree(foreign)
    foreign.mkdir()
    (foreign / "notes.txt").touch()
    try:
        stopped.start()
        before_ready = stopped.output.partition("ready http")[0]
        assert before_ready.count(f"drive {missing} is missing") == 1
        assert before_ready.count(f"drive {foreign} stays offline: {foreign} is not empty") == 1
        drives = stopped.admin("status")["drives"]
        assert [drive["state"] for drive in drives] == ["up", "missing", "failed", *["up"] * 3]
        assert "is not empty" in drives[2]["reason"]
        assert f"mkdir {missing}" in stopped.run_admin("status").output
        stopped.client().create_bucket(Bucket="bucket")
    finally:
        stopped.kill()


@pytest.mark.faults
def test_too_many_missing_drives_block_startup_and_the_advice_works(
    stopped: StoreProcess,
) -> None:
    stopped.start().client().create_bucket(Bucket="bucket")
    stopped.client().put_object(Bucket="bucket", Key="lost", Body=b"lost" * 99)
    stopped.kill()
    drives = [stopped.directory / f"drive{number}" for number in range(1, 7)]
    for drive in drives[:3]:
        shutil.rmtree(drive)
    status, output = stopped.run_to_end()
    assert status == 1
    assert "3 drives are missing" in output
    assert "Traceback" not in output
    command = re.search(r"`ostraka (admin drive out [^`]+)`", output)
    assert command is not None, output
    out = command[1].split()
    assert "is online" in stopped.run_admin_offline(*out[1:], str(drives[3])).stderr
    assert "not a drive of the store" in stopped.run_admin_offline(*out[1:], "/mnt/other").stderr
    assert stopped.run_admin_offline(*out[1:], "--dry-run").exit_code == 0
    assert stopped.run_to_end()[0] == 1
    result = warm_start.run(out, CLEAN_ENVIRONMENT, 30)
    assert result.returncode == 0, result.stderr
    assert "objects that need these drives are lost" in result.stdout
    try:
        for key in ("first", "second"):  # the decision also applies to later starts
            s3 = stopped.start().client()
            assert s3.head_object(Bucket="bucket", Key="lost")["ContentLength"] == 4 * 99
            s3.put_object(Bucket="bucket", Key=key, Body=key.encode())
            assert s3.get_object(Bucket="bucket", Key=key)["Body"].read() == key.encode()
            stopped.kill()
        # The decision does not cover any other drive.
        drives[3].rename(stopped.directory / "away")
        status, output = stopped.run_to_end()
        assert status == 1
        assert f"--dir {stopped.directory} {drives[3]}`" in output
    finally:
        stopped.kill()


def test_metadata_is_rebuilt_despite_missing_drives(stopped: StoreProcess) -> None:
    (stopped.directory / "metadata").rename(stopped.directory / "metadata.lost")
    command = ["admin", "rebuild", "directory", str(stopped.directory), "--missing", "3"]
    drives = [stopped.directory / f"drive{number}" for number in range(1, 7)]
    identities = {drive: (drive / "ostraka.drive").read_bytes() for drive in drives}
    for gone in itertools.combinations(drives, 3):  # some triples hold every copy of a part
        for drive in gone:
            drive.rename(f"{drive}.away")
        rebuilt = warm_start.run(command, CLEAN_ENVIRONMENT, 30)
        if rebuilt.returncode == 0:
            break
        for drive in gone:
            Path(f"{drive}.away").rename(drive)
    assert rebuilt.returncode == 0, rebuilt.stderr
    for drive in set(drives) - set(gone):  # the old metadata can be restored until the next start
        assert (drive / "ostraka.drive").read_bytes() == identities[drive]
    try:
        for _ in range(2):
            status = stopped.start().admin("status")
            assert [drive["state"] for drive in status["drives"]].count("missing") == 3
            # The store is empty, so it counts as unavailable only until a scan has shown that.
            assert status["state"] in ("unavailable", "degraded")
            assert status["tolerance"] == 0
            stopped.kill()
    finally:
        stopped.kill()


def test_scheme_with_less_redundancy_is_rejected(stopped: StoreProcess) -> None:
    stopped.options = ("--scheme", "5+1")
    status, output = stopped.run_to_end()
    assert status == 1
    assert "leave --scheme out, or add --less-redundancy" in output


def test_cluster_map_of_a_newer_version_gives_a_one_line_error(
    stopped: StoreProcess,
) -> None:
    async def change() -> None:
        metadata = SqliteMetastore(
            str(stopped.directory / "metadata/metadata.sqlite"), SystemClock()
        )
        name = keys.map_epoch_key(Epoch(1))
        (found,) = await metadata.get_many([name])
        assert found is not None
        await metadata.txn(Txn(success=(Put(name, b"\x7f" + found.value[1:]),)))
        await metadata.close()

    asyncio.run(change())
    status, output = stopped.run_to_end()
    assert status == 1
    assert "newer version" in output
    assert "Traceback" not in output


def test_emptied_drive_is_not_adopted_automatically(tmp_path: Path) -> None:
    mounts = [tmp_path / f"mount{n}" for n in range(3)]
    for mount in mounts:
        mount.mkdir()
    options = tuple(word for mount in mounts for word in ("--drive", str(mount)))
    store = StoreProcess(tmp_path / "data", ("--workers", "1", *options))
    try:
        store.start()
        s3 = store.client()
        s3.create_bucket(Bucket="bucket")
        s3.put_object(Bucket="bucket", Key="k", Body=b"x" * 100_000)
        store.stop()
        shutil.rmtree(mounts[1])
        mounts[1].mkdir()
        store.start()
        body = store.client().get_object(Bucket="bucket", Key="k")["Body"].read()
        assert body == b"x" * 100_000
        time.sleep(3)
        states = [drive["state"] for drive in store.admin("status")["drives"]]
        assert states.count("up") == 2
        away = next(d for d in store.admin("status")["drives"] if d["state"] == "missing")
        assert away["path"] == str(mounts[1])
        assert away["shards"] > 0
        assert 0 < time.time() - away["last_seen_seconds"] < 120
        assert list(mounts[1].iterdir()) == []
        output = store.run_admin("status").output
        assert f"{mounts[1]}: its directory is missing or unexpectedly empty" in output
        assert "ostraka admin drive adopt" in output
        # Once the operator adopts the new drive, the old drive's shards are rebuilt on it.
        adopt = ("drive", "adopt", "--dir", str(store.directory))
        assert "nothing is mounted" in store.refused(*adopt, str(mounts[1]))
        assert "is online and in use" in store.refused(*adopt, str(mounts[0]))
        assert "is not a drive of the store" in store.refused(*adopt, str(tmp_path))
        store.admin(*adopt, str(mounts[1]), "--no-mount")
        eventually(lambda: is_healthy(store), 60)
        mounts[2].rename(tmp_path / "broken")
        assert store.client().get_object(Bucket="bucket", Key="k")["Body"].read() == body
        store.stop()
        store.start()
        assert [d["state"] for d in store.admin("status")["drives"]].count("up") == 2
    finally:
        store.kill()


def is_healthy(store: StoreProcess) -> bool:
    """Return whether every drive is up and no repairs are pending."""
    status = store.admin("status")
    return bool(status["state"] == "ok" and status["repairs_pending"] == 0)


def test_drives_can_be_added_later(tmp_path: Path) -> None:
    store = StoreProcess(tmp_path / "data", ("--drives", "3", "--workers", "1"))
    try:
        store.start()
        s3 = store.client()
        s3.create_bucket(Bucket="bucket")
        bodies = {f"k{n}": bytes([n]) * (n * 40_000) for n in range(12)}
        for key, body in bodies.items():
            s3.put_object(Bucket="bucket", Key=key, Body=body)
        store.stop()
        store.options = ("--drives", "6", "--workers", "1")
        store.start()
        s3 = store.client()
        for key, body in bodies.items():
            assert s3.get_object(Bucket="bucket", Key=key)["Body"].read() == body
        s3.put_object(Bucket="bucket", Key="new", Body=b"n" * 500_000)
        assert s3.get_object(Bucket="bucket", Key="new")["Body"].read() == b"n" * 500_000
        assert len(store.admin("status")["drives"]) == 6
        eventually(lambda: store.admin("status")["duties"]["moves"].get("closed") == 1, 60)
        eventually(lambda: not store.admin("status")["moving"], 60)
    finally:
        store.kill()


def test_health_and_metrics_are_public_but_status_is_not(store: StoreProcess, s3: Any) -> None:
    s3.list_buckets()
    for path in ("/health/live", "/health/ready"):
        with urllib.request.urlopen(store.admin_url + path, timeout=10) as response:
            assert response.status == 200
    # A request is counted after its last byte is sent, so the client may finish first.
    listed = 'ostraka_requests_total{code="200",operation="ListBuckets"}'
    eventually(lambda: store.metrics().get(listed, 0) >= 1, 30)
    assert store.metrics()["ostraka_internal_errors_total"] == 0
    with pytest.raises(urllib.error.HTTPError) as raised:
        urllib.request.urlopen(store.admin_url + "/api/v1/status", timeout=10)
    assert raised.value.code == 403
    raised.value.close()
    eventually(lambda: is_healthy(store), 30)  # the keeper's first scan may still be running
    status = store.admin("status")
    assert status["tolerance"] == 2
    assert len(status["drives"]) == 6


def test_admin_api_rejects_presigned_urls(store: StoreProcess) -> None:
    body = b'{"name": "stranger", "email": "stranger@example.com"}'
    signed = AWSRequest("POST", store.admin_url + "/api/v1/accounts")
    S3SigV4QueryAuth(Credentials(*store.credentials), "s3", "us-east-1").add_auth(signed)
    headers = {"x-amz-content-sha256": hashlib.sha256(body).hexdigest()}
    request = urllib.request.Request(signed.url, body, headers, method="POST")
    with pytest.raises(urllib.error.HTTPError) as raised:
        urllib.request.urlopen(request, timeout=10)
    assert raised.value.code == 403
    assert b"must be signed" in raised.value.read()
    raised.value.close()


def test_accounts_own_their_buckets(
    store: StoreProcess, s3: Any, other_account: dict[str, str], other_s3: Any, bucket: str
) -> None:
    assert len(other_account["account_id"]) == 12
    assert other_account["account_id"].isdigit()
    assert len(bytes.fromhex(other_account["canonical_id"])) == 32
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    for call, arguments in (
        (other_s3.get_object, {"Key": "k"}),
        (other_s3.put_object, {"Key": "k", "Body": b"y"}),
        (other_s3.list_objects_v2, {}),
        (other_s3.delete_object, {"Key": "k"}),
    ):
        assert error_of(call, Bucket=bucket, **arguments) == ("AccessDenied", 403)
    assert bucket not in [b["Name"] for b in other_s3.list_buckets()["Buckets"]]
    assert error_of(other_s3.create_bucket, Bucket=bucket) == ("BucketAlreadyExists", 409)
    names = [account["name"] for account in store.admin("account", "list")]
    assert "other" in names


def test_an_account_is_deleted_only_without_buckets(store: StoreProcess) -> None:
    account = store.admin("account", "create", "leaver")
    s3 = store.client(account["access_key"], account["secret_key"])
    s3.create_bucket(Bucket="leavers")
    with pytest.raises(AssertionError, match="leaver"):
        store.admin("account", "delete", "leaver")
    s3.delete_bucket(Bucket="leavers")
    store.admin("account", "delete", "leaver")
    codes = []

    def is_refused() -> bool:
        try:
            s3.list_buckets()
        except ClientError as error:
            codes.append(error.response["Error"]["Code"])
        return bool(codes)

    eventually(is_refused, 20)
    assert codes == ["InvalidAccessKeyId"]


@pytest.mark.filterwarnings("ignore:Unverified HTTPS request")
def test_tls_serves_both_addressing_styles(tmp_path: Path) -> None:
    certificate, key = _self_signed(tmp_path)
    store = StoreProcess(
        tmp_path / "data",
        (
            "--tls-cert",
            str(certificate),
            "--tls-key",
            str(key),
            "--domain",
            "localhost",
            "--workers",
            "1",
        ),
        constants={"ops.admin.backend.serve.FIRST_SCAN_WAIT_SECONDS": 25.0},  # for a busy machine
    )
    try:
        store.start()
        assert store.endpoint.startswith("https://")
        # A command on the same machine trusts the certificate, whatever host name it is for.
        status = call_admin(URL_DEFAULT, store.directory, "GET", "/api/v1/status")
        assert status["state"] == "ok", "the first status waits for the first scan"
        s3 = store.client()
        s3.create_bucket(Bucket="tls")
        s3.put_object(Bucket="tls", Key="k", Body=b"x" * 70_000)
        assert s3.get_object(Bucket="tls", Key="k")["Body"].read() == b"x" * 70_000
        for too_old, refused in (("1.2", False), ("9.9", True)):
            statement = {
                "Effect": "Deny",
                "Principal": "*",
                "Action": "s3:GetObject",
                "Resource": "arn:aws:s3:::tls/*",
                "Condition": {"NumericLessThan": {"s3:TlsVersion": too_old}},
            }
            policy = {"Version": "2012-10-17", "Statement": [statement]}
            s3.put_bucket_policy(Bucket="tls", Policy=json.dumps(policy))
            if refused:
                assert error_of(s3.get_object, Bucket="tls", Key="k") == ("AccessDenied", 403)
            else:
                s3.get_object(Bucket="tls", Key="k")
    finally:
        store.kill()


def _self_signed(folder: Path) -> tuple[Path, Path]:
    certificate, key = folder / "cert.pem", folder / "key.pem"
    subprocess.run(
        [
            "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2",
            "-subj", "/CN=localhost", "-keyout", str(key), "-out", str(certificate),
        ],
        check=True,
        capture_output=True,
        env=CLEAN_ENVIRONMENT,
    )  # fmt: skip
    return certificate, key


def test_virtual_hosts_and_an_access_log_that_is_reopened(tmp_path: Path) -> None:
    path, old = tmp_path / "access.log", tmp_path / "access.log.1"
    audit, old_audit = tmp_path / "audit.log", tmp_path / "audit.log.1"
    logs = ("--access-log", str(path), "--audit-log", str(audit))
    options = ("--domain", "s3.test", *logs, "--workers", "3", "--drives", "3")
    with served(tmp_path / "data", options) as store:
        assert _read_by_virtual_host(store) == b"by host"
        created = store.admin("account", "create", "ada")
        client_of(store, "iam", created["access_key"], created["secret_key"]).create_user(
            UserName="bob"
        )
        path.rename(old)
        audit.rename(old_audit)
        assert store.process is not None
        store.process.send_signal(signal.SIGHUP)
        workers = processes_of(store, "worker")
        eventually(lambda: all({path, audit} <= opened_by(each) for each in workers), 30)
        for _ in range(30):  # through all workers
            store.client().head_bucket(Bucket="vhost")
    before, after = old.read_text(), path.read_text()
    for operation in ("CreateBucket", "PutObject", "GetObject"):
        assert before.count(f" {operation} ") == 1
    assert after.count(" HeadBucket ") == 30
    assert store.credentials[1] not in before + after
    actions = [json.loads(line) for line in old_audit.read_text().splitlines()]
    by_operation = {action["operation"]: action for action in actions}
    assert by_operation["GetObject"]["key"] == "a/b"
    assert by_operation["GetObject"]["requester"].endswith(":root")
    assert by_operation["CreateUser"]["identity"] == "UserName=bob"
    assert by_operation["POST /api/v1/accounts"]["identity"] == "name=ada"
    assert created["secret_key"] not in old_audit.read_text()
    assert "Signature" not in old_audit.read_text()
    assert audit.read_text().count("HeadBucket") == 30


def opened_by(process: int) -> set[Path]:
    """Return the files that a process has open."""
    found = set()
    for entry in Path(f"/proc/{process}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # just closed
            found.add(entry.readlink())
    return found


def _read_by_virtual_host(store: StoreProcess) -> bytes:
    """Write an object and read it back with virtual-hosted-style addressing."""
    s3 = store.client()
    s3.create_bucket(Bucket="vhost")
    s3.put_object(Bucket="vhost", Key="a/b", Body=b"by host")
    port = int(store.endpoint.rpartition(":")[2])
    access_key, secret_key = store.credentials
    presigned = SESSION.client(
        "s3",
        endpoint_url=f"http://s3.test:{port}",
        aws_access_key_id=access_key,
        aws_secret_access_key=secret_key,
        region_name="us-east-1",
        config=Config(s3={"addressing_style": "virtual"}, signature_version="s3v4"),
    ).generate_presigned_url("get_object", Params={"Bucket": "vhost", "Key": "a/b"})
    assert presigned.startswith(f"http://vhost.s3.test:{port}/a/b?")
    request = urllib.request.Request(
        presigned.replace("vhost.s3.test", "127.0.0.1"),
        headers={"Host": f"vhost.s3.test:{port}"},
    )
    with urllib.request.urlopen(request, timeout=10) as response:
        return bytes(response.read())


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_shutdown_finishes_a_running_upload_and_stops_listening(
    directory: Path, number: int
) -> None:
    """The signal goes to the whole process group, as it does with Ctrl-C, timeout(1) and
    systemd.
    """
    store = StoreProcess(directory)
    try:
        store.start()
        s3 = store.client()
        s3.create_bucket(Bucket="drain")
        url = s3.generate_presigned_url("put_object", Params={"Bucket": "drain", "Key": "slow"})
        host, port = "127.0.0.1", int(store.endpoint.rpartition(":")[2])
        with socket.create_connection((host, port)) as connection:
            target = url[len(store.endpoint) :]
            connection.settimeout(30)
            head = f"PUT {target} HTTP/1.1\r\nHost: {host}:{port}\r\nContent-Length: 20\r\n"
            connection.sendall(f"{head}Expect: 100-continue\r\n\r\n".encode())
            assert b" 100 " in connection.recv(4096)  # the request is in progress
            connection.sendall(b"0123456789")
            assert store.process is not None
            os.killpg(store.process.pid, number)
            eventually(lambda: is_port_closed(host, port), 30)
            connection.sendall(b"0123456789")
            assert b" 200 " in connection.recv(4096).split(b"\r\n")[0]
        assert store.process.wait(30) == 0
        store.read(0.2)
        assert "WARNING" not in store.output
        store.kill()
        store.start()
        got = store.client().get_object(Bucket="drain", Key="slow")["Body"].read()
        assert got == b"0123456789" * 2
    finally:
        store.kill()


def is_port_closed(host: str, port: int) -> bool:
    """Return whether connections to the port are refused."""
    try:
        socket.create_connection((host, port), timeout=5).close()
    except ConnectionRefusedError, ConnectionResetError:
        return True
    return False


NEEDS_HANGUPS = pytest.mark.skipif(
    signal.getsignal(signal.SIGHUP) is signal.SIG_IGN,
    reason="nohup makes all processes ignore SIGHUP",
)


@NEEDS_HANGUPS
def test_sighup_without_an_access_log_stops_the_store_cleanly(tmp_path: Path) -> None:
    store = StoreProcess(tmp_path / "data", options=("--drives", "1", "--workers", "1"))
    try:
        store.start()
        assert store.process is not None
        store.process.send_signal(signal.SIGHUP)
        assert store.process.wait(30) == 0
    finally:
        store.kill()


@pytest.mark.parametrize(
    "number", [signal.SIGTERM, pytest.param(signal.SIGHUP, marks=NEEDS_HANGUPS)]
)
def test_a_gateway_that_waits_for_its_cluster_stops_at_once(tmp_path: Path, number: int) -> None:
    key = tmp_path / "key"
    key.write_bytes(bytes(32))
    key.chmod(0o600)
    argv = [
        *("gateway", "--etcd", "http://127.0.0.1:1", "--cluster-key-file", str(key)),
        *("--workers", "1", "--port", "0", "--admin-port", "0"),
    ]
    log = tmp_path / "said"
    with log.open("wb") as output:
        number_of_output = output.fileno()
        gateway = warm_start.start(argv, CLEAN_ENVIRONMENT, number_of_output, number_of_output)
    try:
        waiting = StoreProcess(tmp_path, process=gateway)
        eventually(lambda: len(processes_of(waiting, "worker")) == 1, 30)
        eventually(lambda: "etcd does not respond" in log.read_text(), 30)
        gateway.send_signal(number)
        assert gateway.wait(15) == 0
    finally:
        gateway.kill()


def test_store_does_not_depend_on_its_terminal_or_working_directory(tmp_path: Path) -> None:
    """The store survives the loss of its terminal and log, and does not import packages from the
    working directory.
    """
    for name in ("ops", "gateway", "storage_node", "placement"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "__init__.py").write_text("raise SystemExit('somebody else')")
    store = StoreProcess(
        tmp_path / "data",
        options=("--drives", "1", "--workers", "1"),
        started_in=tmp_path,
        environment={"PYTHONUNBUFFERED": ""},
        launcher=("nohup", "sh", "-c", 'exec "$@" <&- 2>/dev/full', "sh"),
    )
    try:
        store.start()
        assert store.process is not None
        children = processes_of(store, "")
        assert len(children) == 3
        for child in children:  # the lock file must not get the closed standard input's descriptor
            assert store.directory / "run" / "lock" in opened_by(child)
        store.process.send_signal(signal.SIGHUP)
        (worker,) = processes_of(store, "worker")
        os.kill(worker, signal.SIGKILL)  # makes the supervisor write to its log
        eventually(lambda: processes_of(store, "worker") not in ([], [worker]), 30)
        store.client(retries={"total_max_attempts": 12, "mode": "standard"}).list_buckets()
        assert store.process.poll() is None
        assert store.stop() == 120  # Python's exit status when it cannot flush its output
    finally:
        store.kill()
