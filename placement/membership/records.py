"""Membership records: what nodes publish about themselves and their drives.

    m/cluster               the cluster's id, and a check of the cluster key
    m/machine/<name>        a machine of `ostraka up`, until it leaves
    m/node/<name>           a node process, while its lease lives
    m/drive/<drive id 16>   a drive and the node that serves it, under the same lease
    m/served/<node>, <path> which drive a node served last from a folder; outlives the lease
    m/stopping              the node whose turn it is to stop, under that node's lease
    m/lead/<duty>           which keeper leads a duty, under that keeper's lease
    m/lead/writer/address   where the active metadata writer listens, under its lease
    m/progress/<duty>       what the leader last said of its work
    m/progress/member/…     the physical machine of an etcd member that runs in a pod
    m/progress/conflict/…   a node process that waits for its name, under its lease
    m/metadata              where the records are, once a move to PostgreSQL has been requested
    m/rotation/…            the state of the rotations of the cluster key and the CA
    m/witness               the newest position of the database's log that a writer has noted

These keys are always in etcd. All other keys are *the records*, which a large cluster keeps in
PostgreSQL. `m/cluster` is in both stores, and only the records' copy has the current incarnation.

A drive carries its own identity and may move between hosts: the record says where it is now. The
cluster map says what it is for.
"""

import hashlib
import hmac

import msgspec

