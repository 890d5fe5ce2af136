"""Tests that every admin port has TLS and the audit log, and accepts a trusted proxy's header."""

import json
import signal
import socket
import ssl
from urllib.parse import urlsplit

import httpx
import pytest
from typer.testing import CliRunner

from ops.cli.admin.main import admin
from tests.functional.conftest import PROXY
from tests.support.doubles.certificates import certificate_for_loopback
from tests.support.iam_clients import client_of, policy
from tests.support.local_cluster import LocalCluster
from tests.support.machines import PORT, killed_at_the_end, new_machines
from tests.support.store_process import served
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

PROXY_V1 = b"PROXY TCP4 203.0.113.9 192.0.2.1 40000 9001\r\n"
PROXY_V2_LOCAL = b"\r\n\r\n\0\r\nQUIT\n\x20\x00\x00\x00"


def status_line(url, source, header, request=b"GET /health/ready", tls=None):
    target = urlsplit(url)
    with socket.create_connection((target.hostname, target.port), 10, (source, 0)) as plain:
        plain.sendall(header)
        with plain if tls is None else tls.wrap_socket(plain, server_hostname="127.0.0.1") as sock:
            sock.sendall(request + b" HTTP/1.1\r\nHost: store\r\nContent-Length: 0\r\n\r\n")
            return sock.recv(12)


def audited(log):
    return [json.loads(line) for line in log.read_text().splitlines()] if log.exists() else []


def test_health_checks_may_carry_a_trusted_proxys_header(store):
    for header in (PROXY_V1, PROXY_V2_LOCAL, b""):
        assert status_line(store.admin_url, PROXY, header) == b"HTTP/1.1 200", header
    assert status_line(store.admin_url, "127.0.0.1", PROXY_V1) == b"HTTP/1.1 400"


def test_the_audit_log_names_the_client_of_a_proxy_header_before_tls(tmp_path):
    certificate, key = certificate_for_loopback(tmp_path)
    log = tmp_path / "audit.log"
    options = ("--trusted-proxy", PROXY, "--audit-log", str(log), "--drives", "1")
    secure = ("--tls-cert", str(certificate), "--tls-key", str(key), "--workers", "1")
    with served(tmp_path / "data", options + secure) as store:
        tls = ssl.create_default_context(cafile=certificate)
        status = status_line(store.admin_url, PROXY, PROXY_V1, b"DELETE /api/v1/accounts/a", tls)
        assert status == b"HTTP/1.1 403"
    assert [line["remote"] for line in audited(log)] == ["203.0.113.9"]


def test_the_audit_log_names_the_requester_of_a_change_to_identities(tmp_path):
    """Such a change empties the cache of identities before its line is written."""
    log = tmp_path / "audit.log"
    options = ("--audit-log", str(log), "--drives", "1", "--workers", "1")
    with served(tmp_path / "data", options) as store:
        for name in ("a", "b", "c"):
            store.admin("user", "create", name)
            store.admin("account", "create", name)
            store.admin("account", "delete", name)
            iam = client_of(store, "iam", *store.credentials)
            iam.create_access_key(UserName=name)
            iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=policy("Allow", "*"))
    requesters = [line.get("requester") for line in audited(log) if "access_key" in line]
    assert set(requesters) == {"arn:aws:iam::000000000000:root"}


def test_a_cluster_keeper_has_tls_and_an_audit_log_that_sighup_reopens(tmp_path):
    certificate, key = certificate_for_loopback(tmp_path)
    log = tmp_path / "audit.log"
    with LocalCluster(tmp_path / "cluster", etcd_members=1, nodes=1, gateways=0) as cluster:
        assert httpx.get(f"{cluster.keeper_url}/metrics", trust_env=False).status_code == 200
        keeper = cluster.members["keeper"]
        keeper.stop()
        keeper.command += ("--tls-cert", str(certificate), "--tls-key", str(key))
        keeper.command += ("--audit-log", str(log))
        keeper.start()
        keeper.await_output("ready ")
        access_key, secret_key = cluster.credentials
        environment = {
            "OSTRAKA_ROOT_ACCESS_KEY": access_key,
            "OSTRAKA_ROOT_SECRET_KEY": secret_key,
            "SSL_CERT_FILE": str(certificate),
        }

        def create_account(name):
            url = cluster.keeper_url.replace("http:", "https:")
            argv = ["account", "create", name, "--url", url]
            result = CliRunner().invoke(admin, argv, env=environment)
            assert result.exit_code == 0, result.output
            eventually(lambda: any(name in line["identity"] for line in audited(log)), 10)

        create_account("before")
        log.rename(tmp_path / "audit.log.1")
        keeper.signal(signal.SIGHUP)
        eventually(log.exists, 10)
        create_account("after")
        with pytest.raises(httpx.TransportError):
            httpx.get(f"{cluster.keeper_url}/metrics", trust_env=False)


@pytest.mark.soak
def test_up_gives_its_keeper_the_certificate_and_the_audit_log(tmp_path):
    certificate, key = certificate_for_loopback(tmp_path)
    log = tmp_path / "audit.log"
    tls = ssl.create_default_context(cafile=certificate)
    tls.check_hostname = False  # the machine has a loopback address of its own
    with killed_at_the_end(new_machines(tmp_path, 1)) as (machine,):
        options = ("--tls-cert", str(certificate), "--tls-key", str(key), "--audit-log", str(log))
        machine.up("--machines", "1", *options)
        machine.await_output("ready https://")
        url = f"https://{machine.address}:{PORT + 13}/api/v1/accounts/a"

        def is_refused():
            try:
                return httpx.delete(url, verify=tls, trust_env=False).status_code == 403
            except httpx.ConnectError:
                return False

        eventually(is_refused, 30)
        eventually(lambda: any(line["source"] == "admin" for line in audited(log)), 10)


def test_a_health_check_needs_no_host_header(store):
    target = urlsplit(store.admin_url)
    with socket.create_connection((target.hostname, target.port), 10) as sock:
        sock.sendall(b"GET /health/ready HTTP/1.1\r\n\r\n")
        assert sock.recv(12) == b"HTTP/1.1 200"
