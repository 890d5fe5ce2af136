"""Lists what the tests need besides `requirements/`, with the version and the source of each tool."""

import shutil
import sys
import tempfile
from pathlib import Path

from tests.tools import debian
from tests.tools.cache import CACHE, PUBLIC_CACHE, InstallFailed, Tool, run

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
DEBIAN_PYTHON = "/usr/bin/python3"

COMPILER_PACKAGES = ("gcc", "libc6-dev")
CI_PACKAGES: tuple[str, ...] = (
    *COMPILER_PACKAGES,
    *("chromium", "chromium-driver", "postgresql", "haproxy", "nginx", "fish", "zsh"),
    *("curl", "e2fsprogs", "git", "iproute2", "nftables", "openssl", "procps"),
    *("slapd", "389-ds-base"),
    "python3-venv",  # for earlier releases and Patroni
    "systemd",  # for systemd-analyze
)
SOAK_PACKAGES: tuple[str, ...] = (
    *("mosquitto", "nats-server", "rabbitmq-server", "redis-server"),
    *("samba", "samba-ad-dc", "samba-ad-provision", "samba-dsdb-modules", "samba-vfs-modules"),
    *("dpkg-dev", "libevent-dev", "libssl-dev", "pkgconf"),  # to build PgBouncer
)


def _require(program: str, remedy: str) -> None:
    if shutil.which(program) is None:
        raise InstallFailed(f"{program} is not on the PATH. {remedy}")


def _from_conda(name: str, packages: tuple[str, ...], programs: tuple[str, ...]) -> Tool:
    def build(folder: Path) -> None:
        _require("micromamba", "Install it as described in the Mamba project's manual.")
        folder.rmdir()  # micromamba refuses an existing directory
        run(
            *("micromamba", "create", "--yes", "--quiet", "--prefix", folder),
            *("--override-channels", "--channel", "conda-forge", *packages),
        )

    return Tool(name, " ".join(packages), build, tuple(f"bin/{each}" for each in programs))


def _from_pypi(name: str, pins: Path, programs: tuple[str, ...] = (), cache: Path = CACHE) -> Tool:
    # Debian's Python can be run by every user, unlike one that a version manager has installed.
    python = DEBIAN_PYTHON if cache != CACHE else sys.executable

    def build(folder: Path) -> None:
        run(python, "-m", "venv", folder)
        run(
            *(folder / "bin/python", "-m", "pip", "install", "--quiet", "--no-input"),
            *("--disable-pip-version-check", "--require-hashes", "--requirement", pins),
        )

    return Tool(name, pins.read_text(), build, tuple(f"bin/{each}" for each in programs), cache)


def _install_earlier_release(folder: Path) -> None:
    pip = (folder / "bin/python", "-m", "pip", "install", "--quiet", "--no-input")
    run(DEBIAN_PYTHON, "-m", "venv", folder)
    with tempfile.TemporaryDirectory() as work:
        run("git", "archive", "--output", f"{work}/source.tar", EARLIER_RELEASE.version, cwd=ROOT)
        run("tar", "-xf", "source.tar", cwd=Path(work))
        run(*pip, "--require-hashes", "--requirement", f"{work}/requirements/all.txt")
        run(*pip, "--no-deps", "--no-build-isolation", work)


def _build_etcd(folder: Path) -> None:
    """Build etcd and etcdctl. Debian and conda-forge have only 3.4, which is not supported."""
    _require(
        "go",
        "Debian's Go is too old for etcd. Install the current version, for example with"
        " `micromamba install -c conda-forge go`.",
    )
    for program, module in (("etcd", "server"), ("etcdctl", "etcdctl")):
        run(
            "go", "build", "-o", folder / program, f"go.etcd.io/etcd/{module}/v3", cwd=HERE / "etcd"
        )


def _build_pgbouncer(folder: Path) -> None:
    """Build Debian 13's PgBouncer. Debian 12's cannot prepare statements in transaction mode."""
    with tempfile.TemporaryDirectory() as work:
        source = debian.unpack_source("pgbouncer", "trixie", Path(work))
        run("./configure", "--without-cares", "CFLAGS=-O1", cwd=source)
        run("make", "pgbouncer", cwd=source)
        run("install", source / "pgbouncer", folder)


def _fetch_kafka(folder: Path) -> None:
    _require("mvn", "Install Java 25 and Maven 3.10.")
    shutil.copy(HERE / "kafka.xml", folder / "pom.xml")
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"
    run("mvn", "--batch-mode", "--quiet", goal, "-DoutputDirectory=libs", cwd=folder)


def _build_grafana_library(folder: Path) -> None:
    """Install Node.js and Grafana's library. Debian 12's Node.js is too old for the library."""
    _NODE.build(folder)
    shutil.copytree(HERE / "grafana", folder, dirs_exist_ok=True)
    node, npm = folder / "bin/node", folder / "bin/npm"
    run(node, npm, "ci", "--no-audit", "--no-fund", "--no-update-notifier", cwd=folder)


ETCD = Tool("etcd", (HERE / "etcd/go.mod").read_text(), _build_etcd, ("etcd", "etcdctl"))
PROMETHEUS = Tool(
    "prometheus",
    "Debian's",
    lambda folder: debian.unpack("prometheus", folder),
    ("usr/bin/prometheus", "usr/bin/promtool"),
)
CHART_TOOLS = _from_pypi("chart-tools", HERE.parent / "helm/tools.txt")
MINIO = _from_conda(
    "minio",
    ("minio-server=2025.01.20.14.49.07", "minio-client=2025.08.13.08.35.41", "rclone=1.73.3"),
    ("minio", "mc", "rclone"),
)
_SEAWEEDFS = _from_conda("seaweedfs", ("seaweedfs=4.18",), ("weed",))
_NODE = _from_conda("node", ("nodejs=26.10.0",), ())
GRAFANA_LIBRARY = Tool(
    "grafana-data",
    _NODE.version + (HERE / "grafana/package-lock.json").read_text(),
    _build_grafana_library,
)
"""`@grafana/data`, which computes the texts and colors of panels, and a Node.js to run it."""
EARLIER_RELEASE = Tool("earlier-release", "15f81247", _install_earlier_release)
"""0.3.0 with its own libraries, on Debian's Python. The releases before it also run there."""
CI_TOOLS: tuple[Tool, ...] = (
    EARLIER_RELEASE,
    PROMETHEUS,
    CHART_TOOLS,
    MINIO,
    _SEAWEEDFS,
    GRAFANA_LIBRARY,
)
"""`make test` and `make faults` need these tools, and `ETCD`."""

KAFKA = Tool("kafka", (HERE / "kafka.xml").read_text(), _fetch_kafka)
TERRAFORM = _from_conda(
    "terraform", ("terraform=1.15.5", "terraform-provider-aws=6.46.0"), ("terraform",)
)
CONDA_PYTHON = _from_conda("conda-python", ("python=3.15",), ())
"""conda-forge's builds of Python lack some system calls."""
SOAK_TOOLS: tuple[Tool, ...] = (
    Tool("pgbouncer", "Debian 13's", _build_pgbouncer, ("pgbouncer",), PUBLIC_CACHE),
    _from_pypi("patroni", HERE / "patroni.txt", ("patroni",), PUBLIC_CACHE),
    _from_conda("garage", ("garage=2.2.0",), ("garage",)),
    _from_conda("uv", ("uv=0.12.21",), ("uv",)),
    CONDA_PYTHON,
    KAFKA,
    TERRAFORM,
)
