"""Rate limits on every path of a real store, and what operators see.

A slow machine only lowers rates, so the tests assert upper bounds on rates, and never on times.
"""

import json
import os
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from typing import Any

import httpx
import pytest
from botocore.exceptions import ClientError, ReadTimeoutError

from ops.cli.admin.client import AdminRequestError, call
from tests.bench._flood import encode_request, flood
from tests.bench._load import Target
from tests.functional.console_server import console_of
from tests.support.form_uploads import upload
from tests.support.iam_clients import (
    User,
    client_of,
    let_changes_arrive,
    policy,
    session_clients,
    trust,
)
from tests.support.local_cluster import free_ports
from tests.support.store_process import NO_WAITING_FOR_LIMITS, StoreProcess, served
from tests.support.waiting import eventually

KIB, MIB = 1 << 10, 1 << 20
DATA = os.urandom(MIB + 100 * KIB)
_numbers = count()


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StoreProcess]:
    """A store with one worker, so that a limit applies to all requests once it applies to one."""
    options = ("--workers", "1", "--website-port", str(free_ports(1)[0]))
    with served(
        tmp_path_factory.mktemp("limits") / "data", options, constants=NO_WAITING_FOR_LIMITS
    ) as running:
        yield running


@pytest.fixture(scope="module")
def s3(store: StoreProcess) -> Any:
    return store.client()


@pytest.fixture(scope="module")
def iam(store: StoreProcess) -> Any:
    return let_changes_arrive(client_of(store, "iam", *store.credentials))


@pytest.fixture
def bucket(s3: Any) -> str:
    name = f"limited-{next(_numbers)}"
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="small", Body=b"small")
    return name


@pytest.fixture
def alice(store: StoreProcess, iam: Any) -> User:
    user = User(store, iam, f"alice-{next(_numbers)}")
    iam.put_user_policy(UserName=user.name, PolicyName="all", PolicyDocument=policy("Allow", "*"))
    return user


def set_limit(store: StoreProcess, *arguments: str) -> Any:
    """Set or clear a limit, and give the worker time to learn of it."""
    limit = store.admin("limit", *arguments)
    time.sleep(0.2)
    return limit


def is_limited(request: Callable[[], object]) -> bool:
    """Return whether any of twelve requests in a row gets SlowDown."""
    try:
        for _ in range(12):
            request()
    except ClientError as error:
        assert error.response["Error"]["Code"] in ("SlowDown", "503")  # noqa: PT017
        return True
    return False


def reader(s3: Any, bucket: str) -> Callable[[], object]:
    return lambda: s3.get_object(Bucket=bucket, Key="small")["Body"].read()


def make_public(s3: Any, bucket: str) -> None:
    s3.delete_public_access_block(Bucket=bucket)
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    statement["Resource"] = f"arn:aws:s3:::{bucket}/*"
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [statement]}))


def test_each_kind_of_limit_rejects_only_its_subject(
    store: StoreProcess, s3: Any, bucket: str, alice: User
) -> None:
    for kind, name, limits_root in (
        ("user", alice.name, False),
        ("key", alice.key, False),
        ("bucket", bucket, True),
        ("account", "root", True),
    ):
        set_limit(store, "set", kind, name, "--requests", "1")
        assert is_limited(reader(alice.s3, bucket)), kind
        assert is_limited(reader(s3, bucket)) == limits_root, kind
        assert not is_limited(s3.list_buckets), "root can always sign in to the console"
        assert not is_limited(alice.sts.get_caller_identity), kind
        set_limit(store, "clear", kind, name)
        assert not is_limited(reader(alice.s3, bucket)), kind


