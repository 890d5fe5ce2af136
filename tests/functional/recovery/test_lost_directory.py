"""No acknowledged write is lost when a store is killed during writes and its metadata is
damaged.
"""

import itertools
import os
import random
import shutil
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from ops.config.environment import SNAPSHOT_SECONDS
from tests.support.health_oracle import check_health
from tests.support.iam_clients import client_of
from tests.support.sampling import sample_cases
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(900)

DRIVES = 6
OBJECTS = 8
"""The number of objects per writer. Each writer also has a tagged bucket and a user."""
WHOLE_VERIFICATION = {"ops.rebuild.embedded.opening.VERIFY_BUDGET_SECONDS": 60.0}
"""On a busy machine, a start would otherwise serve before it has verified even small metadata."""

Known = dict[str, set[str]]
"""The possible values for each name. There are several if the last change has an unknown
outcome.
"""


def missing() -> set[str]:
    return {""}


class Writer(threading.Thread):
    """A thread that changes its own objects, bucket and user until the store is killed."""

    def __init__(self, s3: Any, iam: Any, number: int, known: Known, seed: int) -> None:
        super().__init__(daemon=True)
        self._s3, self._iam = s3, iam
        self._number = number
        self._known = known
        self._random = random.Random(seed)
        self.acknowledged = 0

    def run(self) -> None:
        try:
            while True:
                turn = self._random.random()
                if turn < 0.05:
                    self._change_bucket()
                elif turn < 0.1:
                    self._change_user()
                else:
                    self._change_object()
                self.acknowledged += 1
        except BotoCoreError, ClientError:
            return

    def _change(self, name: str, value: str, call: Callable[[], object]) -> None:
        self._known[name] = self._known.get(name, missing()) | {value}
        call()
        self._known[name] = {value}

    def _change_object(self) -> None:
        key = f"{self._number}/{self._random.randrange(OBJECTS)}"
        at = {"Bucket": "bucket", "Key": key}
        (before,) = self._known.get(key, missing())
        new = str(self._random.getrandbits(40))
        turn = self._random.random()
        if before and turn < 0.2:
            self._change(key, "", lambda: self._s3.delete_object(**at))
        elif before and turn < 0.4:
            tags = {"TagSet": [{"Key": "tag", "Value": new}]}
            value = before.partition("+")[0]
            self._change(
                key, f"{value}+{new}", lambda: self._s3.put_object_tagging(**at, Tagging=tags)
            )
        else:
            body = new.encode() * self._random.choice((1, 1, 1, 30, 30, 300, 3000, 3000, 100_000))
            self._change(
                key,
                f"{new}+",
                lambda: self._s3.put_object(**at, Body=body, Metadata={"value": new}),
            )

    def _change_bucket(self) -> None:
        name, new = f"bucket-{self._number}", str(self._random.getrandbits(40))
        if self._known.get(name, missing()) == {""}:
            self._change(name, "+", lambda: self._s3.create_bucket(Bucket=name))
        elif self._random.random() < 0.3:
            self._change(name, "", lambda: self._s3.delete_bucket(Bucket=name))
        else:
            tags = {"TagSet": [{"Key": "tag", "Value": new}]}
            self._change(
                name, f"+{new}", lambda: self._s3.put_bucket_tagging(Bucket=name, Tagging=tags)
            )

    def _change_user(self) -> None:
        name = f"user-{self._number}"
        if self._known.get(name, missing()) == {""}:
            self._change(name, "+", lambda: self._iam.create_user(UserName=name))
        else:
            self._change(name, "", lambda: self._iam.delete_user(UserName=name))


