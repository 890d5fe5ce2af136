"""Requests to verify that a metadata store has lost no keys, for stores that check by key range."""

from typing import Protocol, runtime_checkable

import msgspec

from placement.metastore.interface import Metastore


class RowCheck(msgspec.Struct, frozen=True, array_like=True):
    """Asks that the keys in `ranges` be verified, unless they were verified recently enough.

    A range is [start, end), and has no upper limit if `end` is None. Recently enough means after
    the request with `afresh`, at a revision above `after_revision` if that is given, and otherwise
    within the store's own time limit. `waited_seconds` is the time since the first request.
    """

    ranges: tuple[tuple[bytes, bytes | None], ...] = ((b"", None),)
    afresh: bool = False
    after_revision: int = 0
    waited_seconds: float = 0.0


@runtime_checkable
class RangeVerifyingMetastore(Protocol):
    """A metadata store that can verify some of its keys, and remembers which ones it has."""

    async def verify_rows(self, wanted: RowCheck) -> None:
        """Complete the check, or raise `MetastoreUnavailable`."""
        ...


@runtime_checkable
class RowCheckOwner(Protocol):
    """A metadata store that verifies its keys for other processes, in steps."""

    async def continue_row_check(self, wanted: RowCheck, seconds: float) -> bool:
        """Work on a check for up to `seconds`, and return whether it is complete."""
        ...


async def verify_all_after(metastore: Metastore, revision: int) -> None:
    """Check that no key was missing at some time after `revision`, which must not be the newest.

    Unlike `verify`, this continues where an earlier call was interrupted, even by a restart.
    """
    if isinstance(metastore, RangeVerifyingMetastore):
        await metastore.verify_rows(RowCheck(after_revision=revision))
    else:
        await metastore.verify(afresh=True)
