"""The first process of the private cluster: isolates it, then starts and reaps its programs."""

import json
import os
import socket
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from resource import RLIMIT_NOFILE, getrlimit

from tests.kube import private_addons
from tests.kube.api import Api, ApiError
from tests.kube.programs import CACHE, run
from tests.support.waiting import eventually

STATE = CACHE / "state"
NODE_NAME = "private"
NODE_IP = "10.244.0.1"
POD_NETWORK = "10.244.0.0/20"
SERVICE_NETWORK = "10.96.0.0/24"
DNS_CACHE_SECONDS = 30
KUBELET_SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
"""Settings of the whole machine that a kubelet insists on. It is shown plain files instead."""

CONTAINERD_CONFIG = """
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs",
  "io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.devmapper",
  "io.containerd.snapshotter.v1.zfs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause_image}"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {{bin_dir = "/usr/lib/cni", conf_dir = "{state}/cni"}}
"""
# The second server stands in for the internet's DNS, and knows no names.
COREFILE = f"""
.:53 {{
    bind {NODE_IP}
    errors
    kubernetes cluster.local in-addr.arpa {{
        kubeconfig {STATE}/kubeconfig {NODE_NAME}
        ttl {DNS_CACHE_SECONDS}
    }}
    cache {DNS_CACHE_SECONDS}
    forward . 127.0.0.1:1053
}}
.:1053 {{
    bind 127.0.0.1
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""


@dataclass(frozen=True)
class CgroupHierarchy:
    controllers: str
    own_cgroup: str

    @property
    def mount_point(self) -> Path:
        return Path("/sys/fs/cgroup", self.controllers.removeprefix("name=") or "unified")


def cgroup_hierarchies() -> list[CgroupHierarchy]:
    lines = Path("/proc/self/cgroup").read_text().splitlines()
    return [CgroupHierarchy(*line.split(":", 2)[1:]) for line in lines]


def write_certificates() -> None:
    def issue(name: str, subject: str, *options: str) -> None:
        run(
            "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1",
            "-nodes", "-days", "30", "-subj", subject, "-keyout", f"{name}.key",
            "-out", f"{name}.crt", *options,
        )  # fmt: skip

    signed = ("-CA", "ca.crt", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE")
    names = f"subjectAltName=IP:{NODE_IP},IP:10.96.0.1,DNS:kubernetes.default.svc"
    issue("ca", "/CN=ca", "-addext", "keyUsage=keyCertSign")
    issue("server", "/CN=server", *signed, "-addext", names)
    issue("admin", "/O=system:masters/CN=admin", *signed)
    run("openssl", "genrsa", "-out", "accounts.key", "2048")


def write_configuration(pause_image: str) -> None:
    for directory in ("cni", "home", "var-lib", "volumes"):
        Path(directory).mkdir()
    server = {"server": f"https://{NODE_IP}:6443", "certificate-authority": "ca.crt"}
    user = {"client-certificate": "admin.crt", "client-key": "admin.key"}
    kubeconfig = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": NODE_NAME, "cluster": server}],
        "users": [{"name": "admin", "user": user}],
        "contexts": [{"name": NODE_NAME, "context": {"cluster": NODE_NAME, "user": "admin"}}],
        "current-context": NODE_NAME,
    }
    addresses = {
        "type": "host-local",
        "ranges": [[{"subnet": POD_NETWORK, "gateway": NODE_IP}]],
        "routes": [{"dst": "0.0.0.0/0", "gw": NODE_IP}],
    }
    bridge = {"type": "bridge", "bridge": "cni0", "hairpinMode": True, "ipam": addresses}
    kubelet = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "address": NODE_IP,
        "authentication": {"x509": {"clientCAFile": "ca.crt"}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        "runtimeRequestTimeout": "10m",
        "cgroupDriver": "cgroupfs",
        "failCgroupV1": False,
        "failSwapOn": False,
        "clusterDNS": [NODE_IP],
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
    files = {
        "kubeconfig": json.dumps(kubeconfig),
        "kubelet.json": json.dumps(kubelet),
        "cni/pods.conflist": json.dumps(
            {"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}
        ),
        "containerd.toml": CONTAINERD_CONFIG.format(pause_image=pause_image, state=STATE),
        "Corefile": COREFILE,
        "resolv.conf": f"nameserver {NODE_IP}\nsearch svc.cluster.local cluster.local\n"
        "options ndots:5\n",
    }
    for name, text in files.items():
        Path(name).write_text(text)
    Path("kubeconfig").chmod(0o600)


def isolate_filesystems() -> None:
    """Cover everything of this machine that Kubernetes would write to."""
    mounted = [hierarchy for hierarchy in cgroup_hierarchies() if hierarchy.mount_point.exists()]
    run("umount", "--lazy", "/sys")
    run("mount", "-t", "sysfs", "-o", "ro", "sysfs", "/sys")
    for directory in ("/sys/fs/cgroup", "/run"):
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", directory)
    # Mounted in the cgroup namespace, each hierarchy has the cluster's cgroup as its root.
    for hierarchy in mounted:
        hierarchy.mount_point.mkdir()
        if hierarchy.controllers:
            options = hierarchy.controllers.replace("name=", "none,name=")
            run("mount", "-t", "cgroup", "-o", options, "cgroup", hierarchy.mount_point)
        else:
            run("mount", "-t", "cgroup2", "cgroup2", hierarchy.mount_point)
    run("mount", "--bind", "var-lib", "/var/lib")
    run("mount", "--bind", "log", "/var/log")
    run("mount", "--bind", "resolv.conf", "/etc/resolv.conf")
    for directory in ("/proc/sys/vm", "/proc/sys/kernel"):
        run("mount", "--bind", "-o", "ro", directory, directory)
    for name, value in KUBELET_SYSCTLS.items():
        substitute = Path("/run", name.replace("/", "."))
        substitute.write_text(f"{value}\n")
        run("mount", "--bind", substitute, f"/proc/sys/{name}")
    run("mount", "--make-rshared", "/")


def create_network() -> None:
    socket.sethostname(NODE_NAME)
    run("ip", "link", "set", "lo", "up")
    # Without a fixed MAC address, the bridge would take that of a pod and change it later.
    run("ip", "link", "add", "cni0", "address", "02:00:00:00:00:01", "type", "bridge")
    run("ip", "address", "add", f"{NODE_IP}/{POD_NETWORK.partition('/')[2]}", "dev", "cni0")
    run("ip", "link", "set", "cni0", "up")
    run("ip", "route", "add", SERVICE_NETWORK, "dev", "cni0")
    # These two settings belong to the network namespace.
    for name in ("ipv4/ip_forward", "bridge/bridge-nf-call-iptables"):
        Path("/proc/sys/net", name).write_text("1")


def start(*command: str) -> None:
    with Path("log", Path(command[0]).name).open("w") as log:
        subprocess.Popen(command, stdout=log, stderr=log)


def is_ready(api: Api) -> bool:
    try:
        return list(api.lines("/readyz", timeout_seconds=10)) == [b"ok"]
    except (OSError, ApiError):
        return False


def start_kubernetes(api: Api, etcd: str) -> None:
    kubeconfig = f"--kubeconfig={STATE / 'kubeconfig'}"
    start("containerd", "--config=containerd.toml")
    start(etcd, "--data-dir=/var/lib/etcd", "--unsafe-no-fsync")
    start(
        "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--bind-address={NODE_IP}",
        f"--advertise-address={NODE_IP}", f"--service-cluster-ip-range={SERVICE_NETWORK}",
        "--authorization-mode=RBAC", "--client-ca-file=ca.crt",
        "--tls-cert-file=server.crt", "--tls-private-key-file=server.key",
        "--kubelet-client-certificate=admin.crt", "--kubelet-client-key=admin.key",
        "--kubelet-preferred-address-types=InternalIP",
        "--service-account-issuer=https://kubernetes.default.svc",
        "--service-account-key-file=accounts.key",
        "--service-account-signing-key-file=accounts.key",
    )  # fmt: skip
    start("kubectl", kubeconfig, "proxy", f"--unix-socket={api.socket_path}")
    eventually(lambda: is_ready(api), 300, "the API server did not become ready")
    start(
        "kube-controller-manager", kubeconfig, "--leader-elect=false", "--secure-port=0",
        "--root-ca-file=ca.crt", "--service-account-private-key-file=accounts.key",
        "--node-monitor-grace-period=10m", "--kube-api-qps=100", "--kube-api-burst=200",
        "--flex-volume-plugin-dir=/var/lib/kubelet/volume-plugins",
    )  # fmt: skip
    start("kube-scheduler", kubeconfig, "--leader-elect=false", "--secure-port=0")
    start(
        "kubelet", kubeconfig, "--config=kubelet.json", f"--node-ip={NODE_IP}",
        "--node-labels=topology.kubernetes.io/zone=private",
    )  # fmt: skip
    # The zeros leave the machine's connection tracking settings and OOM scores as they are.
    start(
        "kube-proxy", kubeconfig, "--proxy-mode=iptables", f"--cluster-cidr={POD_NETWORK}",
        "--oom-score-adj=0", "--conntrack-max-per-core=0", "--conntrack-tcp-timeout-established=0",
        "--conntrack-tcp-timeout-close-wait=0",
    )  # fmt: skip
    start("coredns", "-conf", "Corefile")


def main(pause_image: str, etcd: str) -> None:
    assert os.getpid() == 1, "this module must run in new namespaces: python -m tests.kube up"
    os.chdir(STATE)
    write_certificates()
    write_configuration(pause_image)
    isolate_filesystems()
    create_network()
    api = Api(Path("/run/api.sock"))
    start_kubernetes(api, etcd)
    # The add-ons need their own process, because this one collects the status of every child.
    if os.fork() == 0:
        private_addons.serve(api, STATE / "volumes", NODE_NAME)
    Path("started").touch()
    while True:
        os.wait()


if __name__ == "__main__":
    main(*sys.argv[1:])
