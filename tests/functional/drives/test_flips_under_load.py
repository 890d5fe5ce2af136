"""Flips bits in the files of a running store while clients write, read and delete objects.

    FLIPS=1000 SECONDS=3000 SEED=1 make soak TESTS=tests/functional/drives/test_flips_under_load.py

`FLIPS` is the number of flips, `SEED` the random seed and `SECONDS` a time limit. Each batch of
`FLIPS_AT_ONCE` flips hits one drive or the metadata, and then the test waits for the repair. By
default, the metadata and two drives get one batch each.
"""

import itertools
import os
import random
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from tests.functional.damaged_store import FAST_SCRUB
from tests.functional.stored_files import Kind, files_of, flipped
from tests.support.repair_watch import wait_repaired
from tests.support.store_process import StoreProcess

FLIPS = int(os.environ.get("FLIPS", "60"))
SECONDS = float(os.environ.get("SECONDS", "240"))
SEED = int(os.environ.get("SEED", "1"))
FLIPS_AT_ONCE = int(os.environ.get("FLIPS_AT_ONCE", "20"))
REPAIRED_SECONDS = 600.0
CLIENTS = 3
KEYS = 20
"""The number of unchanging keys per client, and also the number of constantly changing keys."""
SMALL_KEYS = 200
"""Additional unchanging keys per client. Enough are needed for their records to reach the
metadata's database file instead of staying in its write-ahead log.
"""
SMALL_SIZE_BYTES = 900
FREQUENT_CHECKS = {"storage_node.drive.supervisor.IDENTITY_CHECK_SECONDS": 5.0}
SIZES = (0, 1, 900, 16_385, 60_000, 1_100_000, 3_000_000)
DRIVES = tuple(f"drive{number}" for number in range(1, 7))
UNAVAILABLE = "refused: An error occurred (ServiceUnavailable)"
"""The error that clients may briefly receive while damaged metadata is rebuilt from the drives."""


class Client(threading.Thread):
    """A thread that writes, reads and deletes its own keys and tracks their expected contents."""

    def __init__(self, store: StoreProcess, number: int) -> None:
        super().__init__(daemon=True)
        self._s3 = store.client()
        self._number = number
        self._random = random.Random(f"{SEED} {number}")
        self.expected: dict[str, set[bytes | None]] = {}
        """The possible contents of each key. There are several after a write with an unknown
        outcome.
        """
        self.stop = threading.Event()
        self.wrong: list[str] = []
        self.counts: Counter[str] = Counter()
        self.ready = threading.Event()
        """Set once all unchanging objects have been written."""

    def run(self) -> None:
        kept = [f"{self._number}/kept/{key}" for key in range(KEYS)]
        small = [f"{self._number}/small/{key}" for key in range(SMALL_KEYS)]
        changed = [f"{self._number}/changed/{key}" for key in range(KEYS)]
        for write, keys in ((self._write, kept), (self._write_small, small)):
            for key in keys:
                while not self._attempt(write, key):
                    time.sleep(0.2)
        self.ready.set()
        while not self.stop.is_set():
            key = self._random.choice(changed)
            act = self._random.choice((self._write, self._remove, *(self.read,) * 8))
            if act == self.read:
                key = self._random.choice(self._random.choice((kept, small, changed)))
            self._attempt(act, key)
            time.sleep(0.02)

    def _attempt(self, act: Callable[[str], None], key: str) -> bool:
        """Run an operation and return whether it succeeded."""
        try:
            act(key)
        except (BotoCoreError, ClientError) as error:
            self.counts[f"refused: {error}"[:100]] += 1
            return False
        self.counts[act.__name__.strip("_")] += 1
        return True

    def _write(self, key: str) -> None:
        self._put(key, self._random.choice(SIZES))

    def _write_small(self, key: str) -> None:
        self._put(key, SMALL_SIZE_BYTES)

    def _put(self, key: str, size_bytes: int) -> None:
        body = self._random.randbytes(size_bytes)
        self.expected[key] = {body, *self.expected.get(key, {None})}
        self._s3.put_object(Bucket="load", Key=key, Body=body)
        self.expected[key] = {body}

    def _remove(self, key: str) -> None:
        self.expected[key] = {None, *self.expected.get(key, {None})}
        self._s3.delete_object(Bucket="load", Key=key)
        self.expected[key] = {None}

    def read(self, key: str) -> None:
        """Read an object and record an error if its content is unexpected."""
        found: bytes | None
        try:
            found = self._s3.get_object(Bucket="load", Key=key)["Body"].read()
        except self._s3.exceptions.NoSuchKey:
            found = None
        if found not in self.expected.get(key, {None}):
            problem = "gone" if found is None else f"{len(found)} other bytes"
            self.wrong.append(f"{key}: {problem}")


