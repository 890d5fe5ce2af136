"""Identifies the code that a process runs, so that mixed versions can be detected.

The package version is not enough: builds from different commits may have the same one.
"""

import re
from enum import IntEnum
from functools import cache
from importlib.metadata import version
from pathlib import Path

import xxhash

EARLIER_RELEASE = "an earlier release"
"""The build ID reported for a process that is too old to send one."""
WITH_DATABASE = "+database"
"""Ends the role in the name of a gateway or keeper that was started with `--metadata`."""
COMMAND_ROLE = "admin"
"""The role of `ostraka admin` commands, and of other connections that nodes must not count."""
_PACKAGES = ("placement", "storage_node", "gateway", "ops")
_FEATURE_LEVEL = re.compile(r"\+f([0-9]{1,9})\.")


class Feature(IntEnum):
    """Features that all processes must support, each with the feature level that introduced it.

    A build ID contains the highest level, and the build supports every feature up to that level.
    """

    BUCKET_HISTORY = 1
    POSTGRESQL = 1
    DEFAULT_HISTORY = 2
    RECORDED_REQUESTERS = 2


@cache
def build_id() -> str:
    """Return the version, the feature level and a hash of the source files.

    Call it at start-up, because an upgrade replaces the files.
    """
    root, digest = Path(__file__).parents[1], xxhash.xxh3_64()
    for package in _PACKAGES:
        for path in sorted(map(str, (root / package).rglob("*.py"))):
            with open(path, "rb") as source:
                digest.update(source.read())
    return f"{version('ostraka')}+f{max(Feature):d}.{digest.hexdigest()[:8]}"


def supports_feature(build: str, feature: Feature) -> bool:
    """Return whether a process with this build ID supports a feature."""
    level = _FEATURE_LEVEL.search(build)
    return level is not None and int(level[1]) >= feature


def process_name_for_nodes(role: str) -> str:
    """Return the name with which a process introduces itself to storage nodes."""
    return f"{role} {build_id()}"


def parse_process_name(name: str) -> tuple[str, str]:
    """Return the role and the build in a name from `process_name_for_nodes`, or from an earlier release."""
    role, _, build = name.partition(" ")
    return role, build or EARLIER_RELEASE
