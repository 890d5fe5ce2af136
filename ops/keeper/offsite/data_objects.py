"""Deletes data at the provider that no record names, without hitting an upload in progress."""

import asyncio
from collections.abc import Iterable
from http import HTTPStatus
from weakref import WeakValueDictionary

from ops.keeper.offsite.layout import RECORDS, SLOT_HEADER, CopyDamaged, SavedVersion
from ops.keeper.offsite.provider import Provider, ProviderRefused


class DataObjects:
    """Tracks the data that still awaits its record. Deleting adds a marker, and destroys nothing."""

    def __init__(self, provider: Provider) -> None:
        self._provider = provider
        self._claims: dict[str, set[str]] = {}
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def claim(self, slot: str, name: str) -> None:
        """Announce a write, which is protected and remembered until `release`."""
        async with self._locks.setdefault(name, asyncio.Lock()):
            self._claims.setdefault(slot, set()).add(name)

    def release(self, slot: str) -> None:
        self._claims.pop(slot, None)

    async def delete(self, slot: str, names: Iterable[str], kept: str = "") -> None:
        """Delete a slot's data under these and the claimed names, unless another slot uses them."""
        for name in {*names, *self._claims.get(slot, ())} - {kept}:
            if await self._find_slot(name) == slot:
                await self._provider.send("DELETE", name)

    async def delete_if_unrecorded(self, name: str) -> None:
        """Delete what an interrupted keeper has left. Objects of other programs stay."""
        async with self._locks.setdefault(name, asyncio.Lock()):
            if any(name in each for each in self._claims.values()):
                return
            if (slot := await self._find_slot(name)) is None:
                return
            try:
                saved = await self._provider.read_record(RECORDS + slot, SavedVersion)
            except CopyDamaged:
                return
            if saved is None or saved.data_name != name:
                await self._provider.send("DELETE", name)

    async def _find_slot(self, name: str) -> str | None:
        try:
            found = await self._provider.find("HEAD", name)
        except ProviderRefused as error:
            if error.status == HTTPStatus.BAD_REQUEST:  # no object can have this name
                return None
            raise
        return None if found is None else found.headers.get(SLOT_HEADER)
