"""Syncs, upgrades and rolls back on a live API server, and checks that no generated secret changes.

No kubelet runs. The scripts of the pods run as processes, with the tokens of their service accounts.
"""

import json
import subprocess
import sys
import uuid

import pytest
import yaml  # type: ignore[import-untyped]

from tests.helm.generate import CHART
from tests.helm.test_live import make_namespace, secrets, server  # noqa: F401
from tests.kube.programs import TOOLS, CommandFailed, install_kubernetes, run
from tests.support.releases import LAST_RELEASE, extract_release

pytestmark = [pytest.mark.kube, pytest.mark.timeout(900)]
VALUES = "console.enabled=true,provisioning.enabled=true,provisioning.users[0].name=ann"
SELECTOR = "app.kubernetes.io/instance=pots"
WAYS = {
    "client": (),
    "server": ("--server-side",),
    "prune": ("--prune", f"--selector={SELECTOR}", "--prune-allowlist=core/v1/Secret"),
}


class Namespace:
    def __init__(self, api, name, folder, mode):
        install_kubernetes()
        make_namespace(api, name)
        self.api, self.name, self.folder, self.mode = api, name, folder, mode
        (folder / "config").write_text(api.kubeconfig())
        self.options = (f"--kubeconfig={folder}/config", f"--namespace={name}")
        self.values = f"--set={VALUES},mode={mode},node.replicas=3,node.drives.count=4"

    def kubectl(self, *arguments, stdin=""):
        return run(TOOLS / "bin/kubectl", *self.options, *arguments, stdin=stdin)

    def helm(self, *arguments):
        return run(TOOLS / "bin/helm", *self.options, *arguments)

    def upgrade(self, chart, *options):
        self.helm("upgrade", "--install", "pots", chart, "--no-hooks", self.values, *options)

    def sync(self, chart, way, *options):
        manifests = self.helm("template", "pots", chart, self.values, *options)
        self.kubectl("apply", "--filename=-", *WAYS[way], stdin=manifests)

    def secrets(self):
        return secrets(self.api, self.name)

    def start_script(self, pod, container, pod_name):
        root = self.folder / pod_name
        (root / "scripts").mkdir(parents=True, exist_ok=True)
        scripts = json.loads(self.kubectl("get", "configmap/pots-ostraka-scripts", "-ojson"))
        for file, text in scripts["data"].items():
            (root / "scripts" / file).write_text(text)
        (root / "etc/ostraka/key").mkdir(parents=True, exist_ok=True)
        (root / "token").write_text(self.kubectl("create", "token", pod["serviceAccountName"]))
        (root / "ca.crt").write_text(self.api.certificate.read_text())

        def relocate(text):
            return f"{root}{text}" if text.startswith("/") else text

        variables = {e["name"]: relocate(e.get("value", pod_name)) for e in container["env"]} | {
            "KUBERNETES_SERVICE_HOST": "127.0.0.1",
            "KUBERNETES_SERVICE_PORT": self.api.url.rpartition(":")[2],
            "IDENTITY_FOLDER": str(root),
        }
        words = map(relocate, [*container["command"][1:], *container["args"]])
        return subprocess.Popen([sys.executable, *words], env=variables)

    def run_pods(self):
        """Run the jobs and init containers that generate secrets."""
        started = []
        for workload in yaml.safe_load(self.kubectl("get", "jobs,sts", "-oyaml"))["items"]:
            pod = workload["spec"]["template"]["spec"]
            for container in [*pod.get("initContainers", []), *pod["containers"]]:
                if container["name"] in ("secrets", "cluster-key"):
                    started += [
                        self.start_script(pod, container, f"{workload['metadata']['name']}-{n}")
                        for n in range(workload["spec"].get("replicas", 1))
                    ]
        try:
            assert {process.wait(120) for process in started} == {0}
        finally:
            for process in started:
                process.kill()


@pytest.fixture(params=["single", "cluster"])
def space(server, request, tmp_path):  # noqa: F811
    return Namespace(server, f"n{uuid.uuid4().hex[:8]}", tmp_path, request.param)


@pytest.fixture(scope="module")
def old_chart(tmp_path_factory):
    directory = tmp_path_factory.mktemp("old") / "source"
    return extract_release(LAST_RELEASE, directory, "helm") / "helm/ostraka"


@pytest.mark.parametrize("way", WAYS)
def test_repeated_syncs_succeed_and_keep_the_secrets(space, way):
    space.sync(CHART, way)
    space.run_pods()
    first = space.secrets()
    assert len(first) == (3 if space.mode == "single" else 4)
    for options in ((), ("--set=image.tag=next,jobs.priorityClassName=high",)):
        space.sync(CHART, way, *options)
        space.run_pods()
        assert space.secrets() == first


@pytest.mark.parametrize("way", ["client", "server"])
def test_syncs_keep_the_secrets_of_an_older_chart(space, old_chart, way):
    space.sync(old_chart, way)
    if space.mode == "single":
        space.run_pods()
    first = space.secrets()
    space.sync(CHART, way)
    assert space.secrets() == first
    space.run_pods()
    space.sync(CHART, "prune" if way == "client" else way)
    assert space.secrets() == first


@pytest.mark.parametrize("server_side", ["true", "false"])
def test_upgrades_and_rollbacks_keep_the_secrets_of_an_older_chart(space, old_chart, server_side):
    space.upgrade(old_chart, f"--server-side={server_side}")
    if space.mode == "single":
        space.run_pods()
    first = space.secrets()
    for _ in range(2):
        space.upgrade(CHART)
        assert space.secrets() == first
    for revision in ("1", "3", "2", "1"):
        space.helm("rollback", "pots", revision, "--no-hooks")
        assert space.secrets() == first, revision


def test_rollback_does_not_undo_a_rotation(space):
    space.upgrade(CHART)
    space.run_pods()
    space.upgrade(CHART)
    assert space.kubectl("get", "roles", "-oname") == "", "complete secrets need no permissions"
    space.kubectl("patch", "secret/pots-ostraka-root", '-p={"stringData":{"secret-key":"rotated"}}')
    rotated = space.secrets()
    space.helm("rollback", "pots", "1", "--no-hooks")
    space.run_pods()
    assert space.secrets() == rotated


def test_sync_with_another_mode_fails(space):
    space.sync(CHART, "client")
    space.run_pods()
    first = space.secrets()
    other = "single" if space.mode == "cluster" else "cluster"
    with pytest.raises(CommandFailed, match="pots-ostraka-mode"):
        space.sync(CHART, "prune", f"--set=mode={other}")
    assert space.secrets() == first
