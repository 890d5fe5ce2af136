"""The interface of a storage node: the calls that gateways and the keeper make.

A **shard** is the part of a blob that is stored on one drive. For each stripe it holds an 8-byte
little-endian xxh3-64 checksum followed by the fragment that the checksum covers. Under scheme k+m,
each fragment has `ceil(stripe_plain_bytes / k)` bytes, and only the last stripe is shorter.
Fragment offsets therefore follow from the geometry, and a reader can verify a shard without other
data. With k = 1 every shard is a full copy. An empty blob has empty shards.

Each shard is stored with an **envelope** (`ShardEnvelope`, opaque to the node) that describes the
shard without the metadata store: group, owner key, geometry and the original object record.
"""

import struct
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from enum import Enum
from typing import Final, NotRequired, Protocol, TypedDict

import msgspec

from placement.buffer import Buffer
from placement.errors import PeerUnavailable
from placement.ids import BlobId, DriveId
from placement.rpc.frames import LAST_PRIORITY
from storage_node.scrub_step import ScrubRequest, ScrubResult

CHECKSUM_SIZE_BYTES = 8
SNAPSHOT_ID_SUFFIX = b"metadata"
"""The id suffix of blobs that hold a metadata snapshot. It lets a drive's index find those blobs
without reading envelopes.
"""
SEGMENT_SHARD_SIZE_BYTES_MAX = 128 << 10
"""The largest shard that `put` appends to a segment. Larger shards are stored as separate files."""
ROUTINE_PRIORITY: Final = LAST_PRIORITY
"""The default priority of background calls, such as those of the scrub and the orphan scan."""
MOVE_PRIORITY: Final = ROUTINE_PRIORITY - 1
"""The priority of shard moves. Rebuilds go first: their priority is the blob's loss tolerance."""
BLOB_IDS_END = b"\xff" * 18
"""An upper bound for ranges of blob ids that is above every id and every index key."""
ALL_BLOB_ID_FIRST_BYTES = range(256)
SHARD_KEY = struct.Struct("16sB")
"""The key of a shard in a drive's index: the blob id and the shard's index."""


class Superseded(PeerUnavailable):
    """The node rejected a keeper's request, because another keeper has since become the leader."""


class NodeTooOld(PeerUnavailable):
    """The node runs an earlier release that does not support the request."""


class ShardId(msgspec.Struct, frozen=True, gc=False):
    """Identifies a shard by its blob and its index, where 0 ≤ index < k + m."""

    blob: BlobId
    index: int


