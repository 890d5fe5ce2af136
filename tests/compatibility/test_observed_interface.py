"""Nothing that a running store of an earlier release prints is gone.

Many results have no schema, so each release goes through the same steps on a store of its own.
"""

import functools
import json
from collections.abc import Callable, Iterator

import pytest

from tests.compatibility.checkout import Checkout
from tests.compatibility.comparison import assert_compatible, assert_plausible, find_breaks
from tests.compatibility.deployments import MOMENTARY, observe_cluster, observe_serve
from tests.compatibility.recorder import Recorder
from tests.support.ldap_server import needs_slapd
from tests.support.releases import LAST_RELEASE, RELEASES
from tests.support.store_process import StoreProcess, served

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800), needs_slapd]

DEPLOYMENTS = {"serve": observe_serve, "cluster": observe_cluster}
COUNTS_MIN = {
    "command output": (300, 400, 800, 1250),
    "API responses": (250, 400, 800, 1200),
    "event fields": (25, 25, 40, 44),
    "exported metrics": (70, 70, 100, 115),
    "access log fields": (14, 14, 14, 14),
    "audit log fields": (0, 15, 15, 20),
}
"""For each of `RELEASES`, less than either deployment shows. 0 means that it has no such items."""
HARMLESS: dict[str, dict[str, str]] = {}
"""By release, the differences that break no program, each with the reason."""


@pytest.fixture(scope="module")
def peer(tmp_path_factory) -> Iterator[StoreProcess]:
    with served(tmp_path_factory.mktemp("peer") / "store", ("--workers", "1")) as store:
        s3 = store.client()
        for bucket in ("source", "replica"):
            s3.create_bucket(Bucket=bucket)
        s3.put_bucket_versioning(Bucket="replica", VersioningConfiguration={"Status": "Enabled"})
        s3.put_object(Bucket="source", Key="a", Body=b"imported")
        yield store


@pytest.fixture(scope="module")
def observe(tmp_path_factory, peer, release, current) -> Callable[[str, str], Recorder]:
    """A function that observes a deployment of a commit, or of the working tree for "", once."""

    @functools.cache
    def observe_once(deployment: str, commit: str) -> Recorder:
        folder = tmp_path_factory.mktemp(f"{deployment}-{commit}-")
        earlier = [] if commit else [observe_once(deployment, old).interface for old in RELEASES]
        checkout = release(commit) if commit else current
        recorder = DEPLOYMENTS[deployment](checkout, folder, peer, earlier)
        findings = {"interface": recorder.interface, "failures": recorder.failures}
        (folder / "observed.json").write_text(json.dumps(findings))  # for reading after a failure
        return recorder

    return observe_once


@pytest.mark.parametrize("commit", RELEASES[::-1])
@pytest.mark.parametrize("deployment", DEPLOYMENTS)
def test_nothing_that_a_release_prints_is_gone(deployment, commit, observe):
    old, new = observe(deployment, commit), observe(deployment, "")
    assert new.failures == []
    assert commit != LAST_RELEASE or old.failures == []
    counts = {kind: row[RELEASES.index(commit)] for kind, row in COUNTS_MIN.items()}
    assert_plausible(old.interface, {kind: count for kind, count in counts.items() if count})
    assert_compatible(old.interface, new.interface, [*MOMENTARY, *HARMLESS.get(commit, ())])


NOT_RUN = {
    *("ostraka admin drive out", "ostraka admin drive remove", "ostraka admin drive adopt"),
    *("ostraka admin drive reweight", "ostraka admin map balance", "ostraka admin orphans resume"),
    *("ostraka admin init", "ostraka admin migrate", "ostraka admin metadata move"),
    "ostraka admin rebuild cluster",
}
"""The commands that need a store in a special state, so that their JSON is not compared."""
SERVER_COMMAND = "ostraka server"
"""It prints no result. As in MinIO, its `--json` concerns the log."""
SCHEMA_ROUTE = "GET /api/v1/openapi.json"
"""Its content is compared as the declared interface."""


def test_every_route_and_json_command_of_the_last_release_is_observed(observe, release):
    declared = release(LAST_RELEASE).declared
    commands = {name for name in declared["commands"] if f"{name} --json" in declared["options"]}
    exercised = {name for each in DEPLOYMENTS for name in observe(each, LAST_RELEASE).exercised}
    assert (commands | declared["routes"].keys()) - exercised == {
        *NOT_RUN,
        SERVER_COMMAND,
        SCHEMA_ROUTE,
    }


RENAMES = [
    ("ops/cli/admin/rebuild.py", '{"keep":', '{"kept":', "rebuild keep $.keep is gone"),
    ("ops/admin/api/app.py", '"reads_work":', '"reads":', "cluster 200 $.reads_work is gone"),
    ("ops/monitoring/metrics.py", '"resident"', '"rss"', "lost kind=resident"),
    ("gateway/http/audit_log.py", "user_agent", "agent", "audit log fields: s3 $.user_agent"),
    ("gateway/http/access_log.py", ":.3f}", ":.0f}", "access log fields: field 11 lost"),
    (
        "ops/keeper/notifications/event_messages.py",
        '"eventTime"',
        '"time"',
        "$.Records[].eventTime is gone",
    ),
]
"""A file, a text in it, its replacement, and words of the break that must then be reported."""


def test_a_rename_in_each_kind_of_output_is_noticed(tmp_path, observe, peer, current):
    renamed = Checkout.with_renames(tmp_path / "renamed", RENAMES)
    renamed.declared = current.declared
    after = observe_serve(renamed, tmp_path, peer, [])
    breaks = find_breaks(observe("serve", "").interface, after.interface)
    assert [words for *_, words in RENAMES if not any(words in each for each in breaks)] == []
