"""Detects mistakes in paths: typos, missing mounts, unexpanded ranges and MinIO's directories."""

import itertools
import os
import re
from collections.abc import Iterator
from pathlib import Path

from ops.runtime.mounts import is_mount_point, unescape_mount_path
from placement.runtime.paths import is_directory, is_regular_file, path_exists
from storage_node.formats.identity import MINIO_MARKER, minio_data_message

ENTRIES_MAX = 10_000
"""The maximum number of directory entries to search for a similar name."""
FSTAB = Path("/etc/fstab")
_BRACE_RANGE_PATTERN = re.compile(r"\{(\d{1,6})\.{2,3}(\d{1,6})\}")
_INVALID_RANGE_PATTERN = re.compile(r"\{[^{}]*\.\.[^{}]*\}")


def expand_ranges(path: str, count_max: int) -> list[str]:
    """Expand MinIO's notation `/mnt/d{1...6}`, or the shell's `{1..6}`, into a list of paths.

    A path that exists under its literal name is not expanded. Raises ValueError.
    """
    if "{" not in path or os.path.lexists(path):
        return [path]
    pieces = _BRACE_RANGE_PATTERN.split(path)
    if len(pieces) == 1:
        if _INVALID_RANGE_PATTERN.search(path):
            raise ValueError(f"{path!r} has an invalid range. Write ranges like {{1...6}}")
        return [path]
    ranges = []
    for first, last in zip(pieces[1::3], pieces[2::3], strict=True):
        if not 0 <= int(last) - int(first) < count_max:
            raise ValueError(
                f"{{{first}...{last}}} in {path!r} must count upwards and cover at most "
                f"{count_max} numbers"
            )
        width = len(first) if first.startswith("0") else 0
        ranges.append([f"{number:0{width}}" for number in range(int(first), int(last) + 1)])
    return [
        "".join(itertools.chain(*itertools.zip_longest(pieces[::3], chosen, fillvalue="")))
        for chosen in itertools.islice(itertools.product(*ranges), count_max + 1)
    ]


def is_typo(typed: str, intended: str) -> bool:
    """Return whether two names differ only in case, by one missing or extra letter, or by a swap.

    A difference in digits is not a typo: `store1` and `store2` are two stores.
    """
    if typed == intended:
        return False
    if typed.lower() == intended.lower():
        return True
    shorter, longer = sorted((typed, intended), key=len)
    if len(longer) - len(shorter) == 1:
        return any(
            shorter == longer[:at] + longer[at + 1 :] and longer[at].isalpha()
            for at in range(len(longer))
        )
    return len(longer) == len(shorter) and any(
        typed == intended[:at] + intended[at + 1] + intended[at] + intended[at + 2 :]
        and intended[at : at + 2].isalpha()
        for at in range(len(intended) - 1)
    )


def find_similar_directory(path: Path, marker: str) -> Path | None:
    """For a missing `path`, find a directory that has `marker` and differs only by a typo."""
    ancestor = next((parent for parent in path.parents if is_directory(parent)), None)
    if ancestor is None or path_exists(path):
        return None
    missing, *rest = path.relative_to(ancestor).parts
    try:
        with os.scandir(ancestor) as entries:
            names = [entry.name for entry in itertools.islice(entries, ENTRIES_MAX)]
    except OSError:
        return None
    for name in sorted(names):
        intended = ancestor.joinpath(name, *rest)
        if is_typo(missing, name) and is_regular_file(intended / marker):
            return intended
    return None


def describe_minio_conflict(path: Path) -> str | None:
    """Return an error message if `path` is MinIO's data directory or would be a bucket in it.

    Hidden directories are not buckets. A store that already exists at `path` is never a conflict,
    even if it has lost its marker.
    """
    if any(os.path.isfile(path / name) for name in ("cluster.key", "metadata/metadata.sqlite")):
        return None
    real = Path(os.path.realpath(path))
    for directory in (real,) if real.name.startswith(".") else (real, real.parent):
        marker = directory / MINIO_MARKER
        if os.path.lexists(marker) and not _has_only_empty_buckets(marker):
            return minio_data_message(str(directory))
    return None


def _has_only_empty_buckets(marker: Path) -> bool:
    """Return whether a script ran `mkdir -p .minio.sys/buckets/…`, and MinIO never started there."""
    try:
        return os.listdir(marker) == ["buckets"] and not any(
            os.listdir(bucket) for bucket in (marker / "buckets").iterdir()
        )
    except OSError:  # a file or an unreadable directory may be MinIO's
        return False


def find_missing_mount(path: Path, filesystems: Path = FSTAB) -> str | None:
    """Return a mount point at or above `path` that is listed in fstab but not mounted, or None."""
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
            yield unescape_mount_path(fields[1])
