"""Fencing: rejects deletes of surplus shards from keepers that are no longer the leader.

A keeper deletes a shard because it saw a copy elsewhere. If that keeper hangs or is partitioned,
its call may arrive after a new leader has moved shards and depends on this one. Each new leader
therefore announces its term, and calls from earlier terms are rejected. This is the fencing token
of Kleppmann's "How to do distributed locking".
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from placement.errors import PlacementError


class TermEnded(PlacementError):
    """The request was rejected without effect, because another keeper has begun a later term."""


class FencingTerms:
    """Tracks the newest keeper term announced to this process.

    Deletes and term changes are serialized, so no delete of an earlier term is in progress when
    `begin` returns.
    """

    def __init__(self) -> None:
        self._newest = 0
        self._turn = asyncio.Lock()

    async def begin(self, term: int) -> None:
        """Start a keeper's leadership term, which ends all earlier terms."""
        async with self._turn:
            self._newest = max(self._newest, term)

    @asynccontextmanager
    async def within(self, term: int) -> AsyncIterator[None]:
        """Keep new terms from starting inside the block. Raises TermEnded if `term` has ended."""
        async with self._turn:
            if term < self._newest:
                raise TermEnded(
                    "the request comes from a keeper that is no longer the leader"
                    f" (its leadership term is {term}; the current one is {self._newest})"
                )
            yield
