"""The pytest plugin, used by a project's tests with the real program."""

import sys
import tomllib
from pathlib import Path

import pytest

from pytest_ostraka.sandbox import run_sandbox

PLUGIN = Path(__file__).parents[3] / "ops" / "pytest_plugin"
PROGRAM = str(Path(sys.executable).with_name("ostraka"))
CONFTEST = """
import os, boto3, pytest

BEFORE = {name: value for name, value in os.environ.items() if name.startswith("AWS_")}
SESSION = boto3._get_default_session()
assert SESSION.get_credentials().access_key == "production"

@pytest.fixture(scope="session", autouse=True)
def check_that_the_environment_is_restored():
    yield
    assert {name: value for name, value in os.environ.items() if name.startswith("AWS_")} == BEFORE
    assert boto3.DEFAULT_SESSION is SESSION

@pytest.fixture(scope="session")
def photos(ostraka, ostraka_client):
    bucket = ostraka.create_bucket("photos")
    ostraka_client.put_object(Bucket=bucket, Key="cat", Body=b"meow")
    ostraka.snapshot(bucket)
    return bucket
"""
TESTS = """
import time, boto3, pytest
from botocore.exceptions import ClientError

@pytest.fixture
def listed_afterward(ostraka_client):
    yield
    ostraka_client.list_buckets()

@pytest.mark.parametrize("run", range(6))
def test_isolation(run, ostraka_endpoint, ostraka_bucket, photos, ostraka_faults, listed_afterward):
    s3 = boto3.client("s3")
    assert s3.meta.endpoint_url == ostraka_endpoint
    assert {each["Name"] for each in s3.list_buckets()["Buckets"]} == {ostraka_bucket, photos}
    assert s3.list_objects_v2(Bucket=ostraka_bucket)["KeyCount"] == 0
    assert s3.get_object(Bucket=photos, Key="cat")["Body"].read() == b"meow"
    s3.put_object(Bucket=ostraka_bucket, Key="left")
    s3.delete_object(Bucket=photos, Key="cat")
    fault = ostraka_faults.inject("AccessDenied")
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.list_buckets()
    assert fault.fired == 1

def test_frozen_clock(ostraka, monkeypatch):
    epoch = time.gmtime(0)
    monkeypatch.setattr(time, "gmtime", lambda *_: epoch)
    ostraka.remove_bucket(ostraka.create_bucket())
"""
LEAKING_TESTS = """
import os, pytest

def test_starts_the_store_under_a_patch(monkeypatch, request):
    monkeypatch.setenv("AWS_ENDPOINT_URL", "not-a-url")
    monkeypatch.delenv("AWS_PROFILE")
    request.getfixturevalue("ostraka")

def test_variables_survive_the_undo(ostraka):
    assert os.environ["AWS_ENDPOINT_URL"] == ostraka.endpoint
    assert "AWS_PROFILE" not in os.environ

@pytest.fixture(scope="class")
def region():
    os.environ["AWS_REGION"] = "eu-west-1"

@pytest.mark.parametrize("run", range(2))
class TestWiderFixture:
    def test_keeps_its_value(self, run, region, monkeypatch):
        assert os.environ["AWS_REGION"] == "eu-west-1"
        monkeypatch.setenv("AWS_REGION", "other")

def test_value_ends_with_its_fixture(ostraka):
    assert os.environ["AWS_REGION"] == ostraka.region

def test_injects_during_teardown(ostraka_faults, request):
    request.addfinalizer(lambda: ostraka_faults.inject("AccessDenied"))

def test_has_no_fault(ostraka_client):
    ostraka_client.list_buckets()
"""
WINDOWS = """
import platform, select
platform.system = lambda: "Windows"
del select.poll
"""
KILLED_TEST = """
import os

def test_fixed_names(ostraka, ostraka_client, ostraka_faults):
    ostraka.snapshot(ostraka.create_bucket("photos"))
    ostraka_client.create_bucket(Bucket="by-client")
    ostraka_faults.inject("AccessDenied", bucket="photos")
    os._exit(42)
"""
MIXED_TESTS = """
import os, boto3, pytest

def variables():
    return {name: value for name, value in os.environ.items() if name.startswith("AWS_")}

BEFORE = variables()
DUMMIES = {"AWS_ACCESS_KEY_ID": "dummy", "AWS_SECRET_ACCESS_KEY": "x", "AWS_SESSION_TOKEN": "x"}

@pytest.fixture(autouse=True)
def dummy_keys(monkeypatch):
    for name, value in DUMMIES.items():
        monkeypatch.setenv(name, value)

@pytest.fixture(scope="class")
def unrelated():
    assert variables() == BEFORE
    yield
    assert variables() == BEFORE

@pytest.fixture(scope="module")
def related(ostraka_endpoint):
    assert os.environ["AWS_ENDPOINT_URL"] == ostraka_endpoint
    yield
    assert os.environ["AWS_ENDPOINT_URL"] == ostraka_endpoint

def test_before():
    assert variables() == BEFORE | DUMMIES
    assert boto3._get_default_session().get_credentials().access_key == "dummy"

@pytest.mark.parametrize("run", range(2))
class TestMoved:
    def test_s3(self, run, ostraka_bucket, related, unrelated):
        boto3.client("s3", endpoint_url=os.environ["AWS_ENDPOINT_URL"]).head_bucket(Bucket=ostraka_bucket)

def test_after():
    test_before()
"""
OTHER_SERVICES_TEST = """
import boto3

def test_endpoints(ostraka_endpoint):
    found = [boto3.client(each).meta.endpoint_url for each in ("s3", "dynamodb", "sqs")]
    assert found == [ostraka_endpoint, "http://tables.invalid", "http://others.invalid"]
"""


