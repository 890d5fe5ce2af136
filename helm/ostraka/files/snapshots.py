"""Saves a snapshot of etcd and rotates the earlier ones, for the chart's CronJob.

Usage: snapshots.py DIR KEEP URL... The snapshot comes from the first member that has a quorum,
because etcdctl can ask only one. With TLS, TLS_FOLDER has ca.crt, tls.crt and tls.key.
"""

import hashlib
import os
import re
import sys
import time
from collections.abc import Callable
from pathlib import Path
from urllib.parse import urlsplit

import grpc
from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet

from placement.metastore.etcd.stubs.rpc_pb2 import RangeRequest

PROBE_SECONDS = 10
TRANSFER_SECONDS = 1500
BLOB_FIELD = 3
"""The number of the field `blob` in etcd's SnapshotResponse."""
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


def connect(url: str) -> grpc.Channel:
    """Return a channel to the member."""
    parts = urlsplit(url)
    target = parts.netloc if parts.port else f"{parts.netloc}:2379"
    if parts.scheme == "http":
        return grpc.insecure_channel(target)
    folder = os.environ.get("TLS_FOLDER")
    files = [Path(folder, name) for name in ("ca.crt", "tls.key", "tls.crt")] if folder else []
    return grpc.secure_channel(target, grpc.ssl_channel_credentials(*map(Path.read_bytes, files)))


def download(url: str, path: Path) -> None:
    """Write the member's snapshot to a file. Raises grpc.RpcError, or ValueError if it is incomplete."""
    digest, last = hashlib.sha256(), b""
    with connect(url) as channel, path.open("wb") as file:
        # A member that is cut off from the others would send outdated data, but fails this read.
        probe = RangeRequest(key=b"snapshot", count_only=True).SerializeToString()
        channel.unary_unary("/etcdserverpb.KV/Range")(probe, timeout=PROBE_SECONDS)
        snapshot = channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")
        for response in snapshot(b"", timeout=TRANSFER_SECONDS):
            digest.update(last)
            fields = UnknownFieldSet(Empty.FromString(response))
            last = b"".join(field.data for field in fields if field.field_number == BLOB_FIELD)
            file.write(last)
    if last != digest.digest():  # the last response is the hash of the others
        raise ValueError("the snapshot does not match its hash")


def download_from_any(urls: list[str], path: Path) -> None:
    """Try the members in turn. Exit if none sends a complete snapshot."""
    for url in urls:
        try:
            download(url, path)
        except (grpc.RpcError, ValueError) as error:
            print(f"{url}: {error}", file=sys.stderr)
        else:
            return
    sys.exit("no etcd member sent a snapshot: check that etcd has a quorum")


if __name__ == "__main__":
    snapshot_directory = Path(sys.argv[1])
    make_room(snapshot_directory, free_bytes)
    download_from_any(sys.argv[3:], snapshot_directory / "new.db")
    print(finish_snapshot(snapshot_directory, int(sys.argv[2]), time.time()))
