"""Records when each access key was last used, with about one write per key and quarter of an hour.

Processes read a key's record before they write it, so more workers do not cause more writes. The
records are outside the prefixes whose changes empty the identity caches.
"""

import asyncio
import logging
from collections.abc import Sequence
from itertools import islice
from typing import Final

from gateway.metadata import keys
from gateway.metadata.records import AccessKeyRecord, Record, RecordError, decode, encode
from gateway.s3.message import Principal
from placement.errors import PlacementError
from placement.metastore.interface import (
    OPERATIONS_MAX,
    KeyValue,
    Metastore,
    Put,
    Txn,
    key_exists_condition,
)
from placement.metastore.pages import get_all
from placement.runtime.clock import Clock, Randomness
from placement.runtime.supervised_tasks import cancel_and_wait

RESOLUTION_MS: Final = 15 * 60_000
DELAY_SECONDS_MAX: Final = 10.0
_KEYS_REMEMBERED_MAX: Final = 20_000
_CLOSE_TIMEOUT_SECONDS: Final = 1.0
_log = logging.getLogger("ostraka.metadata")


class KeyUseRecord(Record, frozen=True, kw_only=True):
    """A use of an access key. It outlives the key, so that history can still name the owner."""

    used_ms: int
    service: str
    owner_arn: str

    def may_be_of(self, key: AccessKeyRecord | None) -> bool:
        """Return False if the record is known to describe an earlier key with the same ID."""
        return key is None or self.used_ms + RESOLUTION_MS > key.created_ms


async def read_key_uses(
    metastore: Metastore, access_keys: Sequence[str]
) -> list[KeyUseRecord | None]:
    found = await get_all(metastore, [keys.key_use(each) for each in access_keys])
    return [None if kv is None else _decode_use(kv) for kv in found]


def _decode_use(found: KeyValue) -> KeyUseRecord | None:
    try:
        return decode(KeyUseRecord, found.value)
    except RecordError as error:
        _log.warning("%r is unreadable until the key's next use: %s", found.key, error)
        return None


class KeyUseRecorder:
    """Collects the uses of access keys in one process, and stores them in the background."""

    def __init__(self, metastore: Metastore, clock: Clock, randomness: Randomness) -> None:
        self._metastore = metastore
        self._clock = clock
        self._randomness = randomness
        self._stored_ms: dict[str, int] = {}
        self._pending: dict[str, KeyUseRecord] = {}
        self._task: asyncio.Task[None] | None = None

    def note(self, principal: Principal, service: str = "s3") -> None:
        """Note a request whose signature was verified. Those of sessions are ignored."""
        key, now_ms = principal.access_key, self._clock.machine_ms()
        if key != principal.requester or abs(now_ms - self._stored_ms.get(key, 0)) < RESOLUTION_MS:
            return
        self._pending[key] = KeyUseRecord(used_ms=now_ms, service=service, owner_arn=principal.arn)
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._flush_until_idle())

    async def flush(self, timeout_seconds: float | None = None) -> None:
        """Store the uses noted so far. After a failure, they stay pending."""
        try:
            async with asyncio.timeout(timeout_seconds):
                for _ in range(0, len(self._pending), OPERATIONS_MAX):
                    await self._store(dict(islice(self._pending.items(), OPERATIONS_MAX)))
        except (PlacementError, TimeoutError) as error:
            _log.debug("cannot store the last use of access keys: %r", error)

    async def close(self) -> None:
        if self._task is not None:
            await cancel_and_wait(self._task)
            await self.flush(_CLOSE_TIMEOUT_SECONDS)

    async def _flush_until_idle(self) -> None:
        while self._pending:
            # The random delay lets most workers find that another one has stored the use.
            await self._clock.sleep(DELAY_SECONDS_MAX * (0.1 + 0.9 * self._randomness.uniform()))
            await self.flush()

    async def _store(self, uses: dict[str, KeyUseRecord]) -> None:
        stored = await read_key_uses(self._metastore, list(uses))
        recent = {
            key: old
            for key, old in zip(uses, stored, strict=True)
            if old is not None
            and uses[key].used_ms - RESOLUTION_MS < old.used_ms
            and old.used_ms < self._clock.machine_ms() + RESOLUTION_MS  # else a clock had jumped
        }
        if due := [Put(keys.key_use(key), encode(uses[key])) for key in uses if key not in recent]:
            # A metadata store that was lost must stay empty until it is rebuilt.
            has_root = key_exists_condition(keys.account(keys.ROOT_ACCOUNT_ID))
            await self._metastore.txn(Txn((has_root,), tuple(due)))
        if len(self._stored_ms) >= _KEYS_REMEMBERED_MAX:
            self._stored_ms.clear()
        for key, use in uses.items():
            self._stored_ms[key] = recent.get(key, use).used_ms
            if self._pending.get(key) is use:
                del self._pending[key]
