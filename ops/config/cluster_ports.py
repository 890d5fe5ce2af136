"""The layout of the ports on which the machines of `ostraka up` talk to each other."""

from collections.abc import Iterable
from typing import Final
from urllib.parse import urlsplit

from placement.membership.records import MachineRecord
from placement.rpc.handshake import format_address

PORTS: Final = ("node", "join", "node health", "keeper", "etcd", "etcd peers")
"""The purpose of each of the consecutive ports that begin at `--cluster-port`."""
ETCD_PEER_PORT_OFFSET: Final = PORTS.index("etcd peers") - PORTS.index("etcd")


def machine_addresses(machines: Iterable[MachineRecord], exclude: str = "") -> dict[str, str]:
    """Return each machine's host and first cluster port, as HOST:PORT, by machine name."""
    addresses = {}
    for machine in machines:
        url = urlsplit(machine.etcd_peer_url)
        if machine.name != exclude and url.hostname and url.port:
            first_port = url.port - PORTS.index("etcd peers")
            addresses[machine.name] = format_address(url.hostname, first_port)
    return dict(sorted(addresses.items()))
