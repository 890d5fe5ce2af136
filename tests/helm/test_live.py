"""Installs, upgrades and uninstalls the chart on a live API server.

The server is that of the private cluster in tests/kube, unless the variable KUBE_APISERVER names another.
"""

import json
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.helm import generate
from tests.helm.api_server import ApiServer
from tests.helm.toolbox import run_live, toolbox_or_skip
from tests.helm.value_sets import ACCEPTED
from tests.kube.programs import TOOLS, install_kubernetes
from tests.support.chart_values import POD_KINDS, pod_of

pytestmark = [pytest.mark.kube, pytest.mark.timeout(900)]
SCHEMAS = Path(__file__).parent / "schemas"
PLURALS = {
    "Certificate": "certificates", "Issuer": "issuers", "HTTPRoute": "httproutes",
    "ServiceMonitor": "servicemonitors", "PrometheusRule": "prometheusrules",
    "BucketClass": "bucketclasses", "BucketAccessClass": "bucketaccessclasses",
}  # fmt: skip
CLUSTER_SCOPED = {"BucketClass", "BucketAccessClass"}
Thing = dict[str, Any]


def structural(schema: Any) -> Any:
    """Make a published schema structural: every value has a type or is marked as unrestricted."""
    if not isinstance(schema, dict):
        return schema
    if "type" not in schema or not isinstance(schema["type"], str):
        return {"x-kubernetes-preserve-unknown-fields": True}
    made: Thing = {"type": schema["type"]}
    for name in ("enum", "pattern", "minLength", "maxLength", "minItems", "maxItems", "required"):
        if name in schema:
            made[name] = schema[name]
    if "properties" in schema:
        made["properties"] = {k: structural(v) for k, v in schema["properties"].items()}
    elif isinstance(schema.get("additionalProperties"), dict):
        made["additionalProperties"] = structural(schema["additionalProperties"])
    elif schema["type"] == "object":
        made["x-kubernetes-preserve-unknown-fields"] = True
    if schema["type"] == "array":
        made["items"] = structural(schema.get("items", {}))
    return made


def definition(path: Path) -> Thing:
    """The definition of a custom resource, from the schema that the chart's tests have of it."""
    group, version, kind = path.stem.split("_")
    name = next(name for name in PLURALS if name.lower() == kind)
    schema = json.loads(path.read_text())
    implied = {"apiVersion", "kind", "metadata", "status"}
    properties = {k: structural(v) for k, v in schema["properties"].items() if k not in implied}
    metadata: Thing = {"name": f"{PLURALS[name]}.{group}"}
    if group.endswith("k8s.io"):
        url = "https://github.com/kubernetes-sigs/gateway-api"
        metadata["annotations"] = {"api-approved.kubernetes.io": url}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": metadata,
        "spec": {
            "group": group,
            "scope": "Cluster" if name in CLUSTER_SCOPED else "Namespaced",
            "names": {"kind": name, "plural": PLURALS[name], "singular": kind},
            "versions": [
                {
                    "name": version,
                    "served": True,
                    "storage": True,
                    "schema": {"openAPIV3Schema": {"type": "object", "properties": properties}},
                }
            ],
        },
    }


DEFINITIONS = [definition(path) for path in sorted(SCHEMAS.glob("*.json"))]
"""Built during collection, so that `make test` notices a schema whose kind is not listed above."""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiServer]:
    """An API server with the custom resource definitions and the objects that the value sets refer
    to.
    """
    toolbox_or_skip()
    if not (binary := os.environ.get("KUBE_APISERVER")):
        install_kubernetes()
        binary = str(TOOLS / "bin/kube-apiserver")
    running = ApiServer(binary, tmp_path_factory.mktemp("kubernetes"))
    try:
        running.start()
        crds = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
        for crd in DEFINITIONS:
            running.request("POST", crds, crd)
        end = time.monotonic() + 60
        while not all(_established(crd) for crd in running.request("GET", crds)["items"]):
            assert time.monotonic() < end, "custom resources are not served"
            time.sleep(0.2)
        priority: Thing = {"kind": "PriorityClass", "metadata": {"name": "high"}, "value": 1000}
        priorities = "/apis/scheduling.k8s.io/v1/priorityclasses"
        running.request("POST", priorities, {"apiVersion": "scheduling.k8s.io/v1", **priority})
        yield running
    finally:
        running.close()


def _established(crd: Thing) -> bool:
    conditions = crd.get("status", {}).get("conditions", [])
    return any(c["type"] == "Established" and c["status"] == "True" for c in conditions)


def make_namespace(server: ApiServer, name: str) -> None:
    """Every pod in it must fit the restricted standard."""
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    document = {
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": {"name": name, "labels": labels},
    }
    server.request("POST", "/api/v1/namespaces", document)


def make_account(server: ApiServer, namespace: str, name: str) -> None:
    """A service account that is there before the release."""
    account = {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}}
    server.request("POST", f"/api/v1/namespaces/{namespace}/serviceaccounts", account)