@pytest.fixture
def project(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> pytest.Pytester:
    """A project that loads the plugin's entry point, with its own temporary directory."""
    declared = tomllib.loads((PLUGIN / "pyproject.toml").read_text())["project"]
    monkeypatch.setenv("PYTEST_PLUGINS", declared["entry-points"]["pytest11"]["ostraka"])
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTHONPATH", str(PLUGIN))
    monkeypatch.setenv("TMPDIR", str(pytester.mkdir("temporary")))
    return pytester


@pytest.mark.slow
def test_tests_are_isolated_from_each_other_and_from_real_accounts(project, monkeypatch):
    config = project.makefile(
        ".config",
        aws="[default]\nignore_configured_endpoint_urls = true\n"
        "[profile real]\naws_access_key_id = production\naws_secret_access_key = secret",
    )
    for name, value in {
        "AWS_CONFIG_FILE": str(config),
        "AWS_PROFILE": "real",
        "AWS_SESSION_TOKEN": "token",
        "AWS_ENDPOINT_URL_S3": "not-a-url",
        "PYTEST_OSTRAKA_PROGRAM": PROGRAM,
    }.items():
        monkeypatch.setenv(name, value)
    monkeypatch.delenv("AWS_ACCESS_KEY_ID", raising=False)
    project.makeconftest(CONFTEST)
    project.makepyfile(TESTS)
    project.runpytest_subprocess("-p", "xdist.plugin", "-n", "2").assert_outcomes(passed=7)
    assert list((project.path / "temporary").iterdir()) == []


@pytest.mark.slow
def test_only_tests_with_a_fixture_need_the_program(project):
    project.makepyfile("def test_plain(): pass\ndef test_s3(ostraka_endpoint): pass")
    result = project.runpytest_subprocess("--ostraka-program", "missing")
    result.assert_outcomes(passed=1, errors=1)
    result.stdout.fnmatch_lines(["*'missing' was not found*PYTEST_OSTRAKA_PROGRAM*"])


@pytest.mark.slow
def test_only_the_client_needs_boto3(project, monkeypatch):
    monkeypatch.setenv("PATH", str(Path(PROGRAM).parent))
    project.makeconftest("import sys; sys.modules['boto3'] = None")
    project.makepyfile("def test_bucket(ostraka_bucket): pass\ndef test_s3(ostraka_client): pass")
    result = project.runpytest_subprocess()
    result.assert_outcomes(passed=1, errors=1)
    result.stdout.fnmatch_lines(["*boto3 is not installed*"])


@pytest.mark.slow
def test_a_failed_start_shows_the_programs_error(project, monkeypatch):
    monkeypatch.setenv("OSTRAKA_BUCKETS", "Photos")
    project.makepyfile("def test_s3(ostraka): pass")
    result = project.runpytest_subprocess(f"--ostraka-program={PROGRAM}")
    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines(["*'Photos' is not a valid bucket name*"])


@pytest.mark.slow
def test_variables_and_faults_do_not_leak_into_later_tests(project, monkeypatch):
    monkeypatch.setenv("AWS_PROFILE", "production")
    project.makepyfile(LEAKING_TESTS)
    project.runpytest_subprocess(f"--ostraka-program={PROGRAM}").assert_outcomes(passed=7)


@pytest.mark.slow
def test_workers_and_repeated_runs_attach_from_another_system(project, monkeypatch):
    with run_sandbox(PROGRAM) as sandbox:
        monkeypatch.setenv("OSTRAKA_ROOT_ACCESS_KEY", sandbox.access_key)
        monkeypatch.setenv("OSTRAKA_ROOT_SECRET_KEY", sandbox.secret_key)
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "production")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
        project.makeconftest(CONFTEST + WINDOWS)
        project.makepyfile(KILLED_TEST)
        unattached = project.runpytest_subprocess()
        unattached.stdout.fnmatch_lines(["Ostraka runs only on Linux*--ostraka-url*"])
        for _ in range(2):
            assert project.runpytest_subprocess(f"--ostraka-url={sandbox.endpoint}").ret == 42
        monkeypatch.setenv("PYTEST_OSTRAKA_URL", sandbox.endpoint)
        project.makepyfile(TESTS)
        project.runpytest_subprocess("-p", "xdist.plugin", "-n", "2").assert_outcomes(passed=7)


@pytest.mark.slow
def test_variables_can_be_limited_to_the_tests_that_use_the_store(project):
    project.makeini("[pytest]\nostraka_variables = test")
    project.makepyfile(MIXED_TESTS)
    project.runpytest_subprocess(f"--ostraka-program={PROGRAM}").assert_outcomes(passed=4)


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["session", "test"])
def test_other_services_can_keep_their_endpoints(project, monkeypatch, scope):
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://others.invalid")
    monkeypatch.setenv("AWS_ENDPOINT_URL_DYNAMODB", "http://tables.invalid")
    project.makeini(f"[pytest]\nostraka_variables = {scope}\nostraka_services = s3")
    project.makepyfile(OTHER_SERVICES_TEST)
    project.runpytest_subprocess(f"--ostraka-program={PROGRAM}").assert_outcomes(passed=1)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["ostraka_variables", "ostraka_services"])
def test_a_mistyped_setting_is_rejected(project, name):
    project.runpytest_subprocess("-o", f"{name}=s4").stderr.fnmatch_lines([f"*{name} must*"])
