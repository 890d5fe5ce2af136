"""Known bugs of etcd versions, and version compatibility rules."""

from typing import Final, NamedTuple

RECOMMENDED_VERSIONS: Final = "3.5.28, 3.6.9 or newer"
"""The recommended etcd versions, as text for messages."""

OLDEST_MINOR: Final = (3, 5)


class _KnownBug(NamedTuple):
    """An etcd bug, with the first fixed release of each affected minor version."""

    fixed_in: tuple[tuple[int, int, int], ...]
    description: str


# Ordered by severity, worst first. Source: etcd's CHANGELOG-3.5 and CHANGELOG-3.6.
_KNOWN_BUGS: Final = (
    _KnownBug(((3, 5, 3),), "may lose acknowledged writes when a member is killed"),
    _KnownBug(((3, 5, 7),), "may panic when one of its clients is killed"),
    _KnownBug(((3, 5, 13),), "may fail to deliver changes to watches"),
    _KnownBug(((3, 5, 17),), "may apply a transaction partially"),
    _KnownBug(
        ((3, 5, 28), (3, 6, 9)),
        "may return stale data after a member has stalled",
    ),
)


def worst_known_bug(version: str) -> str:
    """Describe the worst known bug of an etcd version, as a phrase such as "may apply a transaction
    partially". Return "" if none is known."""
    numbers = version.partition("-")[0].split(".")
    if len(numbers) != 3 or not all(number.isdecimal() for number in numbers):
        return ""
    major, minor, patch = map(int, numbers)
    if (major, minor) < OLDEST_MINOR:
        return "is too old to be supported"
    for fault in _KNOWN_BUGS:
        for fixed_in in fault.fixed_in:
            if fixed_in[:2] == (major, minor) and patch < fixed_in[2]:
                return fault.description
    return ""


def parse_major_minor(version: str) -> tuple[int, int]:
    """Return the major and minor number of a version such as "3.6.18". Raises ValueError."""
    major, minor, *_ = version.split(".")
    return int(major), int(minor)


def can_join(version: str, cluster_version: str) -> bool:
    """Return whether a member of this version may run in that cluster.

    etcd rejects a member that is older than its cluster, and supports upgrades by one minor version
    at a time.
    """
    major, minor = parse_major_minor(cluster_version)
    return parse_major_minor(version) in ((major, minor), (major, minor + 1))
