"""Runs pytest on a prepared checkout of ceph/s3-tests."""

import os
import re
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest

VARIABLE = "S3_TESTS"
CASES = "s3tests/functional"
CASE_SECONDS_MAX = 600
_RUN_PYTEST = "import gc, sys, pytest; gc.set_threshold(50_000); sys.exit(pytest.main())"
"""Each case creates many boto3 clients, and the default garbage collection slows that down."""
_REMEDY = (
    f"Set {VARIABLE} to a git checkout of ceph/s3-tests whose .venv has the suite's requirements"
    " and pytest-timeout."
)


class SuiteUnusable(Exception):
    """The suite cannot be run. The message says why, on one line."""


@dataclass(frozen=True)
class Checkout:
    """The directory that the user has prepared. A run does not change it."""

    folder: Path
    commit: str

    @property
    def python(self) -> Path:
        return self.folder / ".venv/bin/python"


def find_checkout(environment: Mapping[str, str]) -> Checkout:
    """Return the checkout that S3_TESTS names, after checking that it can be run."""
    if not environment.get(VARIABLE):
        raise SuiteUnusable(f"{VARIABLE} is not set. {_REMEDY}")
    folder = Path(environment[VARIABLE]).absolute()
    for name in (f"{CASES}/test_s3.py", "pytest.ini", ".git", ".venv/bin/python"):
        if not (folder / name).exists():
            raise SuiteUnusable(f"{folder} has no {name}. {_REMEDY}")

    def run(*command: str | Path) -> str:
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            reason = done.stderr.strip().rpartition("\n")[2]
            raise SuiteUnusable(f"{folder} cannot be used ({reason}). {_REMEDY}")
        return done.stdout.strip()

    commit = run("git", "describe", "--always", "--dirty=-modified", "--exclude=*")
    checkout = Checkout(folder, commit)
    run(checkout.python, "-B", "-c", "import pytest_timeout, s3tests.functional")
    return checkout


def adapt_sts_cases(source: str, account_id: str, provider_url: str, audience: str) -> str:
    """Return the source of the STS cases with the changes that AWS would need too.

    ARNs get AWS's form, and providers get an audience. The provider is replaced by the given one,
    so that the store never contacts whatever else listens on the suite's fixed port.
    """
    address = provider_url.removeprefix("http://").rpartition("/")[0]
    source = source.replace("iam:::assumed-role/", f"sts::{account_id}:assumed-role/")
    source = source.replace("arn:aws:iam:::", f"arn:aws:iam::{account_id}:")
    source = re.sub(r"localhost:\d+/auth/realms", address, source)
    if "localhost" in source:
        raise SuiteUnusable("test_sts.py names an unknown server. Use an earlier commit.")
    source = re.sub(r"ClientIDList=\w+,", "", source)
    return source.replace("ThumbprintList=", f"ClientIDList=[{audience!r}], ThumbprintList=")


class Suite:
    """A temporary copy of the suite, which may be adapted."""

    def __init__(self, checkout: Checkout, folder: Path) -> None:
        self._python, self.folder = checkout.python, folder
        shutil.copytree(checkout.folder / "s3tests", folder / "s3tests")
        shutil.copy(checkout.folder / "pytest.ini", folder)

    def start(
        self, configuration: Path, endpoint: str, arguments: Sequence[str], log: Path
    ) -> subprocess.Popen[bytes]:
        """Start pytest without the user's credentials and proxies, so it reaches only the store."""
        environment = {
            "S3TEST_CONF": str(configuration),
            "PATH": os.defpath,
            "HOME": str(self.folder),
            "AWS_ENDPOINT_URL": endpoint,
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_MAX_ATTEMPTS": "1",  # a retry would hide an error of the store
        }
        options = ["-q", "--tb=short", "--disable-warnings", f"--timeout={CASE_SECONDS_MAX}"]
        with log.open("w") as output:
            return subprocess.Popen(
                [self._python, "-c", _RUN_PYTEST, "-p", "no:cacheprovider", *options, *arguments],
                cwd=self.folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def collect(
        self, configuration: Path, endpoint: str, selection: Sequence[str], log: Path
    ) -> list[str]:
        """Return pytest's IDs of the cases that the arguments in `selection` select."""
        status = self.start(configuration, endpoint, ["--collect-only", *selection], log).wait()
        if status not in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
            raise SuiteUnusable(f"The suite's cases cannot be collected. See {log}.")
        return [line for line in log.read_text().splitlines() if line.startswith(f"{CASES}/")]
