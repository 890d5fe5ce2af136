"""The options, fixtures and hooks. No store starts until a test uses one of the fixtures."""

import contextlib
import os
import platform
import shutil
from collections.abc import Generator, Iterator
from typing import Any

import pytest

from pytest_ostraka.attach import attach_sandbox
from pytest_ostraka.controls import SandboxError
from pytest_ostraka.faults import Faults
from pytest_ostraka.per_test import PerTestEnvironment
from pytest_ostraka.sandbox import Sandbox, run_sandbox
from pytest_ostraka.variables import AwsEnvironment, build_client_variables, limit_to_services

_PROGRAM_VARIABLE = "PYTEST_OSTRAKA_PROGRAM"
"""The variable that names the program. It avoids OSTRAKA_, where unknown names are rejected."""
_URL_VARIABLE = "PYTEST_OSTRAKA_URL"
_SERVICES = ("s3", "s3_control", "iam", "sts")
_PER_TEST_STASH_KEY = pytest.StashKey[PerTestEnvironment]()
_SANDBOX_STASH_KEY = pytest.StashKey[Sandbox]()
_VARIABLES_STASH_KEY = pytest.StashKey[AwsEnvironment]()
_INITIAL_VARIABLES = pytest.StashKey[dict[str, str]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("ostraka").addoption(
        "--ostraka-program",
        metavar="PATH",
        help=f"The ostraka program (default: ${_PROGRAM_VARIABLE}, or `ostraka` on the PATH).",
    )
    parser.getgroup("ostraka").addoption(
        "--ostraka-url",
        metavar="URL",
        help=f"Use this running sandbox instead of starting one (default: ${_URL_VARIABLE}).",
    )
    parser.addini(
        "ostraka_variables",
        "Set the AWS_* variables for the rest of the `session`, or for each `test` with a fixture.",
        default="session",
    )
    parser.addini(
        "ostraka_services",
        f"Set only the endpoints of these services: {' '.join(_SERVICES)} (default: all of AWS).",
        type="args",
    )


def pytest_configure(config: pytest.Config) -> None:
    if (scope := config.getini("ostraka_variables")) not in ("session", "test"):
        raise pytest.UsageError(f"ostraka_variables must be session or test, not {scope!r}")
    if not set(config.getini("ostraka_services")).issubset(_SERVICES):
        raise pytest.UsageError(
            f"ostraka_services must list some of these, separated by spaces: {' '.join(_SERVICES)}"
        )
    if scope == "test":
        config.stash[_PER_TEST_STASH_KEY] = PerTestEnvironment()
        config.pluginmanager.register(config.stash[_PER_TEST_STASH_KEY])
    config.stash[_VARIABLES_STASH_KEY] = AwsEnvironment()
    config.stash[_INITIAL_VARIABLES] = {k: v for k, v in os.environ.items() if k.startswith("AWS_")}


def _find_program(config: pytest.Config) -> str:
    if platform.system() != "Linux":
        pytest.fail(
            "Ostraka runs only on Linux, so run `ostraka sandbox` in a container and give its"
            f" address with --ostraka-url or {_URL_VARIABLE}.",
            pytrace=False,
        )
    name = config.getoption("--ostraka-program") or os.environ.get(_PROGRAM_VARIABLE) or "ostraka"
    return shutil.which(os.path.expanduser(name)) or pytest.fail(
        f"The program {name!r} was not found. Install Ostraka into an environment of its own, and"
        f" put `ostraka` on the PATH, or name it with --ostraka-program or {_PROGRAM_VARIABLE}.",
        pytrace=False,
    )


@pytest.fixture(scope="session")
def ostraka(pytestconfig: pytest.Config) -> Iterator[Sandbox]:
    """A throwaway store, at which the AWS_* variables point, by default until the session ends.

    Each xdist worker has its own store, or with --ostraka-url its own account.
    """
    # The sandbox lists the variables to unset, so it must also see those that a patch is hiding.
    environ = pytestconfig.stash[_INITIAL_VARIABLES] | dict(os.environ)
    with contextlib.ExitStack() as stack:
        if url := pytestconfig.getoption("--ostraka-url") or environ.get(_URL_VARIABLE):
            is_worker = hasattr(pytestconfig, "workerinput")  # set by xdist
            try:
                sandbox = stack.enter_context(
                    attach_sandbox(url, environ, has_other_workers=is_worker)
                )
            except SandboxError as error:  # a traceback would print the keys
                raise pytest.fail.Exception(str(error), pytrace=False) from None
        else:
            sandbox = stack.enter_context(run_sandbox(_find_program(pytestconfig), environ))
        stack.enter_context(_use_variables(pytestconfig, sandbox))
        pytestconfig.stash[_SANDBOX_STASH_KEY] = sandbox
        try:
            yield sandbox
        finally:
            del pytestconfig.stash[_SANDBOX_STASH_KEY]


def _use_variables(
    config: pytest.Config, sandbox: Sandbox
) -> contextlib.AbstractContextManager[None]:
    services = config.getini("ostraka_services")
    if _PER_TEST_STASH_KEY not in config.stash:
        changes = limit_to_services(sandbox.environment, services)
        return config.stash[_VARIABLES_STASH_KEY].use_sandbox(changes)
    settings = (sandbox.endpoint, sandbox.access_key, sandbox.secret_key, sandbox.region)
    return config.stash[_PER_TEST_STASH_KEY].use_sandbox(
        lambda environ: limit_to_services(build_client_variables(environ, *settings), services)
    )


@pytest.fixture(scope="session")
def ostraka_endpoint(ostraka: Sandbox) -> str:
    """The URL of the store's S3 port."""
    return ostraka.endpoint


@pytest.fixture(scope="session")
def ostraka_client(ostraka: Sandbox) -> Iterator[Any]:
    """A boto3 S3 client with the store's root key."""
    client = ostraka.client()
    yield client
    client.close()


@pytest.fixture
def ostraka_bucket(ostraka: Sandbox) -> Iterator[str]:
    """The name of a new, empty bucket, which is removed after the test."""
    name = ostraka.create_bucket()
    yield name
    ostraka.remove_bucket(name)


@pytest.fixture
def ostraka_faults(ostraka: Sandbox) -> Faults:
    """Injects errors, delays and dropped connections, which last until the test ends."""
    return ostraka.faults


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(
    fixturedef: "pytest.FixtureDef[Any]", request: pytest.FixtureRequest
) -> Generator[None, object, object]:
    """Let a fixture that outlives a test override the AWS_* variables while it is active."""
    if fixturedef.scope == "function":
        return (yield)
    with request.config.stash[_VARIABLES_STASH_KEY].record_overrides(fixturedef):
        return (yield)


def pytest_fixture_post_finalizer(
    fixturedef: "pytest.FixtureDef[Any]", request: pytest.FixtureRequest
) -> None:
    request.config.stash[_VARIABLES_STASH_KEY].drop_overrides(fixturedef)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, None, None]:
    """Clear the faults before the fixtures are torn down, and undo the test's changes afterward."""
    stash = item.config.stash
    try:
        if _SANDBOX_STASH_KEY in stash:
            stash[_SANDBOX_STASH_KEY].faults.clear()
    finally:
        try:
            yield  # pytest must tear the fixtures down even if the store has died
        finally:
            if _SANDBOX_STASH_KEY in stash:
                stash[_VARIABLES_STASH_KEY].apply()
                stash[_SANDBOX_STASH_KEY].faults.clear()  # a teardown may have injected more
                stash[_SANDBOX_STASH_KEY].reset()
