"""Restores the copy into a new store: the settings, and then the versions, page by page."""

import asyncio
import logging
from contextlib import aclosing
from typing import Final
from weakref import WeakValueDictionary

from msgspec.structs import replace

from gateway.kms.interface import KeyServiceError
from gateway.metadata import keys
from gateway.metadata.errors import SiteError
from gateway.metadata.records import RecordError, encode
from gateway.metadata.sites.offsite import (
    OffsiteEntry,
    OffsiteMode,
    OffsiteProgress,
    offsite_writes,
    read_offsite,
)
from gateway.metadata.sites.saved_settings import SettingsLoader, master_key_names
from gateway.metadata.transactions.space_reserve import USE_RESERVE
from ops.keeper.offsite.layout import (
    RECORDS,
    STATES,
    CopyDamaged,
    SavedVersion,
    is_data_name,
)
from ops.keeper.offsite.provider import ListedVersion, Provider, version_at
from ops.keeper.offsite.restored_data import ProviderData
from ops.keeper.offsite.settings import read_settings
from ops.keeper.offsite.states import read_state_at
from ops.keeper.offsite.transfers import Download
from ops.keeper.replication.takeover import queue_unreplicated_versions
from ops.keeper.sites.copy_tasks import ERROR_LENGTH_MAX, describe_failure
from ops.keeper.sites.data import DataCopier
from ops.keeper.sites.local import LocalSite
from ops.keeper.sites.objects import for_this_site
from ops.keeper.sites.settings import COPY_ERRORS
from ops.keeper.sites.versions import DataCommit, VersionWriter
from ops.store.clients import Clients
from placement.metastore.interface import Put, Txn, key_unchanged_condition
from placement.runtime.supervised_tasks import gather_all

RECORDS_PER_STEP = 950
RETRY_SECONDS = 5.0
_ATTEMPTS: Final = 2

log = logging.getLogger("ostraka.offsite")


