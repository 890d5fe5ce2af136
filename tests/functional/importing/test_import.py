"""`ostraka import` from one Ostraka store into another."""

import contextlib
import io
import itertools
import json
import os
import select
import socket
import socketserver
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlsplit

import pytest
from boto3.s3.transfer import TransferConfig
from urllib3.exceptions import InsecureRequestWarning

from tests.functional.importing.bucket_comparison import assert_same_objects, assert_same_settings
from tests.functional.importing.import_command import ImportCommand, changes, reasons
from tests.support import warm_start
from tests.support.store_process import CLEAN_ENVIRONMENT, PROGRAM, StoreProcess, served
from tests.support.waiting import eventually

MIB = 1 << 20
KEYS = ("a b+c%20d&e=f?g#h", "ü/€/\U0001f600", "folder/", "/a//b/../c", "line\r\n\x01", "k" * 1024)
TAGS = {"TagSet": [{"Key": "a b", "Value": "c+d=ü"}]}


@pytest.fixture(scope="module")
def destination(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StoreProcess]:
    with served(tmp_path_factory.mktemp("destination") / "data") as running:
        yield running


@pytest.fixture(scope="module")
def new(destination: StoreProcess) -> Any:
    return destination.client()


@pytest.fixture
def run(
    store: StoreProcess, destination: StoreProcess, bucket: str, tmp_path: Path
) -> ImportCommand:
    return ImportCommand(store, destination, tmp_path, ("--bucket", bucket, "--skip", "identities"))


def set_versioning(s3: Any, bucket: str, status: str) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})


def test_versions_and_settings_are_copied_and_caught_up(
    s3: Any, new: Any, bucket: str, run: ImportCommand
) -> None:
    for key in KEYS:
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode(), Metadata={"a": "b"}, Tagging="x=y")
    set_versioning(s3, bucket, "Enabled")
    target = {"Bucket": bucket, "Key": KEYS[0]}
    for each in (run.source, run.destination):
        assert isinstance(each, StoreProcess)
        each.admin("kms-key", "create", bucket)
    encryption = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": bucket}
    old = s3.put_object(**target, Body=os.urandom(MIB), **encryption)
    marker = s3.delete_object(**target)
    parts = TransferConfig(multipart_threshold=MIB, multipart_chunksize=5 * MIB)
    s3.upload_fileobj(io.BytesIO(os.urandom(6 * MIB)), bucket, "parts", Config=parts)
    s3.put_bucket_tagging(Bucket=bucket, Tagging=TAGS)
    rule = {"ID": "r", "Status": "Enabled", "Filter": {"Prefix": "t"}, "Expiration": {"Days": 9}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})

    plan = run.text("--dry-run")
    assert f"To copy: bucket setting {bucket}: lifecycle" in plan
    assert "9 (7 MiB)" in plan
    assert bucket not in {each["Name"] for each in new.list_buckets()["Buckets"]}
    assert run()["buckets"][bucket]["identical"] == assert_same_objects(s3, new, bucket) == 9
    assert_same_settings(s3, new, bucket)

    s3.delete_object(**target, VersionId=marker["VersionId"])
    s3.put_object_tagging(**target, VersionId=old["VersionId"], Tagging=TAGS)
    s3.delete_object(Bucket=bucket, Key=KEYS[1], VersionId="null")
    s3.delete_bucket_lifecycle(Bucket=bucket)
    set_versioning(s3, bucket, "Suspended")
    s3.put_object(**target, Body=b"replaces the oldest version")
    s3.delete_object(Bucket=bucket, Key=KEYS[2])
    assert changes(run()) == 8  # the last delete marker also deletes the null version
    assert_same_objects(s3, new, bucket)
    assert_same_settings(s3, new, bucket)


