"""The chart's `defaultKeep` value."""

import pytest

from tests.helm.generate import CHART
from tests.helm.toolbox import run_helm, toolbox_or_skip
from tests.helm.value_sets import ACCEPTED
from tests.support.chart_values import named_manifest, pod_of

pytestmark = pytest.mark.timeout(400)  # the tools may have to be fetched first


def test_default_keep_reaches_the_store_and_the_gateways_only_if_set() -> None:
    toolbox_or_skip()
    keep = {"defaultKeep": "7d"}
    sets = {"unset": {}, "single": keep, "cluster": ACCEPTED["cluster"] | keep}
    rendered = run_helm({"chart": str(CHART), "sets": sets, "versions": [], "schemas": ""})

    def arguments(*manifest: str) -> str:
        return " ".join(pod_of(named_manifest(rendered, *manifest))["containers"][0]["args"])

    assert "--default-keep" not in arguments("unset", "StatefulSet", "pots-ostraka-store")
    assert "--default-keep 7d" in arguments("single", "StatefulSet", "pots-ostraka-store")
    assert "--default-keep 7d" in arguments("cluster", "Deployment", "pots-ostraka-gateway")
