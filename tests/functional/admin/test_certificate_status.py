"""Expiring certificates and failed reloads show in the status and metrics of running stores."""

import ssl
from pathlib import Path

import httpx
import pytest

from ops.cli.admin.client import URL_DEFAULT, AdminRequestError, call
from tests.support.doubles.certificates import certificate_for_loopback
from tests.support.local_cluster import LocalCluster
from tests.support.store_process import served
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


def test_a_failed_renewal_keeps_the_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "new").mkdir()
    certificate, key = certificate_for_loopback(tmp_path, hours_left=0.3)
    renewed, new_key = certificate_for_loopback(tmp_path / "new", hours_left=2000)
    trusted = tmp_path / "trusted.pem"
    trusted.write_bytes(certificate.read_bytes())
    monkeypatch.setenv("SSL_CERT_FILE", str(trusted))
    options = (
        "--drives",
        "1",
        "--workers",
        "1",
        "--tls-cert",
        str(certificate),
        "--tls-key",
        str(key),
    )
    with served(tmp_path / "store", options) as store:

        def codes() -> list[str]:
            problems = store.admin("status")["health"]["problems"]
            return [each["code"] for each in problems if "certificate" in each["code"]]

        def metrics() -> list[float]:
            context = ssl.create_default_context(cafile=trusted)
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            page = httpx.get(
                f"{store.admin_url}/metrics", verify=context, trust_env=False, timeout=60
            )
            return [
                float(each.split()[-1])
                for each in page.iter_lines()
                if each.startswith("ostraka_cert")
            ]

        assert codes() == ["certificate_expiring"]
        expiry, _ = metrics()
        for content in (b"", renewed.read_bytes()):
            certificate.write_bytes(content)
            with pytest.raises(AdminRequestError, match="keeps the previous ones") as refused:
                call(URL_DEFAULT, tmp_path / "store", "GET", "/api/v1/status")
            assert str(certificate) in str(refused.value)
        assert codes() == ["certificate_reload_failed", "certificate_expiring"]
        assert metrics() == [expiry, 1]
        new_key.rename(key)
        trusted.write_bytes(certificate.read_bytes())
        assert codes() == []
        assert metrics()[0] > expiry


def test_one_status_covers_nodes_gateways_and_keepers(tmp_path: Path) -> None:
    certificate, key = certificate_for_loopback(tmp_path)
    ca = tmp_path / "ca.pem"
    ca.write_bytes(certificate.read_bytes())
    files = {"CA": ca, "CERT": certificate, "KEY": key}
    cluster = LocalCluster(
        tmp_path / "cluster",
        etcd_members=1,
        nodes=1,
        drives_per_node=3,
        gateways=1,
        environment={f"OSTRAKA_NODE_{name}": str(path) for name, path in files.items()},
    )
    cluster.constants["placement.membership.certificate_reports.REPORT_INTERVAL_SECONDS"] = 0.2

    def failing(url: str) -> set[str]:
        lines = httpx.get(f"{url}/metrics", trust_env=False, timeout=60).iter_lines()
        failed = [each for each in lines if each.startswith("ostraka_certificate_reload_failed")]
        return {each.split('holder="')[1].split()[0] for each in failed if each.endswith(" 1.0")}

    with cluster:
        urls = (cluster.admin_urls[0], cluster.keeper_url)
        for path in (ca, key):
            path.rename(path.with_suffix(".away"))
        eventually(lambda: all(failing(url) == {"node", "gateway", "keeper"} for url in urls), 60)
        assert failing(cluster.node_urls[0]) == {"node"}
        ca.with_suffix(".away").rename(ca)
        assert "certificate_reload_failed" in str(cluster.admin("status", "--url", urls[0]))
        key.with_suffix(".away").rename(key)
        eventually(lambda: not any(map(failing, urls)), 60)
