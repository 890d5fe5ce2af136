"""Defines the scenarios, which operate a release with the commands in the documentation.

A scenario raises AssertionError if a step does not have its documented effect. The runner checks
requests and alerts.
"""

import json
import tomllib
from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass
from functools import partial
from secrets import token_hex

from tests.kube import dashboards, database, history, machines, rotation, secured, syncs
from tests.kube.api import Resource
from tests.kube.private_layout import url_host
from tests.kube.programs import REPOSITORY
from tests.kube.release import (
    CHART,
    FULL_NAME,
    LAYOUTS,
    NAME,
    SELECTOR,
    SERVERS,
    WAIT_SECONDS,
    Release,
    is_ready,
    is_terminating,
)
from tests.kube.site import Site, Version, identities, require_replaced, retry, retry_admin
from tests.support.releases import LAST_RELEASE, RELEASE_0_2, RELEASES
from tests.support.waiting import eventually

NOTHING, CURRENT = "nothing", "current"
OLDER_RELEASE = RELEASES[1]


@dataclass(frozen=True)
class Scenario:
    """Steps to run under load.

    `layouts` are those that can affect the outcome. `needs` is what must be installed beforehand:
    NOTHING, CURRENT or the commit of a release. `is_clean` means that the steps harm no drive and
    involve no earlier release, so that no shard may be reported as damaged. `setup` installs what
    the scenario needs. A scenario that `is_private` runs only in a private cluster.
    """

    name: str
    steps: Callable[[Site], None]
    layouts: tuple[str, ...] = tuple(LAYOUTS)
    needs: str = CURRENT
    is_clean: bool = True
    loses_node: bool = False
    setup: Callable[[Site, Version], None] = Site.install
    is_private: bool = False


def list_drives(release: Release) -> list[Resource]:
    drives: list[Resource] = json.loads(release.admin("drive", "list", "--json"))
    return drives


def install(site: Site) -> None:
    site.install(Version(CHART, site.image))
    # The Dockerfile tolerates a missing compiler, so a build cannot fail for lack of this module.
    site.release.kubectl("exec", "observer", "--", "python", "-c", "import gateway.s3.native_md5")


def install_image_with_current_chart(site: Site, version: Version) -> None:
    site.install(Version(CHART, version.image))


def helm_test(site: Site) -> None:
    site.release.helm("test", NAME)


def run_image(site: Site) -> None:
    """Run the image's default command without the chart, and store an object in it."""
    release, name = site.release, "image"
    keys = {"OSTRAKA_ROOT_ACCESS_KEY": "imagetest", "OSTRAKA_ROOT_SECRET_KEY": token_hex(20)}
    container = {
        "name": name,
        "image": str(site.image),
        "imagePullPolicy": "IfNotPresent",
        "env": [{"name": key, "value": value} for key, value in keys.items()],
        "securityContext": {"readOnlyRootFilesystem": True, "runAsNonRoot": True},
        "readinessProbe": {"httpGet": {"path": "/minio/health/ready", "port": 9000}},
        "volumeMounts": [{"name": "tmp", "mountPath": "/tmp"}],
    }
    spec = {"containers": [container], "volumes": [{"name": "tmp", "emptyDir": {}}]}
    release.api.request(release.path("pods"), "POST", {"metadata": {"name": name}, "spec": spec})
    eventually(lambda: is_ready(release.pod(name)), 300, "the image does not serve")
    version = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]["version"]
    assert release.kubectl("exec", name, "--", "ostraka", "--version").split()[-1] == version
    address = release.api.request(f"{release.path('pods')}/{name}")["status"]["podIP"]
    login = (f"http://{url_host(address)}:9000", *keys.values())
    assert site.observer.evaluate(f"round_trip(connect(*{login}))"), "the object has changed"
    release.kubectl("delete", "pod", name)


