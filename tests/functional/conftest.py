"""Fixtures for the functional tests: a shared store, boto3 clients and fresh buckets."""

import contextlib
import datetime
import itertools
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
from botocore.exceptions import ClientError
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.functional.aws_cli import Aws, run_aws
from tests.functional.chromium import CHROMEDRIVER, CHROMIUM, Browser
from tests.functional.console_server import console_of
from tests.support.iam_clients import client_of, let_changes_arrive
from tests.support.releases import extract_release
from tests.support.store_process import CLEAN_ENVIRONMENT, StoreProcess, served, served_until_killed

PREVIOUS_RELEASE = "5d71307a"
PROXY = "127.0.0.2"
MEMORY = Path("/dev/shm")
MEMORY_FREE_BYTES_MIN = 1 << 30
_numbers = itertools.count(1)


@pytest.fixture(scope="session")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StoreProcess]:
    """A running store with six drives that trusts a proxy at `PROXY`."""
    options = ("--trusted-proxy", PROXY)
    with served(tmp_path_factory.mktemp("store") / "data", options) as running:
        yield running


@pytest.fixture
def own_store(tmp_path: Path) -> Iterator[StoreProcess]:
    """A store that this test may damage."""
    with served_until_killed(tmp_path / "data") as store:
        yield store


@pytest.fixture(scope="session")
def s3(store: StoreProcess) -> Any:
    """Root's boto3 client."""
    return store.client()


@pytest.fixture
def bucket(s3: Any) -> Iterator[str]:
    """A fresh bucket, emptied and deleted afterwards."""
    name = f"bucket-{next(_numbers)}"
    s3.create_bucket(Bucket=name)
    yield name
    empty_and_delete(s3, name)


def empty_and_delete(s3: Any, name: str) -> None:
    """Delete a bucket with all its versions and uploads."""
    with contextlib.suppress(s3.exceptions.NoSuchBucket):
        for page in s3.get_paginator("list_multipart_uploads").paginate(Bucket=name):
            for upload in page.get("Uploads", []):
                s3.abort_multipart_upload(
                    Bucket=name, Key=upload["Key"], UploadId=upload["UploadId"]
                )
        for page in s3.get_paginator("list_object_versions").paginate(Bucket=name):
            found = [*page.get("Versions", []), *page.get("DeleteMarkers", [])]
            if keys := [{"Key": item["Key"], "VersionId": item["VersionId"]} for item in found]:
                s3.delete_objects(Bucket=name, Delete={"Objects": keys, "Quiet": True})
        s3.delete_bucket(Bucket=name)


@pytest.fixture(scope="session")
def console(store: StoreProcess) -> Iterator[str]:
    """The address of a web console of the store."""
    with console_of(store) as address:
        yield address


@pytest.fixture(scope="session")
def chromium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    """A running browser."""
    if None in (CHROMIUM, CHROMEDRIVER):
        pytest.skip("Install chromium and chromedriver to run the browser tests.")
    with Browser(tmp_path_factory.mktemp("chromium")) as browser:
        browser.size(1100, 800)
        yield browser


@pytest.fixture
def window(store: StoreProcess, console: str, chromium: Browser) -> Browser:
    """A browser that is signed in to the console as root."""
    form = dict(zip(("access_key", "secret_key"), store.credentials, strict=True))
    signed_in = httpx.post(f"{console}/login", data=form, trust_env=False)
    chromium.command("Network.clearBrowserCookies")
    for name, value in signed_in.cookies.items():
        chromium.command("Network.setCookie", name=name, value=value, url=console)
    return chromium


@pytest.fixture(scope="session")
def other_account(store: StoreProcess) -> dict[str, str]:
    """A second account, as `ostraka admin account create --json` prints it."""
    created: dict[str, str] = store.admin(
        "account", "create", "other", "--email", "other@example.com"
    )
    return created


@pytest.fixture(scope="session")
def other_s3(store: StoreProcess, other_account: dict[str, str]) -> Any:
    """The second account's boto3 client."""
    return store.client(other_account["access_key"], other_account["secret_key"])


@pytest.fixture(scope="module")
def account(store: StoreProcess, request: pytest.FixtureRequest) -> dict[str, str]:
    """A separate account for the current test file."""
    name = request.path.stem.removeprefix("test_").replace("_", "-")
    created: dict[str, str] = store.admin("account", "create", name)
    return created


@pytest.fixture(scope="module")
def iam(store: StoreProcess, account: dict[str, str]) -> Any:
    """The IAM client of the root user of `account`."""
    return let_changes_arrive(client_of(store, "iam", account["access_key"], account["secret_key"]))


@pytest.fixture(scope="session")
def root_iam(store: StoreProcess) -> Any:
    """The IAM client of the store's root."""
    return let_changes_arrive(client_of(store, "iam", *store.credentials))


def error_of(call: Any, **arguments: Any) -> tuple[str, int]:
    """Return the S3 error code and HTTP status of a boto3 call that must fail."""
    with pytest.raises(ClientError) as raised:
        call(**arguments)
    response = raised.value.response
    return response["Error"]["Code"], response["ResponseMetadata"]["HTTPStatusCode"]


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A path at which a test can create its own store."""
    return tmp_path / "data"


@pytest.fixture
def scratch(tmp_path: Path) -> Iterator[Path]:
    """A temporary directory, in memory if there is room, for tests that a busy disk would disturb.

    For example, flushing and deleting the 1,600 files of an archived store can take ten seconds.
    """
    has_room = MEMORY.is_dir() and shutil.disk_usage(MEMORY).free >= MEMORY_FREE_BYTES_MIN
    with tempfile.TemporaryDirectory(dir=MEMORY if has_room else tmp_path) as name:
        yield Path(name)


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    folder = tmp_path_factory.mktemp("tls")
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "localhost")])
    now = datetime.datetime.now(datetime.UTC)
    builder = (
        x509.CertificateBuilder(issuer_name=name, subject_name=name, public_key=key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(hours=1))
        .not_valid_after(now + datetime.timedelta(hours=1))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
    )
    cert_path, key_path = folder / "cert.pem", folder / "key.pem"
    signed = builder.sign(key, hashes.SHA256())
    cert_path.write_bytes(signed.public_bytes(serialization.Encoding.PEM))
    key_path.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
    )
    return cert_path, key_path


@pytest.fixture
def aws(store: StoreProcess, tmp_path: Path) -> Aws:
    """A function that runs an aws command, requires it to succeed and returns its output."""
    access_key, secret_key = store.credentials
    environment = {
        **CLEAN_ENVIRONMENT,
        "AWS_ACCESS_KEY_ID": access_key,
        "AWS_SECRET_ACCESS_KEY": secret_key,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ENDPOINT_URL": store.endpoint,
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "HOME": str(tmp_path),
    }

    def run(*arguments: str) -> str:
        result = run_aws(arguments, environment, 300)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    return run


@pytest.fixture
def previous_release(tmp_path: Path) -> Path:
    """A directory with the code of the previous release, taken from the repository's history."""
    return extract_release(PREVIOUS_RELEASE, tmp_path / "release")
