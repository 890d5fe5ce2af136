"""Identifies a process's build to detect mixed versions, and shields its imports from upgrades.

The package version is not enough: builds from different commits may have the same one.
"""

import contextlib
import os
import re
import sys
from collections.abc import Iterator
from enum import IntEnum
from functools import cache
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.metadata import version
from importlib.util import spec_from_file_location
from types import CodeType
from urllib.parse import quote, unquote

import xxhash

EARLIER_RELEASE_BUILD_ID = "an earlier release"
"""The build ID reported for a process that is too old to send one."""
DATABASE_ROLE_SUFFIX = "+database"
"""The suffix of the role that a gateway or keeper reports if it was started with `--metadata`."""
COMMAND_ROLE = "admin"
"""The role of `ostraka admin` commands and other connections that nodes do not list as clients."""
_MACHINE_NAME_LENGTH_MAX = 180
"""A longer name is not reported, because nodes keep only 255 bytes of a process's name."""
_ROOT = os.path.dirname(os.path.dirname(__file__))
_PACKAGES = ("placement", "storage_node", "gateway", "ops")
_FEATURE_LEVEL_PATTERN = re.compile(r"\+f([0-9]{1,9})\.")


class Feature(IntEnum):
    """Features that all processes must support, each with the feature level that introduced it.

    A build ID contains the highest level, and the build supports every feature up to that level.
    """

    BUCKET_HISTORY = 1
    POSTGRESQL = 1
    DEFAULT_HISTORY = 2
    RECORDED_REQUESTERS = 2
    EXTENDED_OBJECTS = 3
    LDAP = 3
    FINISHED_UPGRADE = 4


@cache
def build_id() -> str:
    """Return the version, the feature level and a hash of the source files.

    Call it at start-up, because an upgrade replaces the files.
    """
    digest = xxhash.xxh3_64()
    for path in _list_source_files():
        digest.update(_read_file(path))
    return f"{version('ostraka')}+f{max(Feature):d}.{digest.hexdigest()[:8]}"


@cache
def pin_source() -> None:
    """Make later imports of Ostraka's modules load the source that is installed now.

    An upgrade replaces the files of a running store, whose processes must not mix two versions.
    """
    sources = {}
    for path in _list_source_files():
        name = path[len(_ROOT) + 1 : -len(".py")].removesuffix("/__init__").replace("/", ".")
        if name not in sys.modules:
            sources[name] = _PinnedSource(name, path)
    sys.meta_path.insert(0, _PinnedSourceFinder(sources))


class _PinnedSource(SourceFileLoader):
    """Loads a module from the source that its file had when this loader was created."""

    def __init__(self, name: str, path: str) -> None:
        super().__init__(name, path)
        self._source = _read_file(path)

    def get_code(self, fullname: str) -> CodeType | None:
        with contextlib.suppress(OSError, SyntaxError):  # an upgrade may be rewriting the file
            code = super().get_code(fullname)  # from the cached bytecode, which is much faster
            if _read_file(self.path) == self._source:
                return code
        return self.source_to_code(self._source, self.path)


class _PinnedSourceFinder:
    def __init__(self, sources: dict[str, _PinnedSource]) -> None:
        self._sources = sources

    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        if (loader := self._sources.get(name)) is None:
            return None
        # The type stubs still require `load_module`, which Python 3.15 has removed.
        return spec_from_file_location(name, loader.path, loader=loader)  # type: ignore[arg-type]


@cache
def _list_source_files() -> list[str]:
    return [
        path for package in _PACKAGES for path in sorted(_iter_python_files(f"{_ROOT}/{package}"))
    ]


def _iter_python_files(directory: str) -> Iterator[str]:
    with os.scandir(directory) as entries:
        for entry in entries:
            if entry.name.endswith(".py"):
                yield entry.path
            elif entry.name != "__pycache__" and entry.is_dir():
                yield from _iter_python_files(entry.path)


def _read_file(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:
        return file.readall()


def supports_feature(build: str, feature: Feature) -> bool:
    """Return whether a process with this build ID supports a feature."""
    level = _FEATURE_LEVEL_PATTERN.search(build)
    return level is not None and int(level[1]) >= feature


def role_on_machine(role: str, machine: str) -> str:
    """Add the physical machine to a role. Earlier releases look only at a role's start and end."""
    name = quote(machine, safe="")
    is_reported = role != COMMAND_ROLE and 0 < len(name) <= _MACHINE_NAME_LENGTH_MAX
    return f"{role}@{name}" if is_reported else role


def machine_of_role(role: str) -> str:
    """Return the machine that `role_on_machine` has added to a role, or "" if there is none."""
    return unquote(role.removesuffix(DATABASE_ROLE_SUFFIX).partition("@")[2])


def process_name_for_nodes(role: str) -> str:
    """Return the name with which a process introduces itself to storage nodes."""
    return f"{role} {build_id()}"


def parse_process_name(name: str) -> tuple[str, str]:
    """Return the role and the build in a name from `process_name_for_nodes`, or from an earlier release."""
    role, _, build = name.partition(" ")
    return role, build or EARLIER_RELEASE_BUILD_ID
