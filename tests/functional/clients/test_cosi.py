"""The COSI driver, called through gRPC, against a real store."""

import contextlib
import itertools
import os
import stat
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

import grpc
import pytest
from botocore.exceptions import ConnectionClosedError
from botocore.httpsession import URLLib3Session
from grpc import StatusCode

from ops.cli.main import run
from ops.config.credentials import Credentials, Secret
from ops.cosi import driver as driver_module
from ops.cosi.driver import DriverConfig
from ops.cosi.server import start_server
from ops.cosi.stubs import cosi_pb2
from tests.functional.conftest import error_of
from tests.support.aws_session import SESSION
from tests.support.cosi_client import CosiClient
from tests.support.iam_clients import PROPAGATION_SECONDS, client_of, policy
from tests.support.store_process import CLEAN_ENVIRONMENT, PROGRAM, served

DRIVER = "pots.example.com"
DENIED = ("AccessDenied", 403)
_numbers = itertools.count(1)


@contextlib.contextmanager
def running_driver(config):
    # An abstract socket, because the path of a test's directory can be too long for a socket.
    address = f"unix-abstract:cosi-{os.getpid()}-{next(_numbers)}"
    server = start_server(config, address)
    try:
        with grpc.insecure_channel(address) as channel:
            yield CosiClient(channel)
    finally:
        server.stop(None).wait()


@pytest.fixture(scope="module")
def config(store):
    root = Credentials(store.credentials[0], Secret(store.credentials[1]))
    return DriverConfig(DRIVER, store.endpoint, "https://s3.example.com", "us-east-1", root)


@pytest.fixture(scope="module")
def cosi(config):
    with running_driver(config) as client:
        yield client


@pytest.fixture(scope="module")
def iam(store):
    return client_of(store, "iam", *store.credentials)


@pytest.fixture
def name(cosi):
    """An unused name for a bucket and its user. The driver deletes both afterwards."""
    unused = f"cosi-{next(_numbers)}"
    yield unused
    cosi.delete(unused, deleteObjects="true")


def failure_of(call, *arguments, **parameters):
    with pytest.raises(grpc.RpcError) as raised:
        call(*arguments, **parameters)
    assert raised.value.details()
    return raised.value


def status_of(call, *arguments, **parameters):
    return failure_of(call, *arguments, **parameters).code()


def keys_of(grant):
    secrets = grant.credentials["s3"].secrets
    return secrets["accessKeyID"], secrets["accessSecretKey"]


def list_keys(iam, user):
    return [key["AccessKeyId"] for key in iam.list_access_keys(UserName=user)["AccessKeyMetadata"]]


def list_users(iam, bucket):
    users = iam.list_users(PathPrefix=f"/cosi/{DRIVER}/{bucket}/")["Users"]
    return [user["UserName"] for user in users]


