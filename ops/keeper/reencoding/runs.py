"""The stored request and progress of a bucket's re-encoding. A bucket has at most one."""

from typing import Final

from gateway.metadata import keys
from gateway.metadata.records import Record, encode
from placement.metastore.interface import DeleteRange, KeyValue, Metastore, Put
from placement.metastore.writes import write_if_unchanged

RUNNING: Final = "running"
DONE: Final = "done"
INCOMPLETE: Final = "incomplete"
CANCELLED: Final = "cancelled"


class ReencodingRun(Record, frozen=True, kw_only=True):
    """A run over a bucket's objects, versions and history. `started_ms` also serves as its id.

    It repeats its pass until one finds nothing to do, because records move while it runs. `objects`
    and `size_bytes` count what all passes have stored again. The fields after `passes` describe
    the current pass: `failures` has the first keys that `failed`, with the reasons.
    """

    bucket: str
    prefix: str
    is_dry_run: bool
    started_ms: int
    state: str = RUNNING
    waits_for: str = ""
    objects: int = 0
    size_bytes: int = 0
    passes: int = 1
    position: bytes = b""
    revision: int = 0  # up to which the writes behind `position` have been checked
    checked: int = 0
    changed: int = 0
    failed: int = 0
    failures: tuple[tuple[str, str], ...] = ()


def bucket_id_of(running: KeyValue) -> bytes:
    return running.key[len(keys.RUNNING_REENCODINGS) :]


async def save_run(metastore: Metastore, running: KeyValue, run: ReencodingRun) -> bool:
    """Replace a running run's record, or return False if it has changed since it was read."""
    if run.state == RUNNING:
        return await write_if_unchanged(metastore, running, Put(running.key, encode(run)))
    ended = Put(keys.ENDED_REENCODINGS + bucket_id_of(running), encode(run))
    return await write_if_unchanged(metastore, running, DeleteRange(running.key), ended)