def test_catch_up_keeps_what_clients_wrote_to_ostraka(
    s3: Any, new: Any, bucket: str, run: ImportCommand
) -> None:
    for key in ("overwritten", "tagged", "renamed", "untouched"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"1")
    s3.put_bucket_tagging(Bucket=bucket, Tagging=TAGS)
    run()
    for key in ("overwritten", "own"):
        new.put_object(Bucket=bucket, Key=key, Body=b"client")
    new.put_object_tagging(Bucket=bucket, Key="tagged", Tagging=TAGS)
    new.rename_object(Bucket=bucket, Key="moved", RenameSource="renamed")
    upload = new.create_multipart_upload(Bucket=bucket, Key="upload")["UploadId"]
    for client, value in ((new, "new"), (s3, "old")):
        client.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "k", "Value": value}]})
    s3.put_object(Bucket=bucket, Key="overwritten", Body=b"2")
    for key in ("tagged", "renamed", "untouched"):
        s3.delete_object(Bucket=bucket, Key=key)

    report = run(status=1)
    assert reasons(report).keys() == {f"{bucket}/overwritten", f"{bucket}: tags"}
    assert f"{bucket}/tagged" in reasons(report, "note")
    listed = new.list_objects_v2(Bucket=bucket)["Contents"]
    assert [each["Key"] for each in listed] == ["moved", "overwritten", "own", "tagged"]
    assert new.get_object(Bucket=bucket, Key="overwritten")["Body"].read() == b"client"
    assert new.get_bucket_tagging(Bucket=bucket)["TagSet"][0]["Value"] == "new"
    assert new.list_multipart_uploads(Bucket=bucket)["Uploads"][0]["UploadId"] == upload


@pytest.mark.soak
def test_killed_import_continues_a_large_object(
    s3: Any, new: Any, bucket: str, run: ImportCommand
) -> None:
    parts = TransferConfig(multipart_threshold=MIB, multipart_chunksize=5 * MIB)
    s3.upload_fileobj(io.BytesIO(os.urandom(21 * MIB)), bucket, "parts", Config=parts)
    new.create_bucket(Bucket=bucket)

    def stored_parts() -> list[Any]:
        for upload in new.list_multipart_uploads(Bucket=bucket).get("Uploads", ()):
            listed = new.list_parts(Bucket=bucket, Key="parts", UploadId=upload["UploadId"])
            return list(listed.get("Parts", ()))
        return []

    with open(os.devnull, "wb") as output:
        words = [*run.words, "--transfers", "1", "--bandwidth", "5MiB"]
        process = warm_start.start(words, run.environment, output.fileno(), output.fileno())
    try:
        eventually(lambda: len(stored_parts()) >= 3, 60)
    finally:
        process.kill()
        process.wait()
    before = run.destination.metrics()
    run()
    sent = [
        value - before.get(name, 0)
        for name, value in run.destination.metrics().items()
        if name.startswith("ostraka_requests_total") and '"UploadPart"' in name
    ]
    assert 1 <= sum(sent) <= 2
    assert_same_objects(s3, new, bucket)
    assert stored_parts() == []


@pytest.mark.soak
def test_locks_are_caught_up_and_a_hold_does_not_keep_a_deleted_version(
    s3: Any, new: Any, bucket: str, run: ImportCommand
) -> None:
    set_versioning(s3, bucket, "Enabled")
    s3.put_object_lock_configuration(
        Bucket=bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"}
    )
    until = datetime(2099, 1, 1, tzinfo=UTC)
    lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": until}
    targets = [{"Bucket": bucket, "Key": key} for key in ("released", "deleted")]
    for target in targets:
        stored = s3.put_object(**target, **lock, ObjectLockLegalHoldStatus="ON")
        target["VersionId"] = stored["VersionId"]
    run()
    assert_same_objects(s3, new, bucket)
    for target in targets:
        s3.put_object_legal_hold(**target, LegalHold={"Status": "OFF"})
        s3.put_object_retention(**target, Retention={}, BypassGovernanceRetention=True)
    s3.delete_object(**targets[1])
    assert changes(run()) == 2
    assert assert_same_objects(s3, new, bucket) == 1


