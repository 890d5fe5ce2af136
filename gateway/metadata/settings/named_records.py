"""Stores small collections of settings by name, such as event destinations and remote stores."""

import logging

from gateway.metadata.records import Record, RecordError, decode, encode
from gateway.metadata.transactions.retry import Transactions
from placement.metastore.interface import (
    DeleteRange,
    Metastore,
    Operation,
    Put,
    Range,
    Txn,
    key_absent_condition,
    key_exists_condition,
    prefix_end,
)

log = logging.getLogger("ostraka.metadata")


class NamedRecord(Record, frozen=True, kw_only=True):
    """A metadata record that is stored under its type's key prefix followed by its name."""

    name: str


class NamedRecords[R: NamedRecord]:
    """Base class for reading and writing the named records under one key prefix."""

    def __init__(
        self, kind: type[R], family: bytes, metastore: Metastore, transactions: Transactions
    ) -> None:
        self._kind = kind
        self._family = family
        self._metastore = metastore
        self._transactions = transactions

    async def list(self) -> list[R]:
        """Return the records in name order, logging and skipping damaged ones."""
        found = await self._metastore.range(Range(self._family, prefix_end(self._family)))
        records: list[R] = []
        for kv in found.kvs:
            try:
                records.append(decode(self._kind, kv.value))
            except RecordError as error:
                log.warning("the metadata record %r is damaged: %s", kv.key, error)
        return records

    async def read(self, name: str) -> R | None:
        (found,) = await self._metastore.get_many([self._key(name)])
        return None if found is None else decode(self._kind, found.value)

    async def has(self, name: str) -> bool:
        return await self.read(name) is not None

    async def _has_room(self, name: str, count_max: int) -> bool:
        """Return whether storing a record called `name` keeps the total within `count_max`."""
        return len([each for each in await self.list() if each.name != name]) < count_max

    async def _put(self, record: R, *, replace: bool) -> bool:
        """Store a record. Return False if its name is taken and `replace` is not set."""
        key = self._key(record.name)
        compares = () if replace else (key_absent_condition(key),)
        applied = await self._transactions.run(Txn(compares, (Put(key, encode(record)),)))
        return applied.succeeded or (not applied.certain and await self.read(record.name) == record)

    async def _delete(self, name: str, *more: Operation) -> bool:
        """Delete a record in one transaction with the writes `more`. Return False if absent."""
        key = self._key(name)
        applied = await self._transactions.run(
            Txn((key_exists_condition(key),), (DeleteRange(key), *more))
        )
        return applied.succeeded or not applied.certain

    def _key(self, name: str) -> bytes:
        return self._family + name.encode()
