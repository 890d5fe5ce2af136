"""Nothing that the code and the chart of an earlier release declare is gone."""

import runpy

import pytest
import yaml  # type: ignore[import-untyped]

from tests.compatibility.checkout import Checkout
from tests.compatibility.comparison import assert_compatible, assert_plausible, find_breaks
from tests.helm import generate
from tests.helm.toolbox import run_helm, toolbox_or_skip
from tests.support.releases import RELEASES, ROOT, extract_release

pytestmark = pytest.mark.timeout(600)

COUNTS_MIN = {
    "commands": (90, 100, 120, 155),
    "options": (450, 550, 700, 880),
    "variables": (12, 14, 30, 33),
    "routes": (30, 40, 55, 80),
    "request fields": (40, 60, 90, 140),
    "response fields": (0, 0, 900, 1280),
    "S3 operations": (85, 85, 90, 90),
    "IAM operations": (85, 85, 85, 90),
    "MinIO admin routes": (0, 15, 25, 45),
    "metrics": (75, 80, 110, 120),
    "alerts": (25, 25, 40, 45),
    "problem codes": (0, 0, 65, 90),
    "S3 and IAM error codes": (100, 100, 100, 110),
    "admin error and notice codes": (15, 15, 150, 165),
    "chart schema": (320, 320, 350, 370),
    "chart values": (220, 220, 250, 265),
}
"""For each of `RELEASES`, a little less than it has. 0 means that it declares no such items."""
_UNUSED_CODE = "The first release listed this code, but never sent it."
_TUNED = "The setting works as before. A later release chose a better default."
HARMLESS = {
    "b2b7d5b": {
        "S3 and IAM error codes: ExpectationFailed is gone": _UNUSED_CODE,
        "S3 and IAM error codes: InvalidObjectState is gone": _UNUSED_CODE,
        "S3 and IAM error codes: RequestHeaderSectionTooLarge is gone": (
            "The HTTP server sends this code. Only its unused row in S3's table is gone."
        ),
        'chart values: values.etcd.image.tag lost default "v3.6.5"': "It can return stale data.",
        "chart values: values.store.terminationGracePeriodSeconds lost default 120": _TUNED,
    },
    "5d71307a": {},
    "15f81247": {
        "options: ostraka admin settings set --history-max-changes requires min 0": (
            "The minimum was 1, so every value that was valid still is."
        ),
    },
}
for _commit in RELEASES[:2]:
    HARMLESS[_commit] |= {
        "chart values: values.node.preStopSleepSeconds lost default 5": _TUNED,
        "chart values: values.node.terminationGracePeriodSeconds lost default 120": _TUNED,
        "options: ostraka admin init --partitions lost default 4096": _TUNED,
    }


@pytest.mark.parametrize(
    "commit",
    [
        pytest.param(each, marks=pytest.mark.soak if each in RELEASES[:2] else pytest.mark.faults)
        for each in RELEASES
    ],
)
def test_nothing_that_a_release_declares_is_gone(commit, release, current):
    old = release(commit).declared
    counts = {kind: row[RELEASES.index(commit)] for kind, row in COUNTS_MIN.items()}
    assert_plausible(old, {kind: count for kind, count in counts.items() if count})
    assert_compatible(old, current.declared, HARMLESS.get(commit, {}))


RENAMES = [
    ("ops/cli/main.py", '"invite":', '"ask":', "commands: ostraka invite is gone"),
    ("ops/cli/main.py", '"--less-redundancy"', '"--less"', "serve --less-redundancy is gone"),
    ("ops/cli/main.py", "Port = 9000", "Port = 9002", "serve --port lost default 9000"),
    ("ops/cli/usage/completion.py", '"fish"', '"fisch"', "argument 1 lost choice fish"),
    ("ops/config/environment.py", "_HUNG_", "_STUCK_", "variables: OSTRAKA_HUNG_SECONDS is gone"),
    ("ops/admin/api/diagnostics.py", '"/doctor"', '"/check"', "routes: GET /api/v1/doctor is gone"),
    ("ops/admin/api/diagnostics.py", "slower_ms", "slow_ms", "requests ?slower_ms is gone"),
    ("ops/admin/drives/models.py", "no_mount:", "unmounted:", "changes body.no_mount is gone"),
    ("ops/admin/status.py", 'name="duties"', 'name="jobs"', "status response.duties is gone"),
    ("ops/admin/status.py", "epoch: int", "epoch: str", "response.epoch requires type string"),
    ("gateway/iam/users.py", '"CreateUser"', '"AddUser"', "IAM operations: CreateUser is gone"),
    ("gateway/operations/buckets/ownership.py", '"GetBucketOw', '"GetOw', "S3 operations: GetB"),
    ("gateway/minio/admin/service.py", '"add-user"', '"new-user"', "PUT add-user is gone"),
    ("ops/health/metrics.py", "remaining_tolerance", "spare", "remaining_tolerance is gone"),
    ("ops/monitoring/metrics.py", '"operation"', '"call"', "requests_total lost label operation"),
    ("ops/alerts/ostraka.yaml", "OstrakaHistoryStalls", "Stall", "OstrakaHistoryStalls is gone"),
    ("ops/health/problems.py", "ETCD_FULL = auto()", 'ETCD_FULL = "full"', "etcd_full is gone"),
    ("gateway/s3/errors.py", '"NoSuchUpload"', '"NoUpload"', "codes: NoSuchUpload is gone"),
    ("ops/admin/api/auth.py", '"not_root"', '"no_root"', "codes: not_root is gone"),
    ("helm/ostraka/values.yaml", "anyRegion:", "regions:", "values: values.anyRegion is gone"),
    ("helm/ostraka/values.schema.json", '"anyRegion"', '"any"', "schema: values.anyRegion is gone"),
    ("helm/ostraka/values.schema.json", '"minimum": 1', '"minimum": 2', "requires minimum 2"),
]
"""A file, a text in it, its replacement, and words of the break that must then be reported."""


@pytest.mark.soak
def test_a_rename_of_each_kind_is_noticed(tmp_path, current):
    breaks = find_breaks(current.declared, Checkout.with_renames(tmp_path, RENAMES).declared)
    assert [words for *_, words in RENAMES if not any(words in each for each in breaks)] == []
    assert {each.partition(":")[0] for each in breaks} == COUNTS_MIN.keys()


@pytest.mark.soak
@pytest.mark.parametrize("commit", RELEASES)
def test_the_chart_renders_the_values_that_a_release_was_tested_with(commit, tmp_path):
    """The templates can reject values that the schema accepts."""
    toolbox_or_skip()
    old = extract_release(commit, tmp_path / "release", "helm", "tests/helm")
    sets = runpy.run_path(str(old / "tests/helm/value_sets.py"))["ACCEPTED"]
    defaults = yaml.safe_load((old / "helm/ostraka/values.yaml").read_text())
    sets |= {f"all-of-{mode}": defaults | {"mode": mode} for mode in ("single", "cluster")}
    print(len(sets), "sets of values")
    assert len(sets) > 6
    request = {"chart": str(generate.CHART), "sets": sets, "versions": []}
    request["schemas"] = str(ROOT / "tests/helm/schemas")
    errors = {name: result["error"] for name, result in run_helm(request).items()}
    assert errors == dict.fromkeys(sets, "")
