"""Applies `--default-keep`, the history retention of new buckets, when an admin process starts."""

import asyncio
import logging

import msgspec

from gateway.metadata.errors import TooMuchContention
from gateway.metadata.limit_changes import change_settings, read_store_settings
from gateway.metadata.records import RecordError
from ops.admin.errors import AdminError
from ops.store.clients import Clients
from placement.errors import PlacementError

RETRY_SECONDS = 5.0
log = logging.getLogger("ostraka.admin")


class DefaultRetentionOption:
    """Applies `--default-keep` to the store, if its value has changed since it was last applied.

    A restart with the same option therefore keeps what an administrator has set since.
    `keep_seconds` is None if the option was not given.
    """

    def __init__(self, clients: Clients, keep_seconds: int | None) -> None:
        self._clients = clients
        self._keep_seconds = keep_seconds
        self._retrying: asyncio.Task[None] | None = None
        self._last_error = ""

    async def start(self) -> None:
        """Apply `--default-keep`. If that fails, as during an upgrade, retry in the background."""
        if not await self._try_apply():
            self._retrying = asyncio.create_task(self._retry())

    def stop(self) -> None:
        if self._retrying is not None:
            self._retrying.cancel()

    async def _retry(self) -> None:
        while not await self._try_apply():
            await self._clients.clock.sleep(RETRY_SECONDS)

    async def _try_apply(self) -> bool:
        metadata, seconds = self._clients.metadata, self._keep_seconds
        if seconds is None:
            return True
        try:
            if (await read_store_settings(metadata)).default_keep_option_seconds == seconds:
                return True
            if seconds:
                from ops.admin.bucket_history.settings import BucketHistoryService  # slow import

                await BucketHistoryService(self._clients).prepare_default_history()
            await change_settings(
                metadata,
                lambda now: msgspec.structs.replace(
                    now, default_keep_seconds=seconds, default_keep_option_seconds=seconds
                ),
            )
        except (AdminError, PlacementError, RecordError, TooMuchContention) as error:
            if str(error) != self._last_error:
                self._last_error = str(error)
                log.warning("--default-keep is not applied yet: %s", error)
            return False
        return True
