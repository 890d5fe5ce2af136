"""Compacts the metadata store's old revisions.

Watches and paged listings need the revisions of the last few minutes. Older revisions only take
space.
"""

import contextlib
from collections import deque

from placement.errors import RevisionCompacted
from placement.membership.records import CLUSTER
from placement.metastore.interface import Metastore, Range
from placement.runtime.clock import Clock

REVISION_RETENTION_SECONDS = 300.0
EVERY_SECONDS = 30.0


class RevisionCompaction:
    """The background job that compacts old revisions of the metadata store."""

    def __init__(
        self, metastore: Metastore, clock: Clock, *, kept_seconds: float | None = None
    ) -> None:
        self._metastore = metastore
        self._clock = clock
        self._kept_seconds = REVISION_RETENTION_SECONDS if kept_seconds is None else kept_seconds
        self._seen: deque[tuple[float, int]] = deque()
        self._compacted = 0

    async def work(self) -> None:
        """Sample the current revision, and compact up to the newest sample that is old enough."""
        now = self._clock.monotonic()
        found = await self._metastore.range(Range(CLUSTER))
        newest = self._seen[-1][1] if self._seen else self._compacted
        if found.revision < newest:  # the store was replaced by an older one
            self._seen.clear()
            self._compacted = 0
        self._seen.append((now, found.revision))
        revision = 0
        while self._seen and self._seen[0][0] <= now - self._kept_seconds:
            revision = self._seen.popleft()[1]
        if revision > self._compacted:
            # The previous leader may have compacted further.
            with contextlib.suppress(RevisionCompacted):
                await self._metastore.compact(revision)
            self._compacted = revision
