"""The chart's `anyRegion` value."""

import pytest

from tests.helm.generate import CHART
from tests.helm.toolbox import run_helm, toolbox_or_skip
from tests.helm.value_sets import ACCEPTED
from tests.support.chart_values import named_manifest, pod_of

pytestmark = pytest.mark.timeout(400)  # the tools may have to be fetched first


def test_any_region_is_accepted_only_if_enabled() -> None:
    toolbox_or_skip()
    sets = {"default": {}, "enabled": {**ACCEPTED["cluster"], "anyRegion": True}}
    rendered = run_helm({"chart": str(CHART), "sets": sets, "versions": [], "schemas": ""})
    store = named_manifest(rendered, "default", "StatefulSet", "pots-ostraka-store")
    gateway = named_manifest(rendered, "enabled", "Deployment", "pots-ostraka-gateway")
    assert "--any-region" not in pod_of(store)["containers"][0]["args"]
    assert "--any-region" in pod_of(gateway)["containers"][0]["args"]
