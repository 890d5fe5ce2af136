"""Identifies the code that a process runs, so that mixed versions can be detected.

The package version is not enough: builds from different commits may have the same one.
"""

from functools import cache
from importlib.metadata import version
from pathlib import Path

import xxhash

EARLIER_RELEASE = "an earlier release"
"""The build ID reported for a process that is too old to send one."""
_PACKAGES = ("placement", "storage_node", "gateway", "ops")


@cache
def build_id() -> str:
    """Return the version and a hash of the source files. Call it at start-up: an upgrade replaces the files."""
    root, digest = Path(__file__).parents[1], xxhash.xxh3_64()
    for package in _PACKAGES:
        for path in sorted(map(str, (root / package).rglob("*.py"))):
            with open(path, "rb") as source:
                digest.update(source.read())
    return f"{version('ostraka')}+{digest.hexdigest()[:8]}"


def process_name_for_nodes(role: str) -> str:
    """Return the name with which a process introduces itself to storage nodes."""
    return f"{role} {build_id()}"


def parse_process_name(name: str) -> tuple[str, str]:
    """Return the role and the build in a name from `process_name_for_nodes`, or from an earlier release."""
    role, _, build = name.partition(" ")
    return role, build or EARLIER_RELEASE