def test_derived_credentials_count_against_their_parent(
    store: StoreProcess, iam: Any, bucket: str, alice: User
) -> None:
    session, _ = session_clients(store, alice.sts.get_session_token()["Credentials"])
    body = {"account": "root", "action": "CreateServiceAccount"}
    parameters = {"parameters": {"UserName": alice.name}}
    key = call(store.admin_url, store.directory, "POST", "/api/v1/iam", body | parameters)
    service = store.client(key["AccessKey"]["AccessKeyId"], key["AccessKey"]["SecretAccessKey"])
    role = iam.create_role(RoleName="batch", AssumeRolePolicyDocument=trust(alice.arn))["Role"]
    iam.put_role_policy(RoleName="batch", PolicyName="all", PolicyDocument=policy("Allow", "*"))
    assumed = alice.sts.assume_role(RoleArn=role["Arn"], RoleSessionName="job")["Credentials"]
    clients = (session, service, session_clients(store, assumed)[0])
    for kind, name, expected in (
        ("user", alice.name, [True, True, False]),
        ("key", alice.key, [True, False, True]),
        ("role", "root/batch", [False, False, True]),
    ):
        set_limit(store, "set", kind, name, "--requests", "1")
        assert [is_limited(reader(each, bucket)) for each in clients] == expected, kind
        set_limit(store, "clear", kind, name)


@pytest.mark.faults
def test_forged_anonymous_and_denied_requests_use_up_no_allowance(
    store: StoreProcess, iam: Any, bucket: str, alice: User
) -> None:
    outsider = User(store, iam, "outsider")
    for kind, name in (("user", alice.name), ("key", alice.key), ("bucket", bucket)):
        set_limit(store, "set", kind, name, "--requests", "20")
    senders = ((alice.key, "wrong-secret"), ("", ""), (outsider.key, outsider.secret))
    requests = [
        (store.endpoint, encode_request(Target(store.endpoint, *keys), "GET", f"/{bucket}/small"))
        for keys in senders
    ]
    with ThreadPoolExecutor(1) as pool:
        statuses = pool.submit(flood, requests, 1.5)
        time.sleep(0.7)
        assert not is_limited(reader(alice.s3, bucket))
        assert set(statuses.result()) == {403}


def test_bucket_limit_covers_forms_batch_deletes_and_websites(
    store: StoreProcess, s3: Any, bucket: str, alice: User
) -> None:
    def post_forms() -> set[int]:
        return {upload(store, alice.s3, bucket, [("key", "form")], b"x")[0] for _ in range(12)}

    make_public(s3, bucket)
    index = {"IndexDocument": {"Suffix": "small"}}
    s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration=index)
    set_limit(store, "set", "user", alice.name, "--requests", "1")
    assert post_forms() == {204, 503}
    set_limit(store, "clear", "user", alice.name)
    set_limit(store, "set", "bucket", bucket, "--requests", "1")
    with httpx.Client(headers={"host": bucket}, trust_env=False) as browser:
        pages = [browser.get(f"http://127.0.0.1:{store.options[-1]}/") for _ in range(12)]
    assert (pages[0].text, {page.status_code for page in pages}) == ("small", {200, 503})
    assert {page.headers["retry-after"] for page in pages if page.is_error} == {"1"}
    assert 503 in post_forms()
    batch = {"Objects": [{"Key": "a"}, {"Key": "b"}]}
    assert is_limited(lambda: alice.s3.delete_objects(Bucket=bucket, Delete=batch))


@pytest.mark.faults
@pytest.mark.parametrize("kind", ["user", "bucket"])
def test_bodies_are_paced_and_intact(
    store: StoreProcess, s3: Any, bucket: str, alice: User, kind: str
) -> None:
    rate, client, place = 2 * MIB, alice.s3, {"Bucket": bucket, "Key": "copy"}
    s3.put_object(Bucket=bucket, Key="large", Body=DATA)
    s3.put_object(Bucket=bucket, Key="part", Body=DATA[: 300 * KIB])
    upload_id = s3.create_multipart_upload(**place)["UploadId"]
    source = {"CopySource": f"{bucket}/large", **place}
    encrypted = {"ServerSideEncryption": "AES256"}

    def download(key: str, times: int = 1) -> None:
        for _ in range(times):
            data = client.get_object(Bucket=bucket, Key=key)["Body"].read()
            assert data == DATA[: len(data)]

    transfers: dict[str, Callable[[], object]] = {
        "get": lambda: download("large"),
        "small gets": lambda: download("part", 4),
        "put": lambda: client.put_object(Bucket=bucket, Key="put", Body=DATA, **encrypted),
        "form": lambda: upload(store, client, bucket, [("key", "form")], DATA),
        "rewriting copy": lambda: client.copy_object(**source, **encrypted),
        "part copy": lambda: client.upload_part_copy(**source, UploadId=upload_id, PartNumber=1),
    }
    name = alice.name if kind == "user" else bucket
    set_limit(store, "set", kind, name, "--bandwidth", str(rate))
    for case, transfer in transfers.items():
        began = time.monotonic()
        transfer()
        burst_seconds = 0.35
        assert len(DATA) <= rate * (time.monotonic() - began + burst_seconds), case
    paced = f'ostraka_tenant_paced_seconds_total{{tenant="root/{alice.name}"}}'
    assert store.metrics()[paced] > 0
    set_limit(store, "clear", kind, name)
    for key in ("put", "form", "copy"):
        assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == DATA, key


