"""Provides what add-ons give a real cluster: volumes for claims, and ingress network policies."""

import threading
import time
import traceback
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NoReturn

from tests.kube.api import Api, Resource
from tests.kube.private_layout import PrivateLayout
from tests.kube.programs import run

PROVISIONER = "ostraka.test/loop"
LOCAL_CLASS, NETWORK_CLASS = "local", "network"
"""A local volume is bound to the node that first used it. A network volume follows its pod."""
SELECTED_NODE = "volume.kubernetes.io/selected-node"
VOLUME_BYTES = 2 << 30
"""The size of every volume, whatever its claim requests. The backing files are sparse."""
COLLECTIONS = {
    "claims": "/api/v1/persistentvolumeclaims",
    "volumes": "/api/v1/persistentvolumes",
    "pods": "/api/v1/pods",
    "namespaces": "/api/v1/namespaces",
    "policies": "/apis/networking.k8s.io/v1/networkpolicies",
}


def is_selected(selector: Resource, resource: Resource) -> bool:
    labels = resource["metadata"].get("labels", {})
    for expression in selector.get("matchExpressions", []):
        key = expression["key"]
        is_present = (
            labels.get(key) in expression["values"] if "values" in expression else key in labels
        )
        if is_present != (expression["operator"] in ("In", "Exists")):
            return False
    return bool(selector.get("matchLabels", {}).items() <= labels.items())


def peer_pods(
    peer: Resource, namespace: str, pods: list[Resource], namespaces: list[Resource]
) -> list[Resource]:
    """Return the pods that a peer of a policy in this namespace selects. An ipBlock selects none."""
    if "ipBlock" in peer:
        return []
    names = [namespace]
    if (selector := peer.get("namespaceSelector")) is not None:
        names = [item["metadata"]["name"] for item in namespaces if is_selected(selector, item)]
    return [
        pod
        for pod in pods
        if pod["metadata"]["namespace"] in names and is_selected(peer.get("podSelector", {}), pod)
    ]


def port_numbers(rule: Resource, pod: Resource) -> list[str]:
    if not rule.get("ports"):
        return ["1-65535"]
    named = {
        port.get("name"): port["containerPort"]
        for container in pod["spec"]["containers"]
        for port in container.get("ports", [])
    }
    numbers = [named.get(port["port"], port["port"]) for port in rule["ports"]]
    return [str(number) for number in numbers if isinstance(number, int)]


def firewall_rules(
    policies: list[Resource], pods: list[Resource], namespaces: list[Resource], family: str
) -> Iterator[str]:
    """Yield nftables rules of the family `ip` or `ip6` for connections between pods.

    The nodes, and pods whose address is not yet known, may connect to everything.
    """

    def addresses(selected: list[Resource]) -> str:
        return "{" + ",".join(sorted({pod["status"]["podIP"] for pod in selected})) + "}"

    pods = [pod for pod in pods if pod["status"].get("podIP")]
    protected = []
    for policy in policies:
        select = partial(
            peer_pods, namespace=policy["metadata"]["namespace"], pods=pods, namespaces=namespaces
        )
        targets = select({"podSelector": policy["spec"]["podSelector"]})
        protected += targets
        for rule in policy["spec"].get("ingress", []):
            sources = (
                [pod for peer in rule["from"] for pod in select(peer)] if rule.get("from") else pods
            )
            for target in targets if sources else []:
                flow = f"{family} saddr {addresses(sources)} {family} daddr {addresses([target])}"
                yield from (
                    f"{flow} tcp dport {port} accept" for port in port_numbers(rule, target)
                )
    if protected:
        yield f"{family} saddr {addresses(pods)} {family} daddr {addresses(protected)} counter drop"


