"""Reads and compares metadata page by page while it is copied to etcd or PostgreSQL."""

from collections.abc import Callable, Iterable
from itertools import zip_longest
from typing import NamedTuple

from placement.metastore.interface import KeyValue, Metastore, Range
from placement.metastore.transactions import EVERYTHING_AFTER

FIRST_KEY = b"\x00"


class CopiedPage(NamedTuple):
    """The records to copy from one page of the source. `end` is None on the last page."""

    records: list[KeyValue]
    end: bytes | None

    def find_difference(self, copy: Iterable[KeyValue]) -> bytes | None:
        """Return the first key that differs in `copy`, which is read from the page's start."""
        within = (kv for kv in copy if self.end is None or kv.key < self.end)
        for pair in zip_longest(self.records, within):
            if pair[0] != pair[1]:
                return min(kv.key for kv in pair if kv is not None)
        return None


class CopySource(NamedTuple):
    """A metadata store to copy. `select` filters and converts its entries for the destination."""

    metastore: Metastore
    select: Callable[[Iterable[KeyValue]], list[KeyValue]]
    page_keys: int

    async def read_page(self, start: bytes, revision: int = 0) -> CopiedPage:
        page = await self.metastore.range(Range(start, EVERYTHING_AFTER, self.page_keys, revision))
        return CopiedPage(self.select(page.kvs), page.next_key)