def test_an_access_works_only_in_its_bucket_and_until_it_is_revoked(
    cosi, store, s3, iam, name, bucket
):
    assert cosi.call("Identity", "DriverGetInfo").name == DRIVER
    created = cosi.create(name)
    assert created.bucket_id == name
    assert created.bucket_info.s3 == cosi_pb2.S3(region="us-east-1", signature_version="S3V4")
    writer, reader = cosi.grant(name, name), cosi.grant(name, f"{name}-r", accessMode="ReadOnly")
    secrets = writer.credentials["s3"].secrets
    assert (secrets["endpoint"], secrets["region"]) == ("https://s3.example.com", "us-east-1")
    writes, reads = store.client(*keys_of(writer)), store.client(*keys_of(reader))

    writes.put_object(Bucket=name, Key="a", Body=b"clay", ACL="private", Tagging="kind=pot")
    writes.copy_object(Bucket=name, Key="b", CopySource=f"{name}/a")
    upload = writes.create_multipart_upload(Bucket=name, Key="c")["UploadId"]
    writes.abort_multipart_upload(Bucket=name, Key="c", UploadId=upload)
    writes.delete_object(Bucket=name, Key="a")
    assert reads.get_object(Bucket=name, Key="b")["Body"].read() == b"clay"
    assert reads.list_objects_v2(Bucket=name)["KeyCount"] == 1
    assert error_of(reads.put_object, Bucket=name, Key="b") == DENIED
    assert error_of(reads.delete_object, Bucket=name, Key="b") == DENIED
    assert error_of(writes.put_object, Bucket=bucket, Key="a") == DENIED
    assert error_of(writes.list_objects_v2, Bucket=bucket) == DENIED
    assert error_of(writes.put_object, Bucket=name, Key="a", ACL="public-read") == DENIED
    assert error_of(writes.put_object_acl, Bucket=name, Key="b", ACL="public-read") == DENIED
    for forbidden in (writes.delete_bucket, writes.delete_bucket_tagging):
        assert error_of(forbidden, Bucket=name) == DENIED
    assert keys_of(writer)[1] not in str(iam.get_user(UserName=name))

    iam.create_access_key(UserName=name)
    iam.put_user_policy(UserName=name, PolicyName="more", PolicyDocument=policy("Allow", "s3:*"))
    iam.attach_user_policy(UserName=name, PolicyArn="arn:aws:iam::aws:policy/ReadOnlyAccess")
    iam.create_group(GroupName=name)
    iam.add_user_to_group(GroupName=name, UserName=name)
    cosi.revoke(name, writer.account_id)
    cosi.revoke(name, writer.account_id)
    iam.delete_group(GroupName=name)
    time.sleep(PROPAGATION_SECONDS)
    assert error_of(writes.get_object, Bucket=name, Key="b") == ("InvalidAccessKeyId", 403)
    assert list_users(iam, name) == [f"{name}-r"]
    reads.head_object(Bucket=name, Key="b")


def test_a_repeated_create_succeeds_only_with_the_same_settings(cosi, s3, name):
    first = cosi.create(name, versioning="true", quota="1Ki")
    assert cosi.create(name, versioning="true", quota="1024", objectLock="false") == first
    assert status_of(cosi.create, name, quota="1Ki") is StatusCode.ALREADY_EXISTS
    assert s3.get_bucket_versioning(Bucket=name)["Status"] == "Enabled"
    assert error_of(s3.put_object, Bucket=name, Key="a", Body=bytes(1025))[0] == "QuotaExceeded"


def test_a_bucket_with_objects_is_deleted_only_with_delete_objects(cosi, s3, iam, name):
    cosi.create(name, versioning="true")
    cosi.grant(name, name)
    for key in ("a", "a", " <&> ", "control\x01\r", "../+%41ü"):
        s3.put_object(Bucket=name, Key=key)
    s3.delete_object(Bucket=name, Key="a")
    s3.create_multipart_upload(Bucket=name, Key="upload")
    failure = failure_of(cosi.delete, name, versioning="true")
    assert failure.code() is StatusCode.FAILED_PRECONDITION
    assert "deleteObjects" in failure.details()
    assert len(s3.list_object_versions(Bucket=name)["Versions"]) == 5
    assert list_users(iam, name) == [name]
    cosi.delete(name, versioning="true", deleteObjects="true")
    assert error_of(s3.head_bucket, Bucket=name)[1] == 404
    assert list_users(iam, name) == []


def test_locked_objects_are_never_deleted(cosi, s3, name):
    cosi.create(name, objectLock="true", retentionMode="GOVERNANCE", retentionDays="2")
    version = s3.put_object(Bucket=name, Key="a")["VersionId"]
    assert status_of(cosi.delete, name, deleteObjects="true") is StatusCode.FAILED_PRECONDITION
    assert s3.head_object(Bucket=name, Key="a")["ObjectLockMode"] == "GOVERNANCE"
    s3.delete_object(Bucket=name, Key="a", VersionId=version, BypassGovernanceRetention=True)


def test_an_existing_bucket_can_be_accessed_but_is_never_adopted(cosi, store, s3, bucket, name):
    s3.put_object(Bucket=bucket, Key="a")
    assert status_of(cosi.create, bucket, versioning="true") is StatusCode.ALREADY_EXISTS
    assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
    grant = cosi.grant(bucket, name)
    assert status_of(cosi.delete, bucket, deleteObjects="true") is StatusCode.FAILED_PRECONDITION
    store.client(*keys_of(grant)).head_object(Bucket=bucket, Key="a")
    cosi.revoke(bucket, grant.account_id)


