"""Lets transactions on object metadata require that this keeper still leads repair.

Leadership is decided in the membership store, and a metadata transaction cannot compare a key of
another store. So each leader writes its term into the metadata before it works, and its
transactions require that no other leader has written since.
"""

from gateway.metadata import keys
from placement.membership.leadership import leader_key
from placement.metastore.interface import (
    Compare,
    Metastore,
    Put,
    Txn,
    key_unchanged_condition,
    key_unchanged_since_read_condition,
)

LEADER_TERM_KEY = keys.REPAIR + b"leader"


class LeadershipFence:
    """Copies a job's leadership term from etcd into the store that holds the object metadata.

    `owner` must be unique to this keeper process.
    """

    def __init__(self, membership: Metastore, metastore: Metastore, job: str, owner: str) -> None:
        self._membership = membership
        self._metastore = metastore
        self._leader_key = leader_key(job)
        self._owner = owner
        self._term = self._revision = 0

    async def begin(self, term: int) -> bool:
        """Store the leadership `term` in the metadata. Return False if another keeper now leads.

        The leadership is checked between the read and the conditional write, so an earlier term
        never replaces a later one. Terms are not compared by size, because they start again from
        zero in a new etcd.
        """
        value = f"{term} {self._owner}".encode()
        while True:
            (stored,) = await self._metastore.get_many([LEADER_TERM_KEY])
            if stored is not None and stored.value == value:
                self._term, self._revision = term, stored.mod_revision
                return True
            (leader,) = await self._membership.get_many([self._leader_key])
            if leader is None or leader.mod_revision != term:
                return False
            unchanged = key_unchanged_since_read_condition(LEADER_TERM_KEY, stored)
            await self._metastore.txn(Txn((unchanged,), (Put(LEADER_TERM_KEY, value),)))

    async def is_intact(self) -> bool:
        """Return whether the metadata still names this leader. A rebuild or restore erases that."""
        (stored,) = await self._metastore.get_many([LEADER_TERM_KEY])
        return stored is not None and stored.mod_revision == self._revision

    def conditions(self, *, uses_single_metastore: bool) -> tuple[Compare, ...]:
        """Return transaction conditions that fail if another keeper has led since `begin`.

        Keepers of earlier releases do not record that they lead. They run only while the object
        metadata is in etcd, so in that case etcd's leader election key is checked too.
        """
        own = key_unchanged_condition(LEADER_TERM_KEY, self._revision)
        if uses_single_metastore:
            return own, key_unchanged_condition(self._leader_key, self._term)
        return (own,)
