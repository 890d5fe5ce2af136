"""Checks that pods mount the secrets that helm/rotate-secrets.sh creates."""

from pathlib import Path

import pytest

from tests.helm.generate import CHART
from tests.helm.toolbox import run_helm
from tests.support.chart_values import POD_KINDS, manifests_of, pod_of

ON = {"enabled": True}
JOBS = {"cosi": ON, "provisioning": ON, "upgrade": {"finish": True}}
OWN = {"rootCredentials": {"existingSecret": "root"}, "clusterKey": {"existingSecret": "key"}}
CLUSTER = JOBS | {"mode": "cluster", "node": {"tls": ON}, "etcd": {"tls": ON}}
SETS = {"single": JOBS, "single-own": JOBS | OWN, "cluster": CLUSTER, "cluster-own": CLUSTER | OWN}
SUCCESSORS = {
    "OSTRAKA_ROOT_ACCESS_KEY": "pots-ostraka-rotated-root",
    "OSTRAKA_CLUSTER_KEY_FILE": "pots-ostraka-rotated-key",
}
pytestmark = pytest.mark.timeout(400)  # the tools may have to be fetched first


@pytest.fixture(scope="module")
def rendered():
    schemas = str(Path(__file__).parent / "schemas")
    return run_helm({"chart": str(CHART), "sets": SETS, "versions": [], "schemas": schemas})


def iter_containers(rendered, name):
    """Yield each container's variables, and its volumes by mount path."""
    assert rendered[name]["error"] == ""
    for pod in (pod_of(one) for one in manifests_of(rendered, name) if one["kind"] in POD_KINDS):
        volumes = {one["name"]: one for one in pod.get("volumes", [])}
        for container in pod["containers"]:
            mounts = container.get("volumeMounts", [])
            yield (
                {
                    one["name"]: one.get("value", one.get("valueFrom"))
                    for one in container.get("env", [])
                },
                {one["mountPath"]: volumes.get(one["name"]) for one in mounts},
            )


@pytest.mark.parametrize("name", SETS)
def test_every_container_with_a_key_mounts_its_unlisted_successor(rendered, name):
    for variables, volumes in iter_containers(rendered, name):
        assert variables.get("POD_ROOT_ACCESS_KEY") == variables.get("OSTRAKA_ROOT_ACCESS_KEY")
        for variable in variables.keys() & SUCCESSORS:
            sources = volumes[variables["POD_ROTATED_SECRETS"]]["projected"]["sources"]
            assert {"secret": {"name": SUCCESSORS[variable], "optional": True}} in sources
    listed = {one["metadata"]["name"] for one in manifests_of(rendered, name)}
    assert listed.isdisjoint(SUCCESSORS.values())


def test_every_internal_ca_can_be_overridden(rendered):
    overridden = set()
    for _, volumes in iter_containers(rendered, "cluster"):
        for path in volumes.keys() & {"/etc/etcd/tls", "/etc/ostraka/etcd", "/etc/ostraka/node-ca"}:
            first, last = (one["secret"] for one in volumes[path]["projected"]["sources"])
            assert last == {"name": f"{first['name']}-both-cas", "optional": True}
            overridden.add(first["name"].removeprefix("pots-ostraka-"))
    assert overridden == {"etcd-server", "etcd-client", "node-tls"}