class Restore:
    """Restores during one term. A fault of the copy fails one version, and an outage is waited out."""

    def __init__(self, clients: Clients, site: LocalSite, entry: OffsiteEntry) -> None:
        self.site = site
        self.has_ended = False
        self._clients = clients
        self._at_ms, self._saved = entry.record.at_ms, entry.progress
        self._provider = Provider(clients, entry.record)
        self._data = DataCopier(site.context)
        self._object_locks: WeakValueDictionary[bytes, asyncio.Lock] = WeakValueDictionary()
        self._step = self._saved
        self._outage: Exception | None = None

    async def close(self) -> None:
        self._provider.close()

    async def step(self) -> bool:
        self._step, self._outage = replace(self._saved, error=""), None
        try:
            if self._saved.restored_name is None:
                await (await self._read_settings()).load()
                await self._save(replace(self._step, restored_name=""))
            elif not await self._restore_page(self._saved.restored_name):
                await self._finish()
        except COPY_ERRORS as error:
            text = str(error) or type(error).__name__
            await self._save(replace(self._saved, error=text[:ERROR_LENGTH_MAX]))
            await self._clients.clock.sleep(RETRY_SECONDS)
            return False
        return True

    async def _read_settings(self) -> SettingsLoader:
        if (state := await read_state_at(self._provider, self._at_ms)) is None:
            raise CopyDamaged("the bucket no longer has the copy")
        self._step = replace(self._step, complete_ms=state.complete_ms)
        saved, metadata = (
            await read_settings(self._provider, state.settings),
            self._clients.metadata,
        )
        await self._clients.keys.create_missing(master_key_names(saved))
        return SettingsLoader(metadata.metastore, metadata.credentials, self.site.commit, saved)

    async def _restore_page(self, after: str) -> bool:
        if self.site.are_names_stale:
            await self.site.load_bucket_names()
        page: dict[str, list[ListedVersion]] = {}
        async for versions in self._provider.list_versions(RECORDS, after):
            page[versions[0].name] = versions
            if len(page) >= RECORDS_PER_STEP:
                break
        await gather_all(self._restore(*each) for each in page.items())
        await self._save(replace(self._step, restored_name=max(page, default=after)))
        return bool(page)

    async def _restore(self, name: str, versions: list[ListedVersion]) -> None:
        if not (version := version_at(versions, self._at_ms)):
            return
        key, saved, is_stored = name.encode(), None, False
        for attempts_left in reversed(range(_ATTEMPTS)):
            try:
                if (saved := await self._provider.read_record(name, SavedVersion, version)) is None:
                    raise CopyDamaged("the record has expired at the provider")
                key = keys.current_key_of_version(saved.key)
                async with self._object_locks.setdefault(key, asyncio.Lock()):
                    is_stored = await self._store(key, saved)
                break
            except (SiteError, RecordError, KeyServiceError) as error:
                await self._require_no_outage()
                if not attempts_left:
                    log.warning(
                        "cannot restore %r", text := describe_failure(self.site, key, error)
                    )
                    self._step = replace(self._step, failed=self._step.failed + 1, failure=text)
        data_name = saved.data_name if saved else ""
        has_old_data = bool(data_name and self._saved.complete_ms) and (
            (is_stored and self._is_old(versions)) or await self._is_old_name(data_name)
        )
        with_data = self._step.records_with_data + has_old_data
        self._step = replace(
            self._step, copied=self._step.copied + is_stored, records_with_data=with_data
        )

    def _is_old(self, versions: list[ListedVersion]) -> bool:
        """Return whether an object predates the copy's time. Newer data may still await its record."""
        version = version_at(versions, self._at_ms)
        return bool(version) and version == version_at(versions, self._saved.complete_ms)

    async def _is_old_name(self, name: str) -> bool:
        async for versions in self._provider.list_versions(name):
            return versions[0].name == name and self._is_old(versions)
        return False

    async def _require_no_outage(self) -> None:
        if self._outage is None:
            try:
                await self._provider.list_names(STATES, limit=1)
            except SiteError as error:
                self._outage = error
        if self._outage is not None:
            raise SiteError(str(self._outage))
        if not await self.site.is_in_term():
            raise SiteError("this keeper no longer restores the copy")

    async def _store(self, key: bytes, saved: SavedVersion) -> bool:
        """Store a version, unless its bucket was deleted, or was created after the settings."""
        if key[2:10] not in self.site.bucket_names:
            return False
        context, writer, record = self.site.context, VersionWriter(self.site, key), saved.record
        local = await writer.read([record.order])
        if record.order in local.by_order:
            return True
        record = for_this_site(context, local.bucket, record, context.randomness.token(8))
        if saved.data is None:
            await writer.put(record, DataCommit())
            return True
        async with aclosing(Download(self._provider, saved.data)) as download:
            source = ProviderData(context, self._clients.keys, saved, download)
            await self._data.copy(source, key, record, writer.put)
        return True

    async def _finish(self) -> None:
        clock, objects = self._clients.clock, 0
        async for versions in self._provider.list_versions(""):
            objects += is_data_name(versions[0].name) and self._is_old(versions)
        await (await self._read_settings()).start_histories(clock.now_ns() // 1000)
        await queue_unreplicated_versions(self.site.metastore, clock.now_ms())
        progress = replace(self._step, unrecorded=max(objects - self._step.records_with_data, 0))
        if entry := await read_offsite(self.site.metastore):  # a rotation may have resealed it
            mode = OffsiteMode.RESTORE_FAILED if progress.failed else OffsiteMode.RESTORED
            writes = offsite_writes(replace(entry.record, mode=mode), progress)
            unchanged = key_unchanged_condition(keys.OFFSITE, entry.mod_revision)
            await self.site.commit(Txn((unchanged,), writes))
        self.has_ended = True

    async def _save(self, progress: OffsiteProgress) -> None:
        await self.site.commit(Txn((), (Put(keys.OFFSITE_PROGRESS, encode(progress)), USE_RESERVE)))
        self._saved = progress