class Addons:
    def __init__(self, api: Api, layout: PrivateLayout) -> None:
        self._api = api
        self._directory = layout.state / "volumes"
        self._family = "ip6" if layout.ip_version == 6 else "ip"
        self._resources: dict[str, dict[str, Resource]] = {kind: {} for kind in COLLECTIONS}
        self._firewalls: dict[tuple[Path, int], str] = {}

    def mirror(self, kind: str) -> None:
        resources = self._resources[kind] = {}
        for resource, is_deleted in self._api.watch(COLLECTIONS[kind]):
            resources[resource["metadata"]["uid"]] = resource
            if is_deleted:
                del resources[resource["metadata"]["uid"]]

    def _all(self, kind: str) -> list[Resource]:
        return list(self._resources[kind].values())

    def update_volumes(self) -> None:
        for claim in self._all("claims"):
            directory = self._directory / f"pvc-{claim['metadata']['uid']}"
            annotations = claim["metadata"].get("annotations", {})
            if SELECTED_NODE in annotations and not directory.exists():
                self._create_volume(claim, directory)
        for volume in self._all("volumes"):
            directory = self._directory / volume["metadata"]["name"]
            backing_file = directory.with_suffix(".img")
            if volume["status"].get("phase") == "Released" and backing_file.exists():
                run("umount", "--lazy", directory)
                backing_file.unlink()
                self._api.request(f"{COLLECTIONS['volumes']}/{directory.name}", "DELETE")

    def _create_volume(self, claim: Resource, directory: Path) -> None:
        """Create an ext4 filesystem that root owns, as a cloud's block storage driver would."""
        backing_file = directory.with_suffix(".img")
        with backing_file.open("wb") as file:
            file.truncate(VOLUME_BYTES)
        run("mkfs.ext4", "-q", "-m0", "-Elazy_itable_init,lazy_journal_init", backing_file)
        directory.mkdir()
        run("mount", "-o", "loop,noinit_itable", backing_file, directory)
        storage_class = claim["spec"]["storageClassName"]
        node: Resource = {"key": "kubernetes.io/hostname", "operator": "Exists"}
        if storage_class == LOCAL_CLASS:
            node |= {"operator": "In", "values": [claim["metadata"]["annotations"][SELECTED_NODE]]}
        volume = {
            "metadata": {
                "name": directory.name,
                "annotations": {"pv.kubernetes.io/provisioned-by": PROVISIONER},
            },
            "spec": {
                "capacity": claim["spec"]["resources"]["requests"],
                "accessModes": claim["spec"]["accessModes"],
                "storageClassName": storage_class,
                "persistentVolumeReclaimPolicy": "Delete",
                "local": {"path": str(directory)},
                "claimRef": {key: claim["metadata"][key] for key in ("name", "namespace", "uid")},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [node]}]}},
            },
        }
        self._api.request(COLLECTIONS["volumes"], "POST", volume)

    def update_firewall(self) -> None:
        """Give every node the same rules. A node that restarts has a new network namespace."""
        rules = firewall_rules(
            self._all("policies"), self._all("pods"), self._all("namespaces"), self._family
        )
        chain = f"{self._family} policies ingress"
        firewall = (
            f"add table {self._family} policies\n"
            f"add chain {chain} {{ type filter hook forward priority -10; }}\n"
            f"flush chain {chain}\n"
            f"add rule {chain} ct state != new accept\n"
        ) + "".join(f"add rule {chain} {rule}\n" for rule in rules)
        for path in Path("/run/netns").glob("*"):
            namespace = (path, path.stat().st_ctime_ns)
            if firewall != self._firewalls.get(namespace):
                run("nsenter", f"--net={path}", "nft", "--file", "-", stdin=firewall)
                self._firewalls[namespace] = firewall


def repeat(step: Callable[[], None]) -> NoReturn:
    while True:
        try:
            step()
        except Exception:
            traceback.print_exc()
        time.sleep(0.5)


def serve(api: Api, layout: PrivateLayout) -> NoReturn:
    for name, is_default in ((LOCAL_CLASS, "true"), (NETWORK_CLASS, "false")):
        storage_class = {
            "metadata": {
                "name": name,
                "annotations": {"storageclass.kubernetes.io/is-default-class": is_default},
            },
            "provisioner": PROVISIONER,
            "volumeBindingMode": "WaitForFirstConsumer",
        }
        api.request("/apis/storage.k8s.io/v1/storageclasses", "POST", storage_class)
    addons = Addons(api, layout)
    for step in (addons.update_firewall, *(partial(addons.mirror, kind) for kind in COLLECTIONS)):
        threading.Thread(target=repeat, args=(step,)).start()
    repeat(addons.update_volumes)
