"""Ports on 0.0.0.0 accept IPv6 only if the process is told that it has such an address."""

import asyncio
import socket

import pytest

from gateway.http.proxied_connections import peer_ip_address
from ops.config.environment import ADDRESSES
from ops.config.errors import ConfigError
from ops.config.ip_families import choose_rpc_host
from ops.processes.sockets import listening_socket, listening_sockets
from tests.support.local_cluster import free_ports
from tests.support.skips import MachineLimit

WILDCARD = "0.0.0.0"


@pytest.fixture
def dual_stack(monkeypatch):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip(MachineLimit.NO_IPV6)
    monkeypatch.setenv(ADDRESSES, "10.1.2.3,fd00::3")


def test_clients_of_both_families_connect_and_keep_their_addresses(dual_stack):
    (listener,) = listening_sockets(WILDCARD, 0, 1)
    with listener:
        listener.settimeout(30)
        for client in ("127.0.0.1", "::1"):
            connection = socket.create_connection((client, listener.getsockname()[1]))
            with connection, listener.accept()[0] as accepted:
                assert peer_ip_address(accepted) == client


async def test_rpc_ports_accept_both_families(dual_stack):
    (port,) = free_ports(1)
    loop = asyncio.get_running_loop()
    async with await loop.create_server(
        asyncio.Protocol, choose_rpc_host(WILDCARD), port
    ) as server:
        assert {one.family for one in server.sockets} == {socket.AF_INET, socket.AF_INET6}


@pytest.mark.parametrize(
    ("addresses", "host"), [("", WILDCARD), ("10.1.2.3", WILDCARD), ("fd00::3", "127.0.0.1")]
)
def test_other_ports_need_and_accept_no_ipv6(monkeypatch, addresses, host):
    monkeypatch.setenv(ADDRESSES, addresses)
    with listening_socket(host, 0) as listener:
        assert listener.getsockname()[0] == choose_rpc_host(host) == host


def test_a_name_is_rejected(monkeypatch):
    monkeypatch.setenv(ADDRESSES, "pod.example")
    with pytest.raises(ConfigError, match=ADDRESSES):
        listening_socket(WILDCARD, 0)