def test_the_buckets_of_other_accounts_are_left_alone(cosi, other_s3, name):
    other_s3.create_bucket(Bucket=name)
    assert status_of(cosi.create, name) is StatusCode.ALREADY_EXISTS
    assert status_of(cosi.grant, name, name) is StatusCode.PERMISSION_DENIED
    assert status_of(cosi.delete, name) is StatusCode.PERMISSION_DENIED
    other_s3.delete_bucket(Bucket=name)


def test_other_users_and_drivers_are_left_alone(cosi, config, iam, bucket, name):
    cosi.create(name)
    iam.create_user(UserName=f"{name}-person")
    key = iam.create_access_key(UserName=f"{name}-person")["AccessKey"]["AccessKeyId"]
    assert status_of(cosi.grant, name, f"{name}-person") is StatusCode.FAILED_PRECONDITION
    assert status_of(cosi.revoke, name, f"{DRIVER}/{name}-person") is StatusCode.FAILED_PRECONDITION
    assert iam.list_user_policies(UserName=f"{name}-person")["PolicyNames"] == []
    iam.delete_access_key(UserName=f"{name}-person", AccessKeyId=key)
    iam.delete_user(UserName=f"{name}-person")

    grant = cosi.grant(name, name)
    assert status_of(cosi.grant, bucket, name) is StatusCode.FAILED_PRECONDITION
    with running_driver(replace(config, name="other.example.com")) as other:
        assert status_of(other.create, name) is StatusCode.ALREADY_EXISTS
        assert status_of(other.delete, name) is StatusCode.FAILED_PRECONDITION
        assert status_of(other.revoke, name, grant.account_id) is StatusCode.INVALID_ARGUMENT
    assert list_keys(iam, name) == [keys_of(grant)[0]]


@pytest.mark.parametrize(
    ("parameters", "status"),
    [
        ({"versionning": "true"}, StatusCode.INVALID_ARGUMENT),
        ({"versioning": "yes"}, StatusCode.INVALID_ARGUMENT),
        ({"objectLock": "true", "versioning": "false"}, StatusCode.INVALID_ARGUMENT),
        ({"retentionMode": "COMPLIANCE", "retentionDays": "1"}, StatusCode.INVALID_ARGUMENT),
        ({"objectLock": "true", "retentionDays": "1"}, StatusCode.INVALID_ARGUMENT),
        ({"retentionDays": "1d"}, StatusCode.INVALID_ARGUMENT),
        ({"retentionDays": "36501"}, StatusCode.OUT_OF_RANGE),
        ({"quota": "much" * 9000}, StatusCode.INVALID_ARGUMENT),
        ({"quota": "0"}, StatusCode.OUT_OF_RANGE),
        ({"quota": "10E"}, StatusCode.OUT_OF_RANGE),
    ],
)
def test_invalid_parameters_create_nothing(cosi, s3, name, parameters, status):
    assert status_of(cosi.create, name, **parameters) is status
    assert error_of(s3.head_bucket, Bucket=name)[1] == 404


def test_invalid_requests_are_rejected(cosi, iam, bucket, name):
    for call in (
        *(partial(cosi.create, invalid) for invalid in ("", "UPPER", "a" * 64)),
        partial(cosi.delete, ""),
        partial(cosi.grant, "*", name),
        partial(cosi.grant, bucket, ""),
        partial(cosi.grant, bucket, name, cosi_pb2.IAM),
        partial(cosi.grant, bucket, name, cosi_pb2.UnknownAuthenticationType),
        partial(cosi.grant, bucket, name, accessMode="readonly"),
        partial(cosi.grant, bucket, name, readOnly="true"),
        partial(cosi.revoke, bucket, ""),
        partial(cosi.revoke, bucket, f"{DRIVER}/"),
    ):
        assert status_of(call) is StatusCode.INVALID_ARGUMENT, call
    assert status_of(cosi.grant, name, name) is StatusCode.NOT_FOUND
    assert error_of(iam.get_user, UserName=name)[0] == "NoSuchEntity"