def files_in(directory: Path, place: str) -> dict[Kind, list[Path]]:
    """Return the current files of a drive or of the metadata directory. The metadata's -shm file is
    skipped, because it is shared memory and not data on disk.
    """
    found = {
        kind: [path for path in paths if place in path.relative_to(directory).parts]
        for kind, paths in files_of(directory).items()
        if kind.name != "metadata's index of the log"
    }
    return {kind: paths for kind, paths in found.items() if paths}


def flip(files: dict[Kind, list[Path]], chance: random.Random) -> str:
    """Flip one bit in a randomly chosen file and return the file's kind."""
    while True:
        kind = chance.choice(list(files))
        path = chance.choice(files[kind])
        try:
            size = len(path.read_bytes().rstrip(b"\0"))
            flipped(0, max(size, 1), chance)(path)
        except FileNotFoundError, IndexError:  # just deleted, or empty
            continue
        return kind.name


@pytest.mark.soak
@pytest.mark.timeout(SECONDS + REPAIRED_SECONDS + 300)
def test_flipped_bits_under_load_lose_no_object(tmp_path: Path) -> None:
    store = StoreProcess(tmp_path / "data", environment=FAST_SCRUB, constants=FREQUENT_CHECKS)
    rng = random.Random(SEED)
    # Visit every location once per round.
    places = (
        place for _ in itertools.count() for place in ("metadata", *rng.sample(DRIVES, len(DRIVES)))
    )
    struck: Counter[str] = Counter()
    began = time.monotonic()
    try:
        store.start().client().create_bucket(Bucket="load")
        clients = [Client(store, number) for number in range(CLIENTS)]
        for client in clients:
            client.start()
        assert all(client.ready.wait(300) for client in clients)
        print(
            f"\nseed {SEED}: the clients are ready after {time.monotonic() - began:.0f} s",
            flush=True,
        )
        began = time.monotonic()
        while struck.total() < FLIPS and time.monotonic() - began < SECONDS:
            place = next(places)
            files = files_in(store.directory, place)
            for _ in range(min(FLIPS_AT_ONCE, FLIPS - struck.total())):
                struck[flip(files, rng)] += 1
                time.sleep(0.02)
            wait_repaired(store, REPAIRED_SECONDS)
            print(f"{struck.total()} flips, {time.monotonic() - began:.0f} s", flush=True)
            assert all(client.is_alive() for client in clients)
            assert not [wrong for client in clients for wrong in client.wrong], place
        for client in clients:
            client.stop.set()
            client.join()
        _read_all(clients)
        counts = sum((client.counts for client in clients), Counter[str]())
        metrics = store.metrics()
        print(f"\nseed {SEED}: {struck.total()} flips in {time.monotonic() - began:.0f} s")
        print("struck:", dict(struck.most_common()))
        print("clients:", dict(counts.most_common()))
        print("shards repaired:", metrics["ostraka_repairs_total"])
        assert not [wrong for client in clients for wrong in client.wrong]
        refused = [name for name in counts if name.startswith("refused")]
        assert not [name for name in refused if not name.startswith(UNAVAILABLE)]
        # Some files are read only at startup.
        assert store.stop(timeout_seconds=300) == 0
        store.start(timeout_seconds=300)
        _read_all(clients)
        assert not [wrong for client in clients for wrong in client.wrong]
    except BaseException:
        print(f"\nfailed after {struck.total()} flips: {dict(struck)}; output:\n{store.output}")
        raise
    finally:
        store.kill()


def _read_all(clients: list[Client]) -> None:
    for client in clients:
        for key in client.expected:
            client.read(key)
