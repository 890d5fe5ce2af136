"""The first process of a node of the private cluster: starts containerd, kubelet and kube-proxy."""

import json
import socket
import sys
from pathlib import Path
from resource import RLIMIT_NOFILE, getrlimit

from tests.kube.private_layout import (
    CLIENT_NODE,
    CLIENT_TAINT,
    PRIVATE_LAYOUTS,
    ZONE_LABEL,
    PrivateLayout,
)
from tests.kube.private_sandbox import configure_network, isolate, reap_children, start_program
from tests.support.waiting import eventually

CONTAINERD_SOCKET = Path("/run/containerd/containerd.sock")
CONTAINERD_CONFIG = """
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs",
  "io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.devmapper",
  "io.containerd.snapshotter.v1.zfs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause_image}"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {{bin_dir = "/usr/lib/cni", conf_dir = "{directory}/cni"}}
"""
FORWARDING_SYSCTLS = {
    4: ("ipv4/ip_forward", "bridge/bridge-nf-call-iptables"),
    6: ("ipv6/conf/all/forwarding", "bridge/bridge-nf-call-ip6tables"),
}
"""Settings for each IP version, all of which belong to the network namespace."""


def write_configuration(layout: PrivateLayout, node: str, pause_image: str) -> None:
    gateway = layout.pod_gateway(node)
    addresses = {
        "type": "host-local",
        "ranges": [[{"subnet": layout.pod_subnet(node), "gateway": gateway}]],
        "routes": [{"dst": "::/0" if layout.ip_version == 6 else "0.0.0.0/0", "gw": gateway}],
    }
    bridge = {"type": "bridge", "bridge": "cni0", "hairpinMode": True, "ipam": addresses}
    taints = [{"key": CLIENT_TAINT, "effect": "NoSchedule"}] if node == CLIENT_NODE else []
    kubelet = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "address": layout.node_address(node),
        "authentication": {
            "x509": {"clientCAFile": str(layout.state / "ca.crt")},
            "webhook": {"enabled": False},
        },
        "authorization": {"mode": "AlwaysAllow"},
        "registerWithTaints": taints,
        "containerRuntimeEndpoint": f"unix://{CONTAINERD_SOCKET}",
        "runtimeRequestTimeout": "10m",
        "cgroupDriver": "cgroupfs",
        "failCgroupV1": False,
        "failSwapOn": False,
        "clusterDNS": [layout.control_plane_address],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        "volumePluginDir": "/var/lib/kubelet/volume-plugins",
        # Change no kernel setting, raise no limit, and claim no protection from the OOM killer.
        "protectKernelDefaults": True,
        "maxOpenFiles": getrlimit(RLIMIT_NOFILE)[1],
        "oomScoreAdj": 0,
        # The disk is shared with other work, and deleted images could not be pulled again.
        "evictionHard": {"memory.available": "0%"},
        "imageGCHighThresholdPercent": 100,
    }
    Path("cni").mkdir(exist_ok=True)
    files = {
        "kubelet.json": json.dumps(kubelet),
        "cni/pods.conflist": json.dumps(
            {"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}
        ),
        "containerd.toml": CONTAINERD_CONFIG.format(pause_image=pause_image, directory=Path.cwd()),
    }
    for name, text in files.items():
        Path(name).write_text(text)


def create_network(layout: PrivateLayout, node: str) -> None:
    """Route between the pods' bridge and `eth0`, which leads to the other nodes and no further."""
    socket.sethostname(node)
    for name in FORWARDING_SYSCTLS[layout.ip_version]:
        Path("/proc/sys/net", name).write_text("1")
    configure_network(
        "link set lo up",
        layout.address_command(layout.node_address(node), layout.lan, "eth0"),
        "link set eth0 up",
        # Without a fixed MAC address, the bridge would take that of a pod and change it later.
        "link add cni0 address 02:00:00:00:00:02 type bridge mcast_snooping 0",
        layout.address_command(layout.pod_gateway(node), layout.pod_subnet(node), "cni0"),
        "link set cni0 up",
        *layout.route_commands(node),
        f"route add {layout.services} dev eth0",
    )


def main(context: str, node: str, zone: str, pause_image: str) -> None:
    layout = PRIVATE_LAYOUTS[context]
    isolate(layout.node_directory(node))
    write_configuration(layout, node, pause_image)
    create_network(layout, node)
    kubeconfig, address = f"--kubeconfig={layout.kubeconfig}", layout.node_address(node)
    start_program("containerd", "--config=containerd.toml")
    eventually(CONTAINERD_SOCKET.exists, 120, "containerd did not start")
    # The statistics of containers are not used, and collecting them costs CPU time on every node.
    # The kubelet exits if containerd is still recovering its containers after a power failure.
    start_program(
        "kubelet", kubeconfig, "--config=kubelet.json", f"--node-ip={address}",
        f"--node-labels={ZONE_LABEL}={zone}", "--housekeeping-interval=60s",
        restart_on_failure=True,
    )  # fmt: skip
    # The zeros leave the machine's connection tracking settings and OOM scores as they are.
    start_program(
        "kube-proxy", kubeconfig, "--proxy-mode=iptables", f"--cluster-cidr={layout.pods}",
        f"--bind-address={address}", "--oom-score-adj=0", "--conntrack-max-per-core=0",
        "--conntrack-tcp-timeout-established=0", "--conntrack-tcp-timeout-close-wait=0",
    )  # fmt: skip
    reap_children()


if __name__ == "__main__":
    main(*sys.argv[1:])
