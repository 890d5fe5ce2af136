"""Records on which physical machine each etcd member runs, where its name does not say so."""

from typing import Final

import msgspec

from placement.membership.records import CLUSTER, PROGRESS
from placement.metastore.interface import (
    Metastore,
    Put,
    Range,
    Txn,
    key_unchanged_condition,
    prefix_end,
)

_PREFIX: Final = PROGRESS + b"member/"
"""The values are JSON, which earlier releases expect of every key under `PROGRESS`."""


async def publish_member_machine(membership: Metastore, member: str, machine: str) -> bool:
    """Record the machine of an etcd member, and return whether the record is now current.

    Nothing is written to an etcd that holds no cluster yet, so call this periodically. Raises
    MetastoreUnavailable.
    """
    key, value = _PREFIX + member.encode(), msgspec.json.encode(machine)
    cluster, stored = await membership.get_many([CLUSTER, key])
    if cluster is None:
        return False
    if stored is not None and stored.value == value:
        return True
    txn = Txn((key_unchanged_condition(CLUSTER, cluster.mod_revision),), (Put(key, value),))
    return (await membership.txn(txn)).succeeded


async def read_member_machines(membership: Metastore) -> dict[str, str]:
    """Return the recorded machine of each etcd member. Raises MetastoreUnavailable."""
    page = await membership.range(Range(_PREFIX, prefix_end(_PREFIX)))
    return {
        kv.key.removeprefix(_PREFIX).decode(): msgspec.json.decode(kv.value, type=str)
        for kv in page.kvs
    }
