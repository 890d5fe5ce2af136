"""Finds and runs the programs that the Kubernetes tests need, and locates their cache."""

import fcntl
import os
import shlex
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.support.programs import etcd_version, find_etcd

REPOSITORY = Path(__file__).parents[2]
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "ostraka-kube"
TOOLS = CACHE / "tools"
CONDA_PACKAGES = (
    "kubernetes-server=1.34.3",
    "kubernetes-node=1.34.3",
    "kubernetes-client=1.34.3",
    "kubernetes-helm=4.2.0",
    "coredns=1.8.4",
)
DEBIAN_PACKAGES = {
    "buildah": "buildah",
    "containerd": "containerd",
    "debootstrap": "debootstrap",
    "gcc": "gcc",
    "ip": "iproute2",
    "iptables": "iptables",
    "mkfs.ext4": "e2fsprogs",
    "nft": "nftables",
    "openssl": "openssl",
    "runc": "runc",
    "/usr/lib/cni/bridge": "containernetworking-plugins",
}
"""The programs that the private cluster and its images need, and the package of each."""
SEARCH_PATH = f"{TOOLS / 'bin'}:{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"


class Unavailable(Exception):
    """The tests cannot run on this machine. The message says what is missing."""


class CommandFailed(Exception):
    """A program failed or timed out. The message has its command line and output."""

    def __init__(self, message: str, stdout: str = "") -> None:
        super().__init__(message)
        self.stdout = stdout


def log(text: str) -> None:
    """Print a line of progress. Times are in UTC, like those in the logs of pods."""
    print(time.strftime("%H:%M:%S", time.gmtime()), text, flush=True)


def run(
    *command: str | Path, prefix: Sequence[str] = (), stdin: str = "", timeout_seconds: float = 120
) -> str:
    """Run a program and return its standard output. Raises CommandFailed.

    `prefix` is a wrapper such as nsenter, which error messages leave out.
    """
    line = shlex.join(map(str, command))
    try:
        result = subprocess.run(
            [*prefix, *command],
            input=stdin,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=timeout_seconds,
            env={**os.environ, "PATH": SEARCH_PATH},
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise CommandFailed(f"{line} did not finish in {timeout_seconds:.0f} s") from error
    if result.returncode:
        output = (result.stdout[-2000:] + result.stderr[-2000:]).strip()
        raise CommandFailed(
            f"{line} exited with status {result.returncode}:\n{output}", result.stdout
        )
    return result.stdout


def self_signed_certificate(host: str) -> dict[str, str]:
    """Return the contents of a TLS secret for a host name."""
    with tempfile.TemporaryDirectory() as directory:
        key = Path(directory, "tls.key")
        certificate = run(
            "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "1",
            "-subj", "/CN=test", "-addext", f"subjectAltName=DNS:{host}", "-keyout", key,
        )  # fmt: skip
        return {"tls.crt": certificate, "tls.key": key.read_text(), "ca.crt": certificate}


def is_installed(program: str) -> bool:
    return shutil.which(program, path=SEARCH_PATH) is not None


@contextmanager
def cache_lock(name: str) -> Iterator[None]:
    """Keep simultaneous runs, also from other checkouts, from changing one part of the cache."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def require_root_and_debian_packages() -> None:
    if os.geteuid() != 0:
        raise Unavailable(
            "The private cluster and its images need root. "
            "Run as root, or install Docker and name a cluster with CONTEXT=NAME."
        )
    if missing := [name for program, name in DEBIAN_PACKAGES.items() if not is_installed(program)]:
        raise Unavailable(f"Programs are missing. Run: apt-get install {' '.join(missing)}")


def install_kubernetes() -> None:
    """Install Kubernetes, Helm and CoreDNS from conda-forge into the cache, if necessary."""
    stamp, wanted = TOOLS / "packages", " ".join(CONDA_PACKAGES)
    with cache_lock("tools"):
        if stamp.exists() and stamp.read_text() == wanted:
            return
        if not is_installed("micromamba"):
            raise Unavailable("micromamba is not in PATH. It is needed to install Kubernetes.")
        log(f"installing Kubernetes in {TOOLS}")
        shutil.rmtree(TOOLS, ignore_errors=True)
        try:
            run(
                "micromamba", "create", "--yes", "--quiet", "--prefix", TOOLS,
                "--channel", "conda-forge", *CONDA_PACKAGES,
                timeout_seconds=1200,
            )  # fmt: skip
        except CommandFailed as error:
            raise Unavailable(f"Kubernetes could not be installed: {error}") from error
        stamp.write_text(wanted)


def require_etcd() -> Path:
    """Return the path of etcd 3.6, which the chart needs. Raises Unavailable."""
    found = find_etcd()
    if not found or not etcd_version(found).startswith("3.6."):
        raise Unavailable("etcd 3.6 was not found. Run `make tools`.")
    return Path(found).resolve()
