"""Values of the Helm chart, and queries of its rendered manifests."""

import json
from typing import Any

POD_KINDS = {"Deployment", "StatefulSet", "Job", "CronJob", "Pod"}
Thing = dict[str, Any]


def things(rendered: dict[str, Any], name: str, kind: str | None = None) -> list[Thing]:
    return [t for t in rendered[name]["objects"] if kind is None or t["kind"] == kind]


def the(rendered: dict[str, Any], name: str, kind: str, called: str) -> Thing:
    (found,) = [t for t in things(rendered, name, kind) if t["metadata"]["name"] == called]
    return found


def pod_of(thing: Thing) -> Thing:
    """Return the pod spec of a Pod or of a workload that creates pods."""
    spec: Thing = thing["spec"]
    if thing["kind"] == "CronJob":
        spec = spec["jobTemplate"]["spec"]
    return spec if thing["kind"] == "Pod" else dict(spec["template"]["spec"])


def etcd_config(pod: Thing) -> dict[str, Any]:
    """Return the configuration that is passed to the script that starts an etcd member."""
    (found,) = [e["value"] for e in pod["initContainers"][0]["env"] if e["name"] == "ETCD_CONFIG"]
    return dict(json.loads(found))