def upgrade(site: Site) -> None:
    """Upgrade to the current version. In mode `single`, the load pauses while the pod restarts."""
    release = site.release
    before = release.pods(*SERVERS)
    if not release.layout.nodes:
        site.observer.pause()
    release.upgrade(f"image.tag={site.image.tag}")
    require_replaced(release, before)
    site.observer.wait_for_service()
    site.observer.resume()


def rollout_restart(site: Site) -> None:
    before = site.release.pods(*SERVERS)
    site.release.kubectl("rollout", "restart", "statefulset,deployment", f"--selector={SELECTOR}")
    require_replaced(site.release, before)


def upgrade_during_rollout(site: Site) -> None:
    """Upgrade again when the first node has been replaced and the second is stopping."""
    release = site.release
    components = ("node", "gateway", "keeper")
    second = f"{FULL_NAME}-node-{release.layout.nodes - 2}"
    release.upgrade(*(f"{component}.podAnnotations.upgrade=first" for component in components))
    eventually(
        lambda: (pod := release.pod(second)) is None or is_terminating(pod),
        WAIT_SECONDS,
        "the rollout did not reach the second node",
    )
    before = release.pods(*components)
    release.upgrade(*(f"{component}.podAnnotations.upgrade=second" for component in components))
    require_replaced(release, before)


def evict_all(release: Release, *components: str) -> None:
    """Evict the pods as fast as their disruption budgets allow, as `kubectl drain` does."""
    before = release.pods(*components)
    remaining = list(before)

    def evict_remaining() -> bool:
        remaining[:] = [pod for pod in remaining if not release.evict(pod)]
        return not remaining

    eventually(evict_remaining, WAIT_SECONDS, "a disruption budget blocks evictions")
    eventually(
        lambda: not identities(before) & identities(release.recorder.pods()),
        WAIT_SECONDS,
        "evicted pods do not stop",
    )


def evict_services(site: Site) -> None:
    evict_all(site.release, "gateway", "keeper", "etcd", "console")


def evict_nodes(site: Site) -> None:
    evict_all(site.release, "node")


def scale_nodes(site: Site) -> None:
    release, layout = site.release, site.release.layout
    release.upgrade(f"node.replicas={layout.nodes + 1}")
    release.wait_for_rollout()
    added = [drive["id"] for drive in list_drives(release) if drive["slot"] is None]
    assert len(added) == layout.drives, f"the new node registered the drives {added}"
    retry_admin(release, "drive", "add", "--all")
    eventually(
        lambda: all(drive["shards"] for drive in list_drives(release) if drive["id"] in added),
        WAIT_SECONDS,
        "no shards moved to the new drives",
    )
    retry_admin(release, "drive", "drain", *added)
    retry_admin(release, "drive", "remove", *added)
    release.upgrade(f"node.replicas={layout.nodes}")


def delete_volumes(release: Release, pod: str, claims: list[str]) -> None:
    """Delete a pod with some of its claims, and wait until its successor runs with new claims."""

    def volumes() -> set[str]:
        paths = [f"{release.path('persistentvolumeclaims')}/{claim}-{pod}" for claim in claims]
        return {release.api.request(path)["spec"]["volumeName"] for path in paths}

    def is_running() -> bool:
        found = release.pod(pod)
        return bool(found and not is_terminating(found) and found["status"]["phase"] == "Running")

    before = volumes()
    release.kubectl("delete", "pvc", "--wait=false", *(f"{claim}-{pod}" for claim in claims))
    release.kubectl("delete", "pod", pod)
    eventually(is_running, 300, f"{pod} did not start with new volumes")
    assert not before & volumes(), f"{pod} still has an old volume"


def replace_volumes(site: Site) -> None:
    release = site.release
    name = f"{FULL_NAME}-node-1"
    numbers = range(1, release.layout.drives + 1)
    delete_volumes(release, name, [f"drive{number}" for number in numbers])
    for number in numbers:
        retry_admin(release, "drive", "adopt", f"/drives/{number}", pod=name)


