"""Known faults of etcd versions."""

from typing import Final, NamedTuple

NEEDED: Final = "3.5.28, 3.6.9 or newer"
"""In words, for messages."""

OLDEST_MINOR: Final = (3, 5)

_FORGETFUL: Final = frozenset(("3.5.0", "3.5.1", "3.5.2"))


class _Fault(NamedTuple):
    """What members may do whose version is older than the mends, one a minor version."""

    mended: tuple[tuple[int, int, int], ...]
    words: str


# The worst first. Source: etcd's CHANGELOG-3.5 and -3.6.
_FAULTS: Final = (
    _Fault(((3, 5, 3),), "may lose acknowledged writes when a member is killed"),
    _Fault(((3, 5, 7),), "may end in a panic when a client of it is killed"),
    _Fault(((3, 5, 13),), "may keep changes from those who watch for them"),
    _Fault(((3, 5, 17),), "may apply a transaction in part"),
    _Fault(
        ((3, 5, 28), (3, 6, 9)),
        "may answer with outdated data after a member stood still",
    ),
)


def forgets_when_killed(version: str) -> bool:
    """Whether a member that is killed under load may come back without something that it had
    applied and others have, and never notice: its database says that it is further than it is.

    Source: etcd's issue 13766, mended in its version 3.5.3.
    """
    return version in _FORGETFUL


def fault_of(version: str) -> str:
    """The worst that a member of this version may do to a cluster, in words that follow its name; empty
    where nothing is known."""
    numbers = version.partition("-")[0].split(".")
    if len(numbers) != 3 or not all(number.isdecimal() for number in numbers):
        return ""
    major, minor, patch = map(int, numbers)
    if (major, minor) < OLDEST_MINOR:
        return "is too old to be supported"
    for fault in _FAULTS:
        for mended in fault.mended:
            if mended[:2] == (major, minor) and patch < mended[2]:
                return fault.words
    return ""


def minor_of(version: str) -> tuple[int, int]:
    """Return the major and minor number of a version such as "3.6.18". Raises ValueError."""
    major, minor, *_ = version.split(".")
    return int(major), int(minor)


def can_join(version: str, cluster_version: str) -> bool:
    """Return whether a member of this version may run in that cluster.

    etcd rejects a member that is older than its cluster, and supports upgrades by one minor version at a time.
    """
    major, minor = minor_of(cluster_version)
    return minor_of(version) in ((major, minor), (major, minor + 1))