@pytest.mark.soak
def test_bucket_created_again_does_not_delete_the_earlier_import(
    s3: Any, new: Any, bucket: str, run: ImportCommand
) -> None:
    s3.put_object(Bucket=bucket, Key="k")
    run()
    s3.delete_object(Bucket=bucket, Key="k")
    s3.delete_bucket(Bucket=bucket)
    assert bucket in reasons(run(status=1))
    time.sleep(1)  # creation times are listed in whole seconds
    s3.create_bucket(Bucket=bucket)
    assert run()["buckets"][bucket]["only_in_ostraka"] == 1
    new.head_object(Bucket=bucket, Key="k")


@pytest.mark.parametrize(
    ("options", "variables", "status", "message"),
    [
        ((), {"OSTRAKA_SOURCE_SECRET_KEY": ""}, 2, "OSTRAKA_SOURCE_SECRET_KEY"),
        ((), {"OSTRAKA_SOURCE_SECRET_KEY": "wrong"}, 1, "SignatureDoesNotMatch"),
        (("--bandwidth", "50"), {}, 2, "Give a unit"),
        (("--skip", "objects"), {}, 2, "--skip takes identities"),
        (("--bucket-export", __file__), {}, 1, "not a zip file"),
    ],
)
@pytest.mark.soak
def test_mistakes_are_explained(
    run: ImportCommand,
    options: tuple[str, ...],
    variables: dict[str, str],
    status: int,
    message: str,
) -> None:
    done = warm_start.run([*run.words, "--json", *options], run.environment | variables, 60)
    assert (done.returncode, message in done.stderr) == (status, True), done.stderr
    assert status == 2 or message in json.loads(done.stdout)["error"]


@pytest.mark.soak
def test_admin_port_as_source_is_explained(run: ImportCommand, store: StoreProcess) -> None:
    done = warm_start.run(["import", store.admin_url, *run.words[2:]], run.environment, 60)
    assert f"{store.admin_url} is not the S3 port" in done.stderr
    assert "or a proxy has rejected the request (status " in done.stderr


@contextlib.contextmanager
def faulty_proxy(store: StoreProcess, fault: Callable[[bytes], bytes | None]) -> Iterator[Any]:
    """Forward to the store, passing each piece of its responses through `fault`.

    None closes the connection. Yields a source whose `methods` are those of its requests.
    """
    methods: set[bytes] = set()
    address = urlsplit(store.endpoint)

    class Forwarder(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with (
                socket.create_connection((address.hostname, address.port or 0)) as server,
                contextlib.suppress(ConnectionError),
            ):
                while True:
                    (ready, *_), _, _ = select.select([self.request, server], [], [])
                    data = ready.recv(1 << 20)
                    if ready is self.request and data:
                        methods.add(data.split()[0])
                        server.sendall(data)
                    elif passed := data and fault(data):
                        self.request.sendall(passed)
                    else:
                        return

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forwarder) as proxy:
        threading.Thread(target=proxy.serve_forever).start()
        endpoint = f"http://127.0.0.1:{proxy.server_address[1]}"
        try:
            yield SimpleNamespace(endpoint=endpoint, credentials=store.credentials, methods=methods)
        finally:
            proxy.shutdown()


