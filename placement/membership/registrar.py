"""Registers a node and its drives in the metadata store, under one lease."""

import asyncio
import contextlib
import logging
import math
from collections.abc import Awaitable, Callable, Collection, Sequence

import msgspec

from placement.errors import LeaseNotFound, MetastoreUnavailable
from placement.ids import DriveId
from placement.membership.conflicts import (
    NameConflict,
    NameTaken,
    conflict_key,
    find_machine_conflict,
    find_registration_conflict,
)
from placement.membership.records import (
    CLUSTER,
    DRIVES,
    STOPPING_NODE_KEY,
    DriveRecord,
    MachineRecord,
    MembershipError,
    NodeRecord,
    cluster_id_condition,
    decode,
    drive_key,
    encode,
    machine_key,
    node_key,
)
from placement.metastore.interface import (
    OPERATIONS_MAX,
    Compare,
    DeleteRange,
    KeyValue,
    Metastore,
    Put,
    Txn,
    key_unchanged_since_read_condition,
)
from placement.metastore.key_watch import KeyWatch
from placement.metastore.writes import write_if_unchanged
from placement.runtime.clock import Clock, pause_until_tick
from placement.runtime.supervised_tasks import cancel_and_wait, run_until_first_ends, wait_at_most

LEASE_SECONDS = 10
CONFLICT_REPORT_SECONDS = 15.0
"""How long a node waits for a name in use before it reports a conflict. Dead leases end sooner."""
_CONFLICT_POLL_SECONDS = 0.5
_log = logging.getLogger("ostraka.membership")