@pytest.mark.faults
def test_paced_uploads_leave_the_buffers_to_others_and_finish_when_the_limit_is_lifted(
    store: StoreProcess, s3: Any, bucket: str, alice: User
) -> None:
    uploads, client = 40, alice.s3  # more than the shared buffers, with those for slow clients
    set_limit(store, "set", "user", alice.name, "--bandwidth", "20kB")
    with ThreadPoolExecutor(uploads) as pool:
        slow = [
            pool.submit(client.put_object, Bucket=bucket, Key=str(number), Body=DATA)
            for number in range(uploads)
        ]
        try:
            eventually(lambda: store.metrics()["ostraka_requests_inflight"] == uploads, 30)
            store.client(read_timeout=20).put_object(Bucket=bucket, Key="other", Body=DATA)
            assert not any(each.done() for each in slow)
        finally:
            store.admin("limit", "clear", "user", alice.name)
        assert len({each.result()["ETag"] for each in slow}) == 1


@pytest.mark.faults
def test_a_paced_write_whose_client_has_given_up_is_not_stored(
    store: StoreProcess, s3: Any, bucket: str, alice: User
) -> None:
    s3.put_object(Bucket=bucket, Key="large", Body=DATA)
    set_limit(store, "set", "user", alice.name, "--bandwidth", "100kB")
    impatient = store.client(alice.key, alice.secret, read_timeout=0.5)
    with pytest.raises(ReadTimeoutError):
        impatient.put_object(Bucket=bucket, Key="small", Body=DATA[: 400 * KIB])
    with pytest.raises(ReadTimeoutError):
        impatient.copy_object(
            Bucket=bucket, Key="small", CopySource=f"{bucket}/large", ServerSideEncryption="AES256"
        )
    eventually(lambda: store.metrics()["ostraka_requests_inflight"] == 0, 30)
    set_limit(store, "clear", "user", alice.name)
    time.sleep(1)  # a copy that is still running would end now
    assert reader(s3, bucket)() == b"small"
    assert store.metrics()["ostraka_internal_errors_total"] == 0


def test_limit_ends_with_its_subject(store: StoreProcess, s3: Any, iam: Any) -> None:
    def create() -> str:
        s3.create_bucket(Bucket="reused")
        store.admin("account", "create", "reused")
        return str(User(store, iam, "reused").key)

    key = create()
    subjects = [("bucket", "reused"), ("account", "reused"), ("user", "reused"), ("key", key)]
    for subject in subjects:
        store.admin("limit", "set", *subject, "--requests", "1000")
    names = {"reused", "root/reused", key}
    assert len([each for each in store.admin("limit", "list") if each["name"] in names]) == 4
    s3.delete_bucket(Bucket="reused")
    store.admin("account", "delete", "reused")
    iam.delete_access_key(UserName="reused", AccessKeyId=key)
    iam.delete_user(UserName="reused")
    create()
    parameters = {"UserName": "reused", "AccessKeyId": key, "SecretAccessKey": "another-secret"}
    body = {"account": "root", "action": "CreateAccessKey", "parameters": parameters}
    call(store.admin_url, store.directory, "POST", "/api/v1/iam", body)
    for subject in subjects:
        assert store.admin("limit", "show", *subject)["requests_per_second"] is None, subject


