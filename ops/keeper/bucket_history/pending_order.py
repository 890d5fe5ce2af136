"""Sorts a bucket's unnumbered (pending) changes by commit order, in batches of bounded memory.

Pending changes are stored in the order of their writers' clocks, which is only roughly the order of
their commits. One scan therefore divides them into spans of keys and notes the oldest commit of
each. Later batches read only the spans that can contribute, which are few unless clocks disagree.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

from gateway.metadata.history_format import history_keys
from placement.metastore.interface import KeyValue, Metastore, Range
from placement.metastore.pages import iter_pages, iter_pages_with_prefix

KEYS_PER_SPAN = 2000
BATCH_KEYS = 20_000
"""The most change keys that are sorted in memory at once. They take about 4 MB."""


@dataclass(slots=True)
class _KeySpan:
    """A key range of changes to sort. `oldest` is its lowest revision that is not yet returned."""

    start: bytes
    end: bytes
    oldest: float = math.inf


_ChangeKey = tuple[int, bytes, _KeySpan]
"""A change to sort: (revision, key, key range). Keys are unique, so ranges are never compared."""


class ChangeSorter:
    """Sorts the changes that await sequence numbers at its first batch into commit order.

    The caller must delete the keys of one batch before it asks for the next, and nobody else may
    delete any. After an error, start again with a new instance.
    """

    def __init__(self, metastore: Metastore, bucket_id: bytes) -> None:
        self._metastore = metastore
        self._prefix = history_keys.pending_changes_prefix(bucket_id)
        self._spans: list[_KeySpan] = []
        self.revision = 0
        """The revision up to which changes are returned."""
        self.changes_left = 0

    async def next_batch(self) -> list[bytes]:
        """Return the keys of the oldest changes, in commit order."""
        batch = await (self._read_oldest_changes() if self.revision else self._scan_all_changes())
        self._spans = [span for span in self._spans if span.oldest < math.inf]
        found = [key for _, key, _ in batch]
        self.changes_left -= sum(map(history_keys.change_count_of_pending_key, found))
        return found

    async def _scan_all_changes(self) -> list[_ChangeKey]:
        batch: list[_ChangeKey] = []
        async for page in iter_pages_with_prefix(
            self._metastore, self._prefix, page_keys=KEYS_PER_SPAN, keys_only=True
        ):
            # A later commit may fall into a span that was already read, so none of them counts.
            self.revision = self.revision or page.revision
            if kvs := [kv for kv in page.kvs if kv.create_revision <= self.revision]:
                span = _KeySpan(kvs[0].key, kvs[-1].key + b"\x00")
                self._spans.append(span)
                self.changes_left += sum(
                    history_keys.change_count_of_pending_key(kv.key) for kv in kvs
                )
                self._merge_into_batch(batch, span, kvs)
        return batch

    async def _read_oldest_changes(self) -> list[_ChangeKey]:
        batch: list[_ChangeKey] = []
        for span in sorted(self._spans, key=lambda span: span.oldest):
            if len(batch) == BATCH_KEYS and span.oldest > batch[-1][0]:
                break
            span.oldest = math.inf
            request = Range(span.start, span.end, limit=KEYS_PER_SPAN, keys_only=True)
            async for page in iter_pages(self._metastore, request):
                self._merge_into_batch(batch, span, page.kvs)
        return batch

    def _merge_into_batch(
        self, batch: list[_ChangeKey], span: _KeySpan, kvs: Sequence[KeyValue]
    ) -> None:
        """Add keys to `batch` and trim it to the oldest. Each key range notes what was left out."""
        batch += [
            (kv.create_revision, kv.key, span) for kv in kvs if kv.create_revision <= self.revision
        ]
        batch.sort()
        for revision, _, owner in batch[BATCH_KEYS:]:
            owner.oldest = min(owner.oldest, revision)
        del batch[BATCH_KEYS:]
