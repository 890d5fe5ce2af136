"""Builds the container images of the Kubernetes tests, and caches them as archives.

An Ostraka image is tagged with a hash of its sources, so an unchanged tree is not built again. With
buildah nothing is pulled from a registry: the base image comes from debootstrap, its Python from
Debian or conda-forge, and the images of etcd and Prometheus from programs on this machine. The image
of PostgreSQL has Debian's package.
"""

import hashlib
import re
import shutil
import ssl
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from resource import RLIMIT_NOFILE, getrlimit

from tests.kube.programs import (
    CACHE,
    REPOSITORY,
    CommandFailed,
    Unavailable,
    cache_lock,
    log,
    require_etcd,
    run,
)
from tests.support.programs import etcd_version
from tests.tools.cache import InstallFailed
from tests.tools.recipes import PROMETHEUS

ARCHIVES = CACHE / "images"
BUILD = CACHE / "build"
BUILD_SECONDS_MAX = 3600
OSTRAKA_IMAGES_KEPT = 5
DEBIAN_SUITE = "trixie"
BASE_PACKAGES = "ca-certificates,netbase"
DEBIAN_PYTHON = "3.13"
"""The version of Python in `DEBIAN_SUITE`. Releases before 0.3.0 cannot use conda-forge's build of
this version, because it lacks `os.memfd_create`."""
DEBIAN_PYTHON_DOCKERFILE = """
ARG BASE
FROM ${BASE}
RUN apt-get update -qq \\
    && DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends \\
        python3-venv python-is-python3 libpython3-dev \\
    && rm -rf /var/lib/apt/lists/* /var/cache/apt/*
"""
CONDA_PYTHON_DOCKERFILE = """
ARG BASE
FROM ${BASE}
COPY python /opt/python
RUN ln -s /opt/python/bin/python /opt/python/bin/python3 /usr/local/bin/
"""
"""Like the default base, the image has Python's headers but no compiler."""
PAUSE_SOURCE = """
#include <signal.h>
#include <unistd.h>
int main(void) { signal(SIGTERM, _exit); signal(SIGCHLD, SIG_IGN); for (;;) pause(); }
"""
POSTGRES_VERSION = 17
POSTGRES_USER_ID = 10002
POSTGRES_DOCKERFILE = f"""
ARG BASE=debian:{DEBIAN_SUITE}-slim
FROM ${{BASE}}
RUN mkdir -p /etc/postgresql-common \\
    && echo 'create_main_cluster = false' > /etc/postgresql-common/createcluster.conf \\
    && apt-get update -qq \\
    && DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends \\
        postgresql-{POSTGRES_VERSION} \\
    && rm -rf /var/lib/apt/lists/* /var/cache/apt/* \\
    && useradd --uid {POSTGRES_USER_ID} database
ENV PATH=/usr/lib/postgresql/{POSTGRES_VERSION}/bin:/usr/bin
USER {POSTGRES_USER_ID}
"""


@dataclass(frozen=True)
class Image:
    repository: str
    tag: str

    def __str__(self) -> str:
        return f"{self.repository}:{self.tag}"

    @property
    def is_local(self) -> bool:
        return self.repository.startswith("localhost/")

    @property
    def archive(self) -> Path:
        return ARCHIVES / f"{self.repository.removeprefix('localhost/')}-{self.tag}.tar"


BASE = Image("localhost/debian", DEBIAN_SUITE)
PYTHON_REPOSITORY = "localhost/python"
PAUSE = Image("localhost/pause", "1")


def choose_base(dockerfile: str) -> Image:
    """Return the local image that replaces a Dockerfile's base, with the same version of Python."""
    python = re.search(r"^ARG BASE=python:(\d+\.\d+)", dockerfile, re.MULTILINE)
    return Image(PYTHON_REPOSITORY, python[1]) if python else BASE


def release_source(commit: str) -> Path:
    """Return a directory with the sources and the chart of an earlier release."""
    directory = CACHE / f"source-{commit}"
    with cache_lock("source"):
        if not directory.exists():
            with tempfile.TemporaryDirectory(dir=CACHE) as temporary:
                archive, tree = Path(temporary, "source.tar"), Path(temporary, "tree")
                try:
                    run("git", "-C", REPOSITORY, "archive", "-o", archive, commit)
                except CommandFailed as error:
                    raise Unavailable(
                        f"Commit {commit} is not in this clone. Fetch the whole history."
                    ) from error
                tree.mkdir()
                run("tar", "-xf", archive, "-C", tree)
                tree.rename(directory)
    return directory