from placement.errors import MetastoreUnavailable, PlacementError
from placement.ids import DriveId, Slot
from placement.key_chain import decode_keys, is_intact_key
from placement.metastore.interface import (
    Compare,
    Metastore,
    Put,
    Range,
    Txn,
    key_absent_condition,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.postgres.witness import LOG_POSITION_KEY
from placement.runtime.attempts import Attempts
from placement.runtime.clock import Randomness

CLUSTER = b"m/cluster"
MACHINES = b"m/machine/"
NODES = b"m/node/"
DRIVES = b"m/drive/"
DRIVE_PATHS_PREFIX = b"m/served/"
STOPPING_NODE_KEY = b"m/stopping"
LEADERS = b"m/lead/"
PROGRESS = b"m/progress/"
WRITER_ADDRESS_KEY = LEADERS + b"writer/address"
"""The key of the active metadata writer's address, which is stored as a `NodeRecord`."""
METADATA_LOCATION_KEY = b"m/metadata"
ROTATIONS = b"m/rotation/"
MEMBERSHIP_PREFIXES = (
    ROTATIONS,
    MACHINES,
    NODES,
    DRIVES,
    DRIVE_PATHS_PREFIX,
    STOPPING_NODE_KEY,
    LEADERS,
    PROGRESS,
    METADATA_LOCATION_KEY,
    LOG_POSITION_KEY,
)
"""The prefixes of the keys that stay in etcd even if the object metadata moves to PostgreSQL."""
VERSION = 1
_KEY_CHECK = b"ostraka cluster key check"


class MembershipError(PlacementError):
    """A process cannot join the cluster. The message is for the operator."""


class WrongClusterKey(MembershipError):
    """The process's cluster key differs from the cluster's."""


class MembershipRecord(msgspec.Struct, frozen=True, array_like=True, kw_only=True, gc=False):
    """Base class of membership records. New fields must be appended and have defaults."""


class ClusterRecord(MembershipRecord, frozen=True, kw_only=True):
    """The cluster's identity. `key_check` verifies a cluster key without revealing it."""

    cluster_id: bytes
    incarnation: int
    key_check: bytes


class MachineRecord(MembershipRecord, frozen=True, kw_only=True):
    """A machine managed by `ostraka up`. `name` equals the `host` of its node."""

    name: str
    address: str
    drives: int
    etcd_peer_url: str
    """The peer URL of the machine's etcd member, if it runs one."""
    leaving: bool = False
    region: str = ""
    """The S3 region of the machine's gateway, or empty if unknown."""
    etcd_members: int = 0
    """The machine's `--etcd-members`, or 0 if it runs a release that does not record it."""


def target_member_count(machines: int, members_max: int) -> int:
    """Return how many etcd members a cluster of this size should have.

    The number is odd: an even number needs a larger quorum and tolerates no more failures.
    """
    count = max(1, min(machines, members_max))
    return count if count % 2 else count - 1


def node_name(host: str, port: int) -> str:
    """Return the name under which the node that listens on `port` of `host` registers."""
    return f"{host}:{port}"


class NodeRecord(MembershipRecord, frozen=True, kw_only=True):
    """A running node. `run` is unique to each start. `zone` and `host` are failure domains."""

    name: str
    address: str
    host: str
    zone: str
    run: bytes
    started_ms: int
    tls: bool = False
    boot_id: str = ""
    """The kernel's boot id, by which admin commands recognize the nodes of their own host.

    Gateways of earlier releases open the drives' files directly if their boot id is the same.
    """
    ip: str = ""
    """The IP address to connect to, if the host name in `address` should not be resolved."""
    plain_shard_transfers: bool = False
    """Whether a node with TLS wants large shards to be read and written without it."""
    machine: str = ""
    """The physical machine, if `host` names something that can move, such as a pod."""


class ServedDrive(MembershipRecord, frozen=True):
    """The drive that a node last served from a directory, with the slot in its identity file."""

    drive: DriveId
    slot: Slot


class DriveRecord(MembershipRecord, frozen=True, kw_only=True):
    """A drive that a node currently serves. `condition` comes from the node's drive report."""

    drive: bytes
    node: str
    address: str
    host: str
    zone: str
    path: str
    condition: str
    capacity_bytes: int
    free_bytes: int = 0
    """Free space when the record was last written. The node's reports have the current value."""
    holds_shards: bool = False
    drive_class: str = ""
    """The class that the node has detected, or "" if it is unknown. The cluster map overrides it."""
    machine: str = ""


_encoder = msgspec.msgpack.Encoder()


def encode(record: MembershipRecord) -> bytes:
    """Serialize a record as a version byte followed by MessagePack."""
    return bytes([VERSION]) + _encoder.encode(record)


def decode[R: MembershipRecord](kind: type[R], value: bytes) -> R:
    """Parse a membership record. Raise MembershipError if it is malformed or too new."""
    if not value or value[0] != VERSION:
        raise MembershipError("a membership record was written by another version of Ostraka")
    try:
        return msgspec.msgpack.decode(value[1:], type=kind)
    except msgspec.MsgspecError as error:
        raise MembershipError(f"a membership record is malformed: {error}") from error


def node_key(name: str) -> bytes:
    return NODES + name.encode()


def machine_key(name: str) -> bytes:
    return MACHINES + name.encode()


async def read_machines(membership: Metastore) -> dict[str, MachineRecord]:
    result = await membership.range(Range(MACHINES, prefix_end(MACHINES)))
    records = [decode(MachineRecord, kv.value) for kv in result.kvs]
    return {record.name: record for record in records}


def drive_key(drive: DriveId | bytes) -> bytes:
    return DRIVES + drive


class WrongCluster(MetastoreUnavailable):
    """The metadata store belongs to a different cluster, so the etcd endpoints may be wrong."""


async def join_cluster(
    metastore: Metastore, cluster_key: bytes, randomness: Randomness, *, cluster_id: bytes = b""
) -> ClusterRecord:
    """Return the cluster's record, creating it (with `cluster_id`, if given) if it does not exist.

    Raise WrongClusterKey if `cluster_key` does not match the record, or MetastoreUnavailable.
    """
    attempts = Attempts(
        MembershipError("the cluster's record keeps disappearing from the metadata store")
    )
    while await attempts.next():
        (stored,) = await metastore.get_many([CLUSTER])
        if stored is not None:
            record = decode(ClusterRecord, stored.value)
            if not matches_cluster_key(record, cluster_key):
                raise WrongClusterKey(
                    "the cluster key does not match this cluster's key. After a rotation, use the newest one"
                )
            return record
        first = cluster_record(cluster_id or randomness.token(16), 1, cluster_key)
        await metastore.txn(Txn((key_absent_condition(CLUSTER),), (Put(CLUSTER, encode(first)),)))


async def cluster_id_condition(metastore: Metastore, cluster_id: bytes) -> Compare:
    """Return a comparison that restricts a transaction to the given cluster.

    Raise MetastoreUnavailable if the store holds a different cluster or none, which happens when
    etcd has been replaced.
    """
    (stored,) = await metastore.get_many([CLUSTER])
    if stored is None:
        raise MetastoreUnavailable(
            "the metadata store holds no cluster: the metadata for this node's drives is lost"
        )
    if decode(ClusterRecord, stored.value).cluster_id != cluster_id:
        raise WrongCluster(
            "the metadata store holds a different cluster from the one that this node's drives "
            "belong to"
        )
    return key_unchanged_condition(CLUSTER, stored.mod_revision)


def cluster_record(cluster_id: bytes, incarnation: int, cluster_key: bytes) -> ClusterRecord:
    """Build a cluster record with a check value that can verify `cluster_key`."""
    return ClusterRecord(
        cluster_id=cluster_id,
        incarnation=incarnation,
        key_check=_compute_key_check_value(decode_keys(cluster_key)[-1], cluster_id),
    )


def matches_cluster_key(record: ClusterRecord, cluster_key: bytes) -> bool:
    """Return whether the record was written for this key or for one of its predecessors."""
    return is_intact_key(cluster_key) and any(
        hmac.compare_digest(record.key_check, _compute_key_check_value(key, record.cluster_id))
        for key in decode_keys(cluster_key)
    )


def _compute_key_check_value(cluster_key: bytes, cluster_id: bytes) -> bytes:
    return hmac.digest(cluster_key, _KEY_CHECK + cluster_id, hashlib.sha256)