def resize_etcd(site: Site) -> None:
    release = site.release
    before = identities(release.pods(*SERVERS))
    release.upgrade("etcd.replicas=5")
    release.wait_for_rollout()
    etcdctl = ("exec", f"{FULL_NAME}-etcd-0", "--container=etcd", "--", "etcdctl", "member")

    rows = [line.split(", ") for line in release.kubectl(*etcdctl, "list").splitlines()]
    member_ids = {row[2]: row[0] for row in rows}
    for number in (4, 3):
        remove = partial(
            release.kubectl, *etcdctl, "remove", member_ids[f"{FULL_NAME}-etcd-{number}"]
        )
        retry(release, remove, "unhealthy cluster")
    # The chart counts a removed member until the kubelet reports that its process has exited.
    retry(release, lambda: release.upgrade("etcd.replicas=3"), "members are running")
    release.wait_for_rollout()
    restarted = before - identities(release.pods(*SERVERS))
    assert not restarted, f"pods restarted: {sorted(name for name, _, _ in restarted)}"


def cold_start(site: Site) -> None:
    """Stop every pod, then start them all at once on their old volumes."""
    release = site.release
    site.observer.pause()
    release.kubectl("delete", "statefulset,deployment", f"--selector={SELECTOR}")
    eventually(lambda: not release.pods(*SERVERS), WAIT_SECONDS, "some pods do not stop")
    release.upgrade()
    release.wait_for_rollout()
    site.observer.wait_for_service()
    site.observer.resume()


def lose_metadata(site: Site) -> None:
    """Delete the metadata volume of mode `single`, with the load paused while the pod restarts."""
    release, name = site.release, f"{FULL_NAME}-store-0"
    site.observer.pause()
    delete_volumes(release, name, ["metadata"])
    eventually(lambda: is_ready(release.pod(name)), 300, "the store did not start again")
    site.observer.wait_for_service()
    site.observer.resume()


def upgrade_and_lose_metadata(site: Site) -> None:
    upgrade(site)
    site.settle()
    lose_metadata(site)


def with_history(steps: Callable[[Site], None]) -> Callable[[Site], None]:
    """Turn bucket history on before the steps, and rewind to that time after them."""

    def run(site: Site) -> None:
        keys = history.record(site.release, site.observer)
        steps(site)
        history.verify(site.release, site.observer, keys)

    return run


def restart_database(site: Site) -> None:
    """Restart the standby and then the primary. Ostraka's pods must reconnect automatically."""
    release = site.release
    before = identities(release.pods(*SERVERS))
    for name in (database.STANDBY, database.PRIMARY):
        with site.observer.expect_outage():
            release.kubectl("delete", "pod", name)
            database.wait_for_standby(release)
        site.observer.wait_for_requests(50)
    restarted = before - identities(release.pods(*SERVERS))
    assert not restarted, f"pods restarted: {sorted(name for name, _, _ in restarted)}"


def uninstall(site: Site) -> None:
    release = site.release
    site.observer.read_back()
    site.observer.is_started = False
    release.helm("uninstall", NAME)
    jobs = release.path("jobs", "batch")
    eventually(lambda: not release.api.request(jobs)["items"], 60, "a job outlived the release")
    eventually(lambda: len(release.recorder.pods()) == 1, 300, "a pod outlived the release")


SINGLE, POSTGRES = ("single",), ("postgres",)
ON_ETCD = ("3x4", "6x2")
CLUSTERS = (*ON_ETCD, *POSTGRES)
from_release_0_2 = partial(Scenario, needs=RELEASE_0_2, is_clean=False)
from_older_release = partial(Scenario, needs=OLDER_RELEASE, is_clean=False)
on_machines = partial(Scenario, layouts=("3x4",), loses_node=True, is_private=True)
on_network_volumes = partial(on_machines, setup=machines.install_on_network_volumes)
with_tls = partial(Scenario, layouts=("3x4",), setup=secured.install)
with_secrets = partial(Scenario, layouts=("3x4",), setup=syncs.install_with_helm)
from_last_release = partial(with_secrets, needs=LAST_RELEASE, is_clean=False)

