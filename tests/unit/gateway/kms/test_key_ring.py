"""The local key service decrypts only with the same key and context."""

import asyncio
from collections.abc import Sequence

import pytest

from gateway.domain.encryption import CustomerKey, EncryptionKind, EncryptionSpec
from gateway.kms.customer import new_customer_data_key, unwrap_customer_data_key
from gateway.kms.interface import KeyExists, KeyIdInvalid, KeyNotFound, KeyUnusable
from gateway.kms.ring import STORE_MASTER_KEY_ID, KeyRing
from gateway.metadata.errors import SecretDecryptionFailed
from gateway.metadata.records import EncryptionEnvelope, KmsKeyRecord, decode
from gateway.metadata.sealing import SealingKey
from gateway.operations.objects.copy_encryption import has_same_encryption
from placement.metastore.interface import KeyValue, Range
from placement.runtime.clock import SystemClock, SystemRandomness
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.metadata_doubles import FaultyMetastore


class Rings:
    """The key rings of several gateways that share one metadata store."""

    def __init__(self) -> None:
        self.metastore = MemoryMetastore(SystemClock())

    def ring(self, cluster_key: bytes = b"c" * 32, *, lost_responses: float = 0.0) -> KeyRing:
        store = FaultyMetastore(self.metastore, 1, lost_responses=lost_responses)
        return KeyRing(
            store,
            sealing_key=SealingKey(cluster_key),
            clock=SystemClock(),
            randomness=SystemRandomness(),
        )


async def test_data_key_unwraps_only_with_its_master_key_and_context() -> None:
    rings = Rings()
    ring, other = rings.ring(), rings.ring()
    await ring.create("a")
    await ring.create("b")
    data_key = await ring.new_data_key("a", b"context")
    assert data_key.key not in data_key.wrapped
    assert await other.unwrap_data_key("a", data_key.wrapped, b"context") == data_key.key
    flipped = data_key.wrapped[:-1] + bytes([data_key.wrapped[-1] ^ 1])
    for key_id, wrapped, context in (
        ("a", data_key.wrapped, b""),
        ("b", data_key.wrapped, b"context"),
        ("a", flipped, b"context"),
        ("a", b"", b"context"),
        ("a", b"\0\0\0\x09" + data_key.wrapped[4:], b"context"),
    ):
        with pytest.raises(KeyUnusable):
            await other.unwrap_data_key(key_id, wrapped, context)
    with pytest.raises(KeyNotFound):
        await ring.new_data_key("c", b"")
    with pytest.raises(KeyNotFound):
        await ring.unwrap_data_key("c", data_key.wrapped, b"")


async def test_old_data_keys_unwrap_after_rotation() -> None:
    rings = Rings()
    ring, other = rings.ring(), rings.ring()
    await ring.create("a")
    old = await other.new_data_key("a", b"")
    assert (await ring.rotate("a")).versions == 2
    new = await ring.new_data_key("a", b"")
    assert (old.wrapped[:4], new.wrapped[:4]) == (b"\0\0\0\x01", b"\0\0\0\x02")
    for data_key in (old, new):  # the other ring has cached one version
        assert await other.unwrap_data_key("a", data_key.wrapped, b"") == data_key.key
    assert [(info.key_id, info.versions) for info in await other.list()] == [("a", 2)]
    with pytest.raises(KeyNotFound):
        await ring.rotate("b")
    again = await ring.wrap_data_key("a", old.key, b"")
    assert again[:4] == b"\0\0\0\x02"
    assert await other.unwrap_data_key("a", again, b"") == old.key


async def test_key_names_must_be_unique_and_valid() -> None:
    rings = Rings()
    ring = rings.ring()
    await ring.create("a")
    with pytest.raises(KeyExists):
        await rings.ring().create("a")
    for key_id in ("", "ostraka/x", "-a", "a b", "x" * 129, "é"):
        with pytest.raises(KeyIdInvalid):
            await ring.create(key_id)


async def test_concurrent_gateways_create_the_default_key_once() -> None:
    rings = Rings()
    several = [rings.ring() for _ in range(8)]
    data_key = await asyncio.gather(
        *(ring.new_data_key(STORE_MASTER_KEY_ID, b"") for ring in several)
    )
    for one in data_key:
        assert await several[0].unwrap_data_key(STORE_MASTER_KEY_ID, one.wrapped, b"") == one.key
    (info,) = await several[0].list()
    assert (info.key_id, info.versions) == (STORE_MASTER_KEY_ID, 1)


async def test_lost_responses_do_not_create_a_second_version() -> None:
    rings = Rings()
    ring = rings.ring(lost_responses=0.3)
    await ring.create("a")
    for versions in range(2, 12):
        assert (await ring.rotate("a")).versions == versions


