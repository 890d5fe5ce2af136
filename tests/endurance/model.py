"""The model of what each key may hold. It knows only the clients' requests and their outcomes.

Each key has a single writer, so the only uncertainty comes from lifecycle rules and from writes
whose response was lost. Times are seconds on the monotonic clock.
"""

import functools
import math
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.support.compressible_data import to_compressible

POOL_SIZE_BYTES = 48 << 20
LATE_COMMIT_SECONDS = 180.0
"""How long after its failure a write may still take effect."""


class Mismatch(AssertionError):
    """The store returned something that the model rules out."""


@functools.cache
def _pool(is_compressible: bool) -> bytes:
    if is_compressible:
        return to_compressible(_pool(False))
    return random.Random(0).randbytes(POOL_SIZE_BYTES)


class Piece(NamedTuple):
    """A range of a fixed pool of random bytes, so that the model need not store any data."""

    offset: int
    size_bytes: int
    is_compressible: bool

    @classmethod
    def choose(cls, chance: random.Random, size_bytes: int) -> Piece:
        offset = chance.randrange(POOL_SIZE_BYTES - size_bytes)
        return cls(offset, size_bytes, chance.random() < 0.5)

    def read(self) -> bytes:
        return _pool(self.is_compressible)[self.offset : self.offset + self.size_bytes]


class Content(NamedTuple):
    """An object's data, and the earliest time at which a lifecycle rule may delete the object."""

    pieces: tuple[Piece, ...]
    expires_at: float = math.inf

    @property
    def size_bytes(self) -> int:
        return sum(piece.size_bytes for piece in self.pieces)

    def read(self) -> bytes:
        return b"".join(piece.read() for piece in self.pieces)


State = Content | None
"""The content of a key's object, or None if the key has no object."""


@dataclass
class KeyModel:
    """The last acknowledged or observed state of one key, and the writes of unknown outcome."""

    current: State = None
    unknown: list[tuple[State, float]] = field(default_factory=list)
    """Each write of unknown outcome, with the time until which it may take effect."""

    def allowed_states(self, now: float) -> list[State]:
        """Return what a read that ends now may find, beginning with the current state."""
        states = [self.current, *(state for state, _ in self.unknown)]
        may_have_expired = any(state and state.expires_at <= now for state in states)
        return [*states, None] if may_have_expired else states

    def record_acknowledged(self, state: State, began: float) -> None:
        self.current = state
        self.unknown = [write for write in self.unknown if write[1] > began]

    def record_unknown(self, state: State, now: float) -> None:
        self.unknown.append((state, now + LATE_COMMIT_SECONDS))

    def record_read(self, body: bytes | None, began: float, ended: float) -> None:
        """Record a whole read, with None for a missing key. Raise Mismatch if it is ruled out.

        A write that a read has seen counts as acknowledged from then on.
        """
        found = self._find(lambda state: (state and state.read()) == body, ended, body)
        if found != self.current:
            applied = next((write for write in self.unknown if write[0] == found), None)
            # If the object may have expired, a delete of unknown outcome can still be on its way.
            if applied and (found or self.allowed_states(ended).count(None) == 1):
                self.unknown.remove(applied)
        self.record_acknowledged(found, began)

    def check_range(self, body: bytes | None, start: int, end: int, now: float) -> None:
        self._find(lambda state: (state and state.read()[start:end]) == body, now, body)

    def check_listed_size(self, size_bytes: int | None, now: float) -> None:
        """Raise Mismatch unless a listing may show this size, or for None may omit the key."""
        if size_bytes not in [state and state.size_bytes for state in self.allowed_states(now)]:
            raise Mismatch(f"is listed with the size {size_bytes}, but should be {self}")

    def _find(self, matches: Callable[[State], bool], now: float, body: bytes | None) -> State:
        for state in self.allowed_states(now):
            if matches(state):
                return state
        problem = "is missing" if body is None else f"returned {len(body)} wrong bytes"
        raise Mismatch(f"{problem}, but should be {self}")