STAGES = {
    "restarts": (
        Scenario("install", install, needs=NOTHING),
        Scenario("helm-test", helm_test, ("3x4", *POSTGRES, *SINGLE)),
        Scenario("run-image", run_image, SINGLE),
        Scenario("rollout-restart", rollout_restart, CLUSTERS),
        Scenario("upgrade-during-rollout", upgrade_during_rollout, ON_ETCD),
        Scenario("evict-nodes", evict_nodes, ON_ETCD),
    ),
    "services": (
        Scenario("restart-database", restart_database, POSTGRES),
        Scenario("evict-services", evict_services, ("3x4", *POSTGRES)),
        Scenario("resize-etcd", resize_etcd, ("3x4",)),
        Scenario("cold-start", cold_start, ("3x4", *POSTGRES)),
        Scenario("lose-metadata", lose_metadata, SINGLE),
        Scenario("uninstall", uninstall, ("3x4", *SINGLE)),
    ),
    "drives": (
        Scenario("scale-nodes", scale_nodes, CLUSTERS),
        Scenario("replace-volumes", replace_volumes, CLUSTERS, is_clean=False, loses_node=True),
    ),
    "local-volumes": (
        on_machines("drain-machines", machines.drain_each),
        on_machines("shared-gateway-machine", machines.gather_gateways),
        on_machines("power-failure", machines.cut_power, is_clean=False),
        on_machines("replace-machine", machines.replace_with_volumes, is_clean=False),
    ),
    "network-volumes": (
        on_network_volumes("move-to-new-machine", machines.move_to_new_machine),
        on_network_volumes("dead-machine", machines.replace_dead_machine, is_clean=False),
    ),
    "zones": (on_machines("two-zones", machines.drain_each, setup=machines.install_in_two_zones),),
    "tls": (
        with_tls("tls-helm-test", helm_test),
        with_tls("tls-defragment-etcd", secured.defragment_etcd),
        with_tls("tls-snapshot-etcd", secured.snapshot_etcd),
        with_tls("tls-dashboards", dashboards.check),
        with_tls("tls-rollout-restart", rollout_restart),
    ),
    "syncs": (with_secrets("sync", syncs.sync_repeatedly, setup=syncs.install_with_sync),),
    "synced-release": (
        from_last_release("sync-upgrade", syncs.sync_repeatedly, setup=syncs.install_with_sync),
    ),
    "pruned-release": (
        from_last_release(
            "sync-prune",
            syncs.restore_pruned_secrets,
            setup=syncs.install_with_sync,
            loses_node=True,
            is_private=True,
        ),
    ),
    "rollback": (from_last_release("rollback", syncs.roll_back, layouts=("3x4", *SINGLE)),),
    "rotation": (
        from_last_release(
            "rotate-secrets",
            rotation.rotate_and_roll_back,
            layouts=("3x4", *SINGLE),
            setup=rotation.install,
            is_private=True,
        ),
    ),
    "earlier-image": (
        from_last_release("earlier-image", helm_test, setup=install_image_with_current_chart),
    ),
    "release-0.2": (
        from_release_0_2("upgrade", with_history(upgrade), CLUSTERS),
        from_release_0_2(
            "upgrade-and-lose-metadata", with_history(upgrade_and_lose_metadata), SINGLE
        ),
    ),
    "older-release": (
        from_older_release("older-upgrade", upgrade, ON_ETCD),
        from_older_release("older-upgrade-and-lose-metadata", upgrade_and_lose_metadata, SINGLE),
    ),
}
"""The scenarios in groups of a few minutes, each of which has its own installation."""
SCENARIO_NAMES = [scenario.name for stage in STAGES.values() for scenario in stage]


def plan(layouts: Iterable[str], names: Container[str]) -> list[tuple[str, str, list[Scenario]]]:
    """Return each layout and stage to which some of the named scenarios apply, and those scenarios."""
    return [
        (layout, stage, chosen)
        for layout in layouts
        for stage, scenarios in STAGES.items()
        if (chosen := [item for item in scenarios if item.name in names and layout in item.layouts])
    ]
