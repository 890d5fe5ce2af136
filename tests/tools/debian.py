"""Installs or downloads Debian's packages, from the mirror that the machine is set up to use."""

import os
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from tests.tools.cache import InstallFailed, run

SERVICE_COMMANDS = ("invoke-rc.d", "update-rc.d", "deb-systemd-invoke", "deb-systemd-helper")
"""Packages start and enable their services through these commands."""
NO_MAIN_CLUSTER = Path("/etc/postgresql-common/createcluster.d/ostraka-tools.conf")
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"


def find_missing(packages: Sequence[str]) -> list[str]:
    """Return the packages that are not installed."""
    listing = run("dpkg-query", "--show", "--showformat", "${db:Status-Status} ${Package}\n")
    lines = set(listing.splitlines())
    return [name for name in packages if f"installed {name}" not in lines]


def install(packages: Sequence[str]) -> None:
    """Install packages without starting or enabling their services. Needs root or sudo."""
    as_root = () if os.geteuid() == 0 else ("sudo",)
    apt = (*as_root, "env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "--quiet", "--yes")
    run(*apt, "update")
    with ExitStack() as stack:
        stubs = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        for name in SERVICE_COMMANDS:
            (stubs / name).symlink_to("/bin/true")
        if "postgresql" in packages:
            (stubs / "settings").write_text("create_main_cluster = false\n")
            run(*as_root, "install", "-D", "-m", "644", stubs / "settings", NO_MAIN_CLUSTER)
            stack.callback(run, *as_root, "rm", NO_MAIN_CLUSTER)
        path = f"DPkg::Path={stubs}:/usr/sbin:/usr/bin:/sbin:/bin"
        run(*apt, "--option", path, "install", "--no-install-recommends", *packages)


def unpack(package: str, folder: Path) -> None:
    """Unpack the files of one package into a directory. This does not need root."""
    try:
        run("apt-get", "download", package, cwd=folder)
    except InstallFailed:
        run("apt-get", "update", "--quiet")
        run("apt-get", "download", package, cwd=folder)
    (archive,) = folder.glob("*.deb")
    run("dpkg-deb", "--extract", archive, folder)
    archive.unlink()


def unpack_source(package: str, release: str, work: Path) -> Path:
    """Unpack the patched source of a package from another Debian release, and return its directory.

    apt keeps its state in `work`, so the machine's own package lists do not change.
    """
    mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()
    if not mirrors:
        raise InstallFailed("apt knows no Debian mirror. Run `apt-get update`.")
    sources = work / "sources.list"
    sources.write_text(f"deb-src [signed-by={KEYRING}] {mirrors[0]} {release} main\n")
    (work / "lists/partial").mkdir(parents=True)
    apt = (
        "apt-get",
        f"--option=Dir::Etc::SourceList={sources}",
        f"--option=Dir::Etc::SourceParts={os.devnull}",
        f"--option=Dir::State::Lists={work / 'lists'}",
        f"--option=Dir::Cache={work}",
    )
    run(*apt, "update")
    run(*apt, "source", package, cwd=work)
    (source,) = work.glob(f"{package}-*/")
    return source
