"""A live view of the registered nodes and drives, kept current by a watch."""

import asyncio
import logging
from collections.abc import Callable

from placement.errors import MetastoreUnavailable, RevisionCompacted
from placement.ids import DriveId
from placement.membership.records import (
    DRIVES,
    NODES,
    DriveRecord,
    MembershipError,
    NodeRecord,
    decode,
)
from placement.metastore.interface import Event, KeyValue, Metastore, Range, prefix_end
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task

_log = logging.getLogger("ostraka.membership")


class MembershipView:
    """The registered nodes and drives. The `changed` callbacks run after every change."""

    def __init__(self, metastore: Metastore, clock: Clock) -> None:
        self.nodes: dict[str, NodeRecord] = {}
        self.drives: dict[DriveId, DriveRecord] = {}
        self.changed: list[Callable[[], None]] = []
        self._metastore = metastore
        self._clock = clock
        self._task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Load all records, then watch for changes. Raise MetastoreUnavailable if loading fails."""
        await self.load()
        self._task = start_restarting_task(
            self._watch_membership_changes, self._clock, "watching the membership"
        )

    async def close(self) -> None:
        await cancel_and_wait(self._task)

    async def load(self) -> int:
        """Load all records from one snapshot and return its revision."""
        nodes, drives = await self._metastore.read(
            [Range(NODES, prefix_end(NODES)), Range(DRIVES, prefix_end(DRIVES))]
        )
        self.nodes, self.drives = {}, {}
        for kv in (*nodes.kvs, *drives.kvs):
            self._add_record(kv)
        self._notify()
        return nodes.revision

    def _add_record(self, kv: KeyValue) -> None:
        try:
            if kv.key.startswith(NODES):
                node = decode(NodeRecord, kv.value)
                self.nodes[node.name] = node
            elif kv.key.startswith(DRIVES):
                drive = decode(DriveRecord, kv.value)
                self.drives[DriveId(drive.drive)] = drive
        except MembershipError as error:
            _log.warning("ignoring membership record %r: %s", kv.key, error)

    def _apply(self, event: Event) -> bool:
        key = event.kv.key
        if not key.startswith((NODES, DRIVES)):
            return False
        if not event.deleted:
            self._add_record(event.kv)
        elif key.startswith(NODES):
            self.nodes.pop(key[len(NODES) :].decode(errors="replace"), None)
        else:
            self.drives.pop(DriveId(key[len(DRIVES) :]), None)
        return True

    def _notify(self) -> None:
        for callback in self.changed:
            callback()

    async def _watch_membership_changes(self) -> None:
        try:
            revision = await self.load()
            # One range covers both prefixes. Other keys between them are ignored.
            watch = self._metastore.watch(DRIVES, prefix_end(NODES), start_revision=revision + 1)
            async for batch in watch:
                applied = [self._apply(event) for event in batch.events]
                if any(applied):
                    self._notify()
        except (MetastoreUnavailable, RevisionCompacted) as error:
            _log.info("the membership watch ended: %s", error)
