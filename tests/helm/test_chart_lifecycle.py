"""Tests that the chart stays safe across upgrades, rollbacks, scaling and uninstalling."""

from typing import Any
from urllib.parse import urlsplit

import pytest
import yaml  # type: ignore[import-untyped]

from tests.helm.generate import CHART
from tests.helm.toolbox import run_helm, toolbox_or_skip
from tests.helm.value_sets import ACCEPTED, CLUSTER
from tests.support.chart_values import (
    POD_KINDS,
    Manifest,
    job_of,
    manifests_of,
    named_manifest,
    pod_of,
)

SETS = {
    **{name: ACCEPTED[name] for name in ("single", "single-secured", "cluster", "cluster-full")},
    "cluster-small": ACCEPTED["cluster-small"],
    "tainted": ACCEPTED["cluster-full"]
    | {
        "node": {"tolerations": [{"operator": "Exists"}]},
        "jobs": {"nodeSelector": {"pool": "jobs"}},
    },
    "openshift": {"podSecurity": dict.fromkeys(("runAsUser", "runAsGroup", "fsGroup"))},
    "local": yaml.safe_load((CHART / "values-local.yaml").read_text()),
    "three-machines": {**CLUSTER, "node": {"machines": 3}, "etcd": {"machines": 3}},
    "one-member": {**CLUSTER, "etcd": {"replicas": 1}},
    "own-root": {"rootCredentials": {"existingSecret": "mine"}, "provisioning": {"enabled": True}},
    "unscraped": {"monitoring": {"scrapeAnnotations": False}},
    "common": ACCEPTED["cluster-full"] | {"node": {}, "extraObjects": []},
}
pytestmark = pytest.mark.timeout(400)  # the tools may have to be fetched first


@pytest.fixture(scope="module")
def rendered() -> dict[str, Any]:
    toolbox_or_skip()
    return dict(run_helm({"chart": str(CHART), "sets": SETS, "versions": [], "schemas": ""}))


def volume_of(pod: Manifest, container: Manifest, file: str) -> Manifest:
    """Return the volume from which the container reads the file."""
    (mount,) = [m for m in container["volumeMounts"] if file.startswith(f"{m['mountPath']}/")]
    (volume,) = [volume for volume in pod["volumes"] if volume["name"] == mount["name"]]
    return dict(volume)


def environment_of(container: Manifest) -> dict[str, str]:
    return {entry["name"]: entry.get("value", "") for entry in container["env"]}


