"""Copies the metadata from etcd to PostgreSQL while it changes, and compares both sides.

After every write, the database holds exactly what etcd held at the saved revision, for all keys
below the saved position. A step applies etcd's newest changes to those keys, and then copies or
compares one page at the same revision.
"""

from collections.abc import Iterable

import msgspec

from gateway.metadata import keys
from gateway.metadata.objects.read_leases import LEASE_SECONDS as READ_LEASE_SECONDS
from ops.admin.records_move.changes import ChangeBuffer
from ops.admin.records_move.etcd_marks import POINTER_TO_UNREADABLE_MAP, UNREADABLE_MAP
from ops.keeper.reencoding.object_move import LEASE_SECONDS as COPY_LEASE_SECONDS
from ops.rebuild.copied_pages import FIRST_KEY, CopySource
from placement.errors import MetastoreUnavailable, PlacementError
from placement.membership.records import CLUSTER, MEMBERSHIP_PREFIXES, ClusterRecord, decode
from placement.metastore.etcd.checksums import MAGIC
from placement.metastore.interface import Event, KeyValue, Metastore, Range
from placement.metastore.postgres.loading import DatabaseLoader

PAGE_KEYS = 1000
_LEASE_SECONDS = max(READ_LEASE_SECONDS, COPY_LEASE_SECONDS)
"""The TTL of every lease copied from etcd. A longer TTL only delays some garbage collection."""


class CopyMismatch(PlacementError):
    """The metadata that was copied to PostgreSQL differs from the original in etcd."""


class WrongDatabase(PlacementError):
    """The PostgreSQL database does not hold this cluster's current metadata."""


