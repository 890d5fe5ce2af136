"""Finds Prometheus's targets, from the annotations of pods or as its operator does.

Targets are in the format of Prometheus's file-based service discovery.
"""

from collections.abc import Iterator, Sequence

from tests.kube.api import Resource
from tests.kube.private_addons import is_selected
from tests.kube.private_layout import url_host

MONITOR_FIELDS = {"jobLabel", "namespaceSelector", "selector", "endpoints"}
ENDPOINT_FIELDS = {"port", "path", "interval", "scheme", "tlsConfig"}
"""The fields that this module implements. Any other would be ignored, so it is an error."""


def running(pods: list[Resource]) -> list[Resource]:
    return [
        pod
        for pod in pods
        if pod["status"].get("phase") == "Running" and pod["status"].get("podIP")
    ]


def target(pod: Resource, port: int | str, **labels: str) -> Resource:
    return {
        "targets": [f"{url_host(pod['status']['podIP'])}:{port}"],
        "labels": {"pod": pod["metadata"]["name"], **labels},
    }


def annotated_targets(pods: list[Resource]) -> list[Resource]:
    return [
        target(pod, port)
        for pod in running(pods)
        if (port := pod["metadata"].get("annotations", {}).get("prometheus.io/port"))
    ]


def _endpoints(monitors: Sequence[Resource]) -> Iterator[tuple[str, Resource, Resource]]:
    """Yield each endpoint's unique name, the spec of its ServiceMonitor, and the endpoint."""
    for monitor in monitors:
        assert monitor["spec"].keys() <= MONITOR_FIELDS, monitor
        for number, endpoint in enumerate(monitor["spec"]["endpoints"]):
            assert endpoint.keys() <= ENDPOINT_FIELDS, endpoint
            yield f"{monitor['metadata']['name']}/{number}", monitor["spec"], endpoint


def monitor_jobs(monitors: Sequence[Resource], ca_file: str) -> list[Resource]:
    """Return a scrape configuration for each endpoint. It keeps only that endpoint's targets."""
    jobs = []
    for name, _, endpoint in _endpoints(monitors):
        tls = endpoint.get("tlsConfig", {})
        jobs.append(
            {
                "job_name": name,
                "metrics_path": endpoint["path"],
                "scheme": endpoint.get("scheme", "http"),
                "tls_config": {
                    "server_name": tls.get("serverName", ""),
                    "ca_file": ca_file if "ca" in tls else "",
                },
                "relabel_configs": [
                    {"source_labels": ["__meta_monitor"], "regex": name, "action": "keep"}
                ],
            }
        )
    return jobs


def monitor_targets(
    monitors: Sequence[Resource], services: list[Resource], pods: list[Resource]
) -> list[Resource]:
    """Return the pods behind the selected ports of services, with the operator's labels."""
    return [
        target(
            pod,
            container_port["containerPort"],
            __meta_monitor=name,
            job=service["metadata"]["labels"].get(spec["jobLabel"], service["metadata"]["name"]),
            namespace=service["metadata"]["namespace"],
            service=service["metadata"]["name"],
            container=container["name"],
            endpoint=port["name"],
        )
        for name, spec, endpoint in _endpoints(monitors)
        for service in services
        if service["metadata"]["namespace"] in spec["namespaceSelector"]["matchNames"]
        and is_selected(spec["selector"], service)
        for port in service["spec"]["ports"]
        if port["name"] == endpoint["port"]
        for pod in running(pods)
        if is_selected({"matchLabels": service["spec"]["selector"]}, pod)
        for container in pod["spec"]["containers"]
        for container_port in container.get("ports", [])
        if port["targetPort"] in (container_port.get("name"), container_port["containerPort"])
    ]
