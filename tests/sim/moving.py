"""A simulation in which lifecycle rules keep moving objects between storage classes.

Run it with `python -m tests.sim.moving`. A seed produces a different run here than in `tests.sim`.
`--rule` applies a mutation, to verify that the checks detect it.
"""

# This module replaces attributes of modules and classes, which mypy rejects.
# mypy: disable-error-code="attr-defined,assignment,misc,method-assign,arg-type"

import argparse
import multiprocessing
import os
import sys
from collections.abc import Callable
from typing import Any

import msgspec

import ops.keeper.reencoding.object_move
from gateway.domain.lifecycle import LifecycleRule, Transition
from gateway.metadata.buckets.lifecycle import pack_lifecycle
from gateway.metadata.records import BucketRecord
from ops.keeper.buckets.lifecycle import Lifecycle
from ops.keeper.reencoding.scheme_change import ObjectReencoder
from ops.store.map_store import MapStore
from placement.map_changes import with_storage_class_scheme
from placement.membership.records import CLUSTER
from placement.metastore.interface import key_exists_condition
from placement.schemes import Scheme
from tests.sim.__main__ import print_result
from tests.sim.etcd import EtcdClient
from tests.sim.run import OPERATIONS, RunResult, run_seed
from tests.sim.workload import BUCKET, Client
from tests.sim.world import World

DAY_MS = 2_000
MOVES = (
    Transition(storage_class="COLD", days=1),
    Transition(storage_class="COLDER", days=5),
)
ALWAYS = key_exists_condition(CLUSTER)
"""A transaction condition that is always true."""

move_count = [0]
"""The number of objects that keepers have moved in this process."""


def objects_move(world: World) -> None:
    """Patch the simulation to add two storage classes and a lifecycle rule that moves objects.

    COLD has one data shard fewer than the default scheme, and COLDER the same number. Writes may
    request either. A seed uses copies or multipart uploads but not both, so that more of each kind
    are moved.
    """
    start, send = World.start, Client.send
    begin, swap = Lifecycle.__init__, ObjectReencoder.replace_record

    async def start_with_classes(self: World) -> None:
        await start(self)
        client = EtcdClient(self.etcd, self.process("class operator"))
        k, m = self.shape.scheme.k, self.shape.scheme.m
        for name, scheme in (("COLD", Scheme(max(k - 1, 1), m)), ("COLDER", Scheme(k, m))):
            await MapStore(client).change(
                lambda now, name=name, scheme=scheme: with_storage_class_scheme(now, name, scheme)
            )
        rules = pack_lifecycle((LifecycleRule(id="r", enabled=True, transitions=MOVES),))

        def change(record: BucketRecord) -> BucketRecord:
            return msgspec.structs.replace(record, lifecycle=rules)

        await self.observer.metadata.buckets.change_unchecked(BUCKET, change)

    async def send_with_class(
        self: Client,
        method: str,
        path: str,
        body: bytes = b"",
        headers: dict[str, str] | None = None,
        *,
        pace: float = 0.0,
    ) -> Any:
        makes = (method == "PUT" and path.count("/") > 1 and "?" not in path) or (
            method == "POST" and path.endswith("?uploads")
        )
        known = self.world.observer.topology.map.classes
        if makes and known and self.random.random() < 0.3:
            headers = {**(headers or {}), "x-amz-storage-class": self.random.choice(known)[0]}
        return await send(self, method, path, body, headers, pace=pace)

    def init_with_short_days(self: Lifecycle, *arguments: Any) -> None:
        begin(self, *arguments)
        self._context.day_ms, self.every_seconds = DAY_MS, 1.0

    async def swap_and_count(self: ObjectReencoder, *arguments: Any) -> bool:
        done = await swap(self, *arguments)
        move_count[0] += done
        return done

    World.start, Client.send = start_with_classes, send_with_class
    if world.seed % 2:
        Client.upload = Client.put
    else:
        Client.copy = Client.put
    Lifecycle.__init__, ObjectReencoder.replace_record = init_with_short_days, swap_and_count


def moves_ignore_what_they_replace(world: World) -> None:
    """Swap in the moved object without checking that its record is unchanged."""
    objects_move(world)
    ops.keeper.reencoding.object_move.key_unchanged_condition = lambda key, revision: ALWAYS


def moves_keep_the_old_bytes_out_of_the_garbage(world: World) -> None:
    """Do not queue the old blobs of a moved object as garbage."""
    objects_move(world)
    ops.keeper.reencoding.object_move.release_blob_group_writes = lambda *_, **__: ()


MUTATIONS: dict[str, Callable[[World], None]] = {
    rule.__name__: rule
    for rule in (
        objects_move,
        moves_ignore_what_they_replace,
        moves_keep_the_old_bytes_out_of_the_garbage,
    )
}


def run_moving_seed(work: tuple[int, int, str]) -> tuple[RunResult, int]:
    """Run a (seed, operations, rule), and also return the number of moves. Use a separate process."""
    seed, operations, rule = work
    whole = rule == objects_move.__name__
    return run_seed(seed, operations, MUTATIONS[rule], patient=whole), move_count[0]


def main() -> int:
    """Run the simulation and return the exit status: 0 if every seed passed."""
    parser = argparse.ArgumentParser(prog="tests.sim.moving")
    parser.add_argument("--seeds", type=int, default=4)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--operations", type=int, default=OPERATIONS)
    parser.add_argument("--rule", choices=MUTATIONS, default=objects_move.__name__)
    options = parser.parse_args()
    if os.environ.get("PYTHONHASHSEED") != "0":  # sets of bytes must iterate in the same order
        os.environ["PYTHONHASHSEED"] = "0"
        os.execv(sys.executable, [sys.executable, "-m", "tests.sim.moving", *sys.argv[1:]])
    failed = 0
    with multiprocessing.get_context("fork").Pool(2, maxtasksperchild=1) as pool:
        seeds = range(options.seed, options.seed + options.seeds)
        work = [(seed, options.operations, options.rule) for seed in seeds]
        for result, count in pool.imap(run_moving_seed, work, chunksize=1):
            print_result(result, journal=False)
            print(f"  {count} moves", flush=True)
            failed += bool(result.error)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