async def test_master_keys_are_sealed_with_the_cluster_key() -> None:
    rings = Rings()
    await rings.ring().create("a")
    data_key = await rings.ring().new_data_key("a", b"")
    with pytest.raises(SecretDecryptionFailed):
        await rings.ring(b"d" * 32).unwrap_data_key("a", data_key.wrapped, b"")
    (stored,) = (await rings.metastore.range(Range(b"e/a"))).kvs
    record = decode(KmsKeyRecord, stored.value)
    assert len(record.versions[0].sealed) == 12 + 32 + 16


async def test_a_change_reaches_the_rings_that_watch() -> None:
    rings = Rings()
    ring, other = rings.ring(), rings.ring()
    await ring.create("a")
    other.start()
    await other.new_data_key("a", b"")
    await ring.rotate("a")
    for _ in range(200):
        await asyncio.sleep(0.005)
        data_key = await other.new_data_key("a", b"")
        if data_key.wrapped[:4] == b"\0\0\0\x02":
            break
    await other.close()
    assert data_key.wrapped[:4] == b"\0\0\0\x02"


class DelayedReads(FaultyMetastore):
    """A metadata store that holds back read results until `released` is set."""

    released: asyncio.Event

    async def get_many(self, keys: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        found = await self.inner.get_many(keys)
        await self.released.wait()
        return found


async def test_a_key_that_is_rotated_while_it_is_read_is_read_again() -> None:
    rings = Rings()
    other = rings.ring()
    await other.create("a")
    store = DelayedReads(rings.metastore, 1)
    store.released = asyncio.Event()
    ring = KeyRing(
        store,
        sealing_key=SealingKey(b"c" * 32),
        clock=SystemClock(),
        randomness=SystemRandomness(),
    )
    ring.start()
    await asyncio.sleep(0.01)
    wrapping = asyncio.create_task(ring.new_data_key("a", b""))
    await asyncio.sleep(0.01)
    await other.rotate("a")
    await asyncio.sleep(0.01)  # the watch has delivered the change
    store.released.set()
    await wrapping
    assert (await ring.new_data_key("a", b"")).wrapped[:4] == b"\0\0\0\x02"
    await ring.close()


def test_data_key_unwraps_only_with_the_same_customer_key() -> None:
    data_key = new_customer_data_key(b"k" * 32, SystemRandomness())
    assert unwrap_customer_data_key(b"k" * 32, data_key.wrapped) == data_key.key
    for key, wrapped in (
        (b"l" * 32, data_key.wrapped),
        (b"k" * 32, data_key.wrapped[:-1]),
        (b"k" * 32, b""),
    ):
        with pytest.raises(KeyUnusable):
            unwrap_customer_data_key(key, wrapped)


CUSTOMER = CustomerKey(b"k" * 32, "md5")


@pytest.mark.parametrize(
    ("source", "wanted", "shares"),
    [
        (None, None, True),
        (None, EncryptionSpec(EncryptionKind.SSE_S3), False),
        (EncryptionKind.SSE_S3, None, False),
        (EncryptionKind.AT_REST, None, True),
        (EncryptionKind.AT_REST, EncryptionSpec(EncryptionKind.AT_REST), True),
        (EncryptionKind.AT_REST, EncryptionSpec(EncryptionKind.SSE_S3), False),
        (EncryptionKind.SSE_S3, EncryptionSpec(EncryptionKind.SSE_S3), True),
        (EncryptionKind.SSE_KMS, EncryptionSpec(EncryptionKind.SSE_KMS, "a"), True),
        (EncryptionKind.SSE_KMS, EncryptionSpec(EncryptionKind.SSE_KMS, "b"), False),
        (EncryptionKind.SSE_KMS, EncryptionSpec(EncryptionKind.SSE_KMS, "a", "{}"), False),
        (EncryptionKind.SSE_KMS, EncryptionSpec(EncryptionKind.SSE_S3), False),
        (EncryptionKind.SSE_C, EncryptionSpec(EncryptionKind.SSE_C, customer=CUSTOMER), True),
        (
            EncryptionKind.SSE_C,
            EncryptionSpec(EncryptionKind.SSE_C, customer=CustomerKey(b"l" * 32, "md5")),
            False,
        ),
        (EncryptionKind.SSE_C, None, False),
    ],
)
def test_copy_shares_source_bytes_only_with_compatible_encryption(
    source: EncryptionKind | None, wanted: EncryptionSpec | None, shares: bool
) -> None:
    envelope = None
    if source is not None:
        wrapped = new_customer_data_key(CUSTOMER.key, SystemRandomness()).wrapped
        key_id = "a" if source is EncryptionKind.SSE_KMS else ""
        envelope = EncryptionEnvelope(kind=source.value, wrapped_key=wrapped, key_id=key_id)
    assert has_same_encryption(envelope, wanted) is shares
