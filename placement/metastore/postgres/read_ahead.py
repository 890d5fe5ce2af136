"""Keeps the rows that the writer read for its next batch while one was committing. No I/O."""

from collections.abc import Container, Iterable
from typing import NamedTuple

from msgspec.structs import replace

from placement.metastore.interface import KeyValue
from placement.metastore.postgres.database import LogPosition, Query, Snapshot


class KeyLookup(NamedTuple):
    """The keys that were looked up, and the result."""

    keys: list[bytes]
    snapshot: Snapshot


class KnownRows(dict[bytes, KeyValue | None]):
    """Rows by key, as of one row of the commit log. None means that the key did not exist."""

    def reduce_query(self, query: Query) -> Query:
        """Return the part of a query that these rows do not answer."""
        return replace(query, keys=[key for key in query.keys if key not in self])

    def complete_snapshot(self, snapshot: Snapshot) -> Snapshot:
        return snapshot._replace(found=[*filter(None, self.values()), *snapshot.found])


def rows_after_commit(
    lookups: Iterable[KeyLookup],
    before: LogPosition,
    after: LogPosition,
    changed_keys: Container[bytes],
) -> KnownRows:
    """Return what the lookups prove about the state after the commit from `before` to `after`."""
    rows = KnownRows()
    for keys, snapshot in lookups:
        if snapshot.head.position in (before, after):
            found = {kv.key: kv for kv in snapshot.found}
            rows.update({key: found.get(key) for key in keys if key not in changed_keys})
    return rows
