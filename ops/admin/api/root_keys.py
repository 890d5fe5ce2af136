"""Remembers root's access keys, so that root can ask for the status while PostgreSQL is down."""

import asyncio
import logging
from typing import Final

from gateway.metadata import keys
from gateway.metadata.errors import MetadataError
from gateway.metadata.identities.accounts import Identity
from gateway.metadata.records import RecordError
from ops.store.clients import Clients
from placement.errors import MetastoreUnavailable
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task

REFRESH_INTERVAL_SECONDS: Final = 10.0
_LOOKUP_TIMEOUT_SECONDS: Final = 1.0
_log = logging.getLogger("ostraka.admin")


class RootKeyCache:
    """A cache of root's access keys, for authenticating while the metadata store is down."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._identities: dict[str, Identity] = {}
        self._task = start_restarting_task(
            self._refresh_periodically, clients.clock, "reading root's keys"
        )

    async def close(self) -> None:
        await cancel_and_wait(self._task)

    async def identity(self, access_key: str) -> Identity | None:
        """Look up an access key, falling back to the cache if the metadata store is down."""
        remembered = self._identities.get(access_key)
        if remembered is None or self._clients.uses_single_metastore:
            return await self._clients.metadata.identity(access_key)
        try:
            async with asyncio.timeout(_LOOKUP_TIMEOUT_SECONDS):
                return await self._clients.metadata.identity(access_key)
        except MetastoreUnavailable, TimeoutError:
            return remembered

    async def _refresh_periodically(self) -> None:
        while True:
            # Also read them from etcd, because PostgreSQL may fail right after a move.
            if self._clients.member is not None:
                try:
                    self._identities = await self._read_identities()
                except (MetastoreUnavailable, MetadataError, RecordError) as error:
                    _log.debug("root's access keys cannot be read: %s", error)
            await self._clients.clock.sleep(REFRESH_INTERVAL_SECONDS)

    async def _read_identities(self) -> dict[str, Identity]:
        accounts = self._clients.metadata.accounts
        root = await accounts.account(keys.ROOT_ACCOUNT_ID)
        found = {key: await accounts.identity(key) for key in (root.access_keys if root else ())}
        return {key: identity for key, identity in found.items() if identity is not None}