class PutShardRequest(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A request to store `payload[offset : offset + length]` as one shard on a drive.

    Several shards may refer to the same range, so that copies are sent only once. This struct is
    encoded by position: add new fields at the end.
    """

    drive: DriveId
    blob: BlobId
    index: int
    envelope: bytes
    offset: int
    length: int


class ShardOutcome(Enum):
    """The result of a request for one shard."""

    STORED = 0
    """The shard and the record that locates it are on stable storage."""
    DRIVE_FAILED = 1
    """The drive is missing, failing or foreign. The caller should use another drive."""
    DRIVE_FULL = 2
    """The drive has no space beyond its reserve. The caller should use another drive."""
    MISSING = 3
    """The drive does not have the shard."""
    DAMAGED = 4
    """The shard exists but failed verification, and was quarantined."""
    DONE = 5
    """A request that stores nothing, such as a delete or an abort, succeeded."""


class StagedShard(msgspec.Struct, frozen=True, gc=False):
    """A large shard that is being written to a temporary file.

    `token` identifies the file to the node. A gateway on the same host writes directly to `path`.
    If `path` is empty, the gateway must use `append`.
    """

    drive: DriveId
    shard: ShardId
    token: int
    path: str


class CommitShardRequest(msgspec.Struct, frozen=True, gc=False):
    """A request to make a staged shard of `length` bytes durable, together with its envelope."""

    drive: DriveId
    token: int
    envelope: bytes
    length: int


class GetShardRequest(msgspec.Struct, frozen=True, gc=False):
    """A request to read a byte range of a shard. Offsets include the fragment checksums."""

    drive: DriveId
    shard: ShardId
    offset: int
    length: int


class ShardInfo(msgspec.Struct, frozen=True, gc=False):
    """Describes a shard that is stored on a drive.

    `age_seconds` is measured with the node's monotonic clock. It is infinite for shards stored
    before the node started.
    """

    drive: DriveId
    shard: ShardId
    length: int
    envelope: bytes
    age_seconds: float


ShardHolder = tuple[DriveId, int]
"""A drive that holds a shard of some blob, paired with the shard's index."""


class ShardSearch(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Asks for a drive's shards after the shard key `after` whose blob id ends with `suffix`.

    With `since_ms`, shards that the index shows to be older are left out. `now_ms` is the time of
    the clock that `since_ms` refers to.
    """

    drive: DriveId
    after: bytes = b""
    suffix: bytes = b""
    since_ms: int = 0
    now_ms: int = 0


class FoundShards(msgspec.Struct, frozen=True, gc=False):
    """The matches among `passed` shards. The search continues `after` that key, or ends at None.

    A drive whose index is being rebuilt cannot be searched, and says so.
    """

    shards: tuple[ShardInfo, ...]
    after: bytes | None
    passed: int
    is_index_complete: bool = True


class DriveKeys(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The sorted, concatenated keys of a drive's shards, listed up to the blob id `end`."""

    drive: DriveId
    keys: bytes
    end: bytes

    def shards(self) -> Iterator[tuple[BlobId, int]]:
        """Yield the blob id and index of each shard."""
        return SHARD_KEY.iter_unpack(self.keys)


class DriveArrivals(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The concatenated keys of a drive's new shards, and the cursor (`mark`) for the next request.

    `keys` is None if the drive no longer remembers all shards since the requested cursor.
    """

    drive: DriveId
    keys: bytes | None
    mark: bytes


class DriveCondition(Enum):
    """The state of a drive as reported by its node."""

    UP = "up"
    FULL = "full"
    FAILED = "failed"
    """The drive returned an error, disappeared or was replaced by another directory."""
    MISSING = "missing"
    """The node expects the drive but cannot find it."""
    RECOVERING = "recovering"
    """The drive's index is being rebuilt, or verified after a power cut. The drive accepts writes,
    but lookups may miss existing shards.
    """


READABLE: Final = frozenset((DriveCondition.UP, DriveCondition.FULL))
"""The conditions in which every shard on a drive can be found and read."""
WRITABLE: Final = frozenset((DriveCondition.UP, DriveCondition.RECOVERING))
"""The conditions in which a drive accepts new shards."""
LOST: Final = frozenset((DriveCondition.FAILED, DriveCondition.MISSING))
"""The conditions in which a drive's own node cannot use the drive."""


# Texts in drive reports that the admin API maps to codes.
DIRECTORY_MISSING = "its directory is missing"
DIRECTORY_EMPTY = "its directory is missing or unexpectedly empty"
DIRECTORY_REPLACED = "its directory was replaced by another"
IDENTITY_REPAIRED = "its identity file was damaged or missing and has been rewritten"
INDEX_REBUILT = "its index was damaged, missing or unreliable and has been rebuilt"
INDEX_REBUILDING = "its index was damaged, missing or unreliable and is being rebuilt"
SEGMENT_HEADER_REPAIRED = "a segment header was damaged and has been rewritten"


class DriveReport(msgspec.Struct, frozen=True, gc=False):
    """The state, free space and error counts of one drive."""

    drive: DriveId
    path: str
    condition: DriveCondition
    capacity_bytes: int
    free_bytes: int
    shards: int
    quarantined: int
    errors: int
    reason: str = ""
    busy: float = 0.0
    """The mean number of reads in progress on the drive, over about one second."""
    repairs: str = msgspec.field(default="", name="mended")
    """A description of the drive's own files that were repaired since the node started."""
    device: int = 0
    """The drive's device number, or 0 if unknown. Drives on one device fail together."""
    history: bytes = b""
    """How far the drive's writes have got (see `index.write_history`), or b"" if unknown."""


class NodeStats(TypedDict):
    """A node's counters since it started. A cluster's node adds further keys for health checks."""

    groups: int
    group_parts: int
    """The number of records in all commit groups."""
    flush_seconds: float
    staged: int
    drives: dict[str, dict[str, float]]
    """The fields of each drive's `DriveCounters`, by hexadecimal drive id."""
    oldest_staged_seconds: NotRequired[float]
    now_ms: NotRequired[int]
    version: NotRequired[str]


HEARTBEAT_SECONDS = 1.0


class LocalNodeReader(Protocol):
    """A client for a node on this host, which can read shards synchronously."""

    def try_get_sync(self, read: GetShardRequest) -> Buffer | None:
        """Read a shard synchronously. On None, it must be read with `get` instead."""
        ...

    def forget(self, drive: DriveId, shard: ShardId) -> None:
        """Drop the cached location of a shard that failed its checksum, since it may have moved."""
        ...


class NodeInterface(Protocol):
    """The operations of one storage node.

    Methods raise `PeerUnavailable` if the node is unreachable or times out. Results are in request
    order.
    """

    @property
    def local_reader(self) -> LocalNodeReader | None: ...

    def at_priority(self, priority: int) -> NodeInterface:
        """Return a view of this connection whose calls are background work at `priority`.

        The node queues these calls for each drive, and serves lower numbers first. Do not close the
        view.
        """
        ...

    def as_probe(self) -> NodeInterface:
        """Return a view of this connection for test requests.

        They run at once like a client's requests, but background work does not yield to them.
        """
        ...

    async def put(
        self,
        shards: Sequence[PutShardRequest],
        payload: Sequence[Buffer],
        *,
        background: bool = False,
    ) -> tuple[ShardOutcome, ...]:
        """Store small shards durably. Their offsets refer to the concatenated `payload`."""
        ...

    async def open(
        self, shards: Sequence[tuple[DriveId, ShardId]], *, background: bool = False
    ) -> tuple[StagedShard | ShardOutcome, ...]:
        """Start writing large shards by creating a temporary file for each."""
        ...

    async def append(self, staged: StagedShard, payload: Sequence[Buffer]) -> ShardOutcome:
        """Append bytes to a staged shard, for callers that cannot write to its file directly."""
        ...

    async def commit(self, shards: Sequence[CommitShardRequest]) -> tuple[ShardOutcome, ...]:
        """Move staged shards to their final names. A shard is durable if its outcome is STORED."""
        ...

    async def abort(self, shards: Sequence[tuple[DriveId, int]]) -> None:
        """Discard staged shards, given as (drive, token). Closing the connection also discards
        them.
        """
        ...

    async def get(self, reads: Sequence[GetShardRequest]) -> tuple[Buffer | ShardOutcome, ...]:
        """Read byte ranges of shards. The caller must verify the checksums.

        A drive whose index is being rebuilt answers DRIVE_FAILED for shards that it has not found.
        """
        ...

    async def locate(self, blobs: Sequence[BlobId]) -> tuple[tuple[ShardInfo, ...], ...]:
        """Return each blob's shards on all drives of the node. Envelopes are left empty."""
        ...

    async def holders(self, blobs: Sequence[BlobId]) -> Sequence[Sequence[ShardHolder]]:
        """Return the drive and index of each blob's shards. This is much cheaper than `locate`."""
        ...

    async def holders_on(
        self, blobs: Mapping[DriveId, Sequence[BlobId]]
    ) -> Mapping[BlobId, Sequence[ShardHolder]]:
        """Return each blob's shard locations, looking only on the drives that `blobs` gives for it.

        The result has every requested blob. A node of an earlier release also reports the shards on
        its other drives.
        """
        ...

    async def shard_keys(self, start: bytes, end: bytes, limit: int) -> Sequence[DriveKeys]:
        """List about `limit` shards of each drive whose blob ids are in [start, end).

        Only the indexes are read. Raises NodeTooOld.
        """
        ...

    async def arrivals(self, marks: Mapping[DriveId, bytes], limit: int) -> Sequence[DriveArrivals]:
        """List up to `limit` new shards of each drive after its cursor in `marks`, oldest first.

        Start with an empty cursor. A cursor expires when its drive is reopened or has received very
        many shards. Offline drives are left out. No disk is read. Raises NodeTooOld.
        """
        ...

    async def stat(
        self, shards: Sequence[tuple[DriveId, ShardId]], *, verify: bool = False
    ) -> tuple[ShardInfo | ShardOutcome, ...]:
        """Return the length and the verified envelope of each shard.

        With `verify`, also check the whole shard. The outcome is DAMAGED if the stored bytes are
        not the requested shard.
        """
        ...

    async def delete(self, shards: Sequence[tuple[DriveId, ShardId]]) -> tuple[ShardOutcome, ...]:
        """Delete shards. Space is reclaimed later. An unknown shard has the outcome MISSING."""
        ...

    async def begin_term(self, term: int, first_bytes: range = ALL_BLOB_ID_FIRST_BYTES) -> None:
        """Set a new leader's fencing token for the blobs whose ids start with `first_bytes`.

        When this call returns, no `delete_surplus` of an earlier term is running for those blobs,
        and later ones are rejected. The node forgets the term at a restart, which also closes any
        connection on which a stale call could arrive.
        """
        ...

    async def delete_surplus(
        self, term: int, shards: Sequence[tuple[DriveId, ShardId]]
    ) -> tuple[ShardOutcome, ...]:
        """Delete extra copies of live blobs' shards. `term` is the keeper's fencing token.

        Raises `Superseded` if a later term has begun for one of the blobs, because the other copies
        that the caller saw may no longer exist.
        """
        ...

    async def list(
        self, drive: DriveId, after: ShardId | None, limit: int
    ) -> tuple[ShardInfo, ...]:
        """List a drive's shards in (blob, index) order, starting after `after`.

        A shard's envelope (its header) is empty if it is damaged or belongs to another shard.
        """
        ...

    async def search(self, search: ShardSearch) -> FoundShards:
        """Return the next shards that match, as `list` does, reading no others. Raises NodeTooOld."""
        ...

    async def scrub(self, drive: DriveId, request: ScrubRequest) -> ScrubResult:
        """Verify the next shards of a drive for a few seconds, and quarantine the damaged ones.

        Raises `PeerUnavailable` if the drive is offline or recovering, and NodeTooOld.
        """
        ...

    async def report_damage(self, drive: DriveId, shard: ShardId) -> None:
        """Report a checksum failure, so that the node checks the shard and queues a repair."""
        ...

    async def damaged(self, limit: int) -> tuple[tuple[DriveId, ShardId], ...]:
        """Return quarantined shards that have not been rebuilt yet.

        The list survives restarts. Storing or deleting a shard removes it from the list.
        """
        ...

    async def reports(self) -> tuple[DriveReport, ...]:
        """Return a report for every drive, including offline drives."""
        ...

    def watch_health(self) -> AsyncIterator[None]:
        """Yield the node's heartbeats, and end once a drive is not up or has a shard to repair.

        Only the nodes of a cluster send heartbeats. A node of an earlier release rejects the call.
        """
        ...

    def close_deleted_files(self) -> None:
        """Close some deleted files, if this client reads the drives directly. `reports` does too."""
        ...

    def redial(self) -> None:
        """Try to connect at once, if the connection is down."""
        ...

    async def close(self) -> None: ...
