"""Values of the Helm chart, and queries of its rendered manifests."""

import json
from typing import Any

POD_KINDS = {"Deployment", "StatefulSet", "Job", "CronJob", "Pod"}
Manifest = dict[str, Any]


def manifests_of(rendered: dict[str, Any], name: str, kind: str | None = None) -> list[Manifest]:
    return [t for t in rendered[name]["objects"] if kind is None or t["kind"] == kind]


def named_manifest(rendered: dict[str, Any], name: str, kind: str, called: str) -> Manifest:
    (found,) = [t for t in manifests_of(rendered, name, kind) if t["metadata"]["name"] == called]
    return found


def pod_of(manifest: Manifest) -> Manifest:
    """Return the pod spec of a Pod or of a workload that creates pods."""
    spec: Manifest = manifest["spec"]
    if manifest["kind"] == "CronJob":
        spec = spec["jobTemplate"]["spec"]
    return spec if manifest["kind"] == "Pod" else dict(spec["template"]["spec"])


def etcd_config(pod: Manifest) -> dict[str, Any]:
    """Return the configuration that is passed to the script that starts an etcd member."""
    (found,) = [e["value"] for e in pod["initContainers"][0]["env"] if e["name"] == "ETCD_CONFIG"]
    return dict(json.loads(found))


def job_of(rendered: dict[str, Any], name: str, container: str) -> Manifest:
    """Return the job that runs this container. The names of jobs end in a hash."""
    jobs = manifests_of(rendered, name, "Job")
    (found,) = [job for job in jobs if pod_of(job)["containers"][0]["name"] == container]
    return found