def secrets(server: ApiServer, namespace: str) -> dict[str, Any]:
    """Return the contents of the chart's Secrets by name."""
    found = server.request("GET", f"/api/v1/namespaces/{namespace}/secrets")["items"]
    return {s["metadata"]["name"]: s.get("data") for s in found if s["type"] == "Opaque"}


def fill_secrets(server: ApiServer, namespace: str) -> None:
    """Do what the pods do: create or fill the Secrets that their roles name."""
    path = f"/api/v1/namespaces/{namespace}/secrets"
    roles = server.request(
        "GET", f"/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}/roles"
    )
    listed = {secret["metadata"]["name"]: secret for secret in server.request("GET", path)["items"]}
    filled = {"stringData": dict.fromkeys(("access-key", "secret-key", "cluster.key"), "saved")}
    for name in {n for role in roles["items"] for n in role["rules"][0].get("resourceNames", [])}:
        if name in listed:
            server.request("PUT", f"{path}/{name}", listed[name] | filled)
        elif not name.endswith("-console"):
            server.request("POST", path, {"metadata": {"name": name}} | filled)


def helm(server: ApiServer, *steps: dict[str, Any]) -> None:
    """Run Helm actions, all of which must succeed."""
    request = {
        "chart": str(generate.CHART), "kubeconfig": server.kubeconfig(), "steps": list(steps),
    }  # fmt: skip
    for step, results in zip(steps, run_live(request), strict=True):
        assert results["error"] == "", (step["do"], step["namespace"])


@pytest.mark.parametrize("name", ACCEPTED)
def test_a_release_is_installed_upgraded_and_uninstalled(server: ApiServer, name: str) -> None:
    """Generated secrets stay the same across upgrades and a reinstall."""
    make_namespace(server, name)
    account = ACCEPTED[name].get("serviceAccount", {})
    if account.get("create") is False:
        make_account(server, name, account["name"])
    # The job that makes buckets is a hook, which Helm waits for, and no pod ever runs here.
    values = {**ACCEPTED[name], "provisioning": {"enabled": False}}
    at = {"namespace": name}
    helm(server, {"do": "install", "values": ACCEPTED[name], "dry_run": True, **at})
    assert secrets(server, name) == {}, "a dry run leaves nothing"
    helm(server, {"do": "install", "values": values, **at})
    fill_secrets(server, name)
    kept = secrets(server, name)
    assert len(kept) == (0 if "rootCredentials" in values else 2)
    newer = {**values, "image": {**values.get("image", {}), "tag": "9.9.9"}}
    helm(server, {"do": "upgrade", "values": newer, **at})
    assert secrets(server, name) == kept
    kinds = server.request("GET", f"/apis/apps/v1/namespaces/{name}/statefulsets")["items"]
    assert kinds
    pods_fit(server, name, kinds)
    deployments = server.request("GET", f"/apis/apps/v1/namespaces/{name}/deployments")["items"]
    pods_fit(server, name, deployments)
    helm(server, {"do": "uninstall", **at})
    assert secrets(server, name) == kept
    assert not server.request("GET", f"/apis/apps/v1/namespaces/{name}/statefulsets")["items"]
    helm(server, {"do": "install", "values": values, **at}, {"do": "uninstall", **at})
    assert secrets(server, name) == kept


def pods_fit(server: ApiServer, namespace: str, workloads: list[Thing]) -> None:
    """Check that the server accepts the workloads' pods under the restricted security standard."""
    for workload in workloads:
        assert workload.get("kind", "StatefulSet") in POD_KINDS
        spec = pod_of({"kind": "StatefulSet", **workload})
        claims = workload["spec"].get("volumeClaimTemplates", [])
        volumes = [{"name": claim["metadata"]["name"], "emptyDir": {}} for claim in claims]
        spec["volumes"] = [*spec.get("volumes", []), *volumes]
        foreign = {"logs", "before"}  # containers that a set of values adds, as they please
        for kind in ("containers", "initContainers"):
            spec[kind] = [c for c in spec.get(kind, []) if c["name"] not in foreign]
        metadata = {"name": "one", "labels": workload["spec"]["template"]["metadata"]["labels"]}
        # Copied by Kubernetes from the node that a pod is put on.
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
        server.request("POST", f"/api/v1/namespaces/{namespace}/pods?dryRun=All", pod)


def test_a_pod_with_privileges_is_refused_there(server: ApiServer) -> None:
    """The standard is enforced, or the test above would prove nothing."""
    make_namespace(server, "strict")
    make_account(server, "strict", "default")
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "one"},
        "spec": {"containers": [{"name": "c", "image": "i"}]},
    }
    with pytest.raises(OSError, match="restricted"):
        server.request("POST", "/api/v1/namespaces/strict/pods?dryRun=All", pod)