def found_in(store: StoreProcess) -> dict[str, str]:
    """Return the current value of everything that writers change, encoded as in `Known`."""
    s3, iam = store.client(), client_of(store, "iam", *store.credentials)

    def tag_of(read: Callable[..., Any], **at: str) -> str:
        try:
            tags = read(**at)["TagSet"]
        except ClientError as error:
            if error.response["Error"]["Code"] != "NoSuchTagSet":
                raise
            return ""
        return "".join(tag["Value"] for tag in tags)

    def object_of(listed: dict[str, Any]) -> tuple[str, str]:
        at = {"Bucket": "bucket", "Key": listed["Key"]}
        got = s3.get_object(**at)
        value, body = got["Metadata"]["value"], got["Body"].read()
        assert body == value.encode() * (listed["Size"] // len(value)), listed
        tag = tag_of(s3.get_object_tagging, **at) if got.get("TagCount") else ""
        return listed["Key"], f"{value}+{tag}"

    pages = s3.get_paginator("list_objects_v2").paginate(Bucket="bucket")
    with ThreadPoolExecutor(8) as threads:
        found = dict(threads.map(object_of, [o for p in pages for o in p.get("Contents", ())]))
    for bucket in s3.list_buckets()["Buckets"]:
        if bucket["Name"] != "bucket":
            found[bucket["Name"]] = "+" + tag_of(s3.get_bucket_tagging, Bucket=bucket["Name"])
    for page in iam.get_paginator("list_users").paginate():
        found |= {user["UserName"]: "+" for user in page["Users"]}
    return found


Damage = Callable[[Path, Path, random.Random], None]
"""Damages DIR, given a backup of its metadata."""


def files_of(directory: Path) -> Iterator[Path]:
    """Yield the metadata files that hold data."""
    for file in directory.glob("metadata/metadata.sqlite*"):
        if file.stat().st_size and not file.name.endswith("-shm"):
            yield file


def delete(directory: Path, backup: Path, chance: random.Random) -> None:
    shutil.rmtree(directory)


def delete_metadata(directory: Path, backup: Path, chance: random.Random) -> None:
    shutil.rmtree(directory / "metadata")


def cut(directory: Path, backup: Path, chance: random.Random) -> None:
    for file in files_of(directory):
        with file.open("r+b") as opened:
            opened.truncate(chance.randrange(file.stat().st_size))


def flip(directory: Path, backup: Path, chance: random.Random) -> None:
    for file in files_of(directory):
        with file.open("r+b") as opened:
            for _ in range(5):
                at = chance.randrange(file.stat().st_size)
                opened.seek(at)
                (byte,) = opened.read(1)
                opened.seek(at)
                opened.write(bytes([byte ^ 1 << chance.randrange(8)]))


def restore_backup(directory: Path, backup: Path, chance: random.Random) -> None:
    """Restore the metadata from the backup taken before the first write."""
    shutil.rmtree(directory / "metadata")
    shutil.copytree(backup, directory / "metadata")


DAMAGES: list[Damage] = [delete, delete_metadata, cut, flip, restore_backup]
ROUNDS = len(sample_cases(range(20), 3))
"""How often a soak test applies its damage."""
PAIRS = list(itertools.combinations(range(DRIVES), 2))


class CrashingStore:
    """A store that is repeatedly killed during writes."""

    def __init__(self, folder: Path) -> None:
        self.drives = [folder / f"drive{number}" for number in range(DRIVES)]
        for drive in self.drives:
            drive.mkdir()
        options = [word for drive in self.drives for word in ("--drive", str(drive))]
        self.store = StoreProcess(
            folder / "data", (*options, "--key-on-drives"), constants=WHOLE_VERIFICATION
        )
        self.chance = random.Random(os.environ.get("CASES_SEED", "0"))
        self.backup = folder / "backup"
        self._known: Known = {}
        self._rounds = self._acknowledged = 0
        self._ready_seconds = 0.0

    def begin(self) -> None:
        """Start the store, and back up its metadata before the first write."""
        self.store.start().client().create_bucket(Bucket="bucket")
        self.store.stop()
        shutil.copytree(self.store.directory / "metadata", self.backup)
        self.store.start()

    def write_until_killed(self, writers: int, changes: int) -> None:
        """Kill the store once writers have made a random number of changes, up to `changes`."""
        s3, iam = self.store.client(), client_of(self.store, "iam", *self.store.credentials)
        threads = [
            Writer(s3, iam, number, self._known, self.chance.getrandbits(64))
            for number in range(writers)
        ]
        for thread in threads:
            thread.start()
        goal = self.chance.randint(changes // 3, changes)
        eventually(lambda: sum(thread.acknowledged for thread in threads) >= goal, 120)
        self.store.kill()
        for thread in threads:
            thread.join()
        self._rounds += 1
        self._acknowledged += sum(thread.acknowledged for thread in threads)

    def start(self) -> None:
        """Start the store and check every acknowledged change. For changes with an unknown outcome,
        the value found becomes the expected value.
        """
        # Either the keeper takes frequent snapshots, or the log holds every change since the start.
        self.store.environment = self.chance.choice(({}, {SNAPSHOT_SECONDS: "10"}))
        began = time.monotonic()
        self.store.start()
        self._ready_seconds = max(self._ready_seconds, time.monotonic() - began)
        found, known = self._found(), self._known
        wrong = {
            name: (known.get(name), found.get(name, ""))
            for name in known.keys() | found.keys()
            if found.get(name, "") not in known.get(name, missing())
        }
        assert not wrong, wrong
        known.update({name: {found.get(name, "")} for name in known})

    def _found(self) -> dict[str, str]:
        """Read the store's contents, retrying on the 503 that a damaged row causes until the
        metadata is rebuilt.
        """
        end = time.monotonic() + 30
        while True:
            try:
                return found_in(self.store)
            except (BotoCoreError, ClientError) as error:
                status = getattr(error, "response", {}).get("ResponseMetadata", {})
                if status.get("HTTPStatusCode", 503) != 503 or time.monotonic() > end:
                    raise
                time.sleep(0.5)

    def heal(self) -> None:
        """Wait until the store is healthy."""
        eventually(lambda: self.store.admin("status")["state"] == "ok", 60)
        assert self.store.metrics()["ostraka_rebuild_unconfirmed"] == 0
        check_health(self.store)

    def print_summary(self) -> None:
        print(
            f"\n{self._rounds} rounds, {self._acknowledged} acknowledged changes, lost: 0;"
            f" ready after {self._ready_seconds:.1f} s at most"
        )


@pytest.fixture
def crashing(tmp_path: Path) -> Iterator[CrashingStore]:
    running = CrashingStore(tmp_path)
    try:
        running.begin()
        yield running
    finally:
        running.store.kill()


@pytest.mark.parametrize(
    ("damages", "writers", "changes"),
    [
        pytest.param(DAMAGES, 4, 60, id="each", marks=pytest.mark.faults),
        *[
            pytest.param([damage] * ROUNDS, 64, 300, id=damage.__name__, marks=pytest.mark.soak)
            for damage in DAMAGES
        ],
    ],
)
def test_acknowledged_writes_survive_metadata_loss(
    crashing: CrashingStore, damages: list[Damage], writers: int, changes: int
) -> None:
    for damage in damages:
        crashing.write_until_killed(writers, changes)
        damage(crashing.store.directory, crashing.backup, crashing.chance)
        crashing.start()
        crashing.heal()
    crashing.print_summary()


@pytest.mark.parametrize(
    ("pairs", "writers", "changes"),
    [
        pytest.param([(1, 4)], 4, 60, id="some", marks=pytest.mark.faults),
        pytest.param(sample_cases(PAIRS, 4), 64, 300, id="all", marks=pytest.mark.soak),
    ],
)
def test_acknowledged_writes_survive_loss_of_dir_and_two_drives(
    crashing: CrashingStore, pairs: list[tuple[int, int]], writers: int, changes: int
) -> None:
    for pair in pairs:
        crashing.write_until_killed(writers, changes)
        delete(crashing.store.directory, crashing.backup, crashing.chance)
        lost = [crashing.drives[number] for number in pair]
        for drive in lost:
            shutil.rmtree(drive)
            drive.mkdir()
        crashing.start()
        for drive in lost:
            crashing.store.admin(
                "drive", "adopt", "--dir", str(crashing.store.directory), str(drive), "--no-mount"
            )
        crashing.heal()
    crashing.print_summary()
