"""A sandbox injects faults and resets buckets for root. No other store has these controls."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import httpx
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError, ConnectionClosedError, ReadTimeoutError

from ops.config.credentials import Credentials, Secret
from ops.sandbox import environment
from pytest_ostraka import Sandbox, SandboxError
from pytest_ostraka.attach import attach_sandbox
from pytest_ostraka.controls import ControlClient
from tests.functional.conftest import error_of
from tests.support import warm_start
from tests.support.machines import killed_at_the_end, new_machines, start_cluster
from tests.support.store_process import CLEAN_ENVIRONMENT
from tests.support.waiting import eventually

LARGE = os.urandom(5 << 20)
SETTINGS = ("versioning", "tagging", "cors", "policy", "acl", "lifecycle_configuration")
NO_RETRIES = {"retries": {"total_max_attempts": 1}}


@pytest.fixture(scope="module")
def temporary(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("sandbox")


@contextmanager
def run_sandbox(temporary: Path, *options: str) -> Iterator[Sandbox]:
    """Run a sandbox that collects garbage at once."""
    reader, writer = os.pipe()
    process = warm_start.start(
        ["sandbox", "--parent", str(os.getpid()), *options],
        {**CLEAN_ENVIRONMENT, "TMPDIR": str(temporary)},
        writer,
        2,
        {"ops.keeper.gc.garbage.GRACE_SECONDS": 0.1},
    )
    os.close(writer)
    with open(reader) as output:
        yield Sandbox(json.loads(output.readline()))
    process.terminate()
    assert process.wait(30) == 0


@pytest.fixture(scope="module")
def sandbox(temporary: Path) -> Iterator[Sandbox]:
    with run_sandbox(temporary) as running:
        yield running


@pytest.fixture(scope="module")
def s3(sandbox: Sandbox) -> Any:
    return sandbox.client(config=Config(**NO_RETRIES))


@pytest.fixture
def bucket(sandbox: Sandbox) -> Iterator[str]:
    name = sandbox.create_bucket()
    yield name
    sandbox.faults.clear()
    sandbox.remove_bucket(name)


def test_a_fault_fires_only_for_its_requests_and_is_counted(sandbox, s3, bucket):
    other = sandbox.create_bucket()
    fault = sandbox.faults.inject(
        "SlowDown", operation="PutObject", bucket=bucket, prefix="hot/é", times=2
    )
    s3.put_object(Bucket=other, Key="hot/é1")
    s3.put_object(Bucket=bucket, Key="cold")
    assert error_of(s3.get_object, Bucket=bucket, Key="hot/é1") == ("NoSuchKey", 404)
    assert fault.fired == 0
    assert error_of(s3.put_object, Bucket=bucket, Key="hot/é1", Body=LARGE) == ("SlowDown", 503)
    assert error_of(s3.head_object, Bucket=bucket, Key="hot/é1") == ("404", 404)
    retried = sandbox.client().put_object(Bucket=bucket, Key="hot/é1", Body=b"a")
    assert (retried["ResponseMetadata"]["RetryAttempts"], fault.fired) == (1, 2)

    everything = sandbox.faults.inject("BadGateway", status=502)
    assert error_of(s3.list_buckets) == ("BadGateway", 502)
    assert error_of(s3.head_object, Bucket=bucket, Key="cold") == ("502", 502)
    assert httpx.get(f"{sandbox.endpoint}/minio/health/live").status_code == 200
    sandbox.faults.clear()
    s3.head_object(Bucket=bucket, Key="cold")
    assert everything.fired == 2


def test_a_faults_prefix_follows_minios_rules_for_keys_if_they_apply(tmp_path):
    with run_sandbox(tmp_path, "--minio-compatibility") as sandbox:
        url = f"{sandbox.endpoint}/{sandbox.create_bucket()}"
        sandbox.faults.inject("SlowDown", prefix="a+b/")
        sandbox.faults.inject("SlowDown", prefix="/c/")
        keys = ("a+b/1", "/a+b/1", "/c/1", "a%20b/1")
        assert [httpx.get(f"{url}/{key}").status_code for key in keys] == [503, 503, 503, 403]


def test_connections_are_dropped_before_or_after_the_request_is_executed(sandbox, s3, bucket):
    for key, after in (("before", False), ("after", True)):
        sandbox.faults.inject(drop=True, after=after, times=1)
        with pytest.raises(ConnectionClosedError):
            s3.put_object(Bucket=bucket, Key=key)
    assert [each["Key"] for each in s3.list_objects_v2(Bucket=bucket)["Contents"]] == ["after"]


def test_a_delayed_request_times_out_or_succeeds_but_never_outlives_its_fault(sandbox, s3, bucket):
    short = sandbox.faults.inject(delay=0.01, prefix="short")
    s3.put_object(Bucket=bucket, Key="short", Body=LARGE)
    assert s3.get_object(Bucket=bucket, Key="short")["Body"].read() == LARGE
    assert short.fired == 2
    long = sandbox.faults.inject(delay=600, prefix="long")
    impatient = sandbox.client(config=Config(read_timeout=0.2, **NO_RETRIES))
    with pytest.raises(ReadTimeoutError):
        impatient.put_object(Bucket=bucket, Key="long")
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(s3.put_object, Bucket=bucket, Key="long")
        eventually(lambda: long.fired == 2, 30)
        sandbox.faults.clear()
        assert isinstance(waiting.exception(), ConnectionClosedError)
    assert s3.list_objects_v2(Bucket=bucket, Prefix="long")["KeyCount"] == 0


def test_invalid_controls_are_rejected(sandbox, s3, bucket):
    invalid: list[tuple[dict[str, Any], str]] = [
        ({"error": "Slowdown"}, "not a known S3 error code"),
        ({"error": "SlowDown", "operation": "put_object"}, "like PutObject"),
        ({"error": "SlowDown", "times": 0}, "times"),
        ({"error": "SlowDown", "drop": True}, "either error or drop"),
        ({"delay": -1}, "delay"),
        ({"bucket": bucket}, "no effect"),
    ]
    for arguments, message in invalid:
        with pytest.raises(SandboxError, match=f"InvalidArgument.*{message}"):
            sandbox.faults.inject(**arguments)
    with pytest.raises(SandboxError, match="NoSuchBucket"):
        sandbox.snapshot("missing")
    with pytest.raises(SandboxError, match="has no snapshot"):
        sandbox.reset(bucket)
    s3.create_multipart_upload(Bucket=bucket, Key="a")
    with pytest.raises(SandboxError, match="unfinished multipart uploads"):
        sandbox.snapshot(bucket)


def test_only_root_may_use_the_controls(sandbox):
    iam = sandbox.client("iam")
    iam.create_user(UserName="admin")
    statement = {"Effect": "Allow", "Action": "*", "Resource": "*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    iam.put_user_policy(UserName="admin", PolicyName="all", PolicyDocument=policy)
    key = iam.create_access_key(UserName="admin")["AccessKey"]
    for access_key, secret_key, code in (
        (key["AccessKeyId"], key["SecretAccessKey"], "AccessDenied"),
        (sandbox.access_key, "wrong", "SignatureDoesNotMatch"),
    ):
        with pytest.raises(SandboxError, match=code):
            ControlClient(sandbox.endpoint, access_key, secret_key, "any").call("clear-faults")
    assert httpx.put(f"{sandbox.endpoint}/?sandbox=clear-faults").status_code == 403


def observe(s3: Any, bucket: str) -> dict[str, Any]:
    """Return everything that a client can see of a bucket."""

    def call(name: str, **arguments: str) -> Any:
        try:
            response = getattr(s3, name)(Bucket=bucket, **arguments)
        except ClientError as error:
            return error.response["Error"]["Code"]
        if "Body" in response:
            response["Body"] = hash(response["Body"].read())
        return response | {"ResponseMetadata": None}

    listings = ("list_object_versions", "list_objects_v2", "list_multipart_uploads")
    state = {name: call(name) for name in (*listings, *(f"get_bucket_{s}" for s in SETTINGS))}
    state["bucket"] = s3.list_buckets(Prefix=bucket)["Buckets"]
    for each in state["list_object_versions"].get("Versions", []):
        for name in ("get_object", "get_object_tagging"):
            version = {"Key": each["Key"], "VersionId": each["VersionId"]}
            state[f"{name} {version}"] = call(name, **version)
    return state


def start_upload(s3: Any, bucket: str, key: str) -> dict[str, Any]:
    """Upload one part, and return the arguments that complete the upload."""
    upload = {"Bucket": bucket, "Key": key}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=LARGE)["ETag"]}
    return {**upload, "MultipartUpload": {"Parts": [part]}}


def delete_all_versions(s3: Any, bucket: str) -> None:
    listed = s3.list_object_versions(Bucket=bucket)
    for each in (*listed.get("Versions", []), *listed.get("DeleteMarkers", [])):
        s3.delete_object(Bucket=bucket, Key=each["Key"], VersionId=each["VersionId"])


def large_files(temporary: Path) -> set[Path]:
    """Return the files that hold one large blob each."""
    return set(temporary.glob("*/store/drive1/files/*/*"))


@pytest.mark.faults
def test_a_reset_restores_everything_and_leaks_nothing(sandbox, s3, bucket, temporary):
    s3.put_object(Bucket=bucket, Key="null", Body=b"before versioning")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    s3.put_object(Bucket=bucket, Key="null", Body=b"newer", Tagging="a=b", Metadata={"c": "d"})
    s3.put_object(Bucket=bucket, Key="large", Body=LARGE, ServerSideEncryption="AES256")
    s3.complete_multipart_upload(**start_upload(s3, bucket, "parts"))
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/parts")
    s3.delete_object(Bucket=bucket, Key="parts")
    sandbox.snapshot(bucket)
    seeded = observe(s3, bucket)

    def change() -> None:
        s3.put_object(Bucket=bucket, Key="large", Body=LARGE)
        s3.put_object(Bucket=bucket, Key="parts")
        s3.delete_object(Bucket=bucket, Key="copy")
        s3.delete_object_tagging(Bucket=bucket, Key="null")
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
        s3.put_object(Bucket=bucket, Key="null", Body=b"replaces the null version")
        s3.delete_bucket_tagging(Bucket=bucket)
        s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
        start_upload(s3, bucket, "unfinished")

    def delete() -> None:
        delete_all_versions(s3, bucket)
        s3.delete_bucket(Bucket=bucket)

    def replace_with_locked() -> None:
        delete()
        s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
        until = datetime.now(UTC) + timedelta(days=1)
        lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until}
        s3.put_object(Bucket=bucket, Key="locked", Body=LARGE, **lock)

    def delete_and_await_garbage_collection() -> None:
        delete_all_versions(s3, bucket)
        before = large_files(temporary)
        s3.put_object(Bucket=bucket, Key="garbage", Body=LARGE)
        (garbage,) = large_files(temporary) - before
        delete_all_versions(s3, bucket)
        eventually(lambda: not garbage.exists(), 30)

    for damage in (change, delete, replace_with_locked, delete_and_await_garbage_collection):
        damage()
        sandbox.reset()
        assert observe(s3, bucket) == seeded, damage.__name__

    # A copy keeps the restored blob alive when the snapshot and the bucket are removed.
    other = sandbox.create_bucket()
    s3.copy_object(Bucket=other, Key="copy", CopySource=f"{bucket}/copy")
    sandbox.remove_bucket(bucket)
    eventually(lambda: len(large_files(temporary)) == 1, 30)
    assert s3.get_object(Bucket=other, Key="copy")["Body"].read() == LARGE
    sandbox.remove_bucket(other)
    eventually(lambda: not large_files(temporary), 30)


def test_a_reset_spans_many_transactions(sandbox, s3, bucket):
    for number in range(120):
        s3.put_object(Bucket=bucket, Key=f"{number}")
    sandbox.snapshot(bucket)
    seeded = s3.list_objects_v2(Bucket=bucket)["Contents"]
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": each["Key"]} for each in seeded]})
    sandbox.reset(bucket)
    assert s3.list_objects_v2(Bucket=bucket)["Contents"] == seeded


@pytest.mark.faults
def test_a_quota_counts_the_restored_contents(sandbox, s3, bucket):
    keys = {
        "OSTRAKA_ROOT_ACCESS_KEY": sandbox.access_key,
        "OSTRAKA_ROOT_SECRET_KEY": sandbox.secret_key,
    }
    command = ["admin", "bucket", "quota", "set", bucket, "--max-bytes", "1000"]
    admin = warm_start.start([*command, "--url", sandbox.admin_url], CLEAN_ENVIRONMENT | keys, 2, 2)
    assert admin.wait(60) == 0
    s3.put_object(Bucket=bucket, Key="seed", Body=bytes(800))
    sandbox.snapshot(bucket)

    def fill() -> None:
        rejected = error_of(s3.put_object, Bucket=bucket, Key="new", Body=bytes(201))
        assert rejected == ("QuotaExceeded", 403)
        s3.put_object(Bucket=bucket, Key="new", Body=bytes(200))

    def shrink() -> None:
        s3.put_object(Bucket=bucket, Key="seed")

    def delete() -> None:
        delete_all_versions(s3, bucket)
        s3.delete_bucket(Bucket=bucket)

    for step in (fill, fill, shrink, fill, delete, fill):
        step()
        sandbox.reset(bucket)


def test_an_existing_bucket_is_not_returned_as_a_new_one(sandbox, bucket):
    with pytest.raises(SandboxError, match="already exists"):
        sandbox.create_bucket(bucket)


def test_the_default_kms_key_exists_and_other_keys_can_be_created(sandbox, s3, bucket):
    put = {"Bucket": bucket, "Key": "a", "Body": b"clay", "ServerSideEncryption": "aws:kms"}
    assert error_of(s3.put_object, **put, SSEKMSKeyId="app")[0] == "KMS.NotFoundException"
    assert sandbox.create_key("app") == sandbox.create_key("app")
    arn = sandbox.create_key("arn:aws:kms:us-east-1:123456789012:key/1234")
    for key in ({}, {"SSEKMSKeyId": arn}, {"SSEKMSKeyId": "alias/aws/s3"}, {"SSEKMSKeyId": "app"}):
        s3.put_object(**put, **key)
        found = s3.get_object(Bucket=bucket, Key="a")
        assert (found["ServerSideEncryption"], found["Body"].read()) == ("aws:kms", b"clay")
    with pytest.raises(SandboxError, match="InvalidArgument"):
        sandbox.create_key("not a name")


def root_variables(access_key: str, secret_key: str) -> dict[str, str]:
    return {"OSTRAKA_ROOT_ACCESS_KEY": access_key, "OSTRAKA_ROOT_SECRET_KEY": secret_key}


def test_attached_runs_have_their_own_faults_buckets_and_users(sandbox, s3, bucket):
    keys = root_variables(sandbox.access_key, sandbox.secret_key)
    with attach_sandbox(sandbox.endpoint, keys) as first:
        own = first.create_bucket()
        first.client("iam").create_user(UserName="ann")
        fault = first.faults.inject("BadGateway", status=502)
        with attach_sandbox(f"{sandbox.endpoint}/", keys) as second:
            second.client("iam").create_user(UserName="ann")
            other = second.create_bucket()
            for foreign in (own, bucket):
                with pytest.raises(SandboxError, match="AccessDenied"):
                    second.remove_bucket(foreign)
            assert [each["Name"] for each in second.client().list_buckets()["Buckets"]] == [other]
            second.faults.inject("AccessDenied", bucket=bucket)
            assert error_of(s3.list_objects_v2, Bucket=bucket) == ("AccessDenied", 403)
        assert error_of(s3.list_objects_v2, Bucket=other) == ("NoSuchBucket", 404)
        s3.list_objects_v2(Bucket=bucket)
        assert error_of(first.client(config=Config(**NO_RETRIES)).list_buckets)[1] == 502
        assert httpx.get(f"{sandbox.endpoint}/{own}/anonymous").status_code == 502
        assert fault.fired == 2


def test_an_attached_run_gets_the_same_variables_as_a_command(sandbox):
    environ = {f"{prefix}X": "1" for prefix in environment._OVERRIDING_PREFIXES}
    environ |= {"HTTP_PROXY": "unused", "NO_PROXY": "a", "AWS_MAX_ATTEMPTS": "1"}
    environ |= root_variables(sandbox.access_key, sandbox.secret_key)
    with attach_sandbox(sandbox.endpoint, environ) as run:
        keys = Credentials(run.access_key, Secret(run.secret_key))
        assert run.environment == environment.client_variables(
            environ, run.endpoint, keys, run.region
        )


def test_attaching_needs_a_sandbox_and_its_keys(sandbox, store):
    keys = root_variables(*store.credentials)
    for url, environ, message in (
        (store.endpoint, keys, "is not a sandbox"),
        (sandbox.admin_url, keys, "is not a sandbox"),
        (sandbox.endpoint, keys, "InvalidAccessKeyId.*OSTRAKA_ROOT_ACCESS_KEY"),
        (sandbox.endpoint, {}, "are missing"),
        (f"{sandbox.endpoint}/bucket", keys, "http://HOST:PORT"),
    ):
        with pytest.raises(SandboxError, match=message), attach_sandbox(url, environ):
            pass


def assert_has_no_controls(endpoint: str, access_key: str, secret_key: str) -> None:
    root = ControlClient(endpoint, access_key, secret_key, "us-east-1")
    for control in (
        "add-fault",
        "list-faults",
        "clear-faults",
        "snapshot",
        "reset",
        "remove",
        "attach",
    ):
        with pytest.raises(SandboxError, match=r"MethodNotAllowed|NotImplemented"):
            root.call(control)


@pytest.mark.faults
def test_serve_has_no_controls(store):
    assert_has_no_controls(store.endpoint, *store.credentials)


def test_other_commands_neither_load_nor_enable_the_controls():
    """Their requests therefore go straight to the gateway, at no additional cost."""
    program = (
        "import sys, ops.cli.main, ops.processes.worker, ops.processes.serve,"
        " ops.processes.gateway_command; assert 'gateway.sandbox' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
    root = Path(__file__).parents[3]
    setters = {
        f"{path.relative_to(root)}: {line.strip()}"
        for path in (root / "ops").rglob("*.py")
        for line in path.read_text().splitlines()
        if "is_sandbox=" in line
    }
    assert setters == {
        "ops/sandbox/guardian.py: is_sandbox=True,",
        "ops/processes/serve.py: is_sandbox=config.is_sandbox,",
    }


@pytest.mark.faults
def test_up_and_its_gateway_have_no_controls(tmp_path):
    with killed_at_the_end(new_machines(tmp_path, 1)) as (machine,):
        keys = {"OSTRAKA_ROOT_ACCESS_KEY": "root", "OSTRAKA_ROOT_SECRET_KEY": "root-secret"}
        machine.environment = keys
        start_cluster([machine], "--machines", "1")
        assert_has_no_controls(machine.url, *keys.values())
