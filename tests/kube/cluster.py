"""Runs kubectl and Helm against one explicitly chosen cluster, and loads images into it."""

import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.kube.api import Api
from tests.kube.images import Image
from tests.kube.private_cluster import PrivateCluster
from tests.kube.private_layout import IPV4, PRIVATE_LAYOUTS
from tests.kube.programs import SEARCH_PATH, Unavailable, is_installed, log, run
from tests.support.waiting import eventually

PRIVATE = IPV4.context
"""The context name that selects the private cluster."""


def choose_context(named: str) -> str:
    """Return the context to test in. The current context is never used: it may be production."""
    if named:
        return named
    if os.environ.get("KUBECONFIG") or (Path.home() / ".kube/config").exists():
        raise Unavailable(
            "A kubeconfig exists, but no context was named. Name a disposable cluster with "
            f"CONTEXT=NAME, or start the private cluster with CONTEXT={PRIVATE}."
        )
    return PRIVATE


@dataclass(frozen=True)
class Cluster:
    context: str
    prefix: list[str]
    api: Api
    private: PrivateCluster | None

    def kubectl(self, *arguments: str, stdin: str = "", timeout_seconds: float = 300) -> str:
        command = ("kubectl", f"--context={self.context}", *arguments)
        return run(*command, prefix=self.prefix, stdin=stdin, timeout_seconds=timeout_seconds)

    def helm(self, *arguments: str, stdin: str = "") -> str:
        command = ("helm", f"--kube-context={self.context}", *arguments)
        return run(*command, prefix=self.prefix, stdin=stdin, timeout_seconds=660)

    def load(self, image: Image) -> None:
        """Make a locally built image available to the cluster's nodes."""
        if not image.is_local:
            return
        if self.private:
            self.private.load(image)
            return
        nodes = self.api.request("/api/v1/nodes")["items"]
        if all(
            any(str(image) in known["names"] for known in node["status"].get("images", []))
            for node in nodes
        ):
            return
        is_k3s = "k3s" in nodes[0]["status"]["nodeInfo"]["kubeletVersion"]
        if self.context.startswith("kind-") and is_installed("kind"):
            name = self.context.removeprefix("kind-")
            command = ["kind", "load", "image-archive", f"--name={name}"]
        elif is_k3s and len(nodes) == 1 and is_installed("k3s"):
            command = ["k3s", "ctr", "images", "import"]
        else:
            raise Unavailable(
                f"The image {image} cannot be loaded into {self.context}. "
                f"Import {image.archive} on each of its nodes, and try again."
            )
        log(f"loading {image}")
        run(*command, image.archive, prefix=self.prefix, timeout_seconds=900)


@contextmanager
def connect(context: str) -> Iterator[Cluster]:
    private = PrivateCluster(context) if context in PRIVATE_LAYOUTS else None
    prefix = private.enter() if private else []
    with tempfile.TemporaryDirectory() as directory:
        api = Api(Path(directory, "api.sock"))
        cluster = Cluster(context, prefix, api, private)
        cluster.kubectl("get", "--raw=/version", timeout_seconds=60)
        command = ["kubectl", f"--context={context}", "proxy", f"--unix-socket={api.socket_path}"]
        with subprocess.Popen(
            [*prefix, *command],
            env={**os.environ, "PATH": SEARCH_PATH},
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        ) as proxy:
            try:
                eventually(api.socket_path.exists, 60, "kubectl proxy did not start")
                yield cluster
            finally:
                os.killpg(proxy.pid, signal.SIGKILL)
