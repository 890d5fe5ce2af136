"""Defines the directories, node names and addresses of the private clusters."""

from dataclasses import dataclass
from ipaddress import ip_network
from pathlib import Path

from tests.kube.programs import CACHE

CLIENT_NODE = "client"
"""A tainted node for the pod that sends requests, so that no scenario drains or kills that pod."""
NODE_NAMES = (CLIENT_NODE, *(f"worker-{number}" for number in range(1, 9)))
"""All possible nodes. The position of a name determines the node's addresses."""
FIRST_NODES = NODE_NAMES[:4]
CLIENT_TAINT = "ostraka.test/client"
ZONE_LABEL = "topology.kubernetes.io/zone"
DEFAULT_ZONE = "a"


@dataclass(frozen=True)
class PrivateLayout:
    """A cluster with one IP version. `lan` connects its nodes and its control plane."""

    context: str
    lan: str
    pods: str
    services: str

    @property
    def state(self) -> Path:
        return CACHE / self.context

    @property
    def kubeconfig(self) -> Path:
        return self.state / "kubeconfig"

    @property
    def ip_version(self) -> int:
        return ip_network(self.lan).version

    @property
    def control_plane_address(self) -> str:
        return str(ip_network(self.lan)[1])

    @property
    def api_service_address(self) -> str:
        return str(ip_network(self.services)[1])

    def node_directory(self, node: str) -> Path:
        return self.state / "nodes" / node

    def node_address(self, node: str) -> str:
        return str(ip_network(self.lan)[10 + NODE_NAMES.index(node)])

    def pod_subnet(self, node: str) -> str:
        return str(list(ip_network(self.pods).subnets(4))[NODE_NAMES.index(node)])

    def pod_gateway(self, node: str) -> str:
        return str(ip_network(self.pod_subnet(node))[1])

    def address_command(self, address: str, network: str, device: str) -> str:
        """Return the `ip` command that gives a device an address, which is usable at once."""
        option = " nodad" if self.ip_version == 6 else ""
        return f"address add {address}/{ip_network(network).prefixlen} dev {device}{option}"

    def route_commands(self, own_node: str = "") -> list[str]:
        """Return the `ip` commands that add routes to the pods of all other nodes."""
        return [
            f"route add {self.pod_subnet(node)} via {self.node_address(node)}"
            for node in NODE_NAMES
            if node != own_node
        ]


IPV4 = PrivateLayout("private", "10.240.0.0/24", "10.244.0.0/20", "10.96.0.0/22")
IPV6 = PrivateLayout("private-ipv6", "fd10:240::/64", "fd10:244::/60", "fd10:96::/112")
PRIVATE_LAYOUTS = {layout.context: layout for layout in (IPV4, IPV6)}


def url_host(address: str) -> str:
    return f"[{address}]" if ":" in address else address
