"""Detects whether a drive is an SSD or a hard disk, from what Linux reports in sysfs.

A hung drive must not block the caller, so nothing here opens the drive. Its path is looked up only
on local filesystems, where the kernel has cached the path of a drive that is in use.
"""

import os
from pathlib import Path

from ops.runtime.mounts import MOUNT_TABLE, Mount, read_mounts
from placement.drive_classes import HDD, SSD
from placement.runtime.paths import is_symbolic_link, path_exists

SYSFS = Path("/sys")
_LAYERS_MAX = 16
"""The most layers of partitions, device mapper, md or symbolic links that are followed."""


def detect_drive_class(
    path: str, number: int, sysfs: Path = SYSFS, mounts: Path = MOUNT_TABLE
) -> str:
    """Return the class of this machine's drive at `path`, or "" if its device `number` is 0 (unknown).

    A drive is an SSD only if no disk under it rotates. One without a block device, as on ZFS or a
    network filesystem, counts as a hard disk.
    """
    if not number:
        return ""
    device = sysfs / "dev/block" / f"{os.major(number)}:{os.minor(number)}"
    try:
        # btrfs uses device numbers of its own.
        devices = (
            [device] if path_exists(device) else _find_devices(path, sysfs, read_mounts(mounts))
        )
        rotates = any(_rotates(each.resolve(), _LAYERS_MAX) for each in devices)
    except OSError:
        return HDD
    return SSD if devices and not rotates else HDD


def _find_devices(path: str, sysfs: Path, mounts: list[Mount]) -> list[Path]:
    """Return the sysfs block devices of the filesystem at `path`. btrfs can have several."""
    mount = _find_mount(_resolve_local_links(path, mounts), mounts)
    if mount is None or not mount.source.startswith("/dev/"):
        return []
    name = os.path.basename(os.path.realpath(mount.source))
    for members in sysfs.glob("fs/btrfs/*/devices"):
        if path_exists(members / name):
            return list(members.iterdir())
    return [sysfs / "class/block" / name]


def _resolve_local_links(path: str, mounts: list[Mount]) -> Path:
    """Resolve symbolic links, but stop at a filesystem whose lookups can hang. Raises OSError."""
    resolved, names, links = Path("/"), list(Path(path).parts), 0
    while names and links < _LAYERS_MAX:
        resolved = Path(os.path.normpath(resolved / names.pop(0)))
        mount = _find_mount(resolved, mounts)
        if mount is None or not (
            mount.source.startswith("/dev/") or mount.filesystem in ("overlay", "tmpfs", "zfs")
        ):
            break
        if is_symbolic_link(resolved):
            names[:0] = resolved.readlink().parts
            resolved, links = resolved.parent, links + 1
    return resolved.joinpath(*names)


def _find_mount(path: Path, mounts: list[Mount]) -> Mount | None:
    """Return the innermost mount above `path`."""
    above = [mount for mount in mounts if path.is_relative_to(mount.point)]
    return max(reversed(above), key=lambda mount: len(mount.point), default=None)


def _rotates(device: Path, layers_left: int) -> bool:
    """Return whether any disk under a sysfs block device rotates. Raises OSError."""
    if path_exists(device / "partition"):
        device = device.parent
    if layers_left and (lower := list((device / "slaves").glob("*"))):
        return any(_rotates(one.resolve(), layers_left - 1) for one in lower)
    return (device / "queue/rotational").read_bytes().strip() != b"0"
