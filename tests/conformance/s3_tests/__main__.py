"""Runs ceph/s3-tests against a throwaway store, and compares the outcome with known_failures.txt.

S3_TESTS names a git checkout of the suite whose .venv has its requirements and pytest-timeout. The
last line of output is a summary. The exit status is 0 if there is no new failure.
"""

import argparse
import contextlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from tests.conformance.s3_tests import configuration, outcomes
from tests.conformance.s3_tests.stores import Store, run_cluster, run_serve
from tests.conformance.s3_tests.suite import (
    CASES,
    Suite,
    SuiteUnusable,
    adapt_sts_cases,
    find_checkout,
)
from tests.functional.openid_provider import OpenIdProvider, openid_provider
from tests.support.local_cluster import kill_group

ROOT = Path(__file__).parents[3]
KNOWN_FAILURES = ROOT / "tests/conformance/known_failures.txt"
STORES = {"serve": run_serve, "cluster": run_cluster}
PASSED_MIN = 800
"""A little less than the number of cases that pass, so that a run which skips many fails."""


@dataclass(frozen=True)
class Group:
    """Cases that need the same configuration."""

    name: str
    files: tuple[str, ...]
    marks: str = ""
    processes: int = 1
    """Each process has accounts of its own, so that the processes cannot disturb each other."""
    is_alt_a_user: bool = False
    """Whether the identity "s3 alt" is a user of the account "iam", instead of another account."""
    has_storage_classes: bool = False
    """With storage classes, the suite would repeat 80 copy cases for each pair of classes."""


_SLEEPS = "(lifecycle_expiration or lifecycle_transition)"
_APPLIES = "not (bucket_logging or cloud_transition or cloud_restore)"
GROUPS = (
    Group("s3", ("test_s3.py", "test_headers.py"), f"{_APPLIES} and not {_SLEEPS}", processes=4),
    Group("iam", ("test_iam.py",), is_alt_a_user=True),
    Group("sts", ("test_sts.py",), is_alt_a_user=True),
    Group(
        "lifecycle",
        ("test_s3.py",),
        f"{_APPLIES} and {_SLEEPS}",
        processes=8,
        has_storage_classes=True,
    ),
)
LEFT_OUT = f"{CASES}/test_sts.py::test_assume_role_creds_expiry"
"""This case sleeps for 15 minutes."""


class Run:
    """The pytest processes of one run. `close` kills those that have not finished."""

    def __init__(self, suite: Suite, store: Store, provider: OpenIdProvider, logs: Path) -> None:
        self._suite, self._store, self._provider, self._logs = suite, store, provider, logs
        self._processes: list[subprocess.Popen[bytes]] = []
        self.selected: list[str] = []

    def start(self, group: Group, keywords: str) -> None:
        """Divide the cases of a group among its processes, and the processes among the gateways."""
        cases: list[str] = []
        for number in range(group.processes):
            name = f"{group.name}{number}"
            endpoint = self._store.endpoints[len(self._processes) % len(self._store.endpoints)]
            settings = self._configure(group, name, endpoint)
            log = self._logs / f"{name}.log"
            if number == 0:
                selection = [f"{CASES}/{file}" for file in group.files]
                selection += ["-m", group.marks, "-k", keywords, "--deselect", LEFT_OUT]
                cases = self._suite.collect(settings, endpoint, selection, log)
                self.selected += [case.partition("::")[2] for case in cases]
            if share := cases[number :: group.processes]:
                arguments = [f"--junitxml={log.with_suffix('.xml')}", *share]
                self._processes.append(self._suite.start(settings, endpoint, arguments, log))
        print(f"Started {len(cases)} {group.name} cases.", flush=True)

    def _configure(self, group: Group, name: str, endpoint: str) -> Path:
        sections = configuration.create_identities(self._store, name, group.is_alt_a_user)
        if "test_sts.py" in group.files:
            sections["webidentity"] = configuration.describe_web_identity(self._provider)
            file = self._suite.folder / CASES / "test_sts.py"
            account_id, url = sections["iam"]["account_id"], self._provider.url
            sections["iam root"] = {**sections["iam root"], "user_id": account_id}
            file.write_text(
                adapt_sts_cases(file.read_text(), account_id, url, configuration.AUDIENCE)
            )
        path = self._suite.folder / f"{name}.conf"
        configuration.write_configuration(path, endpoint, sections, group.has_storage_classes)
        return path

    def wait(self) -> dict[str, outcomes.Outcome]:
        """Wait for all processes, and return the outcome of each case that finished."""
        for process in self._processes:
            process.wait()
        return outcomes.parse_reports(path.read_text() for path in self._logs.glob("*.xml"))

    def close(self) -> None:
        for process in self._processes:
            if process.poll() is None:
                kill_group(process)


def check_store(kind: str, keywords: str) -> bool:
    """Run the suite against a new store, print the result, and return whether it is acceptable."""
    checkout = find_checkout(os.environ)
    listed = outcomes.parse_known_failures(KNOWN_FAILURES.read_text())
    logs = ROOT / "build/s3-tests" / kind
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    print(f"The logs are in {logs}.", flush=True)
    with (
        tempfile.TemporaryDirectory(prefix="s3-tests-") as folder,
        openid_provider() as provider,
        STORES[kind](Path(folder, "store"), logs) as store,
        contextlib.closing(
            Run(Suite(checkout, Path(folder, "suite")), store, provider, logs)
        ) as run,
    ):
        configuration.prepare_store(store)
        for group in GROUPS:
            run.start(group, keywords)
        comparison = outcomes.compare(run.selected, run.wait(), listed, PASSED_MIN)
    summary = f"ceph/s3-tests {checkout.commit} on {kind}: {comparison.summarize()}"
    print(*comparison.describe(), summary, sep="\n")
    return comparison.is_acceptable


def main() -> None:
    parser = argparse.ArgumentParser("python -m tests.conformance.s3_tests", description=__doc__)
    parser.add_argument("store", choices=STORES, help="`ostraka serve`, or three `ostraka up`")
    parser.add_argument(
        "-k", default="", metavar="EXPRESSION", help="run only these cases, as with pytest"
    )
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stop the store and delete its data
    try:
        sys.exit(0 if check_store(options.store, options.k) else 1)
    except SuiteUnusable as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
