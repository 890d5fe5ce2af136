"""A Helm release of the chart in its own namespace."""

import json
import re
import secrets
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]

from tests.kube.api import ApiError, Resource
from tests.kube.cluster import Cluster
from tests.kube.images import Image
from tests.kube.programs import REPOSITORY, CommandFailed
from tests.kube.recorder import Recorder
from tests.kube.secret_watch import SecretWatch
from tests.support.waiting import eventually

CHART = REPOSITORY / "helm/ostraka"
NAME = "pots"
FULL_NAME = f"{NAME}-ostraka"
SELECTOR = f"app.kubernetes.io/instance={NAME}"
COMPONENT = "app.kubernetes.io/component"
SERVERS = ("node", "gateway", "keeper", "etcd", "console", "store")
PARITY = 2
MACHINES = 3
"""The number of machines that the private cluster has for the chart's pods."""
WAIT_SECONDS = 900
CPU_REQUESTS = {"etcd": "100m", "gateway": "50m"}
"""Requests are also CPU weights. Pods that are starting must not make etcd miss its heartbeats."""


@dataclass(frozen=True)
class Layout:
    """The number of storage nodes, which is 0 in mode `single`, and of drives in each pod."""

    name: str
    nodes: int
    drives: int
    has_database: bool = False


LAYOUTS = {
    layout.name: layout
    for layout in (
        Layout("3x4", 3, 4),
        Layout("6x2", 6, 2),
        Layout("postgres", 3, 4, has_database=True),
        Layout("single", 0, 6),
    )
}


def image_values(image: Image) -> Resource:
    return {"repository": image.repository, "tag": image.tag}


def chart_values(layout: Layout, ostraka: Image, etcd: Image | None) -> Resource:
    """Return values that keep the chart's probes, limits and delays, but fit a small machine."""
    values: Resource = {
        "image": image_values(ostraka),
        "console": {"enabled": True},
        "provisioning": {"enabled": True, "buckets": [{"name": "load"}]},
    }
    if layout.nodes:
        values |= {
            "mode": "cluster",
            "node": {"replicas": layout.nodes, "drives": {"count": layout.drives}},
            "etcd": {"image": image_values(etcd)} if etcd else {},
        }
    # With PostgreSQL, a keeper commits every transaction, so it must not starve either.
    cpu = CPU_REQUESTS | ({"keeper": CPU_REQUESTS["etcd"]} if layout.has_database else {})
    for component in ("node", "gateway", "keeper", "etcd") if layout.nodes else ("store",):
        requests = {"cpu": cpu.get(component, "20m"), "memory": "128Mi"}
        values.setdefault(component, {})["resources"] = {"requests": requests}
    return values


def is_terminating(pod: Resource) -> bool:
    return "deletionTimestamp" in pod["metadata"]


def is_ready(pod: Resource | None) -> bool:
    if pod is None or is_terminating(pod):
        return False
    conditions = pod["status"].get("conditions", [])
    return any(item["type"] == "Ready" and item["status"] == "True" for item in conditions)


def is_rolled_out(workload: Resource) -> bool:
    status = workload["status"]
    counts = {status.get(key, 0) for key in ("replicas", "updatedReplicas", "readyReplicas")}
    is_current = status.get("observedGeneration") == workload["metadata"]["generation"]
    return bool(is_current and counts == {workload["spec"]["replicas"]})


