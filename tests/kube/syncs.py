"""Scenarios that must keep the generated secrets: Argo CD's syncs and Helm's rollbacks.

The runner reports every secret that changes.
"""

import json

from tests.kube.api import Resource
from tests.kube.programs import run
from tests.kube.release import CHART, COMPONENT, FULL_NAME, NAME, SELECTOR, SERVERS, Release
from tests.kube.site import Site, Version, identities, require_replaced
from tests.support.waiting import eventually

VALUES = {
    "provisioning": {
        "accounts": [{"name": "lab", "email": "lab@example.com"}],
        "users": [{"name": "backup"}],
    }
}
GENERATED_SECRETS = ("root", "cluster-key", "account-lab", "user-backup")
REQUESTS_WITHOUT_SECRETS = 400
"""These take over a minute, in which each kubelet tries to refresh the mounts of the old pods."""
TRACKING_LABEL = "ostraka.test/synced"
PRUNED_KINDS = "secrets,configmaps,services,jobs,cronjobs,serviceaccounts,roles,rolebindings"


def require_secrets(release: Release) -> None:
    suffixes = (*GENERATED_SECRETS, *(["console"] if release.layout.nodes else []))
    missing = {f"{FULL_NAME}-{suffix}" for suffix in suffixes} - release.secret_watch.names()
    assert not missing, f"the secrets {sorted(missing)} were not generated"


def install_with_helm(site: Site, version: Version) -> None:
    site.install(version, VALUES)
    require_secrets(site.release)


def install_with_sync(site: Site, version: Version) -> None:
    sync(site.release, site.release.render(version.chart, site.values(version, VALUES)))
    site.start_load()
    require_secrets(site.release)


def annotation(item: Resource, name: str) -> str:
    return str((item["metadata"].get("annotations") or {}).get(name, ""))


def sync(release: Release, objects: list[Resource], *options: str) -> None:
    """Apply rendered objects as Argo CD does: replace hooks, wait for jobs, and prune the rest."""

    def key(item: Resource) -> str:
        return f"{item['kind']}/{item['metadata']['name']}"

    for item in objects:
        item["metadata"].setdefault("labels", {})[TRACKING_LABEL] = "true"
    if hooks := [key(item) for item in objects if annotation(item, "helm.sh/hook")]:
        release.kubectl("delete", "--ignore-not-found", *hooks)
    listed = {"apiVersion": "v1", "kind": "List", "items": objects}
    release.kubectl("apply", "--filename=-", *options, stdin=json.dumps(listed))
    jobs = [key(item) for item in objects if item["kind"] == "Job"]
    release.kubectl("wait", "--for=condition=Complete", "--timeout=10m", *jobs, timeout_seconds=660)
    live = release.kubectl("get", PRUNED_KINDS, f"--selector={TRACKING_LABEL}", "--output=json")
    if obsolete := [
        key(item)
        for item in json.loads(live)["items"]
        if key(item) not in map(key, objects)
        and "Prune=false" not in annotation(item, "argocd.argoproj.io/sync-options")
    ]:
        release.kubectl("delete", *obsolete)


def sync_repeatedly(site: Site) -> None:
    """Sync the current chart four times. Only the first sync, if it upgrades, may restart pods."""
    release = site.release
    values = site.values(Version(CHART, site.image), VALUES)
    sync(release, release.render(CHART, values))
    site.settle()
    before = identities(release.pods(*SERVERS))
    for options in ((), ("--server-side", "--force-conflicts"), ()):
        sync(release, release.render(CHART, values), *options)
        site.settle()
    restarted = before - identities(release.pods(*SERVERS))
    assert not restarted, f"pods restarted: {sorted(name for name, _, _ in restarted)}"


def restore_pruned_secrets(site: Site) -> None:
    """Let `kubectl apply --prune` delete the secrets of 0.3.0, and restore them from the old pods."""
    release = site.release

    def read_secrets() -> list[Resource]:
        paths = [
            f"{release.path('secrets')}/{FULL_NAME}-{name}" for name in ("root", "cluster-key")
        ]
        return [release.api.request(path)["data"] for path in paths]

    def is_key_missing_in_a_pod() -> bool:
        return any(
            status["name"] == "cluster-key" and status["restartCount"]
            for pod in release.pods("node")
            for status in pod["status"].get("initContainerStatuses", [])
        )

    account = f"{release.path('secrets')}/{FULL_NAME}-account-lab"
    keys_of_clients = json.dumps({"data": release.api.request(account)["data"]})
    secrets, before = read_secrets(), release.pods(*SERVERS)
    objects = release.render(CHART, site.values(Version(CHART, site.image), VALUES))
    listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
    prune = ("--prune", f"--selector={SELECTOR}", "--prune-allowlist=core/v1/Secret")
    release.kubectl("apply", "--filename=-", *prune, stdin=listed)
    eventually(is_key_missing_in_a_pod, 300, "no storage pod misses the cluster key")
    site.observer.wait_for_requests(REQUESTS_WITHOUT_SECRETS)
    script = CHART.parent / "restore-secrets.sh"
    assert release.cluster.private, "the script uses the current context"
    run(script, release.namespace, NAME, prefix=release.cluster.prefix)
    assert read_secrets() == secrets, "the restored secrets differ"
    release.kubectl(
        "patch", f"secret/{FULL_NAME}-account-lab", "--patch-file=/dev/stdin", stdin=keys_of_clients
    )
    require_replaced(release, before)
    release.secret_watch.take_changes()
    sync(release, objects)


def is_upgrade_finished(release: Release) -> bool:
    return bool(release.admin_json("status")["format"]["is_upgrade_finished"])


def roll_back(site: Site) -> None:
    """Upgrade, roll back, upgrade again, and finish. In mode `single`, restarts pause the load."""
    release = site.release

    def upgrade() -> None:
        release.upgrade(f"image.tag={site.image.tag}")

    for step in (upgrade, lambda: release.helm("rollback", NAME, "1"), upgrade):
        before = release.pods(*SERVERS)
        if not release.layout.nodes:
            site.observer.pause()
        step()
        require_replaced(release, before)
        site.observer.wait_for_service()
        site.observer.read_back()
        site.observer.resume()
        site.settle()
    assert not is_upgrade_finished(release), "the upgrade finished by itself"
    release.upgrade("upgrade.finish=true")
    job = ("job", f"--selector={COMPONENT}=finish")
    release.kubectl("wait", "--for=condition=Complete", "--timeout=4m", *job)
    eventually(lambda: is_upgrade_finished(release), 60, "the upgrade is still unfinished")
