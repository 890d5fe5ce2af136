"""Simulated drive faults and map changes, within what the scheme tolerates."""

import asyncio
import errno
import functools
import random
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

from ops.errors import OperationFailed
from ops.store.map_store import MapStore
from placement.cluster_map import DriveState
from placement.errors import MetastoreUnavailable
from placement.ids import DriveId
from placement.map_changes import MapChangeError, add_drives, drain, remove, replace
from placement.membership.records import DriveRecord
from storage_node.formats.identity import read_identity
from storage_node.formats.segment_record import HEADER_SIZE_BYTES, parse_shard_key
from storage_node.formats.shard import FOOTER_SIZE_BYTES
from storage_node.index.index import decode_entry
from tests.sim.checks import all_entries, held_shards, used_blobs
from tests.sim.disks import Inspection
from tests.sim.etcd import EtcdClient
from tests.sim.members import retry_while_unavailable

if TYPE_CHECKING:
    from tests.sim.nemesis import Nemesis
    from tests.sim.world import World

SETTLE_SECONDS = 400.0
"""Time limit for rebuilding a lost drive's shards, even while other faults are injected."""


class DriveFaults:
    """Injects drive faults. Only one drive at a time is destroyed, drained or replaced."""

    def __init__(self, world: World, nemesis: Nemesis) -> None:
        self._world = world
        self._nemesis = nemesis
        self._random = random.Random(f"drives {world.seed}")
        self._busy = False
        self._removed: set[DriveId] = set()
        """Lost and removed drives. Their records remain until a lease expires, and must not be
        mistaken for new drives.
        """
        self._operator = EtcdClient(world.etcd, world.process("operator"))
        self.flipped: list[tuple[DriveId, object]] = []

    def faults(self) -> list[Callable[[], Coroutine[Any, Any, None]]]:
        """Return the faults that this class can inject."""
        return [
            self.flip_bits,
            self.inject_errors,
            self.slow_flushes,
            self.fill,
            self.move,
            self.lose_drive,
            self.drain_and_return,
            self.jump_clock,
        ]

    def try_lock(self) -> bool:
        """Try to take the exclusive right to destroy, drain or replace a drive."""
        if self._busy:
            return False
        self._busy = True
        return True

    def unlock(self) -> None:
        """Release the right that `try_lock` took."""
        self._busy = False

    # -- corruption ------------------------------------------------------------------------------

    async def flip_bits(self) -> None:
        """Flip a bit in one shard of a blob that has a shard to spare."""
        world = self._world
        if self._busy:
            return
        used, held = await used_blobs(world), held_shards(world)
        drives = self._drives()
        self._random.shuffle(drives)
        for drive in drives[:3]:
            for key, data in self._random.sample(all_entries(drive), k=len(all_entries(drive))):
                shard, entry = parse_shard_key(key), decode_entry(data)
                ref = used.get(shard.blob)
                if ref is None or not entry.length or len(held.get(shard.blob, {})) <= ref.k:
                    continue
                # The bit may be in the data, the envelope, or the record's header or footer.
                frame = HEADER_SIZE_BYTES if entry.segment else FOOTER_SIZE_BYTES
                at = self._random.randrange(entry.length + entry.envelope_length + frame)
                at += entry.offset
                disk = world.disks[drive.root.strip("/")]
                try:
                    disk.corrupt(drive.reader.path_of(shard, entry), at)
                except FileNotFoundError:  # compaction has dropped a record that was damaged before
                    continue
                self.flipped.append((drive.id, shard))
                self._nemesis.record_fault(
                    "bit flipped", f"{disk.name} {shard.blob.hex()}.{shard.index}"
                )
                return

    async def scrub(self) -> None:
        """Wait for index rebuilds, then make the nodes verify every shard that was corrupted."""

        async def recovering() -> str | None:
            return next(
                (drive.root for drive in self._drives() if drive.health.is_rebuilding), None
            )

        await self._world.wait_until("the indexes are rebuilt", recovering, SETTLE_SECONDS)
        for drive_id, shard in self.flipped:
            for instance in self._world.nodes.values():
                if instance.node is None or not instance.process.alive:
                    continue
                if drive_id in instance.node._drives:
                    await instance.node.report_damage(drive_id, shard)  # type: ignore[arg-type]

    def _drives(self) -> list:  # type: ignore[type-arg]
        return [
            drive
            for instance in self._world.nodes.values()
            if instance.node is not None and instance.process.alive
            for drive in instance.node._drives.values()
        ]

    # -- errors ----------------------------------------------------------------------------------

    async def inject_errors(self) -> None:
        """Make a drive return I/O errors for a while, without losing its contents."""
        disk = self._nemesis.take_disk()
        if disk is None:
            return
        self._nemesis.record_fault("drive errors", disk.name)
        disk.errno = errno.EIO
        await asyncio.sleep(self._random.uniform(0.5, 6.0))
        disk.errno = 0
        await asyncio.sleep(self._random.uniform(2.0, 8.0))
        self._nemesis.free_disk(disk)

    async def slow_flushes(self) -> None:
        disk = self._nemesis.take_disk()
        if disk is None:
            return
        self._nemesis.record_fault("flushes stall", disk.name)
        disk.slow_flushes = True
        await asyncio.sleep(self._random.uniform(1.0, 8.0))
        disk.slow_flushes = False
        self._nemesis.free_disk(disk)

    async def fill(self) -> None:
        disk = self._nemesis.take_disk()
        if disk is None:
            return
        self._nemesis.record_fault("drive full", disk.name)
        disk.free_bytes = 0
        await asyncio.sleep(self._random.uniform(2.0, 8.0))
        disk.free_bytes = 1 << 40
        await asyncio.sleep(2.0)
        self._nemesis.free_disk(disk)

    async def jump_clock(self) -> None:
        """Shift the wall clock of a random process. Its monotonic clock is unaffected."""
        world = self._world
        processes = [gateway.process for gateway in world.gateways]
        processes += [keeper.process for keeper in world.keepers]
        processes += [node.process for node in world.nodes.values()]
        process = self._random.choice(processes)
        self._nemesis.record_fault("clock jumps", process.name)
        process.wall_offset_seconds += self._random.choice([-3600.0, -20.0, 20.0, 3600.0])

    # -- moved and replaced drives ---------------------------------------------------------------

    async def move(self) -> None:
        """Move a drive to another host, and restart the nodes of both hosts."""
        world = self._world
        hosts = self._nemesis.take_hosts(2)
        if hosts is None:
            return
        source, target = sorted(hosts, key=lambda host: len(world.mounts[host]), reverse=True)
        if not world.mounts[source]:
            for host in hosts:
                self._nemesis.free_host(host)
            return
        name = self._random.choice(world.mounts[source])
        self._nemesis.record_fault("drive moves", f"{name} from {source} to {target}")
        for host in hosts:
            world.nodes[host].kill(power=False)
        world.mounts[source].remove(name)
        world.mounts[target].append(name)
        for host in hosts:
            await self._nemesis.restart(host)

    async def lose_drive(self) -> None:
        """Destroy a drive and replace it with a new one."""
        world = self._world
        if not self.try_lock():
            return
        try:
            if await self.lacks_redundancy():
                return
            host = self._nemesis.take_host()
            if host is None:
                return
            if not world.mounts[host]:
                self._nemesis.free_host(host)
                return
            name = self._random.choice(world.mounts[host])
            instance = world.nodes[host]
            lost = self._identity(name)
            self._nemesis.record_fault("drive lost", name)
            instance.kill(power=False)
            world.mounts[host].remove(name)
            world.add_disk(host)
            if lost is not None:
                self._removed.add(lost)
                world.ledger.record_lost_drive(lost)
            await self._nemesis.restart(host)
            if lost is not None:
                await self.change_map(
                    lambda current, new: replace(current, lost, new[0]), fresh=True
                )
            await self.wait_until_settled()
        finally:
            self.unlock()

    async def drain_and_return(self) -> None:
        """Drain a drive, then either add it again or remove it physically. No data may be lost."""
        if not self.try_lock():
            return
        try:
            drives = self._drives()
            if not drives:
                return
            drive, name = (chosen := self._random.choice(drives)).id, chosen.root.strip("/")
            if not await self.change_map(lambda current, new: drain(current, [drive])):
                return
            self._nemesis.record_fault("drive drained", drive.hex())
            removed = False
            if self._random.random() < 0.5:  # an impatient operator
                await asyncio.sleep(self._random.uniform(0.0, 2.0))
                removed = await self.change_map(lambda current, new: remove(current, [drive]))
            if not removed:
                await self.wait_until_settled()
            if not removed and self._random.random() < 0.7:
                removed = await self.change_map(lambda current, new: remove(current, [drive]))
            if removed and await self._pull(drive, name):
                return
            records = [r for r in await self._world.registered_drives() if r.drive == drive]
            if records and await self.change_map(lambda current, new: add_drives(current, records)):
                self._nemesis.record_fault("drive added", drive.hex())
                await self.wait_until_settled()
        finally:
            self.unlock()

    async def _pull(self, drive: DriveId, name: str) -> bool:
        """Swap a drive that has left the map for a new one. Return False if its host is busy.

        A removed drive must not hold the only copy of a shard that is in use.
        """
        world = self._world
        if alone := world.ledger.shards_only_on(drive):
            world.problems.append(
                f"drive {drive.hex()} has left the map but holds the only copy of: "
                f"{', '.join(alone[:5])}"
            )
            return True
        host = self._nemesis.take_host()
        if host is None or name not in world.mounts[host]:
            if host is not None:
                self._nemesis.free_host(host)
            return False
        self._nemesis.record_fault("drive pulled", name)
        self._removed.add(drive)
        world.ledger.record_lost_drive(drive)
        world.nodes[host].kill(power=False)
        world.mounts[host].remove(name)
        world.add_disk(host)
        await self._nemesis.restart(host)
        if await self.change_map(lambda current, new: add_drives(current, new), fresh=True):
            await self.wait_until_settled()
        return True

    def of_host(self, host: str) -> list[DriveId]:
        """Return the drives that are mounted on `host`, including drives that are failing."""
        found = [self._identity(name) for name in self._world.mounts[host]]
        return [drive for drive in found if drive is not None]

    async def in_state(self, state: DriveState) -> set[DriveId]:
        """Return the drives that have `state` in the current map."""
        current, _ = await retry_while_unavailable(MapStore(self._operator).current)
        return {drive.drive_id for drive in current.drives if drive.state is state}

    async def lacks_redundancy(self) -> bool:
        """Return whether some blob would become unreadable if it lost one more shard."""
        used, held = await used_blobs(self._world), held_shards(self._world)
        return any(len(held.get(blob, {})) <= ref.k for blob, ref in used.items())

    def _identity(self, name: str) -> DriveId | None:
        """Return a disk's drive ID, or None for a new disk. Works while the disk or node is
        down.
        """
        with Inspection():
            identity = read_identity(self._world.disks[name], f"/{name}")
        return None if identity is None else identity.drive

    async def change_map(
        self, edit: Callable[..., object], *, fresh: bool = False, insists: bool = False
    ) -> bool:
        """Change the map as an operator would, with retries. Return whether the change was applied.

        A rejected change is retried only with `insists`, or with `fresh`, which also waits for a
        new drive to register.
        """
        maps = MapStore(self._operator)
        for _ in range(60):
            try:
                current, _ = await maps.current()
                assert current is not None
                known = {drive.drive_id for drive in current.drives} | self._removed
                new: list[DriveRecord] = [
                    record
                    for record in await self._world.registered_drives()
                    if record.drive not in known
                ]
                if not fresh or new:
                    await maps.change(functools.partial(edit, new=new))  # type: ignore[arg-type]
                    return True
            except MapChangeError as error:
                self._world.log_event(f"map: {error}")
                if not fresh and not insists:
                    return False
            except (MetastoreUnavailable, OperationFailed) as error:
                self._world.log_event(f"map: {error}")
            await asyncio.sleep(2.0)
        return False

    async def wait_until_settled(self) -> None:
        """Wait up to `SETTLE_SECONDS` until all moves are done and every blob has a spare shard."""
        maps = MapStore(EtcdClient(self._world.etcd, self._operator._process))
        end = self._world.loop.time() + SETTLE_SECONDS
        while self._world.loop.time() < end:
            try:
                current, _ = await maps.current()
                if (
                    current is not None
                    and not current.open_epochs
                    and not await self.lacks_redundancy()
                ):
                    return
            except MetastoreUnavailable:
                pass
            await asyncio.sleep(2.0)