@pytest.mark.soak
def test_broken_connections_are_retried_and_damaged_data_is_rejected(
    store: StoreProcess, s3: Any, new: Any, bucket: str, run: ImportCommand
) -> None:
    parts = TransferConfig(multipart_threshold=5 * MIB, multipart_chunksize=5 * MIB)
    for pattern, size in itertools.product((b"DAMAGE..", b"BREAK..."), (800, MIB, 6 * MIB)):
        body = io.BytesIO(pattern * (size // 8))
        s3.upload_fileobj(body, bucket, f"{pattern.decode().lower()}{size}", Config=parts)
    customer_key = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    s3.put_object(Bucket=bucket, Key="customer", **customer_key)
    breaks = iter(range(5))

    def fault(data: bytes) -> bytes | None:
        if b"BREAK" in data and next(breaks, None) is not None:
            return None
        return data.replace(b"DAMAGE", b"damage")

    with faulty_proxy(store, fault) as source:
        left = reasons(replace(run, source=source)(status=1))
    assert source.methods == {b"GET", b"HEAD"}
    assert "SSE-C" in left.pop(f"{bucket}/customer")
    assert ["does not match" in reason for reason in left.values()] == [True] * 3
    listed = new.list_objects_v2(Bucket=bucket)["Contents"]
    assert [each["Key"][:5] for each in listed] == ["break"] * 3
    assert "Uploads" not in new.list_multipart_uploads(Bucket=bucket)
    s3.delete_object(Bucket=bucket, Key="customer")
    run()
    assert_same_objects(s3, new, bucket)


@pytest.mark.soak
def test_object_too_large_for_one_request_gets_a_new_etag(
    s3: Any, new: Any, bucket: str, run: ImportCommand
) -> None:
    body = os.urandom(3 * MIB + 1)
    s3.put_object(Bucket=bucket, Key="large", Body=body, ChecksumAlgorithm="SHA256")
    program = (
        f"import ops.importing.multipart as m; m.PART_SIZE_BYTES_MAX = m.RANGE_SIZE_BYTES = {MIB}"
    )
    command = [sys.executable, "-c", f"{program}; {PROGRAM}", *run.words]
    assert "new ETag" in subprocess.check_output(command, env=run.environment, text=True)
    copied = new.get_object(Bucket=bucket, Key="large")
    assert (copied["Body"].read(), copied["ETag"][-3:]) == (body, '-4"')
    assert changes(run()) == 0


@pytest.mark.soak
def test_stores_with_tls_another_region_and_other_storage_classes(
    tmp_path: Path, certificate: tuple[Path, Path]
) -> None:
    tls = ("--tls-cert", str(certificate[0]), "--tls-key", str(certificate[1]))
    with (
        served(tmp_path / "old", tls) as old,
        served(tmp_path / "new", (*tls, "--region", "eu-1")) as new,
    ):
        s3 = old.client()
        subprocess.run(
            [
                sys.executable,
                "-c",
                PROGRAM,
                *["admin", "scheme", "class", "set", "COLD", "4+2", "--dir"],
                old.directory,
            ],
            env=CLEAN_ENVIRONMENT,
            check=True,
        )
        with pytest.warns(InsecureRequestWarning):  # noqa: PT031
            s3.create_bucket(Bucket="one")
            s3.put_object(Bucket="one", Key="k", Body=os.urandom(5 * MIB), StorageClass="COLD")
        endpoint = old.endpoint.replace("127.0.0.1", "localhost")
        source: Any = SimpleNamespace(endpoint=endpoint, credentials=old.credentials)
        run = ImportCommand(source, new, tmp_path)
        assert "CERTIFICATE_VERIFY_FAILED" in run(status=1)["error"]
        report = run("--source-ca-file", str(certificate[0]))
        assert report["buckets"]["one"]["identical"] == 1
        assert "COLD" in reasons(report, "note")
        words = ["import", endpoint, "--endpoint", new.endpoint.replace("127.0.0.1", "localhost")]
        words += ["--ca-file", str(certificate[0]), "--source-ca-file", str(certificate[0])]
        keys = dict(
            zip(
                ("OSTRAKA_ROOT_ACCESS_KEY", "OSTRAKA_ROOT_SECRET_KEY"), new.credentials, strict=True
            )
        )
        done = warm_start.run(words, run.environment | keys, 60)
        assert (done.returncode, "Complete" in done.stdout) == (0, True), done.stdout + done.stderr
