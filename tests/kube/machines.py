"""Scenarios that drain, kill and replace the machines of the private cluster."""

from tests.kube.api import Resource
from tests.kube.private_addons import NETWORK_CLASS
from tests.kube.private_cluster import PrivateCluster
from tests.kube.private_layout import DEFAULT_ZONE, ZONE_LABEL
from tests.kube.release import MACHINES, WAIT_SECONDS, Release, is_terminating
from tests.kube.site import Site, Version, retry_admin
from tests.support.waiting import eventually

OUT_OF_SERVICE = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"
REQUESTS_WITHOUT_MACHINE = 60
"""The number of requests that must succeed while a machine is off."""


def private_cluster(release: Release) -> PrivateCluster:
    assert release.cluster.private, "this scenario needs the private cluster"
    return release.cluster.private


def restore(release: Release) -> None:
    """Leave three running, schedulable machines in one zone, also after an aborted scenario."""
    cluster = release.cluster.private
    if cluster is None:
        return
    for machine in cluster.workers():
        if not cluster.is_running(machine):
            remove(release, machine)
    for machine in cluster.workers()[MACHINES:]:
        remove(release, machine)
    while len(cluster.workers()) < MACHINES:
        add(release)
    release.kubectl("uncordon", *cluster.workers())
    label_zones(release, [DEFAULT_ZONE] * MACHINES)


def label_zones(release: Release, zones: list[str]) -> None:
    for machine, zone in zip(private_cluster(release).workers(), zones, strict=True):
        release.kubectl("label", "node", machine, "--overwrite", f"{ZONE_LABEL}={zone}")


def install_in_two_zones(site: Site, version: Version) -> None:
    label_zones(site.release, ["a", "a", "b"])
    site.install(version)


def install_on_network_volumes(site: Site, version: Version) -> None:
    storage = {"storageClass": NETWORK_CLASS}
    site.install(version, {"node": {"drives": storage}, "etcd": {**storage, "snapshots": storage}})


def add(release: Release) -> None:
    cluster = private_cluster(release)
    machine = cluster.unused_node_name()
    cluster.start_node(machine)
    release.recorder.note(f"{machine} was added")


def remove(release: Release, machine: str) -> None:
    private_cluster(release).delete_node(machine)
    release.kubectl("delete", "node", "--ignore-not-found", machine)


def kill(release: Release, machine: str) -> None:
    release.recorder.note(f"{machine} loses power")
    private_cluster(release).kill_node(machine)


def drain(release: Release, machine: str) -> None:
    options = ("--ignore-daemonsets", "--delete-emptydir-data")
    release.kubectl("drain", machine, *options, timeout_seconds=WAIT_SECONDS)


def pods_on(release: Release, machine: str, *components: str) -> list[Resource]:
    return [pod for pod in release.pods(*components) if pod["spec"].get("nodeName") == machine]


def replace_pod(release: Release, pod: Resource) -> None:
    name = pod["metadata"]["name"]
    release.kubectl("delete", "pod", name)
    eventually(lambda: not release.pod(name), WAIT_SECONDS, f"{name} does not stop")
    release.wait_for_rollout()


def separate_gateways(release: Release) -> None:
    """Delete a gateway while all share one machine, which is the remedy that the manual gives.

    A drain can leave them so, because a machine that has just returned is tainted for a moment.
    """

    def are_separate() -> bool:
        pods = release.pods("gateway")
        if len({pod["spec"]["nodeName"] for pod in pods}) > 1:
            return True
        replace_pod(release, pods[0])
        return False

    eventually(are_separate, WAIT_SECONDS, "all gateways stay on one machine")


def require_spread(release: Release) -> None:
    """Require that each machine gets one storage pod and one etcd member, and may stop again."""
    release.wait_for_rollout()
    separate_gateways(release)
    for component in ("node", "etcd"):
        machines = sorted(pod["spec"]["nodeName"] for pod in release.pods(component))
        assert machines == private_cluster(release).workers(), f"{component} runs on {machines}"
    answer = release.admin_json("ok-to-stop", machines[0], "--wait=4m")
    assert answer["ok"], answer["reason"]


