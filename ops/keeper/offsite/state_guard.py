"""Notices that another store has taken the copy over, or that its bucket was emptied."""

import asyncio
import math
from typing import Final

from gateway.metadata.errors import SiteError
from ops.keeper.offsite.layout import CopyDamaged, CopyState
from ops.keeper.offsite.provider import Provider, ProviderRefused
from ops.keeper.offsite.settings import SettingsMirror
from ops.keeper.offsite.states import read_state
from placement.runtime.clock import Clock

_OTHER_WRITER: Final = "another store has taken the copy over, or its state is damaged"


class CopyLost(SiteError):
    """The bucket is no longer what this store has made it, so no earlier progress counts."""


class StateGuard:
    """Reads the published state at most once per interval. `state` is the newest known one."""

    def __init__(
        self,
        provider: Provider,
        settings: SettingsMirror,
        clock: Clock,
        state: CopyState,
        interval_seconds: float,
    ) -> None:
        self.state = state
        self._provider = provider
        self._settings = settings
        self._clock = clock
        self._interval_seconds = interval_seconds
        self._checking = asyncio.Lock()
        self._checked_at = -math.inf
        self._error: SiteError | None = None

    async def check(self, published: int) -> None:
        """Raise CopyLost unless the bucket has this store's state with this number, or a later one."""
        async with self._checking:
            if self._clock.monotonic() - self._checked_at >= self._interval_seconds:
                try:
                    await self._read(published)
                    self._error = None
                except SiteError as error:
                    self._error = error
                self._checked_at = self._clock.monotonic()
        if self._error is not None:
            raise self._error.with_traceback(None)

    async def _read(self, published: int) -> None:
        try:
            found = await read_state(self._provider)
        except CopyDamaged as error:
            raise CopyLost(_OTHER_WRITER) from error
        except ProviderRefused as error:
            raise CopyLost(str(error)) if error.code == "NoSuchBucket" else error from None
        if found is not None and found.cluster_id != self.state.cluster_id:
            raise CopyLost(_OTHER_WRITER)
        # A program that empties the bucket misses the states that are written in the meantime.
        is_outdated = (found.sequence if found else 0) < published
        if is_outdated or not await self._settings.is_sample_intact(published):
            raise CopyLost("the bucket has lost its contents, which are being copied again")
        if found is not None and found.sequence >= self.state.sequence:
            self.state = found
