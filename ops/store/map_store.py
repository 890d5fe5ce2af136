"""Reads the cluster map from the metadata store and changes it by compare-and-swap."""

import asyncio
import dataclasses
import functools
from collections.abc import Callable, Sequence

from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord, decode, encode
from gateway.metadata.transactions.write_windows import open_first_window
from ops.errors import OperationFailed, convert_errors
from placement.cluster_map import ClusterMap
from placement.errors import MetadataFormatTooNew, OutcomeUnknown
from placement.hashing import NUMPY_DRIVES_MIN
from placement.ids import Epoch
from placement.metastore.interface import Compare, Metastore, Put, Txn, key_unchanged_condition
from placement.runtime.attempts import Attempts


class MapStore:
    """Reads and replaces the current cluster map in the metadata store."""

    def __init__(self, metastore: Metastore) -> None:
        self._metastore = metastore
        self._last_epoch = Epoch(0)
        self._decode = functools.lru_cache(maxsize=1)(ClusterMap.decode)

    async def current(self) -> tuple[ClusterMap | None, int]:
        """Return the current map and the revision of `m/current`, or (None, 0) if none exists.

        Raises OperationFailed if the map is missing or has a newer format.
        """
        # The map seldom changes, so one request usually returns both records.
        expected = self._last_epoch
        current, found = await self._metastore.get_many(
            [keys.MAP_CURRENT, keys.map_epoch_key(expected)]
        )
        if current is None:
            return None, 0
        self._last_epoch = epoch = Epoch(decode(CurrentMapEpochRecord, current.value).epoch)
        if epoch != expected:
            (found,) = await self._metastore.get_many([keys.map_epoch_key(epoch)])
        if found is None:
            raise OperationFailed(
                "the current cluster map is missing from the metadata", "map_missing"
            )
        with convert_errors(MetadataFormatTooNew, to=OperationFailed):
            return self._decode(found.value), current.mod_revision

    async def replace(
        self, new: ClusterMap, revision: int, compares: Sequence[Compare] = ()
    ) -> bool:
        """Make `new` the current map. Return False if the map changed or one of `compares` failed.

        If the outcome of the transaction is unknown, find it out before returning.
        """
        value = new.encode()
        txn = Txn(
            (key_unchanged_condition(keys.MAP_CURRENT, revision), *compares),
            (
                Put(keys.map_epoch_key(new.epoch), value),
                Put(keys.MAP_CURRENT, encode(CurrentMapEpochRecord(epoch=new.epoch))),
                *([open_first_window()] if revision == 0 else []),
            ),
        )
        try:
            return (await self._metastore.txn(txn)).succeeded
        except OutcomeUnknown:
            # Retry. If the retry fails its compares, the first attempt may have been applied.
            if (await self._metastore.txn(txn)).succeeded:
                return True
            (found,) = await self._metastore.get_many([keys.map_epoch_key(new.epoch)])
            return found is not None and found.value == value

    async def change(
        self, edit: Callable[[ClusterMap], ClusterMap], compares: Sequence[Compare] = ()
    ) -> ClusterMap:
        """Apply `edit` to the current map, retrying after concurrent changes, and return the new
        map.

        Raises whatever `edit` raises, and OperationFailed if one of `compares` fails or the retries
        run out.
        """
        attempts = Attempts(
            OperationFailed(
                "the cluster map keeps changing concurrently: try again", "map_contended"
            )
        )
        while await attempts.next():
            cluster_map, revision = await self.current()
            if cluster_map is None:
                raise OperationFailed(
                    "there is no cluster map yet: run `ostraka admin init`", "no_map"
                )
            # Balancing a large map takes seconds, during which leases must still be renewed.
            is_large = len(cluster_map.drives) >= NUMPY_DRIVES_MIN
            new = await asyncio.to_thread(edit, cluster_map) if is_large else edit(cluster_map)
            if await self.replace(new, revision, compares):
                return new
            if compares and (await self.current())[1] == revision:
                raise OperationFailed(
                    "the cluster map was not changed: a condition of the change no longer holds",
                    "map_condition_failed",
                )

    async def raise_stored_format(self, stored_format: int) -> None:
        """Upgrade the map permanently, so that releases without this format reject it.

        Call this before anything is stored in the format. No shard moves. Raises OperationFailed.
        """
        cluster_map, _ = await self.current()
        if cluster_map is None or cluster_map.stored_format < stored_format:
            await self.change(
                lambda now: dataclasses.replace(
                    now,
                    epoch=Epoch(now.epoch + 1),
                    stored_format=max(now.stored_format, stored_format),
                )
            )
