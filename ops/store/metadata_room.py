"""Measures how much more the metadata store can hold."""

import logging
from typing import Final, Literal, NamedTuple

import msgspec

from ops.runtime.process_metrics import ProcessResourceUsage
from ops.runtime.verbs import StorageVerb
from ops.store.clients import Clients
from placement.errors import MetastoreUnavailable, PeerUnavailable

STORAGE_TIMEOUT_SECONDS: Final = 5.0

log = logging.getLogger("ostraka.metadata")


class MetadataRoom(NamedTuple):
    """Where the metadata is, and how many more bytes fit. PostgreSQL does not report the bytes."""

    store: Literal["disk", "etcd", "postgresql"]
    free_bytes: int = 0


async def read_storage_process_usage(clients: Clients) -> ProcessResourceUsage:
    reply = await clients.rpc.call(
        StorageVerb.PROCESS_STATS, b"", timeout_seconds=STORAGE_TIMEOUT_SECONDS
    )
    return msgspec.msgpack.decode(reply.header, type=ProcessResourceUsage)


async def measure_metadata_room(clients: Clients) -> MetadataRoom | None:
    """Return the room that the metadata has left, or None if it cannot be measured now."""
    if clients.machine is not None:
        try:
            space = (await read_storage_process_usage(clients)).metadata
        except (PeerUnavailable, MetastoreUnavailable) as error:
            log.warning("cannot measure the free space of the metadata: %s", error)
            return None
        if space is None or not space.quota_bytes:
            return None
        return MetadataRoom("disk", space.quota_bytes - space.in_use_bytes)
    if not clients.uses_single_metastore:
        return MetadataRoom("postgresql")
    # The etcd package loads protobuf, which `serve` must not import.
    from placement.metastore.etcd.store import EtcdMetastore
    from placement.metastore.etcd.write_limit import headroom_bytes

    if not isinstance(etcd := clients.membership, EtcdMetastore):
        return None
    free_bytes = headroom_bytes(await etcd.maintenance.statuses())
    return None if free_bytes is None else MetadataRoom("etcd", free_bytes)
