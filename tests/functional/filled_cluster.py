"""A cluster with objects on modelled hard disks, whose background work lasts long enough to be
interrupted.
"""

import hashlib
import os
import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ops.admin.object_locate import LocatedBlob
from tests.functional.process_faults import start_again
from tests.support.cluster_clients import BUCKET, Clients, admin, check, client_of, locate_all
from tests.support.hard_disk_cluster import HardDiskCluster
from tests.support.health_oracle import check_health
from tests.support.waiting import eventually

MACHINES = 9
SIZES = (600_000, 600_000, 600_000, 1_100_000, 5_000, 60_000)
OBJECTS = 252
SETTLE_SECONDS = 300
KILLS = (("keeper", "keeper2", "node1"), ("keeper3", "node2"), ("keeper", "keeper3", "node3"))
"""The processes that are killed together in each round."""


class FilledCluster:
    """A cluster of one drive per machine, and the digests of all its acknowledged objects."""

    def __init__(self, cluster: HardDiskCluster) -> None:
        self.cluster = cluster
        self.s3 = client_of(cluster)
        self.digests: dict[str, str] = {}
        self.machines = set(range(1, MACHINES + 1))
        """The numbers of the machines that have not been destroyed or removed."""

    def fill(self) -> None:
        def put(number: int) -> None:
            body = body_of(number)
            self.s3.put_object(Bucket=BUCKET, Key=f"cold/{number}", Body=body)
            self.digests[f"cold/{number}"] = hashlib.sha256(body).hexdigest()

        self.s3.create_bucket(Bucket=BUCKET)
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(put, range(OBJECTS)))

    @contextmanager
    def under_load(self, name: str) -> Iterator[None]:
        """Slow the disks down and run clients, none of whose requests may fail."""
        self.cluster.set_slow(True)
        with Clients(self.s3, name, threads=2, pause_seconds=1) as clients:
            clients.await_progress()
            yield
            clients.await_progress()
        self.cluster.set_slow(False)
        self.digests |= clients.acknowledged
        assert clients.errors == []

    def drive(self, machine: int) -> Path:
        return self.cluster.directory / f"node{machine}" / "drive1"

    def listed_drive(self, machine: int) -> dict[str, Any]:
        listed = self.call_admin("drive", "list")
        return next(dict(drive) for drive in listed if drive["host"] == f"host{machine}")

    def shard_files(self, machine: int) -> set[str]:
        return {name for _, _, names in os.walk(self.drive(machine) / "files") for name in names}

    def watch_copies(self, machine: int) -> Callable[[], int]:
        """Return a function that counts the machine's present shard files that no other has."""
        wanted = self.shard_files(machine)
        assert len(wanted) > 80
        others = self.machines - {machine}
        return lambda: len(wanted.difference(*map(self.shard_files, others)))

    def lose_machine(self, machine: int) -> Callable[[], int]:
        """Destroy a machine, and return a function that counts its shard files not yet rebuilt."""
        drive = self.listed_drive(machine)["id"]
        self.cluster.members[f"node{machine}"].kill()
        left = self.watch_copies(machine)
        self.machines.remove(machine)
        self.cluster.admin("drive", "out", drive)
        return left

    def kill_while(self, what: str, left: Callable[[], int]) -> None:
        """Kill and restart processes in rounds, each as soon as the work has made progress."""
        interrupted_at = []
        for names in KILLS:
            await_progress(left)
            victims = [self.cluster.members[name] for name in names]
            for member in victims:
                member.kill()
            interrupted_at.append(left())
            time.sleep(1)
            for member in victims:
                start_again(self.cluster, member)
        print(f"\n{what}: shards left at each round of kills: {interrupted_at}")
        assert interrupted_at[0], f"the {what} ended before it could be interrupted"

    def call_admin(self, *arguments: str) -> Any:
        """Run `ostraka admin` against the gateway's admin port, which is faster than using etcd."""
        words = [*arguments, "--url", self.cluster.admin_urls[0]]
        return admin(self.cluster, *words)

    def status(self) -> dict[str, Any]:
        return dict(self.call_admin("status"))

    def await_full_redundancy(self) -> None:
        """Wait until the status is ok, then verify every shard and every object."""

        def is_settled() -> bool:
            status = self.status()
            return (status["state"], status["repairs_pending"], status["tolerance"]) == ("ok", 0, 2)

        def is_whole(blob: LocatedBlob) -> bool:
            return blob.tolerance == 2 and all(shard.health == "whole" for shard in blob.shards)

        try:
            eventually(is_settled, SETTLE_SECONDS, "the cluster does not become fully redundant")
        except AssertionError as error:
            error.add_note(f"its problems are {self.status()['problems']}")
            raise
        located = locate_all(self.cluster, self.digests)
        assert [key for key, blobs in located.items() if not all(map(is_whole, blobs))] == []
        for key, digest in self.digests.items():
            check(self.s3, key, digest)
        check_health(self.cluster)

    def flip(self, number: int) -> Callable[[], bool]:
        """Flip a bit in an object's first shard. Return whether its node has noticed, as a function."""
        (blob,) = self.call_admin("object", "locate", BUCKET, f"cold/{number}")
        (shard,) = [shard for shard in blob["shards"] if shard["index"] == 0]
        drive, piece = (
            self.drive(int(shard["host"].removeprefix("host"))),
            body_of(number)[1000:1064],
        )
        paths = [*drive.glob(f"files/*/{blob['blob']}.0"), *sorted(drive.glob("segments/*"))[::-1]]
        path, at = next((p, at) for p in paths if (at := p.read_bytes().rfind(piece)) >= 0)
        with path.open("r+b") as file:
            file.seek(at)
            file.write(bytes([piece[0] ^ 1]))
        log = self.cluster.members[drive.parent.name].log
        return lambda: f"shard {blob['blob']}.0 on {drive} is damaged" in log.read_text()


def body_of(number: int) -> bytes:
    return random.Random(number).randbytes(SIZES[number % len(SIZES)])


def await_progress(left: Callable[[], int]) -> None:
    """Wait until `left` falls or is zero. It is polled often, to catch the work in progress."""
    before, end = left(), time.monotonic() + SETTLE_SECONDS
    while before and left() >= before:
        assert time.monotonic() < end, f"no progress with {before} shards left"
        time.sleep(0.1)


@contextmanager
def filled_cluster(
    directory: Path, checkout: Path | None = None, scrub_seconds: int = 86_400
) -> Iterator[FilledCluster]:
    cluster = HardDiskCluster(
        directory / "cluster",
        keepers=3,
        checkout=checkout,
        etcd_members=1,
        nodes=MACHINES,
        gateways=1,
        scheme="4+2",
        etcd_options=("--unsafe-no-fsync",),
        environment={"OSTRAKA_SCRUB_PASS_SECONDS": str(scrub_seconds)},
    )
    cluster._environment["PYTHONDONTWRITEBYTECODE"] = ""  # or each process compiles the checkout
    cluster.start()
    try:
        filled = FilledCluster(cluster)
        filled.fill()
        yield filled
    finally:
        cluster.stop()
