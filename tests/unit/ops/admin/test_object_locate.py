"""Locating an object's shards over in-memory nodes."""

from types import SimpleNamespace
from typing import Any

import pytest

from gateway.blobs.content.manifest import encode_parts
from gateway.blobs.errors import BlobUnavailable
from gateway.metadata import keys
from gateway.metadata.records import BlobRef, ObjectRecord, PartRef, encode
from ops.admin import object_locate
from ops.admin.errors import AdminError
from ops.admin.object_locate import LocatedBlob, ShardLocator
from placement.ids import BucketId
from placement.metastore.interface import Put, Txn
from storage_node.interface import DriveReport
from tests.support.doubles.repair_cluster import Cluster

BUCKET = BucketId(bytes(8))
PARTS = keys.current_object_key(BUCKET, b"parts")


class Store:
    """An object with twelve parts in a manifest, and its shards."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        cluster.map = cluster.placement.map  # type: ignore[attr-defined]
        cluster.write_order = cluster.placement.write_order  # type: ignore[attr-defined]
        entry = SimpleNamespace(
            object_key=lambda key: keys.current_object_key(BUCKET, key.encode())
        )
        clients: Any = SimpleNamespace(
            clock=cluster.clock,
            metastore=cluster.metastore,
            metadata=SimpleNamespace(buckets=SimpleNamespace(cache_entry=lambda *_: entry)),
            live_nodes={"local": cluster.node},
            topology=cluster,
            objects=self,
        )
        self.shards = ShardLocator(clients, self.reports)
        self.manifest, *self.parts = cluster.refs
        self.is_readable = True

    async def reports(self) -> list[DriveReport]:
        return []

    async def read_bytes(self, ref: BlobRef) -> bytes:
        """Return the content of the manifest."""
        if not self.is_readable:
            raise BlobUnavailable("away")
        assert ref == self.manifest
        return encode_parts([PartRef(number=n, data=part) for n, part in enumerate(self.parts, 1)])

    async def write(self, commit_id: bytes) -> None:
        """Write the object again from the same parts."""
        record = ObjectRecord(
            owner="1", group=b"", size_bytes=1, etag=b"", modified_ms=0, commit_id=commit_id,
            manifest=self.manifest,
        )  # fmt: skip
        await self.cluster.metastore.txn(Txn((), (Put(PARTS, encode(record)),)))

    async def all(self) -> tuple[list[LocatedBlob], int]:
        """Return the blobs of all pages, and the number of pages."""
        found: list[LocatedBlob] = []
        after, pages = "", 0
        while after or not pages:
            page = await self.shards.page("jars", "parts", "", after)
            found += page.blobs
            after, pages = page.after, pages + 1
        return found, pages


async def create_store() -> Store:
    cluster = Cluster()
    for number in range(13):
        await cluster.store(number, 4, 1000)
    store = Store(cluster)
    await store.write(b"one")
    return store


async def test_result_is_the_same_for_every_page_size(monkeypatch: pytest.MonkeyPatch) -> None:
    store = await create_store()
    whole, pages = await store.all()
    assert pages == 1
    assert {b.blob for b in whole} == {ref.blob.hex() for ref in store.cluster.refs}
    assert {blob.tolerance for blob in whole} == {2}
    monkeypatch.setattr(object_locate, "PAGE_TIME_LIMIT_SECONDS", 0)
    assert await store.all() == (whole, 13)
    store.is_readable = False
    ((manifest,), _) = await store.all()
    assert manifest.blob == store.manifest.blob.hex()


async def test_object_replaced_between_pages_is_an_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store = await create_store()
    monkeypatch.setattr(object_locate, "PAGE_TIME_LIMIT_SECONDS", 0)
    after = (await store.shards.page("jars", "parts")).after
    await store.write(b"two")
    with pytest.raises(AdminError, match="was replaced while"):
        await store.shards.page("jars", "parts", "", after)
    for nonsense in ("x", "6f6e65.", "6f6e65.-1", "6f6e65.1234567890", "6f6e65.²"):
        with pytest.raises(AdminError, match="`after`"):
            await store.shards.page("jars", "parts", "", nonsense)
