"""Snapshots of one real store and of its clones, prepared once, from which operator mistakes are assembled.

    old ──▶ hot ──▶ killed ──▶ stopped ──▶ ahead
     │       └──▶ hot clone
     └──▶ idle clone

`old` and `stopped` were taken after an orderly stop, `hot` and `killed` while the store ran. The clones were started
after the store's last start, so their clocks say that they are newer.
"""

import contextlib
import os
import random
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import xxhash
from botocore.exceptions import BotoCoreError, ClientError

from tests.support.signals import signal_group
from tests.support.store_process import StoreProcess

DIR = "dir"
DRIVES = tuple(f"d{number}" for number in range(1, 7))
PARTS = (DIR, *DRIVES)
BUCKET = "pots"
SIZES = (300, 40_000)
"""One object is stored as three whole copies, the other as 4+2 shards."""


@dataclass(frozen=True, eq=False)
class State:
    """A snapshot of DIR and all drives, and the objects that had been acknowledged when it was taken."""

    name: str
    path: Path
    objects: dict[str, bytes]
    parent: State | None

    def __repr__(self):
        return self.name

    def follows(self, other):
        """Return whether this is `other` or a later state of it."""
        return self is other or (self.parent is not None and self.parent.follows(other))


def copy_part(source, target):
    """Copy a directory as a snapshot would. Sockets are left out."""

    def sockets(folder, names):
        return [name for name in names if Path(folder, name).is_socket()]

    shutil.copytree(source, target, ignore=sockets)


def fingerprint(folder):
    """Return a checksum of each file below a directory."""
    return {
        str(path): xxhash.xxh3_64_hexdigest(path.read_bytes())
        for path in Path(folder).rglob("*")
        if path.is_file()
    }


def drive_options(paths):
    return ("--workers", "1", *(word for path in paths for word in ("--drive", str(path))))


@contextlib.contextmanager
def paused(store):
    """Stop all processes of a store, so that what happens to its directories happens at one instant."""
    group = store.process.pid
    signal_group(group, signal.SIGSTOP)
    try:
        yield
    finally:
        os.killpg(group, signal.SIGCONT)


def change(store, objects, name):
    """Add, overwrite and delete objects of each size, and return what the bucket holds then."""
    s3, objects, chance = store.client(), dict(objects), random.Random(name)
    for size in SIZES:
        for key in [key for key in objects if key.startswith(f"deleted-{size}-")]:
            s3.delete_object(Bucket=BUCKET, Key=key)
            del objects[key]
        for key in (f"new-{size}-{name}", f"deleted-{size}-{name}", f"overwritten-{size}"):
            objects[key] = chance.randbytes(size)
            s3.put_object(Bucket=BUCKET, Key=key, Body=objects[key])
    return objects


def read_objects(s3, keys):
    """Return the objects' bodies, with None for those that cannot be read."""

    def read(key):
        try:
            return s3.get_object(Bucket=BUCKET, Key=key)["Body"].read()
        except BotoCoreError, ClientError:
            return None

    with ThreadPoolExecutor(len(keys) or 1) as threads:
        return dict(zip(keys, threads.map(read, keys), strict=True))


class States:
    """The snapshots by name. Stores always run in `live`, so that the paths in DIR stay right."""

    def __init__(self, root):
        self.live = root / "live"
        self.by_name = {}
        self._root = root
        for name in DRIVES:
            (self.live / name).mkdir(parents=True)
        store = self.store()
        try:
            self._prepare(store)
        finally:
            store.kill()

    def store(self):
        return StoreProcess(self.live / DIR, drive_options(self.live / name for name in DRIVES))

    def restore(self, state):
        shutil.rmtree(self.live)
        copy_part(state.path, self.live)

    def _prepare(self, store):
        store.start().client().create_bucket(Bucket=BUCKET)
        # Nothing may rely on the sweep being reversible.
        store.admin("settings", "set", "--orphan-retention-hours", "0")
        objects = change(store, {}, "old")
        store.stop()
        old = self._take("old", objects, None)
        hot = self._take_running(store.start(), "hot", old)
        killed = self._take_running(store, "killed", hot)
        store.stop()
        stopped = self._take("stopped", killed.objects, killed)
        self._take_running(store.start(), "ahead", stopped)
        store.kill()
        self.restore(hot)
        self._take_running(store.start(), "hot clone", hot)
        store.kill()
        self.restore(old)
        store.start().stop()
        self._take("idle clone", old.objects, old)

    def _take_running(self, store, name, parent):
        objects = change(store, parent.objects, name)
        with paused(store):
            return self._take(name, objects, parent)

    def _take(self, name, objects, parent):
        state = self.by_name[name] = State(name, self._root / name, objects, parent)
        copy_part(self.live, state.path)
        return state