def build_context_files(source: Path) -> list[Path]:
    """Return the Dockerfile and the files that `.dockerignore` admits, relative to the source."""
    admitted = re.findall(r"^!(.+)$", (source / ".dockerignore").read_text(), re.MULTILINE)
    return sorted(
        path.relative_to(source)
        for name in ("Dockerfile", *admitted)
        for path in (source / name, *(source / name).rglob("*"))
        if path.is_file() and path.suffix not in (".pyc", ".so")
    )


class Builder:
    """Builds the images of Ostraka and PostgreSQL with Docker. The cluster pulls the others."""

    base = "default"

    def ostraka(self, source: Path) -> Image:
        """Build the Dockerfile of a source tree, which may be edited during the build."""
        contents = {path: (source / path).read_bytes() for path in build_context_files(source)}
        digest = hashlib.sha256(self.base.encode())
        for path, content in contents.items():
            digest.update(f"{path}\0{len(content)}\0".encode() + content)
        image = Image("localhost/ostraka", f"source-{digest.hexdigest()[:12]}")
        if not image.archive.exists():
            with self._build_context(image) as context:
                for path, content in contents.items():
                    (context / path).parent.mkdir(parents=True, exist_ok=True)
                    (context / path).write_bytes(content)
                self._build(image, context)
                self._delete_unused_archives()
        image.archive.touch()
        return image

    def etcd(self) -> Image | None:
        """Return the image of etcd, or None for the chart's default."""
        return None

    def prometheus(self) -> Image:
        return Image("quay.io/prometheus/prometheus", "v2.42.0")

    def postgres(self) -> Image:
        digest = hashlib.sha256(f"{self.base}{POSTGRES_DOCKERFILE}".encode()).hexdigest()
        image = Image("localhost/postgres", f"{POSTGRES_VERSION}-{digest[:12]}")
        if not image.archive.exists():
            with self._build_context(image) as context:
                (context / "Dockerfile").write_text(POSTGRES_DOCKERFILE)
                self._build(image, context)
        return image

    def package(self, image: Image, *programs: Path) -> Image:
        """Build an image that has only the programs and their libraries, and runs the first."""
        if image.archive.exists():
            return image
        with self._build_context(image) as context:
            root = context / "root"
            for program in programs:
                run("install", "-D", program, root / "usr/local/bin" / program.name)
                for library in shared_libraries(program):
                    run("install", "-D", library, root / library.lstrip("/"))
            (context / "Dockerfile").write_text(
                "FROM scratch\nCOPY root /\nENV PATH=/usr/local/bin\nUSER 65534:65534\n"
                f'ENTRYPOINT ["/usr/local/bin/{programs[0].name}"]\n'
            )
            self._build(image, context)
        return image

    @contextmanager
    def _build_context(self, image: Image) -> Iterator[Path]:
        with cache_lock("images"), tempfile.TemporaryDirectory(dir=CACHE) as context:
            log(f"building {image}")
            ARCHIVES.mkdir(exist_ok=True)
            yield Path(context)

    def _build(self, image: Image, context: Path) -> None:
        run("docker", "build", "--tag", str(image), context, timeout_seconds=BUILD_SECONDS_MAX)
        run("docker", "save", "--output", context / "image.tar", str(image), timeout_seconds=600)
        (context / "image.tar").rename(image.archive)

    def _delete_unused_archives(self) -> None:
        archives = sorted(ARCHIVES.glob("ostraka-*.tar"), key=lambda path: path.stat().st_mtime)
        for archive in archives[:-OSTRAKA_IMAGES_KEPT]:
            archive.unlink()


