"""Blobs that are received but not committed: small ones in memory, large ones in staged files."""

import msgspec

from gateway.domain.storage.ranges import StripeGeometry
from gateway.domain.storage.write_plan import WritePlan
from gateway.metadata.records import BlobRef
from placement.cluster_map import MapDrive
from placement.ids import GroupId, Slot
from placement.metastore.interface import Compare
from placement.schemes import Scheme
from storage_node.interface import StagedShard

MEMORY_SIZE_BYTES_MAX = 512 << 10
"""Larger bodies are staged in files, even if their shards would fit into segments."""


class StagedBytes(msgspec.Struct, eq=False):
    """A blob staged in memory. Nothing is written to a drive until `commit`."""

    ref: BlobRef
    group: GroupId
    plan: WritePlan
    map_compare: Compare
    """The transaction condition that the cluster map used for `plan` is still current."""
    data: bytes
    requested_scheme: Scheme | None = None
    """The requested scheme, or None for the default."""
    stored: dict[int, MapDrive] = msgspec.field(default_factory=dict)
    """The drive on which `commit` stored each shard. It differs from the plan after a failure."""
    failed_slots: tuple[Slot, ...] = ()
    """The planned drives that failed. They are marked for repair even if others took the shards."""
    window: Compare | None = None
    """The transaction condition that enforces the commit's deadline, set when storing begins."""


class StagedFiles(msgspec.Struct, eq=False):
    """A blob staged in files on the drives. The shards in `failed` will not be committed."""

    ref: BlobRef
    group: GroupId
    plan: WritePlan
    map_compare: Compare
    """The transaction condition that the cluster map used for `plan` is still current."""
    shards: tuple[StagedShard, ...]
    requested_scheme: Scheme | None = None
    failed: set[int] = msgspec.field(default_factory=set)
    stored: dict[int, MapDrive] = msgspec.field(default_factory=dict)
    """The drive on which each shard was committed."""
    window: Compare | None = None
    """The transaction condition that enforces the commit's deadline, set when storing begins."""


StagedBlob = StagedBytes | StagedFiles
"""A blob that has been received. Its `ref` has the blob's id, scheme and received size."""


def geometry_of(ref: BlobRef) -> StripeGeometry:
    return StripeGeometry(ref.k, ref.stripe_size_bytes, ref.size_bytes)
