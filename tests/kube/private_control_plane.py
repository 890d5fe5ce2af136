"""The first process of the private cluster, which starts its control plane and its DNS server."""

import json
import os
import socket
import sys
from pathlib import Path

from tests.kube import private_addons
from tests.kube.api import Api, ApiError
from tests.kube.private_layout import CLIENT_NODE, PRIVATE_LAYOUTS, PrivateLayout, url_host
from tests.kube.private_sandbox import configure_network, isolate, reap_children, start_program
from tests.kube.programs import run
from tests.support.waiting import eventually

DNS_CACHE_SECONDS = 30
# The second server stands in for the internet's DNS, and knows no names.
COREFILE = """
.:53 {{
    bind {layout.control_plane_address}
    errors
    kubernetes cluster.local in-addr.arpa ip6.arpa {{
        kubeconfig {layout.kubeconfig} {layout.context}
        ttl {cache_seconds}
    }}
    cache {cache_seconds}
    forward . 127.0.0.1:1053
}}
.:1053 {{
    bind 127.0.0.1
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""


def write_certificates(layout: PrivateLayout) -> None:
    def issue(name: str, subject: str, *options: str) -> None:
        run(
            "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1",
            "-nodes", "-days", "30", "-subj", subject, "-keyout", f"{name}.key",
            "-out", f"{name}.crt", *options,
        )  # fmt: skip

    signed = ("-CA", "ca.crt", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE")
    addresses = f"IP:{layout.control_plane_address},IP:{layout.api_service_address}"
    names = f"subjectAltName={addresses},DNS:kubernetes.default.svc"
    issue("ca", "/CN=ca", "-addext", "keyUsage=keyCertSign")
    issue("server", "/CN=server", *signed, "-addext", names)
    issue("admin", "/O=system:masters/CN=admin", *signed)
    run("openssl", "genrsa", "-out", "accounts.key", "2048")


def write_configuration(layout: PrivateLayout) -> None:
    for directory in ("home", "nodes", "volumes"):
        Path(directory).mkdir()
    name, address = layout.context, layout.control_plane_address
    server = {"server": f"https://{url_host(address)}:6443", "certificate-authority": "ca.crt"}
    user = {"client-certificate": "admin.crt", "client-key": "admin.key"}
    kubeconfig = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": name, "cluster": server}],
        "users": [{"name": "admin", "user": user}],
        "contexts": [{"name": name, "context": {"cluster": name, "user": "admin"}}],
        "current-context": name,
    }
    layout.kubeconfig.write_text(json.dumps(kubeconfig))
    layout.kubeconfig.chmod(0o600)
    Path("Corefile").write_text(COREFILE.format(layout=layout, cache_seconds=DNS_CACHE_SECONDS))
    Path("resolv.conf").write_text(
        f"nameserver {address}\nsearch svc.cluster.local cluster.local\noptions ndots:5\n"
    )
    run("mount", "--bind", "resolv.conf", "/etc/resolv.conf")


def create_network(layout: PrivateLayout) -> None:
    """Create the bridge to which the nodes connect. There is no default route."""
    socket.sethostname(layout.context)
    configure_network(
        "link set lo up",
        # Without a fixed MAC address, the bridge would take that of a node and change it later.
        "link add lan address 02:00:00:00:00:01 type bridge mcast_snooping 0",
        layout.address_command(layout.control_plane_address, layout.lan, "lan"),
        "link set lan up",
        *layout.route_commands(),
        f"route add {layout.services} via {layout.node_address(CLIENT_NODE)}",
    )


def is_ready(api: Api) -> bool:
    try:
        return list(api.lines("/readyz", timeout_seconds=10)) == [b"ok"]
    except OSError, ApiError:
        return False


def start_kubernetes(layout: PrivateLayout, api: Api, etcd: str) -> None:
    kubeconfig, address = f"--kubeconfig={layout.kubeconfig}", layout.control_plane_address
    start_program(etcd, "--data-dir=/var/lib/etcd", "--unsafe-no-fsync")
    start_program(
        "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--bind-address={address}",
        f"--advertise-address={address}", f"--service-cluster-ip-range={layout.services}",
        "--authorization-mode=RBAC", "--client-ca-file=ca.crt",
        "--tls-cert-file=server.crt", "--tls-private-key-file=server.key",
        "--kubelet-client-certificate=admin.crt", "--kubelet-client-key=admin.key",
        "--kubelet-preferred-address-types=InternalIP",
        "--service-account-issuer=https://kubernetes.default.svc",
        "--service-account-key-file=accounts.key",
        "--service-account-signing-key-file=accounts.key",
    )  # fmt: skip
    start_program("kubectl", kubeconfig, "proxy", f"--unix-socket={api.socket_path}")
    eventually(lambda: is_ready(api), 300, "the API server did not become ready")
    start_program(
        "kube-controller-manager", kubeconfig, "--leader-elect=false", "--secure-port=0",
        "--root-ca-file=ca.crt", "--service-account-private-key-file=accounts.key",
        "--kube-api-qps=100", "--kube-api-burst=200",
        "--flex-volume-plugin-dir=/var/lib/kubelet/volume-plugins",
    )  # fmt: skip
    start_program("kube-scheduler", kubeconfig, "--leader-elect=false", "--secure-port=0")
    start_program("coredns", "-conf", "Corefile")


def main(context: str, etcd: str) -> None:
    layout = PRIVATE_LAYOUTS[context]
    isolate(layout.state)
    write_certificates(layout)
    write_configuration(layout)
    create_network(layout)
    api = Api(Path("/run/api.sock"))
    start_kubernetes(layout, api, etcd)
    # The add-ons need their own process, because this one collects the status of every child.
    if os.fork() == 0:
        private_addons.serve(api, layout)
    reap_children()


if __name__ == "__main__":
    main(*sys.argv[1:])