def test_invalid_limits_are_rejected(store: StoreProcess, bucket: str) -> None:
    for kind in ("account", "user", "role", "key", "bucket"):
        for name in ("missing", "a/b/c", "ü ?#%", "x" * 3000):
            assert store.refused("limit", "set", kind, name, "--requests", "1"), (kind, name)
    for options in ((), ("--requests", "0"), ("--bandwidth", "5"), ("--bandwidth", "fast")):
        assert store.run_admin("limit", "set", "bucket", bucket, *options).exit_code == 2, options
    for bits in ("100Mb", "1 Gib/s", "100mbit", "100Mbps"):
        result = store.run_admin("limit", "set", "bucket", bucket, "--bandwidth", bits)
        assert (result.exit_code, "by 8" in result.output) == (2, True), bits
    for body in ({}, {"requests_per_second": 1.5}, {"bytes_per_second": 2**70}, {"rate": 1}):
        with pytest.raises(AdminRequestError, match=r"_per_second|rate: "):
            call(
                store.admin_url,
                store.directory,
                "PUT",
                f"/api/v1/rate-limits/bucket/{bucket}",
                body,
            )


def test_operators_set_limits_and_see_who_is_limited(
    store: StoreProcess, bucket: str, alice: User
) -> None:
    name = f"root/{alice.name}"
    with console_of(store) as url, httpx.Client(base_url=url, trust_env=False) as browser:
        browser.post(
            "/login", data=dict(zip(("access_key", "secret_key"), store.credentials, strict=True))
        )
        form = {"kind": "user", "name": alice.name, "requests": "1", "bandwidth": "5 MB"}
        for wrong, message in (
            ({"name": "<b>"}, "&lt;b&gt; was not found"),
            ({"bandwidth": "x"}, "1 kB"),
            ({"bandwidth": "100 Mb/s"}, "by 8"),
            ({"requests": "1000000001"}, "between 1 and 1000000000"),
            ({"requests": "9" * 5000}, "between 1 and 1000000000"),
        ):
            assert message in browser.post("/limits", data=form | wrong).text
        assert browser.post("/limits", data=form).status_code == 303
        assert "1 requests/s, 5 MB/s" in store.run_admin("limit", "show", "user", name).stdout
        eventually(lambda: is_limited(reader(alice.s3, bucket)), 10)

        def rejected_by_limit() -> int:
            listed = store.admin("limit", "list")
            return sum(each["rejected_requests"] for each in listed if each["name"] == name)

        eventually(lambda: rejected_by_limit() == 1, 10)
        page = browser.get("/limits").text
        assert "counts each limit separately" in page
        for table in page.split('id="usage"'):
            assert "1 request rejected" in table.partition(name)[2].partition("</tr>")[0]
        assert name in store.run_admin("limit", "usage").stdout
        assert "5 MB/s" in store.run_admin("limit", "list").stdout
        metrics = store.metrics()
        assert metrics[f'ostraka_tenant_rejected_requests_total{{tenant="{name}"}}'] == 1
        assert metrics['ostraka_requests_total{code="RateLimited",operation="GetObject"}'] >= 1
        assert browser.post("/limits/delete", data={"kind": "user", "name": name}).is_redirect
    assert "no limit" in store.run_admin("limit", "show", "user", name).stdout


@pytest.mark.faults
def test_flood_queues_only_beside_another_user(
    store: StoreProcess, s3: Any, iam: Any, bucket: str, alice: User
) -> None:
    target = Target(store.endpoint, alice.key, alice.secret)
    requests = [(store.endpoint, encode_request(target, "GET", f"/{bucket}/small"))] * 200
    queued = f'ostraka_tenant_queued_seconds_total{{tenant="root/{alice.name}"}}'
    time.sleep(4.5)  # the store forgets the floods and the light users of earlier tests
    assert set(flood(requests, 0.5)) == {200}
    assert store.metrics()[queued] == 0
    with ThreadPoolExecutor(1) as pool:
        statuses = pool.submit(flood, requests, 2)
        while not statuses.done():
            reader(s3, bucket)()
        assert set(statuses.result()) == {200}
    metrics = store.metrics()
    assert metrics[queued] > 0
    assert metrics['ostraka_tenant_queued_seconds_total{tenant="root"}'] == 0