def test_single_mode_never_renders_a_key(rendered: dict[str, Any]) -> None:
    """A rendered key could replace the key of an existing store."""
    secret = named_manifest(rendered, "single", "Secret", "pots-ostraka-cluster-key")
    assert not {"data", "stringData"} & set(secret)
    assert secret["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep"
    pod = pod_of(named_manifest(rendered, "single", "StatefulSet", "pots-ostraka-store"))
    (init,), (store,) = pod["initContainers"], pod["containers"]
    mounted, output, *_ = init["args"]
    assert volume_of(pod, init, mounted)["secret"]["secretName"] == "pots-ostraka-cluster-key"
    assert environment_of(store)["OSTRAKA_CLUSTER_KEY_FILE"] == output
    assert volume_of(pod, init, output) == volume_of(pod, store, output)


def test_rendering_twice_gives_the_same_objects(rendered: dict[str, Any]) -> None:
    again = run_helm({"chart": str(CHART), "sets": SETS, "versions": [], "schemas": ""})
    assert again == rendered
    assert manifests_of(rendered, "cluster-full", "Secret") == []


def test_tokens_reach_only_the_secrets_that_they_fill(rendered: dict[str, Any]) -> None:
    for name, storage, others in (("single", "store", []), ("cluster", "node", ["cluster-key"])):
        allowed = {}
        for binding in manifests_of(rendered, name, "RoleBinding"):
            (rule,) = named_manifest(rendered, name, "Role", binding["roleRef"]["name"])["rules"]
            assert rule["verbs"] == ["get", "create", "patch"]
            allowed[binding["subjects"][0]["name"]] = rule["resourceNames"]
        assert allowed == {
            f"pots-ostraka-{storage}": ["pots-ostraka-cluster-key"],
            "pots-ostraka-secrets": [f"pots-ostraka-{secret}" for secret in (*others, "root")],
        }


def test_changed_jobs_get_new_names(rendered: dict[str, Any]) -> None:
    """Jobs and pods are immutable, so `kubectl apply` would fail."""
    before, after = (
        {
            manifest["metadata"]["name"]
            for manifest in manifests_of(rendered, name)
            if manifest["kind"] in ("Job", "Pod")
        }
        for name in ("cluster-full", "tainted")
    )
    assert len(before) == len(after) >= 5
    assert not before & after


def test_sync_with_own_secrets_keeps_the_name_of_the_provisioning_job(rendered) -> None:
    """0.3.0 supported these syncs, so scripts may wait for the job by name."""
    assert named_manifest(rendered, "own-root", "Job", "pots-ostraka-provision")


def test_jobs_run_where_all_machines_are_tainted(rendered: dict[str, Any]) -> None:
    for manifest in manifests_of(rendered, "tainted"):
        if manifest["kind"] in ("Job", "CronJob", "Pod"):
            assert pod_of(manifest)["tolerations"] == [{"operator": "Exists"}]
            assert pod_of(manifest)["nodeSelector"] == {"pool": "jobs"}


def test_pods_of_another_mode_or_name_cannot_start(rendered: dict[str, Any]) -> None:
    """The pods need a key of an immutable ConfigMap, which only the first StatefulSet has."""
    keys = set()
    for name, called in (
        ("single", "pots-ostraka-store"), ("cluster", "pots-ostraka-node"), ("cluster-small", "jar-node"),
    ):  # fmt: skip
        guard = named_manifest(rendered, name, "ConfigMap", "pots-ostraka-mode")
        assert guard["immutable"] is True
        (key,) = guard["data"]
        container = pod_of(named_manifest(rendered, name, "StatefulSet", called))["containers"][0]
        needed = {"configMapKeyRef": {"name": "pots-ostraka-mode", "key": key}}
        assert needed in [entry.get("valueFrom") for entry in container["env"]]
        keys.add(key)
    assert len(keys) == 3


def test_single_mode_uses_an_existing_secret_without_permissions(rendered: dict[str, Any]) -> None:
    pod = pod_of(named_manifest(rendered, "single-secured", "StatefulSet", "pots-ostraka-store"))
    store = pod["containers"][0]
    file = environment_of(store)["OSTRAKA_CLUSTER_KEY_FILE"]
    assert volume_of(pod, store, file)["secret"]["secretName"] == "key"
    assert manifests_of(rendered, "single-secured", "Role") == []


def test_changing_the_number_of_etcd_members_restarts_no_pod(rendered: dict[str, Any]) -> None:
    one, three = (
        [
            manifest["spec"]["template"]
            for manifest in manifests_of(rendered, name)
            if manifest["kind"] in ("Deployment", "StatefulSet")
        ]
        for name in ("one-member", "cluster")
    )
    assert len(one) >= 4
    assert one == three


def test_clients_reach_each_etcd_member_at_a_stable_address(rendered: dict[str, Any]) -> None:
    pod = pod_of(named_manifest(rendered, "cluster-full", "Deployment", "pots-ostraka-gateway"))
    environment = environment_of(pod["containers"][0])
    file = environment["OSTRAKA_ETCD"].removeprefix("@")
    config_map = volume_of(pod, pod["containers"][0], file)["configMap"]["name"]
    data = named_manifest(rendered, "cluster-full", "ConfigMap", config_map)["data"]
    selected = []
    for url in data[file.rpartition("/")[2]].split():
        name = urlsplit(url).hostname.removesuffix(".clay.svc")
        service = named_manifest(rendered, "cluster-full", "Service", name)["spec"]
        assert "clusterIP" not in service
        selected.append(service["selector"]["statefulset.kubernetes.io/pod-name"])
    assert selected == [f"pots-ostraka-etcd-{number}" for number in range(5)]
    certificate = named_manifest(
        rendered, "cluster-full", "Certificate", "pots-ostraka-etcd-server"
    )
    domain = environment["OSTRAKA_ETCD_SERVER_NAME"].partition(".")[2]
    assert f"*.{domain}" in certificate["spec"]["dnsNames"]


def test_hooks_are_deleted_however_they_end(rendered: dict[str, Any]) -> None:
    """`helm uninstall` does not delete hooks."""
    policies = [
        annotations["helm.sh/hook-delete-policy"].split(",")
        for manifest in manifests_of(rendered, "cluster-full")
        if "helm.sh/hook" in (annotations := manifest["metadata"].get("annotations", {}))
    ]
    assert len(policies) >= 2
    assert all({"hook-succeeded", "hook-failed"} <= set(policy) for policy in policies)


def test_other_namespaces_reach_metrics_only_with_prometheus(rendered: dict[str, Any]) -> None:
    def foreign_peers(name: str) -> list[Manifest]:
        return [
            peer
            for policy in manifests_of(rendered, name, "NetworkPolicy")
            for rule in policy["spec"]["ingress"]
            if rule["ports"][0]["port"] in ("admin", "metrics")
            for peer in rule["from"]
            if "namespaceSelector" in peer
        ]

    labels = [peer["podSelector"]["matchExpressions"][0] for peer in foreign_peers("cluster")]
    assert len(labels) >= 4
    assert all("prometheus" in label["values"] for label in labels)
    assert foreign_peers("unscraped") == []
    (chosen,) = ACCEPTED["cluster-full"]["networkPolicy"]["adminFrom"]
    assert all(peer == chosen for peer in foreign_peers("cluster-full"))


def test_common_labels_and_annotations_are_on_every_resource(rendered: dict[str, Any]) -> None:
    values = ACCEPTED["cluster-full"]
    for manifest in manifests_of(rendered, "common"):
        assert values["commonLabels"].items() <= manifest["metadata"]["labels"].items()
        assert values["commonAnnotations"].items() <= manifest["metadata"]["annotations"].items()


def test_pods_wait_for_a_machine_only_if_their_number_is_known(rendered: dict[str, Any]) -> None:
    """A guess would leave pods Pending on fewer machines. A cordoned machine must then count."""
    for name, called, expected in (
        ("cluster", "pots-ostraka-node", (None, "Ignore")),
        ("cluster", "pots-ostraka-etcd", (None, "Ignore")),
        ("three-machines", "pots-ostraka-node", (3, "Honor")),
        ("three-machines", "pots-ostraka-etcd", (3, "Honor")),
    ):
        pod = pod_of(named_manifest(rendered, name, "StatefulSet", called))
        host = pod["topologySpreadConstraints"][0]
        assert (host.get("minDomains"), host["nodeTaintsPolicy"]) == expected


def test_every_listener_learns_the_addresses_of_its_pod(rendered: dict[str, Any]) -> None:
    """Otherwise it would not accept IPv6."""
    told = {"name": "POD_ADDRESSES", "valueFrom": {"fieldRef": {"fieldPath": "status.podIPs"}}}
    listeners = [
        container
        for name in ("single", "cluster-full")
        for manifest in manifests_of(rendered, name)
        if manifest["kind"] in ("Deployment", "StatefulSet")
        for container in pod_of(manifest)["containers"]
        if "0.0.0.0" in container.get("args", [])
    ]
    assert len(listeners) >= 5
    assert all(told in container["env"] for container in listeners)


def test_broken_pods_block_a_drain_only_if_they_hold_data(rendered: dict[str, Any]) -> None:
    evictable = {
        budget["metadata"]["name"].removeprefix("pots-ostraka-")
        for budget in manifests_of(rendered, "cluster", "PodDisruptionBudget")
        if budget["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow"
    }
    assert evictable == {"gateway", "keeper"}


def test_the_platform_may_choose_the_user(rendered: dict[str, Any]) -> None:
    pod = pod_of(named_manifest(rendered, "openshift", "StatefulSet", "pots-ostraka-store"))
    assert set(pod["securityContext"]) == {"runAsNonRoot", "fsGroupChangePolicy", "seccompProfile"}


def test_local_values_pull_no_image(rendered: dict[str, Any]) -> None:
    pods = [pod_of(one) for one in manifests_of(rendered, "local") if one["kind"] in POD_KINDS]
    containers = [one for pod in pods for one in pod["containers"] + pod.get("initContainers", [])]
    assert {container["imagePullPolicy"] for container in containers} == {"Never"}
    assert "Warning" not in rendered["local"]["notes"]
    assert "names no registry" in rendered["single"]["notes"]


@pytest.mark.parametrize("component", ["node", "gateway", "keeper"])
def test_pods_report_their_machine(rendered: dict[str, Any], component: str) -> None:
    kind = "StatefulSet" if component == "node" else "Deployment"
    pod = pod_of(named_manifest(rendered, "cluster", kind, f"pots-ostraka-{component}"))
    machine = {"name": "POD_MACHINE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}
    assert machine in pod["containers"][0]["env"]


def test_an_upgrade_is_finished_only_on_request(rendered: dict[str, Any]) -> None:
    for name in ("single", "cluster"):
        assert not [
            j for j in manifests_of(rendered, name, "Job") if "finish" in str(j["metadata"])
        ]
    labels = job_of(rendered, "cluster-full", "finish")["spec"]["template"]["metadata"]["labels"]
    for component in ("etcd", "node"):
        policy = named_manifest(
            rendered, "cluster-full", "NetworkPolicy", f"pots-ostraka-{component}"
        )
        peers = policy["spec"]["ingress"][0]["from"]
        assert any(peer["podSelector"]["matchLabels"].items() <= labels.items() for peer in peers)
