"""Repeats the steps of a rotation until they succeed. Every step is safe to repeat after a crash."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from gateway.metadata.errors import TooMuchContention
from ops.errors import OperationFailed
from ops.machine.directory import MachineDirectory
from ops.store.clients import Clients
from ops.text.units import join_truncated_names
from placement.cluster_map import NEWEST_FORMAT
from placement.errors import MetastoreUnavailable, OutcomeUnknown
from placement.membership.records import MembershipRecord, encode
from placement.metastore.etcd import EtcdMetastore
from placement.metastore.interface import DeleteRange, Put, Txn, key_unchanged_condition

RETRY_SECONDS = 0.5
_REASONS_IN_MESSAGE_MAX = 5


class NotYet(Exception):
    """A step cannot finish until something else has happened. The arguments say what is missing."""


@dataclass(frozen=True, slots=True)
class RotationContext:
    """The store that a rotation works on. Both directories are None in a cluster without `up`."""

    clients: Clients
    serve_directory: Path | None
    machine: MachineDirectory | None
    report: Callable[[str], None]
    wait_seconds: float

    @property
    def directory(self) -> Path | None:
        return self.machine.path if self.machine else self.serve_directory

    @property
    def etcd(self) -> EtcdMetastore:
        assert isinstance(self.clients.membership, EtcdMetastore)
        return self.clients.membership

    def require_finished_upgrade(self) -> None:
        if self.clients.topology.map.stored_format < NEWEST_FORMAT:
            raise OperationFailed(
                "earlier releases cannot use rotated keys: run `ostraka admin upgrade finish` first"
            )

    async def write_record(
        self, key: bytes, revision: int, record: MembershipRecord | None
    ) -> None:
        """Replace or delete a rotation's record, unless it has changed since `revision`."""
        write = DeleteRange(key) if record is None else Put(key, encode(record))
        txn = Txn((key_unchanged_condition(key, revision),), (write,))
        if not (await self.clients.membership.txn(txn)).succeeded:
            raise NotYet("another command works on this rotation")

    async def repeat(self, step: Callable[[], Awaitable[bool]]) -> None:
        """Call `step` until it returns True. Raise OperationFailed if one call cannot succeed in time."""
        clock, reported = self.clients.clock, ""
        deadline = clock.monotonic() + self.wait_seconds
        while True:
            try:
                if await step():
                    return
                deadline, reported = clock.monotonic() + self.wait_seconds, ""
                continue
            except NotYet as missing:
                reason = join_truncated_names(missing.args, _REASONS_IN_MESSAGE_MAX)
            except (MetastoreUnavailable, OutcomeUnknown, TooMuchContention) as error:
                reason = f"the metadata is unavailable ({error})"
            if clock.monotonic() > deadline:
                raise OperationFailed(
                    f"the command has not finished: {reason}. Run it again, with the same arguments, to continue"
                )
            if reason != reported:
                self.report(f"waiting: {reason}")
                reported = reason
            await clock.sleep(RETRY_SECONDS)