@pytest.fixture
def intercept(monkeypatch):
    """A function that installs a hook, which runs after each request that the driver has sent."""
    send = URLLib3Session.send

    def install(hook):
        def send_and_call(session, request):
            response = send(session, request)
            if threading.current_thread() is not threading.main_thread():
                hook()
            return response

        monkeypatch.setattr(URLLib3Session, "send", send_and_call)

    return install


@pytest.mark.soak
def test_every_call_recovers_from_an_interruption_after_any_request(
    cosi, store, s3, iam, name, intercept
):
    def interrupt_and_repeat(call, position):
        """Lose the response to one request, and repeat the call. Return the call's result."""
        requests = itertools.count(1)

        def lose_response():
            if next(requests) == position:
                raise ConnectionClosedError(endpoint_url=store.endpoint)

        intercept(lose_response)
        try:
            return call()
        except grpc.RpcError as error:
            statuses.append(error.code())
            return call()
        finally:
            intercept(lambda: None)

    for position in itertools.count(1):
        statuses: list[StatusCode] = []
        repeat = partial(interrupt_and_repeat, position=position)
        repeat(partial(cosi.create, name, versioning="true", quota="1Gi"))
        assert s3.get_bucket_versioning(Bucket=name)["Status"] == "Enabled"
        grant = repeat(partial(cosi.grant, name, name))
        assert list_keys(iam, name) == [keys_of(grant)[0]]
        assert repeat(partial(cosi.grant, name, name)) == grant
        repeat(partial(cosi.revoke, name, grant.account_id))
        assert list_users(iam, name) == []
        cosi.grant(name, name)
        repeat(partial(cosi.delete, name))
        assert error_of(s3.head_bucket, Bucket=name)[1] == 404
        assert list_users(iam, name) == []
        if not statuses:
            break
        assert set(statuses) == {StatusCode.UNAVAILABLE}
    assert position > 8


def test_simultaneous_grants_return_one_key(cosi, iam, name):
    cosi.create(name)
    with ThreadPoolExecutor(3) as pool:
        (keys,) = set(pool.map(lambda _: keys_of(cosi.grant(name, name)), range(3)))
    assert list_keys(iam, name) == [keys[0]]


def test_a_call_is_aborted_while_a_slow_call_holds_its_bucket(cosi, name, intercept, monkeypatch):
    monkeypatch.setattr(driver_module, "_BUCKET_LOCK_TIMEOUT_SECONDS", 0.01)
    started, released = threading.Event(), threading.Event()

    def hold():
        started.set()
        released.wait(30)

    intercept(hold)
    with ThreadPoolExecutor(1) as pool:
        slow = pool.submit(cosi.create, name)
        assert started.wait(30)
        status = status_of(cosi.delete, name)
        released.set()
        assert (status, slow.result().bucket_id) == (StatusCode.ABORTED, name)


def test_a_key_survives_a_grant_with_new_root_keys(config, store, account):
    # The key of an account's root can be rotated without restarting the store.
    old = Credentials(account["access_key"], Secret(account["secret_key"]))
    iam, name = client_of(store, "iam", old.access_key, old.secret_key), "cosi-rotated"
    created = iam.create_access_key()["AccessKey"]
    new = Credentials(created["AccessKeyId"], Secret(created["SecretAccessKey"]))
    with (
        running_driver(replace(config, root=old)) as before,
        running_driver(replace(config, root=new)) as after,
    ):
        assert status_of(before.create, name, quota="1G") is StatusCode.PERMISSION_DENIED
        first, second = keys_of(before.grant(name, name)), keys_of(after.grant(name, name))
        assert keys_of(after.grant(name, name)) == second
        assert set(list_keys(iam, name)) == {first[0], second[0]}
        iam.delete_access_key(AccessKeyId=old.access_key)
        time.sleep(PROPAGATION_SECONDS)
        assert status_of(before.delete, name) is StatusCode.UNAUTHENTICATED
        after.delete(name)