class CopyState(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of copying the metadata from etcd, saved in PostgreSQL with each write."""

    move_id: bytes
    owner: bytes
    """The id of the current copy attempt, which fences the writes of earlier attempts."""
    cluster_id: bytes = b""
    revision: int = 0
    position: bytes | None = FIRST_KEY
    """The first key that has not been copied, or None once all have."""
    copied: int = 0
    is_verified: bool = False
    is_complete: bool = False
    """Whether the copy is final, with every change up to the cluster's switch to PostgreSQL."""


class MetadataCopier:
    """One attempt to bring PostgreSQL's copy of the metadata up to date with etcd.

    Methods raise MetastoreUnavailable, and RevisionCompacted if the copy must be restarted.
    """

    def __init__(
        self, etcd: Metastore, loader: DatabaseLoader, move_id: bytes, owner: bytes
    ) -> None:
        self._etcd = etcd
        self._source = CopySource(etcd, self._select_records_to_copy, PAGE_KEYS)
        self._loader = loader
        self.state = CopyState(move_id=move_id, owner=owner)
        self._map_pointer: list[KeyValue] | None = None
        self.verified = 0
        self._verify_from = FIRST_KEY
        self._changes: ChangeBuffer | None = None

    async def resume(self, *, verify_again: bool) -> None:
        """Continue copying if PostgreSQL's saved progress has this move's id, or else restart."""
        saved = await self._loader.open()
        state = msgspec.msgpack.decode(saved, type=CopyState) if saved else None
        if state is None or state.move_id != self.state.move_id:
            if state is not None and state.cluster_id != (await self._read_cluster_id())[0]:
                raise WrongDatabase(
                    "another cluster is moving its records to this database: give each cluster a "
                    "database of its own"
                )
            return await self.restart()
        is_verified = state.is_verified and not verify_again
        if state.is_complete and is_verified:
            self.state = state
            return None
        self.state = msgspec.structs.replace(
            state, owner=self.state.owner, is_verified=is_verified, is_complete=False
        )
        await self._loader.write(msgspec.msgpack.encode(self.state))
        self._changes = ChangeBuffer(self._etcd, state.revision)
        return None

    async def restart(self) -> None:
        """Empty the database, and begin again at etcd's current revision."""
        await self.close()
        cluster_id, revision = await self._read_cluster_id()
        self.state = CopyState(
            move_id=self.state.move_id,
            owner=self.state.owner,
            cluster_id=cluster_id,
            revision=revision,
        )
        self.verified, self._verify_from = 0, FIRST_KEY
        await self._loader.clear(msgspec.msgpack.encode(self.state))
        self._changes = ChangeBuffer(self._etcd, revision)

    def remember_map_pointer(self, map_pointer: KeyValue | None) -> None:
        """Remember the real pointer to the current cluster map, to copy it to PostgreSQL.

        The switch to PostgreSQL overwrites etcd's pointer with one that stops earlier releases.
        """
        self._map_pointer = [map_pointer] if map_pointer else []

    async def close(self) -> None:
        if self._changes is not None:
            await self._changes.close()
            self._changes = None

    async def step(self, idle_seconds: float) -> None:
        """Apply etcd's newest changes, and copy or compare one page. Raises CopyMismatch.

        Once the copy is verified, wait up to `idle_seconds` for changes.
        """
        assert self._changes is not None
        if self.state.is_verified:
            await self._changes.wait(idle_seconds)
        is_behind = self._changes.is_full
        events, revision = self._changes.take()
        stored, deleted = await self._select_changes(events, revision)
        state = msgspec.structs.replace(self.state, revision=revision)
        if state.position is not None and not is_behind:
            page, position = await self._source.read_page(state.position, revision)
            stored += page
            state = msgspec.structs.replace(
                state, position=position, copied=state.copied + len(page)
            )
        is_copied = self.state.position is None
        await self._save(state, stored, deleted)
        if is_copied and not state.is_verified and not is_behind:
            await self._verify_page()

    async def complete(self) -> None:
        """Record in PostgreSQL that the copy of etcd's metadata is final."""
        state = msgspec.structs.replace(self.state, is_complete=True)
        await self._loader.finish(msgspec.msgpack.encode(state), _LEASE_SECONDS)
        self.state = state

    async def _read_cluster_id(self) -> tuple[bytes, int]:
        """Return the id of the cluster in etcd, and etcd's current revision."""
        found = await self._etcd.range(Range(CLUSTER))
        if not found.kvs:
            raise MetastoreUnavailable("etcd holds no cluster")
        return decode(ClusterRecord, found.kvs[0].value).cluster_id, found.revision

    async def _save(self, state: CopyState, stored: list[KeyValue], deleted: list[bytes]) -> None:
        if state != self.state:
            await self._loader.write(msgspec.msgpack.encode(state), stored, deleted)
            self.state = state

    async def _select_changes(
        self, events: Iterable[Event], revision: int
    ) -> tuple[list[KeyValue], list[bytes]]:
        """Return the records to store and the keys to delete, among those already copied."""
        position = self.state.position
        stored: list[KeyValue] = []
        deleted: list[bytes] = []
        for event in events:
            key = event.kv.key
            if position is not None and key >= position:
                continue
            if event.deleted:
                deleted.append(key)
            elif event.kv.value.startswith(MAGIC):  # damaged: a read asks the other members too
                stored += (await self._etcd.range(Range(key, revision=revision))).kvs
            else:
                stored.append(event.kv)
        return self._select_records_to_copy(stored), deleted

    def _select_records_to_copy(self, kvs: Iterable[KeyValue]) -> list[KeyValue]:
        records = []
        for kv in kvs:
            if kv.key == keys.MAP_CURRENT and kv.value == POINTER_TO_UNREADABLE_MAP.value:
                if self._map_pointer is None:
                    raise MetastoreUnavailable("another keeper has made the switch")
                records += self._map_pointer
            elif not kv.key.startswith(MEMBERSHIP_PREFIXES) and kv.key != UNREADABLE_MAP.key:
                records.append(kv)
        return records

    async def _verify_page(self) -> None:
        page = await self._source.read_page(self._verify_from, self.state.revision)
        rows = await self._loader.read(self._verify_from, len(page.records) + 1)
        if (key := page.find_difference(rows)) is not None:
            raise CopyMismatch(f"the record {key!r} differs between etcd and PostgreSQL")
        self.verified += len(page.records)
        if page.end is None:
            await self._save(msgspec.structs.replace(self.state, is_verified=True), [], [])
        else:
            self._verify_from = page.end