class NodeRegistrar:
    """Keeps a node and its drives registered in the metadata store.

    The `failed` future gets an exception if registration stops, usually because another process
    took the node's name.
    """

    def __init__(
        self,
        metastore: Metastore,
        node: NodeRecord,
        clock: Clock,
        *,
        lease_seconds: int = LEASE_SECONDS,
        cluster_id: bytes = b"",
        machine_addresses: Collection[str] = (),
    ) -> None:
        """Create a registrar. If `cluster_id` is not empty, it registers only in that cluster.

        With `machine_addresses`, it registers only while its machine's record has no other address.
        """
        self._machine_addresses = machine_addresses
        self._metastore = metastore
        self._node = node
        self._clock = clock
        self._lease_seconds = lease_seconds
        self._cluster_id = cluster_id
        self._cluster: tuple[Compare, ...] = ()
        self._lease = 0
        self._is_failing = False
        self._is_conflict_published = False
        self._wanted: dict[DriveId, DriveRecord] = {}
        self._published: set[DriveId] = set()
        """The drives that may have a record under this node's lease."""
        self._duplicates: set[DriveId] = set()
        self._changed = asyncio.Event()
        watched = [CLUSTER, machine_key(node.host), node_key(node.name), DRIVES]
        self._watch = KeyWatch(metastore, clock, prefixes=watched)
        self._task: asyncio.Task[None] | None = None
        self.failed: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def start(self, drives: Sequence[DriveRecord]) -> None:
        """Wait until the node's name is free, register, and keep renewing in the background.

        Raise MembershipError or MetastoreUnavailable if an attempt fails.
        """
        self.update(drives)
        await self._run_with_renewals(self._register)
        if self._is_conflict_published:
            await self._metastore.txn(Txn((), (DeleteRange(conflict_key(self._node)),)))
        self._task = asyncio.create_task(
            self._run_with_renewals(self._stay_registered), name="membership"
        )
        self._task.add_done_callback(self._on_task_done)

    def update(self, drives: Sequence[DriveRecord]) -> None:
        wanted = {DriveId(record.drive): record for record in drives}
        if wanted != self._wanted:
            self._wanted = wanted
            self._changed.set()

    async def close(self) -> None:
        """Stop renewing and revoke the lease, which deletes the records immediately."""
        await cancel_and_wait(self._task)
        await self._watch.close()
        if self._lease:
            with contextlib.suppress(MetastoreUnavailable, LeaseNotFound):
                await self._metastore.lease_revoke(self._lease)
        self.failed.cancel()

    async def acquire_stop_lock(self) -> bool:
        """Become or remain the only node that is about to stop, or return False if another one is.

        The turn ends with the node's lease. Raise MetastoreUnavailable.
        """
        (stored,) = await self._metastore.get_many([STOPPING_NODE_KEY])
        if stored is not None:
            return stored.value == self._node.run
        try:
            return bool(self._lease) and await self._put(STOPPING_NODE_KEY, self._node.run, None)
        except LeaseNotFound:
            return False

    async def release_stop_lock(self) -> None:
        """Release the lock that lets only one node stop at a time. Raise MetastoreUnavailable."""
        (stored,) = await self._metastore.get_many([STOPPING_NODE_KEY])
        await self._delete_own_key(STOPPING_NODE_KEY, stored)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        """Pass an unexpected error to `failed`, so that the unregistered node restarts."""
        error = None if task.cancelled() else task.exception()
        if error is not None and not self.failed.done():
            self.failed.set_exception(error)

    async def _run_with_renewals(self, work: Callable[[], Awaitable[None]]) -> None:
        """Renew the lease beside `work`, whose writes can take longer than the lease lasts."""
        await run_until_first_ends(work(), self._keep_lease_alive())

    async def _keep_lease_alive(self) -> None:
        """Renew the lease forever. After a failure, request a round, which tries again.

        Only a round may replace the lease: a record written without one would never expire.
        """
        while True:
            await self._clock.sleep(self._pause_until_renewal())
            if self._lease:
                try:
                    await self._metastore.lease_keep_alive(self._lease)
                except LeaseNotFound:
                    self._changed.set()
                except MetastoreUnavailable as error:
                    self._log_once_per_outage(error)
                    self._changed.set()

    def _log_once_per_outage(self, error: MetastoreUnavailable) -> None:
        if not self._is_failing:
            _log.warning("cannot renew the node's registration (retrying): %s", error)
        self._is_failing = True

    def _pause_until_renewal(self) -> float:
        return pause_until_tick(self._clock.monotonic(), self._lease_seconds / 3)

    async def _register(self) -> None:
        self._changed.set()
        report_at = self._clock.monotonic() + CONFLICT_REPORT_SECONDS
        while self._changed.is_set():  # set again if a round could not write everything
            self._changed.clear()
            try:
                await self._check_lease()
                await self._write_records()
            except NameTaken as error:
                if self._clock.monotonic() >= report_at:
                    await self._publish_name_conflict(error.conflict)
                await self._clock.sleep(_CONFLICT_POLL_SECONDS)
                self._changed.set()

    async def _stay_registered(self) -> None:
        checked_at = -math.inf
        while True:
            await wait_at_most(self._pause_until_renewal(), self._changed.wait())
            now = self._clock.monotonic()
            is_due = self._changed.is_set()
            self._changed.clear()
            try:
                if is_due:
                    await self._check_lease()
                if is_due or not self._watch.can_skip_poll(checked_at):
                    await self._write_records()
                    checked_at = now
                if self._is_failing and not self._changed.is_set():  # set by every failure
                    self._is_failing = False
                    _log.warning("renewing the node's registration works again")
            except MetastoreUnavailable as error:
                self._log_once_per_outage(error)
                await self._clock.sleep(0.5)
                self._changed.set()
            except MembershipError as error:
                self.failed.set_exception(error)
                return

    async def _check_lease(self) -> None:
        """Renew the lease now, or forget it if it has expired."""
        if self._lease:
            try:
                await self._metastore.lease_keep_alive(self._lease)
            except LeaseNotFound:
                self._forget_expired_lease()

    def _forget_expired_lease(self) -> None:
        _log.warning("the node's lease has expired; registering again")
        self._lease = 0

    async def _write_records(self) -> None:
        """Get a lease if there is none, then write any missing or outdated records."""
        if self._cluster_id:
            self._cluster = (await cluster_id_condition(self._metastore, self._cluster_id),)
        if not self._lease:
            self._lease = await self._metastore.lease_grant(self._lease_seconds)
        try:
            if await self._write_node():
                await self._write_drives()
            else:
                self._changed.set()
        except LeaseNotFound:
            self._forget_expired_lease()
            self._changed.set()

    async def _write_node(self) -> bool:
        """Store the node's record, or return False after a concurrent change. Raise NameTaken."""
        own, key = self._node, node_key(self._node.name)
        await self._check_machine_address()
        (stored,) = await self._metastore.get_many([key])
        if stored is not None:
            registered = decode(NodeRecord, stored.value)
            if conflict := find_registration_conflict(
                own, registered, is_starting=self._task is None
            ):
                raise NameTaken(conflict)
            if registered.run == own.run and stored.lease == self._lease:
                return True
        return await self._put(key, encode(own), stored)

    async def _check_machine_address(self) -> None:
        if not self._machine_addresses:
            return
        (stored,) = await self._metastore.get_many([machine_key(self._node.host)])
        if stored is not None:
            machine = decode(MachineRecord, stored.value)
            if conflict := find_machine_conflict(self._node, machine, self._machine_addresses):
                raise NameTaken(conflict)

    async def _publish_name_conflict(self, conflict: NameConflict) -> None:
        if not self._is_conflict_published:
            self._is_conflict_published = True
            _log.error(
                "node %s belongs to %s, so this process stays out of the cluster: stop it, or give "
                "it a name and drives of its own",
                conflict.node,
                conflict.owner,
            )
        key, value = conflict_key(self._node), msgspec.json.encode(conflict)
        (stored,) = await self._metastore.get_many([key])
        if stored is None or stored.value != value:
            with contextlib.suppress(LeaseNotFound):  # the next round gets a new lease
                await self._put(key, value, stored)

    async def _write_drives(self) -> None:
        """Bring the stored drive records up to date. They are read every time, because a response
        may have been lost or a record deleted."""
        wanted = self._wanted
        self._duplicates &= set(wanted)
        drives = sorted(self._published | set(wanted))
        for start in range(0, len(drives), OPERATIONS_MAX):
            batch = drives[start : start + OPERATIONS_MAX]
            stored = await self._metastore.get_many([drive_key(drive) for drive in batch])
            for drive, kv in zip(batch, stored, strict=True):
                record = wanted.get(drive)
                if record is None:
                    await self._delete_own_key(drive_key(drive), kv)
                    self._published.discard(drive)
                else:
                    await self._write_drive(drive, record, kv)

    async def _write_drive(
        self, drive: DriveId, record: DriveRecord, stored: KeyValue | None
    ) -> None:
        if stored is not None and (other := decode(DriveRecord, stored.value)).node != record.node:
            if drive not in self._duplicates:
                _log.error(
                    "drive %s (%s) is already served by node %s as %s: two drives have the same id",
                    drive.hex(),
                    record.path,
                    other.node,
                    other.path,
                )
            self._duplicates.add(drive)
            return
        self._duplicates.discard(drive)
        value = encode(record)
        if stored is not None and stored.value == value and stored.lease == self._lease:
            return
        self._published.add(drive)
        if not await self._put(drive_key(drive), value, stored):
            self._changed.set()

    async def _put(self, key: bytes, value: bytes, stored: KeyValue | None) -> bool:
        before = key_unchanged_since_read_condition(key, stored)
        done = await self._metastore.txn(
            Txn((before, *self._cluster), (Put(key, value, self._lease),))
        )
        return done.succeeded

    async def _delete_own_key(self, key: bytes, stored: KeyValue | None) -> None:
        if stored is not None and stored.lease == self._lease:
            await write_if_unchanged(self._metastore, stored, DeleteRange(key))
