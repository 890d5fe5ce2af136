"""Controls the pod that puts load on a release and evaluates the chart's alert rules."""

import base64
import json
import time
import urllib.parse
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.kube import scraping
from tests.kube.api import Resource
from tests.kube.images import Image
from tests.kube.private_layout import CLIENT_NODE, CLIENT_TAINT
from tests.kube.release import CHART, FULL_NAME, Release, is_ready
from tests.support.waiting import eventually

POD = "observer"
CA_FILE = "/files/ca.crt"
SCRAPE_SECONDS = 5
RECONNECT_SECONDS = 15
"""A request waits ten seconds for the records, which return five seconds after the database."""


def prometheus_config(monitors: Sequence[Resource]) -> Resource:
    interval = f"{SCRAPE_SECONDS}s"
    # Debian's Prometheus has no Kubernetes service discovery.
    discovery = {"file_sd_configs": [{"files": ["/shared/targets.json"]}]}
    jobs = scraping.monitor_jobs(monitors, CA_FILE) or [{"job_name": "ostraka"}]
    return {
        "global": {"scrape_interval": interval, "evaluation_interval": interval},
        "rule_files": ["/files/alerts.yaml"],
        "scrape_configs": [job | discovery for job in jobs],
    }


def manifests(
    release: Release, ostraka: Image, prometheus: Image, monitors: Sequence[Resource]
) -> Resource:
    def load_key(variable: str, key: str) -> Resource:
        secret = {"name": release.load_secret, "key": key}
        return {"name": variable, "valueFrom": {"secretKeyRef": secret}}

    def container(name: str, image: Image, port: int, **fields: object) -> Resource:
        return {
            "name": name,
            "image": str(image),
            "imagePullPolicy": "IfNotPresent",
            "readinessProbe": {"tcpSocket": {"port": port}, "periodSeconds": 2},
            "resources": {"requests": {"cpu": "50m"}},
            "volumeMounts": [
                {"name": "files", "mountPath": "/files"},
                {"name": "shared", "mountPath": "/shared"},
            ],
            **fields,
        }

    files = {
        "load_client.py": Path(__file__).with_name("load_client.py").read_text(),
        "alerts.yaml": (CHART / "files/alerts.yaml").read_text(),
        "prometheus.yaml": json.dumps(prometheus_config(monitors)),
    }
    endpoint = f"{release.scheme}://{FULL_NAME}.{release.namespace}.svc:9000"
    environment = [
        {"name": "S3_ENDPOINT", "value": endpoint},
        {"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
        load_key("ACCESS_KEY", "access-key"),
        load_key("SECRET_KEY", "secret-key"),
    ]
    if release.scheme == "https":
        secret = release.api.request(f"{release.path('secrets')}/{FULL_NAME}-tls")
        files["ca.crt"] = base64.b64decode(secret["data"]["ca.crt"]).decode()
        environment.append({"name": "AWS_CA_BUNDLE", "value": CA_FILE})
    options = ["--config.file=/files/prometheus.yaml", "--storage.tsdb.path=/shared/tsdb"]
    pod: Resource = {
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 1,
        "containers": [
            container(
                "load", ostraka, 8080, command=["python", "/files/load_client.py"], env=environment
            ),
            container("prometheus", prometheus, 9090, args=options),
        ],
        "volumes": [
            {"name": "files", "configMap": {"name": POD}},
            {"name": "shared", "emptyDir": {}},
        ],
    }
    if release.cluster.private:
        pod["nodeSelector"] = {"kubernetes.io/hostname": CLIENT_NODE}
        pod["tolerations"] = [{"key": CLIENT_TAINT, "operator": "Exists"}]
    items = [
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": POD}, "data": files},
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": POD}, "spec": pod},
    ]
    return {"apiVersion": "v1", "kind": "List", "items": items}


class Observer:
    def __init__(self, release: Release) -> None:
        self._release = release
        self._targets: list[Resource] = []
        self._find_targets = scraping.annotated_targets
        self.is_started = False

    def start(self, ostraka: Image, prometheus: Image, monitors: Sequence[Resource] = ()) -> None:
        """Create the pod, with the load paused."""
        release = self._release
        if monitors:
            services = release.api.request(release.path("services"))["items"]
            self._find_targets = lambda pods: scraping.monitor_targets(monitors, services, pods)
        objects = manifests(release, ostraka, prometheus, monitors)
        release.kubectl("create", "--filename=-", stdin=json.dumps(objects))
        eventually(lambda: is_ready(release.pod(POD)), 300, "the observer pod did not start")
        self.is_started = True
        release.recorder.on_change(self._update_targets)

    def _update_targets(self, pods: list[Resource]) -> None:
        if self.is_started and (targets := self._find_targets(pods)) != self._targets:
            self.control(targets=targets)
            self._targets = targets

    def _request(self, port: int, path: str, body: Resource | None = None) -> Any:
        path = f"{self._release.path('pods')}/{POD}:{port}/proxy/{path}"
        return self._release.api.request(path, "GET" if body is None else "POST", body)

    def control(self, **command: object) -> Any:
        """Send a command to the load client, and return its counts since the last reset."""
        return self._request(8080, "load", command)

    def wait_for_requests(self, count: int) -> None:
        goal = self.control()["requests"] + count
        eventually(lambda: self.control()["requests"] >= goal, 600, "the load makes no progress")

    def pause(self) -> None:
        self.control(is_running=False)
        eventually(lambda: not self.control()["in_flight"], 120, "a request does not end")

    def resume(self) -> None:
        self.control(is_running=True)

    def wait_for_service(self) -> None:
        """Wait out the moment in which a pod is ready, but kube-proxy still has no endpoint."""
        eventually(lambda: self.evaluate("is_reachable(s3)"), 60, "the service has no endpoint")

    @contextmanager
    def expect_outage(self, *, loses_connections: bool = False) -> Iterator[None]:
        """Accept the status 503 in the block and shortly afterwards, and maybe lost connections."""
        self.control(expected=["503", "connection"] if loses_connections else ["503"])
        try:
            yield
            time.sleep(RECONNECT_SECONDS)
        finally:
            self.control(expected=[])

    def read_back(self) -> None:
        """Read every acknowledged object. Missing or wrong content counts as a failed request."""
        self.pause()
        assert self.control(read_back=True)["objects"], "no PUT was acknowledged"
        eventually(lambda: not self.control()["unread"], 600, "reading back takes too long")
        self.pause()

    def evaluate(self, expression: str) -> Any:
        """Evaluate an expression in the pod, with the load client's names and a client `s3`."""
        program = (
            "from load_client import *\n"
            "s3 = new_client()\n"
            f"print(json.dumps(({expression}), default=str))"
        )
        command = ("env", "PYTHONPATH=/files", "python", "-c", program)
        return json.loads(self._release.kubectl("exec", POD, "--container=load", "--", *command))

    def query(self, expression: str, at: float | None = None) -> list[tuple[dict[str, str], float]]:
        parameters = {"query": expression} | ({} if at is None else {"time": str(at)})
        found = self._request(9090, f"api/v1/query?{urllib.parse.urlencode(parameters)}")
        return [(row["metric"], float(row["value"][1])) for row in found["data"]["result"]]

    def is_scraping(self) -> bool:
        return bool(self.query("max_over_time(ostraka_remaining_tolerance[1m])"))

    def critical_alerts(self, state: str, since: float) -> dict[str, float]:
        """Return for how many seconds since then each critical alert was pending, or firing."""
        alerts = f'ALERTS{{severity="critical",alertstate="{state}"}}'
        found = self.query(f"count_over_time({alerts}[{time.time() - since + 1:.0f}s])")
        return {labels["alertname"]: count * SCRAPE_SECONDS for labels, count in found}

    def increases(self, metric: str, since: float) -> list[str]:
        """Describe the series that exceeded their earlier value at any time since then."""
        peak = f"max_over_time({metric}[{time.time() - since + 1:.0f}s])"
        before = {
            labels.get("drive", ""): value
            for labels, value in self.query(f"max by (drive) ({metric})", at=since)
        }
        return [
            f"{metric} reached {value:.0f} {labels.get('drive', '')}".strip()
            for labels, value in self.query(f"max by (drive) ({peak})")
            if value > before.get(labels.get("drive", ""), 0)
        ]
