"""The progress of the metadata move to PostgreSQL, which the metadata writer publishes in etcd."""

from typing import Literal

import msgspec

from placement.membership.location import MovePhase, read_location
from placement.membership.records import PROGRESS
from placement.metastore.interface import Metastore, Put, Txn

_PROGRESS_KEY = PROGRESS + b"move"
Step = Literal["none", "requested", "copying", "verifying", "waiting", "switching", "done"]


class MoveProgress(msgspec.Struct, frozen=True, kw_only=True):
    """The step that the metadata move to PostgreSQL has reached. `reason` says what blocks it.

    `copied` and `verified` count the records that were read in each pass. They differ if clients
    write during the move.
    """

    step: Step
    copied: int = 0
    verified: int = 0
    reason: str = ""


class _PublishedProgress(msgspec.Struct, frozen=True):
    move_id: bytes
    progress: MoveProgress


async def publish_progress(membership: Metastore, move_id: bytes, progress: MoveProgress) -> None:
    value = msgspec.json.encode(_PublishedProgress(move_id, progress))
    await membership.txn(Txn((), (Put(_PROGRESS_KEY, value),)))


async def read_progress(membership: Metastore) -> MoveProgress:
    """Return the progress of the metadata move to PostgreSQL. Raises MetastoreUnavailable."""
    record = (await read_location(membership)).record
    if record is None:
        return MoveProgress(step="none")
    (stored,) = await membership.get_many([_PROGRESS_KEY])
    try:
        published = msgspec.json.decode(stored.value if stored else b"", type=_PublishedProgress)
    except msgspec.DecodeError, UnicodeDecodeError:
        published = None
    is_current = published is not None and published.move_id == record.move_id
    progress = published.progress if published and is_current else MoveProgress(step="requested")
    if record.phase is MovePhase.MOVED:
        return msgspec.structs.replace(progress, step="done", reason="")
    return progress