class Release:
    def __init__(self, cluster: Cluster, layout: Layout, results: Path) -> None:
        self.layout = layout
        self.api = cluster.api
        self.namespace = f"ostraka-test-{layout.name}-{secrets.token_hex(2)}"
        self.cluster = cluster
        self.api.request("/api/v1/namespaces", "POST", {"metadata": {"name": self.namespace}})
        self.recorder = Recorder(self.api, self.namespace, results / self.namespace)
        self.secret_watch = SecretWatch(self.api, self.path("secrets"))
        self.scheme = "http"
        """The scheme of the S3 port, and of the admin ports of gateways."""
        self.load_secret = f"{FULL_NAME}-root"
        """The secret with the keys that sign the load's requests."""

    @property
    def front(self) -> str:
        """The component that serves S3."""
        return "gateway" if self.layout.nodes else "store"

    @property
    def _store_option(self) -> list[str]:
        return [] if self.layout.nodes else ["--dir=/var/lib/ostraka"]

    def path(self, kind: str, group: str = "") -> str:
        return f"{f'/apis/{group}' if group else '/api'}/v1/namespaces/{self.namespace}/{kind}"

    def kubectl(self, *arguments: str, stdin: str = "", timeout_seconds: float = 300) -> str:
        self.recorder.note(f"$ kubectl {' '.join(arguments)}")
        return self.cluster.kubectl(
            f"--namespace={self.namespace}",
            *arguments,
            stdin=stdin,
            timeout_seconds=timeout_seconds,
        )

    def helm(self, *arguments: str, stdin: str = "") -> str:
        self.recorder.note(f"$ helm {' '.join(arguments)}")
        options = (f"--namespace={self.namespace}", "--timeout=10m")
        return self.cluster.helm(*arguments, *options, stdin=stdin)

    def admin(self, *arguments: str, pod: str = "") -> str:
        """Run `ostraka admin` in the given pod, or in one that serves S3."""
        pod = pod or next(
            item["metadata"]["name"] for item in self.pods(self.front) if is_ready(item)
        )
        return self.kubectl("exec", pod, "--", "ostraka", "admin", *arguments, *self._store_option)

    def admin_json(self, *arguments: str) -> Any:
        """Return the JSON output of `ostraka admin`, also if its exit status reports a problem."""
        try:
            return json.loads(self.admin(*arguments, "--json"))
        except CommandFailed as error:
            if not error.stdout.startswith("{"):
                raise
            return json.loads(error.stdout)

    def install(self, chart: Path, values: Resource) -> None:
        self.helm("install", NAME, str(chart), "--values=-", stdin=json.dumps(values))

    def render(self, chart: Path, values: Resource) -> list[Resource]:
        """Return the objects of `helm template`, which does not look at the cluster."""
        arguments = ("template", NAME, str(chart), "--skip-tests", "--values=-")
        return list(
            filter(None, yaml.safe_load_all(self.helm(*arguments, stdin=json.dumps(values))))
        )

    def upgrade(self, *settings: str) -> None:
        """Start an upgrade to the current chart, with settings of the form `key=value`."""
        options = [f"--set={setting}" for setting in settings]
        self.helm("upgrade", NAME, str(CHART), "--reset-then-reuse-values", *options)

    def pod(self, name: str) -> Resource | None:
        return next((pod for pod in self.recorder.pods() if pod["metadata"]["name"] == name), None)

    def pods(self, *components: str) -> list[Resource]:
        pods = self.recorder.pods()
        return [
            pod for pod in pods if pod["metadata"].get("labels", {}).get(COMPONENT) in components
        ]

    def workloads(self) -> list[Resource]:
        return [
            workload
            for kind in ("statefulsets", "deployments")
            for workload in self.api.request(self.path(kind, "apps"))["items"]
        ]

    def wait_for_rollout(self) -> None:
        def is_done() -> bool:
            # The recorder's view costs no request, so it is checked first.
            pods = self.pods(*SERVERS)
            return all(map(is_ready, pods)) and all(map(is_rolled_out, self.workloads()))

        eventually(is_done, WAIT_SECONDS, "some pods are still outdated or not ready")

    def is_healthy(self) -> bool:
        """Return whether every gateway sees full redundancy and no pending repairs."""
        wanted = {"ostraka_remaining_tolerance": PARITY, "ostraka_repairs_pending": 0}
        pods = self.pods(self.front)
        for pod in pods:
            port = f"{self.scheme}:{pod['metadata']['name']}:9001"
            path = f"{self.path('pods')}/{port}/proxy/metrics"
            try:
                metrics = b"".join(self.api.lines(path, timeout_seconds=30)).decode()
            except ApiError, TimeoutError:
                return False
            gauges = dict(re.findall(r"^(\w+) (\S+)$", metrics, re.MULTILINE))
            if any(float(gauges.get(name, "nan")) != value for name, value in wanted.items()):
                return False
        return bool(pods)

    def evict(self, pod: Resource) -> bool:
        """Request the eviction of a pod, and return whether its disruption budget allowed it."""
        name = pod["metadata"]["name"]
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        try:
            self.api.request(f"{self.path('pods')}/{name}/eviction", "POST", eviction)
        except ApiError as error:
            if error.status != 429:
                raise
            return False
        self.recorder.note(f"{name} evicted")
        return True

    def save_state(self, prefix: str) -> None:
        """Save events, resources and the store's status next to the logs of the pods."""
        front = f"deploy/{FULL_NAME}-gateway" if self.layout.nodes else f"{FULL_NAME}-store-0"
        for name, arguments in {
            "events": ["get", "events", "--sort-by=.lastTimestamp", "--output=wide"],
            "resources": ["get", "all,pvc,pdb", "--output=wide"],
            "status": ["exec", front, "--", "ostraka", "admin", "status", *self._store_option],
        }.items():
            try:
                text = self.kubectl(*arguments)
            except CommandFailed as error:
                text = str(error)
            (self.recorder.directory / f"{prefix}.{name}.txt").write_text(text)

    def delete(self) -> None:
        """Delete the namespace and the release's cluster-wide resources."""
        self.recorder.stop()
        self.secret_watch.stop()
        # Without Helm's ownership annotation, the label could match somebody else's release.
        for kind in ("clusterrolebindings", "clusterroles"):
            path = f"/apis/rbac.authorization.k8s.io/v1/{kind}"
            for item in self.api.request(f"{path}?labelSelector={SELECTOR}")["items"]:
                owner = (
                    item["metadata"].get("annotations", {}).get("meta.helm.sh/release-namespace")
                )
                if owner == self.namespace:
                    self.api.request(f"{path}/{item['metadata']['name']}", "DELETE")
        options = (f"--namespace={self.namespace}", "--all", "--wait=false")
        self.cluster.kubectl("delete", "statefulsets,deployments,jobs,cronjobs", *options)
        self.cluster.kubectl("delete", "pods", "--now", *options)
        # While a pod remains, Kubernetes would wait for half of its grace period before a retry.
        pods = self.path("pods")
        eventually(lambda: not self.api.request(pods)["items"], WAIT_SECONDS, "pods do not stop")
        self.cluster.kubectl("delete", "namespace", self.namespace, "--wait=false")
