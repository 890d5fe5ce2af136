"""This site's metadata, as the keeper of a standby or an offsite copy reads and writes it."""

from collections.abc import Awaitable, Callable

from gateway.context import Context
from gateway.domain import requesters
from gateway.domain.notifications import EventCause
from gateway.metadata import keys
from gateway.metadata.bucket_history.recorder import Recorder
from gateway.metadata.buckets.buckets import Buckets
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import NoSuchBucket, SiteError, TooMuchContention
from gateway.metadata.records import BucketRecord
from gateway.metadata.transactions.retry import Transactions, TxnOutcome
from ops.keeper.tolerant_reads import iter_readable
from placement.metastore.interface import Txn, key_unchanged_condition

CAUSE = EventCause("", "", "", requester=requesters.PRIMARY_SITE)


class LocalSite:
    """Writes past the standby's fence, for as long as the key `STANDBY_TERM` has the revision `term`.

    A promotion or another keeper changes that key, so no late copy can undo a newer write.
    """

    def __init__(self, context: Context, term: int) -> None:
        metadata, clock, randomness = context.metadata, context.clock, context.randomness
        self.context = context
        self.metastore = metastore = metadata.metastore
        self.term = term
        recorder = Recorder(metastore, clock, randomness, metadata.is_at_history_limit)
        self.transactions = Transactions(
            metastore, clock=clock, randomness=randomness, recorder=recorder
        )
        self.transactions.backlog = metadata.transactions.backlog
        self.transactions.fence = self._run_in_term
        self.buckets = Buckets(metastore, self.transactions, clock=clock, randomness=randomness)
        self.bucket_names: dict[bytes, str] = {}
        """The name that each bucket id has last had. The bucket may be gone."""
        self.are_names_stale = True

    async def load_bucket_names(self) -> None:
        async for kv, record in iter_readable(self.metastore, BucketRecord, keys.BUCKETS, 200):
            self.bucket_names[record.bucket_id] = kv.key.removeprefix(keys.BUCKETS).decode()
        self.are_names_stale = False

    async def find_bucket(self, bucket_id: bytes) -> BucketEntry | None:
        try:
            entry = await self.buckets.read_unchecked(self.bucket_names.get(bucket_id, ""))
        except NoSuchBucket:
            return None
        return entry if entry.bucket_id == bucket_id else None

    async def is_in_term(self) -> bool:
        (found,) = await self.metastore.get_many([keys.STANDBY_TERM])
        return found is not None and found.mod_revision == self.term

    async def commit(self, txn: Txn) -> None:
        """Run a transaction, and raise TooMuchContention unless it is known to be applied."""
        if not (await self.transactions.run(txn)).succeeded:
            raise TooMuchContention("the record was changed at this site at the same time")

    async def _run_in_term(
        self, txn: Txn, send: Callable[[Txn], Awaitable[TxnOutcome]]
    ) -> TxnOutcome:
        in_term = key_unchanged_condition(keys.STANDBY_TERM, self.term)
        outcome = await send(Txn((*txn.compares, in_term), txn.success))
        if not outcome.succeeded and outcome.certain and not await self.is_in_term():
            raise SiteError("this keeper no longer runs the copy")
        return outcome
