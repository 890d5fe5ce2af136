"""Runs the shell blocks of the README and the how-to pages, and checks what each block achieves."""

import re
import subprocess
import sys
from collections.abc import Iterator
from datetime import timedelta
from email.utils import parsedate_to_datetime
from pathlib import Path

import httpx
import pytest

from ops.cli.main import build_cli_parser
from tests.functional.conftest import error_of
from tests.support.checkout import copy_checkout
from tests.support.local_cluster import kill_group
from tests.support.skips import require_program
from tests.support.store_process import CLEAN_ENVIRONMENT, StoreProcess, served
from tests.support.waiting import eventually

ROOT = Path(__file__).parents[3]
PROGRAMS = Path(sys.executable).parent
BASH = ("bash", "-eo", "pipefail", "-c")
FIRST_SCREEN_LINES = 28

pytestmark = pytest.mark.slow


def shell_blocks(text: str) -> list[str]:
    return re.findall(r"```sh\n(.*?)```", text, re.DOTALL)


def blocks_of(page: str) -> list[str]:
    return shell_blocks((ROOT / "ops/docs" / page).read_text())


def environment_with_home(home: Path) -> dict[str, str]:
    return {**CLEAN_ENVIRONMENT, "HOME": str(home), "AWS_EC2_METADATA_DISABLED": "true"}


def run_shell(script: str, environment: dict[str, str], directory: Path) -> str:
    done = subprocess.run(
        [*BASH, script], env=environment, cwd=directory, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, script + done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StoreProcess]:
    """A store in which the pages' bucket names are free."""
    with served(tmp_path_factory.mktemp("manual") / "data") as running:
        yield running


@pytest.fixture(scope="module")
def s3(store):
    return store.client()


@pytest.fixture
def paste(store, tmp_path):
    """A function that runs a block with the variables that the README sets."""
    access_key, secret_key = store.credentials
    environment = environment_with_home(tmp_path) | {
        "PATH": f"{PROGRAMS}:{CLEAN_ENVIRONMENT['PATH']}",
        "AWS_ACCESS_KEY_ID": access_key,
        "AWS_SECRET_ACCESS_KEY": secret_key,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ENDPOINT_URL": store.endpoint,
    }
    return lambda block: run_shell(block, environment, tmp_path)


@pytest.mark.parametrize(
    "installs", [False, pytest.param(True, marks=[pytest.mark.soak, pytest.mark.timeout(1200)])]
)
def test_the_first_screen_of_the_readme_stores_an_object(tmp_path, installs):
    """The ports are replaced by free ones. Only the variant that installs needs a package index."""
    screen = "\n".join((ROOT / "README.md").read_text().splitlines()[:FIRST_SCREEN_LINES])
    assert "`make test`" in screen
    start, upload = shell_blocks(screen)
    *installation, serve = start.splitlines()
    environment = environment_with_home(tmp_path)
    activate = tmp_path / "ostraka-env/bin/activate"
    if installs:
        environment.pop("PYTHONPATH", None)
        script = "\n".join(installation).replace("~", str(tmp_path))
        with_pip_settings = environment | {"HOME": str(Path.home())}
        run_shell(script, with_pip_settings, copy_checkout(tmp_path / "clone"))
    else:
        activate.parent.mkdir(parents=True)
        activate.write_text(f'PATH="{PROGRAMS}:$PATH"\n')

    options = build_cli_parser(with_admin=False).commands["serve"].params
    (default_url,) = (f"http://127.0.0.1:{each.default}" for each in options if each.name == "port")
    assert default_url in upload
    script = f". {activate}; exec {serve} --port 0 --admin-port 0 --console-port 0"
    log = tmp_path / "serve.log"
    with log.open("w") as output:
        server = subprocess.Popen(
            [*BASH, script], env=environment, cwd=tmp_path, stdout=output, start_new_session=True
        )
    try:
        eventually(lambda: "my-bucket" in log.read_text() or server.poll() is not None, 90)
        (url,) = re.findall(r"^ready (\S+)$", log.read_text(), re.MULTILINE)
        run_shell(upload.replace(default_url, url), environment, tmp_path)
        client = StoreProcess(tmp_path / "store", endpoint=url).client()
        assert client.get_object(Bucket="my-bucket", Key="hello.txt")["Body"].read() == b"hello\n"
    finally:
        kill_group(server)


def test_expiring_objects(paste, s3):
    configure, show, remove = blocks_of("lifecycle.md")
    log = {"Bucket": "logs", "Key": "app/today.log"}
    paste(configure)
    (date,) = re.findall(r'expiry-date="(.+? 00:00:00 GMT)", rule-id="old-logs"', paste(show))
    lifetime = parsedate_to_datetime(date) - s3.head_object(**log)["LastModified"]
    assert timedelta(days=30) <= lifetime <= timedelta(days=31)
    assert "Expiration" not in s3.put_object(Bucket="logs", Key="other.log")
    paste(remove)
    assert "Expiration" not in s3.head_object(**log)


def test_versioning(paste, s3):
    write_and_delete, undo_delete, undo_overwrite = blocks_of("versioning.md")
    plan = {"Bucket": "notes", "Key": "plan.txt"}
    paste(write_and_delete)
    assert error_of(s3.get_object, **plan) == ("NoSuchKey", 404)
    paste(undo_delete)
    assert s3.get_object(**plan)["Body"].read() == b"second\n"
    paste(undo_overwrite)
    assert s3.get_object(**plan)["Body"].read() == b"first\n"


def test_object_lock(paste, s3):
    retain, hold, delete = blocks_of("object-lock.md")
    invoice = {"Bucket": "records", "Key": "invoice.txt"}
    denied = ("AccessDenied", 403)
    paste(retain)
    invoice["VersionId"] = s3.head_object(**invoice)["VersionId"]
    assert error_of(s3.delete_object, **invoice) == denied
    paste(hold)
    assert error_of(s3.delete_object, **invoice, BypassGovernanceRetention=True) == denied
    paste(delete)
    assert "Versions" not in s3.list_object_versions(Bucket="records")


def test_sharing_by_link(paste):
    require_program("curl")
    (share,) = blocks_of("sharing.md")
    *_, downloaded, link = paste(share + 'echo "$link"').splitlines()
    assert downloaded == "hello"
    assert "X-Amz-Expires=3600" in link
    assert httpx.get(link.partition("?")[0], trust_env=False).status_code == 403
    assert httpx.get(link, headers={"Host": "localhost"}, trust_env=False).status_code == 403