@pytest.mark.parametrize(
    ("option", "value", "message"),
    [
        ("--driver-name", "pots/clay", "--driver-name must be"),
        ("--socket", "127.0.0.1:1", "--socket must be"),
        ("--public-endpoint", "s3.example.com", "--public-endpoint must be"),
        ("--log-level", "info", "set OSTRAKA_ROOT_ACCESS_KEY"),
    ],
)
def test_the_command_rejects_invalid_options(store, capsys, monkeypatch, option, value, message):
    monkeypatch.setattr(os, "environ", dict(CLEAN_ENVIRONMENT))
    words = ["cosi", "--endpoint", store.endpoint, "--driver-name", DRIVER, option, value]
    assert run(words) == 2
    assert message in capsys.readouterr().err


@pytest.mark.soak
def test_emptying_a_bucket_goes_through_all_pages(cosi, s3, name):
    cosi.create(name, versioning="true")
    keys = [{"Key": str(number)} for number in range(700)]
    for _ in range(3):  # each adds a delete marker to every key
        s3.delete_objects(Bucket=name, Delete={"Objects": keys})
    assert s3.list_object_versions(Bucket=name)["IsTruncated"]
    cosi.delete(name, deleteObjects="true")
    assert error_of(s3.head_bucket, Bucket=name)[1] == 404


@pytest.mark.soak
def test_the_command_survives_kill_with_tls_and_logs_no_secret(tmp_path, certificate):
    tls = ("--tls-cert", str(certificate[0]), "--tls-key", str(certificate[1]))
    with contextlib.ExitStack() as stack:
        store = stack.enter_context(served(tmp_path / "data", (*tls, "--region", "eu-clay-1")))
        endpoint = store.endpoint.replace("127.0.0.1", "localhost")
        path, log = tmp_path / "cosi.sock", stack.enter_context(open(tmp_path / "log", "w+"))

        def start(**variables):
            command = [sys.executable, "-c", PROGRAM, "cosi", "--endpoint", endpoint]
            command += ["--driver-name", DRIVER, "--region", "eu-clay-1", "--log-level", "debug"]
            variables |= {
                "COSI_ENDPOINT": f"unix://{path}",
                "OSTRAKA_ROOT_ACCESS_KEY": store.credentials[0],
                "OSTRAKA_ROOT_SECRET_KEY": store.credentials[1],
            }
            process = subprocess.Popen(command, env=CLEAN_ENVIRONMENT | variables, stderr=log)
            stack.callback(process.wait)
            stack.callback(process.kill)
            # A shared connection might still lead to the process that was killed.
            options = [("grpc.use_local_subchannel_pool", 1)]
            channel = stack.enter_context(grpc.insecure_channel(f"unix://{path}", options))
            return process, CosiClient(channel)

        process, cosi = start()
        failure = failure_of(cosi.create, "pots")
        assert failure.code() is StatusCode.UNAVAILABLE
        assert "CERTIFICATE_VERIFY_FAILED" in failure.details()
        assert stat.S_IMODE(path.stat().st_mode) == 0o660
        grants = []
        for _ in range(2):
            process.kill()
            process.wait()
            process, cosi = start(SSL_CERT_FILE=str(certificate[0]))
            cosi.create("pots", quota="1Gi")
            grants.append(cosi.grant("pots", "potter"))
        assert grants[0] == grants[1]
        access_key, secret_key = keys_of(grants[1])
        secrets = grants[1].credentials["s3"].secrets
        SESSION.client(
            "s3",
            secrets["region"],
            endpoint_url=secrets["endpoint"],
            aws_access_key_id=access_key,
            aws_secret_access_key=secret_key,
            verify=str(certificate[0]),
        ).put_object(Bucket="pots", Key="a")
        process.terminate()
        assert process.wait(30) == 0
        log.seek(0)
        logged = log.read()
        assert "granted access to potter" in logged
        assert secret_key not in logged
        assert store.credentials[1] not in logged
