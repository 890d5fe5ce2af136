"""Scenarios on a release with TLS on every connection, and with ServiceMonitors."""

import json
import tempfile
from pathlib import Path

from tests.kube.api import Resource
from tests.kube.programs import run
from tests.kube.release import FULL_NAME, Release
from tests.kube.site import Site, Version, merge
from tests.support.waiting import eventually

ETCD_QUOTA_BYTES = 100_000_000
FILLER_VALUES = 16
"""The number of 1 MB values after whose deletion more than half of etcd's file is free."""
ETCDCTL = (
    "etcdctl", "--endpoints=https://localhost:2379", "--cacert=/etc/etcd/tls/ca.crt",
    "--cert=/etc/etcd/tls/tls.crt", "--key=/etc/etcd/tls/tls.key",
)  # fmt: skip
WITH_CERT_MANAGER = {
    "tls": {"enabled": True, "certManager": {"enabled": True, "issuerRef": {"name": "test"}}},
    "node": {"tls": {"enabled": True}},
    "etcd": {"tls": {"enabled": True}},
}
WITH_SECRETS = {
    "tls": {"enabled": True, "existingSecret": f"{FULL_NAME}-tls"},
    "node": {"tls": {"enabled": True, "certManager": False, "secret": f"{FULL_NAME}-node-tls"}},
    "etcd": {
        "quotaBytes": ETCD_QUOTA_BYTES,
        "tls": {
            "enabled": True,
            "certManager": False,
            "serverSecret": f"{FULL_NAME}-etcd-server",
            "clientSecret": f"{FULL_NAME}-etcd-client",
        },
    },
    "monitoring": {"dashboards": {"enabled": True}},
}
WITH_MONITORS = {"monitoring": {"serviceMonitor": {"enabled": True, "caFromSecret": True}}}
EXTENDED_USAGES = {"server auth": "serverAuth", "client auth": "clientAuth"}


def issue(directory: Path, spec: Resource) -> dict[str, str]:
    """Return the secret's files for a Certificate of cert-manager. Each issuer has its own CA."""

    def create(name: Path, subject: str, *options: str | Path) -> None:
        run(
            "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1",
            "-nodes", "-days", "1", "-subj", f"/CN={subject}", "-keyout", f"{name}.key",
            "-out", f"{name}.crt", *options,
        )  # fmt: skip

    ca, leaf = directory / spec["issuerRef"]["name"], directory / "leaf"
    if not Path(f"{ca}.crt").exists():
        create(ca, ca.name, "-addext", "keyUsage=keyCertSign")
    names = [f"DNS:{name}" for name in spec.get("dnsNames", [])]
    names += [f"IP:{address}" for address in spec.get("ipAddresses", [])]
    usages = [value for name, value in EXTENDED_USAGES.items() if name in spec["usages"]]
    create(
        leaf, spec.get("commonName", "test"), "-CA", f"{ca}.crt", "-CAkey", f"{ca}.key",
        "-addext", "basicConstraints=CA:FALSE", "-addext", f"extendedKeyUsage={','.join(usages)}",
        *(("-addext", f"subjectAltName={','.join(names)}") if names else ()),
    )  # fmt: skip
    paths = {"ca.crt": f"{ca}.crt", "tls.crt": f"{leaf}.crt", "tls.key": f"{leaf}.key"}
    return {name: Path(path).read_text() for name, path in paths.items()}


def render(site: Site, version: Version, kind: str, changes: Resource) -> list[Resource]:
    objects = site.release.render(version.chart, site.values(version, changes))
    return [item for item in objects if item["kind"] == kind]


def issue_all(site: Site, version: Version) -> dict[str, dict[str, str]]:
    """Return the files of each secret that the chart would request from cert-manager, from new CAs."""
    with tempfile.TemporaryDirectory() as directory:
        return {
            item["spec"]["secretName"]: issue(Path(directory), item["spec"])
            for item in render(site, version, "Certificate", WITH_CERT_MANAGER)
            if not item["spec"].get("isCA")
        }


def save_certificates(release: Release, secrets: dict[str, dict[str, str]]) -> None:
    kind = {"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls"}
    for name, files in secrets.items():
        secret = kind | {"metadata": {"name": name}, "stringData": files}
        release.kubectl("apply", "--filename=-", stdin=json.dumps(secret))


def install(site: Site, version: Version) -> None:
    """Install with the certificates that the chart would request from cert-manager."""
    release = site.release
    save_certificates(release, issue_all(site, version))
    release.scheme = "https"
    release.install(version.chart, site.values(version, WITH_SECRETS))
    site.start_load(render(site, version, "ServiceMonitor", merge(WITH_SECRETS, WITH_MONITORS)))


def etcdctl(release: Release, *arguments: str, stdin: str = "") -> str:
    pod = (f"{FULL_NAME}-etcd-0", "--container=etcd")
    return release.kubectl("exec", "--stdin", *pod, "--", *ETCDCTL, *arguments, stdin=stdin)


def defragment_etcd(site: Site) -> None:
    """Leave free pages in etcd, and wait until every member has released them."""
    release = site.release

    def file_sizes() -> list[int]:
        found = json.loads(etcdctl(release, "endpoint", "status", "--cluster", "--write-out=json"))
        return [member["Status"]["dbSize"] for member in found]

    for _ in range(FILLER_VALUES):
        etcdctl(release, "put", "filler", stdin="x" * 1_000_000)
    filled_bytes = FILLER_VALUES * 1_000_000
    eventually(lambda: min(file_sizes()) > filled_bytes, 60, "etcd's files did not grow")
    deleted = json.loads(etcdctl(release, "del", "filler", "--write-out=json"))
    # A keeper would compact these revisions only after five minutes.
    etcdctl(release, "compact", str(deleted["header"]["revision"]))
    eventually(lambda: max(file_sizes()) < filled_bytes / 2, 180, "etcd was not defragmented")


def snapshot_etcd(site: Site) -> None:
    """Take a snapshot while the first member, which the job tries first, is stopped."""
    release = site.release

    def run_members_from(first: int) -> None:
        patch = {"spec": {"ordinals": {"start": first}, "replicas": 3 - first}}
        release.kubectl("patch", f"statefulset/{FULL_NAME}-etcd", f"--patch={json.dumps(patch)}")

    run_members_from(1)
    eventually(lambda: release.pod(f"{FULL_NAME}-etcd-0") is None, 120, "etcd-0 does not stop")
    release.kubectl("create", "job", f"--from=cronjob/{FULL_NAME}-etcd-snapshots", "snapshot")
    release.kubectl("wait", "--for=condition=Complete", "--timeout=3m", "job/snapshot")
    run_members_from(0)