def busiest_machine(site: Site) -> str:
    """Return the machine of etcd's leader, whose loss disturbs the most."""
    ((labels, _),) = site.observer.query("etcd_server_is_leader == 1")
    leader = site.release.pod(labels["pod"])
    assert leader
    return str(leader["spec"]["nodeName"])


def drain_each(site: Site) -> None:
    """Drain and reboot each machine. Only the disruption budgets delay the next drain."""
    release, cluster = site.release, private_cluster(site.release)
    require_spread(release)
    for machine in cluster.workers():
        drain(release, machine)
        kill(release, machine)
        other = next(name for name in cluster.workers() if name != machine)
        assert not release.admin_json("ok-to-stop", other)["ok"], f"{other} may stop as well"
        site.observer.wait_for_requests(REQUESTS_WITHOUT_MACHINE)
        cluster.start_node(machine)
        release.kubectl("uncordon", machine)
    require_spread(release)


def gather_gateways(site: Site) -> None:
    """Move all gateways to one machine, which must not stop until they are separate again."""
    release = site.release
    require_spread(release)
    machine, *others = private_cluster(release).workers()
    release.kubectl("cordon", *others)
    for other in others:
        for pod in pods_on(release, other, "gateway"):
            replace_pod(release, pod)
    release.kubectl("uncordon", *others)
    eventually(
        lambda: "no gateway" in release.admin_json("ok-to-stop", machine)["reason"],
        60,
        f"ok-to-stop does not notice that {machine} has all gateways",
    )
    require_spread(release)


def kill_unexpectedly(site: Site) -> str:
    """Kill a machine, and return its name once requests succeed without it.

    Until Kubernetes notices the failure, the service sends connections to the dead gateway.
    """
    release, machine = site.release, busiest_machine(site)
    with site.observer.expect_outage(loses_connections=True):
        kill(release, machine)
        release.kubectl("wait", f"node/{machine}", "--for=condition=Ready=Unknown", "--timeout=4m")
    site.observer.wait_for_requests(REQUESTS_WITHOUT_MACHINE)
    return machine


def cut_power(site: Site) -> None:
    private_cluster(site.release).start_node(kill_unexpectedly(site))
    require_spread(site.release)


def replace_dead_machine(site: Site) -> None:
    """Free the network volumes of a dead machine with a taint, and then add a new machine."""
    release = site.release
    machine = kill_unexpectedly(site)
    release.kubectl("taint", "node", machine, OUT_OF_SERVICE)
    eventually(
        lambda: not pods_on(release, machine, "node", "etcd"),
        300,
        "the dead machine keeps its pods",
    )
    remove(release, machine)
    site.observer.wait_for_requests(REQUESTS_WITHOUT_MACHINE)
    add(release)
    require_spread(release)


def move_to_new_machine(site: Site) -> None:
    """Remove a machine before its successor exists. No pod may settle on the remaining two."""
    release, machine = site.release, busiest_machine(site)
    drain(release, machine)
    remove(release, machine)
    site.observer.wait_for_requests(REQUESTS_WITHOUT_MACHINE)
    add(release)
    require_spread(release)


def replace_with_volumes(site: Site) -> None:
    """Replace a machine, whose local volumes are lost with it, by one with another name."""
    release, machine = site.release, busiest_machine(site)
    (storage_pod,) = [pod["metadata"]["name"] for pod in pods_on(release, machine, "node")]
    (etcd_pod,) = [pod["metadata"]["name"] for pod in pods_on(release, machine, "etcd")]
    numbers = range(1, release.layout.drives + 1)
    add(release)
    drain(release, machine)
    remove(release, machine)
    claims = [f"data-{etcd_pod}", *(f"drive{number}-{storage_pod}" for number in numbers)]
    release.kubectl("delete", "pvc", "--wait=false", *claims)
    release.kubectl("delete", "pod", storage_pod, etcd_pod)

    def is_running() -> bool:
        pod = release.pod(storage_pod)
        return bool(pod and not is_terminating(pod) and pod["status"]["phase"] == "Running")

    eventually(is_running, 300, f"{storage_pod} did not start on the new machine")
    for number in numbers:
        retry_admin(release, "drive", "adopt", f"/drives/{number}", pod=storage_pod)
    require_spread(release)
