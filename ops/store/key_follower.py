"""Keeps a running process's cluster keys in step with a rotation."""

import asyncio
import logging
from contextlib import suppress
from typing import Final

from gateway.metadata.watch import PrefixWatcher
from ops.store.key_file import reread_cluster_key
from ops.store.metadata_wait import wait_for_metadata
from placement.errors import MetastoreUnavailable
from placement.key_chain import KeyChain, KeyUse, key_id
from placement.membership.rotation import KEY_ROTATION, read_rotations
from placement.metastore.interface import Metastore
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task

FILE_POLL_SECONDS: Final = 0.25
RETRY_SECONDS: Final = 1.0
RECORD_POLL_SECONDS: Final = 60.0
"""The longest delay of a change if the watch has gone silent."""
_log = logging.getLogger("ostraka.cluster")


class KeyFollower:
    """Watches the rotation's record, and rereads the key file until it has the key named there."""

    def __init__(self, membership: Metastore, cluster_key: bytes, file: str) -> None:
        self.chain = KeyChain(reread_cluster_key(file, cluster_key))
        self._membership = membership
        self._file = file
        self._use: KeyUse | None = None
        self._clock = SystemClock()
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._watcher = PrefixWatcher(
            membership,
            [KEY_ROTATION],
            clock=self._clock,
            randomness=SystemRandomness(),
            changed=lambda _: self._changed.set(),
            lost=self._changed.set,
        )

    async def load(self) -> None:
        """Apply the current record. Raises MetastoreUnavailable."""
        rotation = (await read_rotations(self._membership)).key
        self._use = None if rotation is None else rotation.use
        self._apply()

    async def start(self) -> None:
        """Wait until the record can be read, and then follow it."""
        await wait_for_metadata(self.load)
        self._watcher.start()
        self._task = start_restarting_task(self._follow, self._clock, "following the cluster key")

    async def close(self) -> None:
        await self._watcher.close()
        await cancel_and_wait(self._task)

    def _apply(self) -> None:
        use, cluster_key = self._use, self.chain.cluster_key
        if use is not None and use.newest_id != self.chain.newest_id:
            found = reread_cluster_key(self._file, cluster_key)
            cluster_key = found if key_id(found) == use.newest_id else cluster_key
        self.chain.update(cluster_key, use)

    async def _follow(self) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(RECORD_POLL_SECONDS):
                    while self.chain.awaits_key and not self._changed.is_set():
                        await self._clock.sleep(FILE_POLL_SECONDS)
                        self._apply()
                    await self._changed.wait()
            self._changed.clear()
            try:
                await self.load()
            except MetastoreUnavailable as error:
                _log.debug("the state of the cluster key cannot be read: %s", error)
                self._changed.set()
                await self._clock.sleep(RETRY_SECONDS)
