"""The blob store's interface. A write stages a blob, commits its shards, then runs a transaction.

staged = await objects.stage(body, size_bytes, digests)   # reads the body to its end
payload.verify(digests)                                   # rejects a body with wrong checksums
record = ...                                              # the ETag comes from the digests
stored = await objects.commit(staged, owner_key, record)  # makes the shards durable
await metadata.txn(... stored.compares ..., stored.puts ...)

After a definite failure at any step, call `objects.discard(staged)`.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from typing import NamedTuple, Protocol

from gateway.metadata.records import BlobRef
from gateway.metadata.transactions.stored_blob import StoredBlob
from gateway.objects.hashing import Hashing
from gateway.objects.topology import Topology
from gateway.s3.message import DecodedBody, ResponseStream
from placement.buffer import Buffer
from placement.ids import GroupId
from placement.schemes import Scheme, StorageClassSchemes


class StagedWrite(Protocol):
    """A blob that has been received but is not durable yet."""

    @property
    def ref(self) -> BlobRef:
        """The blob's id, scheme and received size."""
        ...


class RangeDecryptor(Protocol):
    """Decrypts ranges of one blob."""

    def decrypt_range(self, stored: Sequence[Buffer], offset: int, length: int) -> Buffer:
        """Return a plaintext range, given the blocks that cover it. Raises `BlobDamaged`."""
        ...


class BlobRange(NamedTuple):
    """A range of a blob. With a `cipher`, the offset and length refer to the plaintext."""

    ref: BlobRef
    offset: int
    length: int
    cipher: RangeDecryptor | None = None


class Objects(Protocol):
    """The blob store.

    Blobs use the default scheme unless another is given. With too few drives, they use the widest
    scheme with the same m that fits.

    Writes raise `NotEnoughDrives` if too few shards can be stored. Reads raise `BlobUnavailable`
    while drives that may hold the blob are offline, and `BlobDamaged` if fewer than k shards are
    readable with all drives online. Clients get 503 for all three.
    """

    @property
    def topology(self) -> Topology:
        """This process's view of the cluster map and of the drives' health."""
        ...

    @property
    def schemes(self) -> StorageClassSchemes:
        """The current default scheme and the schemes of storage classes."""
        ...

    async def stage(
        self,
        body: DecodedBody,
        size_bytes: int,
        digests: Hashing,
        *,
        group: GroupId | None = None,
        scheme: Scheme | None = None,
    ) -> StagedWrite:
        """Receive and hash `size_bytes` from the body, using a few buffers from a bounded pool."""
        ...

    async def stage_unsized_body(
        self,
        body: DecodedBody,
        size_bytes_max: int,
        digests: Hashing,
        *,
        scheme: Scheme | None = None,
    ) -> StagedWrite:
        """Receive a body of unknown size, up to `size_bytes_max`."""
        ...

    async def stage_bytes(
        self, data: bytes, *, group: GroupId | None = None, scheme: Scheme | None = None
    ) -> StagedWrite:
        """Stage a blob from memory, such as a manifest or a small body that is already hashed."""
        ...

    async def commit(self, staged: StagedWrite, owner_key: bytes, record: bytes) -> StoredBlob:
        """Make all shards durable, with the group, owner key and record in their envelopes."""
        ...

    def defer_commit(
        self, staged: StagedWrite, owner_key: bytes, record: bytes
    ) -> StoredBlob | None:
        """Defer storing the shards to `StoredBlob.carrier`, which sends them with the transaction.

        Return None unless one process receives both shards and metadata, and all drives are
        healthy.
        """
        ...

    async def restage(self, staged: StagedWrite) -> StagedWrite:
        """Copy a staged blob to a new blob on the remaining drives, and discard the old one.

        `commit_blob` calls this after `WriteQuorumMissed` or `PlacementChanged`.
        """
        ...

    async def renew(self, staged: StagedWrite) -> StoredBlob:
        """Return fresh commit conditions for a stored blob whose earlier ones failed.

        Raises `PlacementChanged` if too few shards are where readers will look for them.
        """
        ...

    async def discard(self, staged: StagedWrite) -> None:
        """Delete a blob that no transaction refers to. Never call this after an unknown outcome."""
        ...

    async def read_bytes(self, ref: BlobRef) -> bytes:
        """Read and verify an entire small blob."""
        ...

    def read_now(self, ref: BlobRef) -> bytes | None:
        """Read a single-stripe blob synchronously. On None, use `read` or `read_bytes`."""
        ...

    async def read_small(self, ref: BlobRef) -> bytes | None:
        """Read and verify a small blob with one request. On None, use `read` or `read_bytes`."""
        ...

    async def require_shards(self, refs: Sequence[BlobRef]) -> None:
        """Raise `BlobDamaged` if any blob has too few shards left, without reading data."""
        ...

    async def read(self, pieces: Sequence[tuple[BlobRef, int, int]]) -> ResponseStream:
        """Stream the (blob, offset, length) ranges in order.

        The first group of buffers has been read and verified when this returns.
        """
        ...

    async def read_lazily(
        self, list_ranges: Callable[[], AsyncIterator[BlobRange]], size_bytes: int
    ) -> ResponseStream:
        """Stream ranges of `size_bytes` in total like `read`, but look up each when it is due."""
        ...