class OfflineBuilder(Builder):
    """Builds every image with buildah, without a registry."""

    base = str(BASE)

    def ostraka(self, source: Path) -> Image:
        self._build_base()
        self._build_python(choose_base((source / "Dockerfile").read_text()))
        return super().ostraka(source)

    def etcd(self) -> Image:
        etcd = require_etcd()
        # The chart reads etcd's version from the tag.
        image = Image("localhost/etcd", f"v{etcd_version(str(etcd))}")
        etcdctl = etcd.with_name("etcdctl")
        return self.package(image, etcd, *([etcdctl] if etcdctl.exists() else []))

    def prometheus(self) -> Image:
        try:
            program = PROMETHEUS.install() / "usr/bin/prometheus"
        except InstallFailed as error:
            raise Unavailable(str(error)) from error
        return self.package(Image("localhost/prometheus", "debian"), program)

    def postgres(self) -> Image:
        self._build_base()
        return super().postgres()

    def pause(self) -> Image:
        """Build the program that holds the namespaces of each pod."""
        if not PAUSE.archive.exists():
            with tempfile.TemporaryDirectory() as directory:
                program = Path(directory, "pause")
                run("gcc", "-Os", "-static", "-x", "c", "-o", program, "-", stdin=PAUSE_SOURCE)
                self.package(PAUSE, program)
        return PAUSE

    def _build_base(self) -> None:
        if BASE.archive.exists():
            return
        with self._build_context(BASE) as context:
            root = context / "root"
            run(
                "unshare", "--mount", "debootstrap", "--variant=minbase",
                f"--include={BASE_PACKAGES}",
                DEBIAN_SUITE, root,
                timeout_seconds=BUILD_SECONDS_MAX,
            )  # fmt: skip
            for unused in ("dev", "var/cache/apt", "var/lib/apt/lists", "usr/share/locale"):
                shutil.rmtree(root / unused)
                (root / unused).mkdir()
            (context / "Dockerfile").write_text(
                "FROM scratch\nCOPY root /\nENV PATH=/usr/local/bin:/usr/sbin:/usr/bin\n"
            )
            self._build(BASE, context)

    def _build_python(self, image: Image) -> None:
        if image.archive.exists():
            return
        with self._build_context(image) as context:
            if image.tag == DEBIAN_PYTHON:
                (context / "Dockerfile").write_text(DEBIAN_PYTHON_DOCKERFILE)
            else:
                run(
                    "micromamba", "create", "--yes", "--quiet", "--always-copy",
                    "--prefix", context / "python", "--relocate-prefix", "/opt/python",
                    "--override-channels", "--channel", "conda-forge", f"python={image.tag}",
                    timeout_seconds=BUILD_SECONDS_MAX,
                )  # fmt: skip
                (context / "Dockerfile").write_text(CONDA_PYTHON_DOCKERFILE)
            self._build(image, context)

    def _build(self, image: Image, context: Path) -> None:
        base = choose_base((context / "Dockerfile").read_text())
        # pip trusts the same certificate authorities as this machine, for the sake of mirrors.
        authorities = ssl.get_default_verify_paths().cafile or "/etc/ssl/certs/ca-certificates.crt"
        (CACHE / "pip.conf").write_text("[global]\ncert = /etc/pip-ca.crt\ntimeout = 180\n")
        open_files = getrlimit(RLIMIT_NOFILE)[1]
        # An interrupted build leaves containers, whose images could not be removed below.
        self._buildah("rm", "--all")
        self._buildah(
            "build", "--layers", "--pull-never", "--isolation=chroot", "--format=docker",
            f"--build-arg=BASE={base}", f"--tag={image}",
            # buildah's default limits can exceed the hard limits of this process.
            f"--ulimit=nofile={open_files}:{open_files}", "--ulimit=nproc=4096:4096",
            f"--volume={authorities}:/etc/pip-ca.crt:ro",
            f"--volume={CACHE / 'pip.conf'}:/etc/pip.conf:ro",
            str(context),
        )  # fmt: skip
        self._buildah("push", str(image), f"docker-archive:{context / 'image.tar'}:{image}")
        (context / "image.tar").rename(image.archive)
        if image != BASE and image.repository != PYTHON_REPOSITORY:
            self._buildah("rmi", str(image))  # The layers of the build stage stay cached.

    def _buildah(self, *arguments: str) -> str:
        """Run buildah in its own mount namespace, so that it leaves no mounts behind."""
        return run(
            "unshare", "--mount", "buildah", "--storage-driver=overlay",
            f"--root={BUILD / 'storage'}", f"--runroot={BUILD / 'run'}", *arguments,
            timeout_seconds=BUILD_SECONDS_MAX,
        )  # fmt: skip


def shared_libraries(program: Path) -> list[str]:
    try:
        return re.findall(r"(/\S+) \(0x", run("ldd", program))
    except CommandFailed:  # ldd fails for a statically linked program.
        return []
