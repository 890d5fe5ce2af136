"""Rotates the etcd snapshots that the chart's CronJob saves.

Run `snapshots.py DIR` before etcdctl writes DIR/new.db, to free space for it. Run
`snapshots.py DIR KEEP` afterwards, to name the snapshot by its time and delete the oldest ones.
"""

import os
import re
import sys
import time
from collections.abc import Callable
from pathlib import Path

NAME = re.compile(r"etcd-\d{8}T\d{6}Z\.db")


def list_snapshots(directory: Path) -> list[Path]:
    """Return the finished snapshots in the directory, oldest first."""
    return sorted(path for path in directory.iterdir() if NAME.fullmatch(path.name))


def make_room(directory: Path, free: Callable[[Path], int]) -> None:
    """Delete unfinished and old snapshots until twice the newest snapshot's size is free.

    The oldest snapshots are deleted first, and the newest is never deleted.
    """
    for unfinished in directory.glob("new.db*"):
        unfinished.unlink()
    snapshots = list_snapshots(directory)
    for old in snapshots[:-1]:
        if free(directory) >= 2 * snapshots[-1].stat().st_size:
            return
        old.unlink()
        print(f"removed {old.name} to free space for the next snapshot")


def free_bytes(directory: Path) -> int:
    """Return the free space of the filesystem that contains the directory."""
    volume = os.statvfs(directory)
    return volume.f_bavail * volume.f_frsize


def finish_snapshot(directory: Path, keep: int, now: float) -> Path:
    """Flush new.db, rename it to its timestamp, and delete all but the newest `keep` snapshots."""
    new = directory / "new.db"
    if new.stat().st_size == 0:
        raise SystemExit("the snapshot is empty")
    descriptor = os.open(new, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)
    final_path = directory / time.strftime("etcd-%Y%m%dT%H%M%SZ.db", time.gmtime(now))
    new.rename(final_path)
    descriptor = os.open(directory, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)
    for old in list_snapshots(directory)[:-keep]:
        old.unlink()
    return final_path


if __name__ == "__main__":
    if len(sys.argv) == 2:
        make_room(Path(sys.argv[1]), free_bytes)
    else:
        print(finish_snapshot(Path(sys.argv[1]), int(sys.argv[2]), time.time()))
