"""Finds out that a folder is named by mistake: a slip of the keyboard, a mount that is not there, or the
notation of another program."""

import itertools
import os
import re
from collections.abc import Iterator
from pathlib import Path

from ops.runtime.mounts import is_mount_point, unescape

ENTRIES_MAX = 10_000
"""So many neighbours of a folder are looked at."""
FILESYSTEMS = Path("/etc/fstab")
_RANGE = re.compile(r"\{(\d{1,6})\.{2,3}(\d{1,6})\}")
_NO_RANGE = re.compile(r"\{[^{}]*\.\.[^{}]*\}")


def expand_ranges(path: str, count_max: int) -> list[str]:
    """`/mnt/d{1...6}`, as users of MinIO write drives, as six paths; `{1..6}`, which a service's unit does
    not expand, too. A folder that has the name as it stands is taken for itself. Raises ValueError."""
    if "{" not in path or os.path.lexists(path):
        return [path]
    pieces = _RANGE.split(path)
    if len(pieces) == 1:
        if _NO_RANGE.search(path):
            raise ValueError(f"{path!r} has no range like {{1...6}} in it")
        return [path]
    ranges = []
    for first, last in zip(pieces[1::3], pieces[2::3], strict=True):
        if not 0 <= int(last) - int(first) < count_max:
            raise ValueError(
                f"{{{first}...{last}}} in {path!r} must count upwards, to {count_max} at most"
            )
        width = len(first) if first.startswith("0") else 0
        ranges.append([f"{number:0{width}}" for number in range(int(first), int(last) + 1)])
    return [
        "".join(itertools.chain(*itertools.zip_longest(pieces[::3], chosen, fillvalue="")))
        for chosen in itertools.islice(itertools.product(*ranges), count_max + 1)
    ]


def is_slip(typed: str, meant: str) -> bool:
    """Whether one name is the other with a letter too few, one too many, two swapped, or another case.
    Digits are no slip: `store1` and `store2` are two stores."""
    if typed == meant:
        return False
    if typed.lower() == meant.lower():
        return True
    shorter, longer = sorted((typed, meant), key=len)
    if len(longer) - len(shorter) == 1:
        return any(
            shorter == longer[:at] + longer[at + 1 :] and longer[at].isalpha()
            for at in range(len(longer))
        )
    return len(longer) == len(shorter) and any(
        typed == meant[:at] + meant[at + 1] + meant[at] + meant[at + 2 :]
        and meant[at : at + 2].isalpha()
        for at in range(len(meant) - 1)
    )


def neighbour_meant(path: Path, marker: str) -> Path | None:
    """Where `path` is not there: the folder with that marker whose path is a slip away."""
    there = next((parent for parent in path.parents if parent.is_dir()), None)
    if there is None or path.exists():
        return None
    missing, *rest = path.relative_to(there).parts
    try:
        with os.scandir(there) as entries:
            names = [entry.name for entry in itertools.islice(entries, ENTRIES_MAX)]
    except OSError:
        return None
    for name in sorted(names):
        meant = there.joinpath(name, *rest)
        if is_slip(missing, name) and (meant / marker).is_file():
            return meant
    return None


def missing_mount(path: Path, filesystems: Path = FILESYSTEMS) -> str | None:
    """The mount point at or above `path` that the machine's list of filesystems names, and where nothing
    is mounted."""
    wanted = Path(os.path.realpath(path))
    for point in _mount_points(filesystems):
        if Path(point) in (wanted, *wanted.parents) and not is_mount_point(point):
            return point
    return None


def _mount_points(filesystems: Path) -> Iterator[str]:
    try:
        lines = filesystems.read_text(errors="surrogateescape").splitlines()
    except OSError:
        return
    for line in lines:
        fields = line.partition("#")[0].split()
        if len(fields) > 1 and fields[1].startswith("/"):
            yield unescape(fields[1])
