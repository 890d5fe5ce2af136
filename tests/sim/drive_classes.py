"""A simulation of a cluster that uses drive classes in every way, under all the usual faults.

Run it with `python -m tests.sim.drive_classes SEED...`. Every host starts with an SSD and a hard disk.
Small objects go to the SSDs, lifecycle rules move objects to the hard disks and then to the SSDs, and
an operator changes the classes of drives.
"""

# This module replaces attributes of modules and classes, which mypy rejects.
# mypy: disable-error-code="assignment,method-assign,arg-type"

import dataclasses
import multiprocessing
import sys
from collections import Counter
from types import SimpleNamespace
from typing import Any

import tests.sim.world
from gateway.blobs.store import ObjectStore
from ops.store.map_store import MapStore
from placement.class_changes import with_drive_classes, with_small_objects_on_ssd
from placement.cluster_map import ClusterMap
from placement.drive_classes import HDD, SSD, drive_class_of
from placement.map_changes import change_drive_class, with_storage_class_scheme
from placement.schemes import Scheme
from tests.sim.__main__ import print_result
from tests.sim.drive_faults import DriveFaults
from tests.sim.etcd import EtcdClient
from tests.sim.moving import objects_move
from tests.sim.run import RunResult, run_seed
from tests.sim.world import STRIPE_SIZE_BYTES, Shape, World

SMALL_OBJECT_BYTES = 50_000
HOSTS = 4


def use_drive_classes(current: ClusterMap) -> ClusterMap:
    ssds = {drive.host: drive.drive_id for drive in current.drives}.values()
    detected = {d.drive_id: SSD if d.drive_id in ssds else HDD for d in current.drives}
    changed = with_small_objects_on_ssd(with_drive_classes(current, detected), SMALL_OBJECT_BYTES)
    for name, drive_class in (("COLD", HDD), ("COLDER", SSD)):
        changed = with_storage_class_scheme(changed, name, Scheme(2, 1, drive_class=drive_class))
    return dataclasses.replace(changed, epoch=current.epoch + 1)


async def change_a_class(self: DriveFaults) -> None:
    """Move a drive to the other class, unless its own class cannot spare it."""
    if not self.try_lock():
        return

    def edit(current: ClusterMap, new: object) -> ClusterMap:
        drive = self._random.choice(current.drives)
        return change_drive_class(
            current, [drive.drive_id], SSD if drive.drive_class == HDD else HDD
        )

    try:
        if await self.change_map(edit):
            self._nemesis.record_fault("class changed")
            await self.wait_until_settled()
    finally:
        self.unlock()


def run_classes_seed(seed: int) -> tuple[RunResult, Counter[str]]:
    """Run a seed, and also count the blobs written by drive class. Use a separate process."""
    objects_move(SimpleNamespace(seed=seed))
    start, shape_of, commit = World.start, tests.sim.world.shape_of, ObjectStore.commit
    jump_clock, written = DriveFaults.jump_clock, Counter[str]()

    def shape_with_two_classes(*arguments: int) -> Shape:
        scheme = Scheme(2, 1, STRIPE_SIZE_BYTES)
        return dataclasses.replace(
            shape_of(*arguments), nodes=HOSTS, drives_per_node=2, scheme=scheme
        )

    async def start_with_classes(self: World) -> None:
        await start(self)
        await MapStore(EtcdClient(self.etcd, self.process("drive operator"))).change(
            use_drive_classes
        )

    async def commit_and_count(self: ObjectStore, staged: Any, *arguments: Any) -> Any:
        written[drive_class_of(staged.ref.blob)] += 1
        return await commit(self, staged, *arguments)

    async def jump_clock_and_change_a_class(self: DriveFaults) -> None:
        await jump_clock(self)
        await change_a_class(self)

    jump_clock_and_change_a_class.__name__ = jump_clock.__name__  # profiles weigh faults by name
    tests.sim.world.shape_of, World.start = shape_with_two_classes, start_with_classes
    ObjectStore.commit, DriveFaults.jump_clock = commit_and_count, jump_clock_and_change_a_class
    return run_seed(seed), written


def main() -> int:
    """Run the seeds on the command line, and return the exit status: 0 if all passed."""
    failed = False
    with multiprocessing.get_context("fork").Pool(1, maxtasksperchild=1) as pool:
        for result, written in pool.imap(run_classes_seed, map(int, sys.argv[1:])):
            print_result(result, journal=False)
            print(f"  blobs by class: {dict(written)}, faults: {result.fault_counts}", flush=True)
            failed |= bool(result.error)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
