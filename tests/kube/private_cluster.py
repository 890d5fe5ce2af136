"""Starts, enters and stops a Kubernetes cluster that leaves this machine's settings alone.

The cluster has its own network, mount, PID, IPC, UTS and cgroup namespaces and no route to the
outside. Each node has another set of namespaces inside the cluster's. All cgroups are descendants
of the caller's, so the caller's limits apply to them.
"""

import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.kube.images import PAUSE, Image, OfflineBuilder
from tests.kube.private_layout import (
    CLIENT_NODE,
    DEFAULT_ZONE,
    FIRST_NODES,
    NODE_NAMES,
    PRIVATE_LAYOUTS,
)
from tests.kube.private_sandbox import Sandbox, configure_network, own_cgroups
from tests.kube.programs import (
    SEARCH_PATH,
    CommandFailed,
    Unavailable,
    cache_lock,
    install_kubernetes,
    log,
    require_etcd,
    require_root_and_debian_packages,
    run,
)

CPU_SHARES = 65536
"""The weight of 64 processes. On a busy machine, starved pods would fail their probes."""
NODE_CPU_SHARES = 2048


class PrivateCluster:
    def __init__(self, context: str) -> None:
        self.layout = PRIVATE_LAYOUTS[context]
        self._sandbox = Sandbox(self.layout.state, "tests.kube.private_control_plane")

    def prepare(self) -> None:
        """Install what the cluster needs, or raise Unavailable."""
        if not Path("/sys/fs/cgroup/cpu/cpu.shares").exists():
            raise Unavailable(
                "The private cluster needs Linux with cgroup v1. "
                "Start a cluster with kind or k3s, and name it with CONTEXT=NAME."
            )
        if self.layout.ip_version == 6 and not Path("/proc/net/if_inet6").exists():
            raise Unavailable(f"The cluster {self.layout.context} needs a kernel with IPv6.")
        require_root_and_debian_packages()
        try:
            run("unshare", "--mount", "--net", "--pid", "--cgroup", "--fork", "true")
        except CommandFailed as error:
            raise Unavailable(f"The private cluster needs to create namespaces: {error}") from error
        require_etcd()
        install_kubernetes()

    def enter(self) -> list[str]:
        """Return the prefix that runs a command in the cluster, where service names resolve."""
        if self._sandbox.first_process() is None:
            raise Unavailable("The private cluster is not running. Run: python -m tests.kube up")
        return [
            *self._sandbox.enter(), "env", f"--chdir={Path.cwd()}", f"PATH={SEARCH_PATH}",
            f"HOME={self.layout.state / 'home'}", f"KUBECONFIG={self.layout.kubeconfig}",
            "AWS_EC2_METADATA_DISABLED=true",
        ]  # fmt: skip

    def start(self) -> bool:
        """Start the cluster unless it is running, and return whether it was started."""
        state = self.layout.state
        with cache_lock(self.layout.context):
            if self._sandbox.first_process() is not None:
                return False
            OfflineBuilder().pause()
            self._delete_state()
            log(f"starting the private cluster; its logs are in {state}")
            state.mkdir(mode=0o700)
            name = f"ostraka-{self.layout.context}-{os.getpid()}"
            try:
                self._sandbox.create_cgroups([path / name for path in own_cgroups()], CPU_SHARES)
                self._sandbox.start(["unshare", "--net"], self.layout.context, require_etcd())
                # `ip netns` prepares its directory at the first call, which must run alone.
                self.start_node(FIRST_NODES[0])
                with ThreadPoolExecutor(len(FIRST_NODES)) as pool:
                    list(pool.map(self.start_node, FIRST_NODES[1:]))
            except BaseException:
                self._sandbox.kill()
                raise
            return True

    def stop(self) -> None:
        """Stop the cluster and delete its state. Tools and images stay cached."""
        with cache_lock(self.layout.context):
            self._delete_state()

    def _delete_state(self) -> None:
        self._sandbox.kill()
        if self.layout.state.exists():
            shutil.rmtree(self.layout.state)

    def _node(self, name: str) -> Sandbox:
        return Sandbox(self.layout.node_directory(name), "tests.kube.private_node")

    def nodes(self) -> list[str]:
        """Return the names of the nodes, including killed ones."""
        return [name for name in NODE_NAMES if self._node(name).directory.exists()]

    def workers(self) -> list[str]:
        return [name for name in self.nodes() if name != CLIENT_NODE]

    def unused_node_name(self) -> str:
        return next(name for name in NODE_NAMES if name not in self.nodes())

    def is_running(self, node: str) -> bool:
        return self._node(node).first_process() is not None

    def start_node(self, name: str, zone: str = DEFAULT_ZONE) -> None:
        """Start a new node, or a killed one with its files, and wait until it is ready."""
        node, prefix = self._node(name), self.enter()
        node.directory.mkdir(exist_ok=True)
        node.create_cgroups([path / name for path in self._sandbox.cgroups()], NODE_CPU_SHARES)
        # The other nodes remember the MAC address of a node that restarts.
        address = f"02:00:00:00:01:{NODE_NAMES.index(name):02x}"
        configure_network(
            f"netns add {name}",
            f"link add {name} type veth peer name eth0 address {address} netns {name}",
            f"link set {name} master lan up",
            prefix=prefix,
        )
        wrapper = [*self._sandbox.enter_namespaces(), "nsenter", f"--net=/run/netns/{name}"]
        node.start(wrapper, self.layout.context, name, zone, str(PAUSE))
        self._import(name, PAUSE.archive)
        if name != CLIENT_NODE:
            for archive in self._imported(CLIENT_NODE):
                if archive.exists():
                    self._import(name, archive)
        for condition in ("create", "condition=Ready"):
            arguments = ("wait", f"--for={condition}", f"node/{name}", "--timeout=100s")
            run("kubectl", *arguments, prefix=prefix)

    def kill_node(self, name: str) -> None:
        """Stop a node as a power failure would, so that its peers see no connection close."""
        configure_network(f"link delete {name}", f"netns delete {name}", prefix=self.enter())
        self._node(name).kill()

    def delete_node(self, name: str) -> None:
        """Kill a node and delete its files. Kubernetes is not told."""
        if self.is_running(name):
            self.kill_node(name)
        shutil.rmtree(self._node(name).directory)

    def load(self, image: Image) -> None:
        """Import an image on the running nodes. Nodes that start later also get it."""
        nodes = list(filter(self.is_running, self.nodes()))
        with ThreadPoolExecutor(len(nodes)) as pool:
            list(pool.map(lambda name: self._import(name, image.archive), nodes))

    def _imported(self, node: str) -> list[Path]:
        record = self._node(node).directory / "images"
        return list(map(Path, record.read_text().splitlines())) if record.exists() else []

    def _import(self, name: str, archive: Path) -> None:
        if archive in self._imported(name):
            return
        node = self._node(name)
        command = ("ctr", "--namespace=k8s.io", "images", "import", archive)
        run(*command, prefix=node.enter(), timeout_seconds=900)
        with (node.directory / "images").open("a") as record:
            print(archive, file=record)
