"""The built-in key service. Master keys are stored in the metadata, encrypted with the cluster key.

A wrapped data key consists of the master key's version (4 bytes, big-endian), a nonce and the
AES-256-GCM ciphertext, which is bound to the master key's id and the context. Rotation adds a
version and keeps the old ones, so existing data keys need no rewrapping.
"""

import contextlib
from collections.abc import Iterable
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from gateway.domain.encryption import MASTER_KEY_ID_PATTERN
from gateway.kms.interface import (
    DATA_KEY_SIZE_BYTES,
    DataKey,
    KeyExists,
    KeyIdInvalid,
    KeyNotFound,
    KeyUnusable,
)
from gateway.metadata import keys
from gateway.metadata.records import KmsKeyRecord, KmsKeyVersion, decode, encode
from gateway.metadata.sealing import NONCE_SIZE_BYTES, SealingKey
from gateway.metadata.transactions.retry import Transactions
from gateway.metadata.watch import PrefixWatcher
from placement.metastore.interface import (
    Compare,
    Metastore,
    Put,
    Txn,
    key_absent_condition,
    key_unchanged_condition,
)
from placement.metastore.pages import iter_keys_with_prefix
from placement.runtime.clock import Clock, Randomness

STORE_MASTER_KEY_ID: Final = "ostraka/sse-s3"
"""The id of the master key for SSE-S3 and encryption at rest. The key is created on first use."""
_VERSION_SIZE_BYTES: Final = 4


class KeyInfo(msgspec.Struct, frozen=True):
    """The description of a master key for operators, without key material."""

    key_id: str
    versions: int
    created_ms: int
    rotated_ms: int


class KeyRing:
    """The built-in key service, which keeps master keys in the metadata. One per process.

    Call `start` and `close` on the event loop. Decrypted master keys are cached until a watch
    reports a change. Missing keys are not cached.
    """

    def __init__(
        self,
        metastore: Metastore,
        *,
        sealing_key: SealingKey,
        clock: Clock,
        randomness: Randomness,
    ) -> None:
        self._metastore = metastore
        self._transactions = Transactions(metastore, clock=clock, randomness=randomness)
        self._sealing_key = sealing_key
        self._clock = clock
        self._randomness = randomness
        self._cache: dict[str, tuple[AESGCM, ...]] = {}
        self.automatic_key_ids = {STORE_MASTER_KEY_ID}
        """The master keys that are created on first use."""
        self._generation = 0
        self._watcher = PrefixWatcher(
            metastore,
            (keys.KMS_KEYS,),
            clock=clock,
            randomness=randomness,
            changed=self._invalidate,
            lost=self._invalidate_all,
        )

    def start(self) -> None:
        """Start watching for changes to master keys."""
        self._watcher.start()

    async def close(self) -> None:
        await self._watcher.close()

    def _invalidate_all(self) -> None:
        self._generation += 1
        self._cache.clear()

    def _invalidate(self, key: bytes) -> None:
        self._generation += 1
        self._cache.pop(key[len(keys.KMS_KEYS) :].decode(), None)

    # Data keys

    async def new_data_key(self, key_id: str, context: bytes) -> DataKey:
        key = self._randomness.token(DATA_KEY_SIZE_BYTES)
        return DataKey(key, await self.wrap_data_key(key_id, key, context))

    async def wrap_data_key(self, key_id: str, key: bytes, context: bytes) -> bytes:
        versions = self._cache.get(key_id)
        if versions is None:
            versions = await self._load_master_key_ciphers(key_id)
        if not versions:
            if key_id not in self.automatic_key_ids:
                raise KeyNotFound(key_id)
            versions = await self._create_automatic_key(key_id)
        nonce = self._randomness.token(NONCE_SIZE_BYTES)
        sealed = versions[-1].encrypt(nonce, key, _data_key_aad(key_id, context))
        return len(versions).to_bytes(_VERSION_SIZE_BYTES, "big") + nonce + sealed

    async def unwrap_data_key(self, key_id: str, wrapped: bytes, context: bytes) -> bytes:
        number = int.from_bytes(wrapped[:_VERSION_SIZE_BYTES], "big")
        versions = self._cache.get(key_id)
        if versions is None or number > len(versions):
            versions = await self._load_master_key_ciphers(key_id)
        if not versions:
            raise KeyNotFound(key_id)
        if not 1 <= number <= len(versions):
            raise KeyUnusable(f"key {key_id!r} has no version {number}")
        start = _VERSION_SIZE_BYTES + NONCE_SIZE_BYTES
        nonce, sealed = wrapped[_VERSION_SIZE_BYTES:start], wrapped[start:]
        try:
            return versions[number - 1].decrypt(nonce, sealed, _data_key_aad(key_id, context))
        except (InvalidTag, ValueError) as error:
            raise KeyUnusable(f"the data key cannot be decrypted with key {key_id!r}") from error

    async def _load_master_key_ciphers(self, key_id: str) -> tuple[AESGCM, ...]:
        generation = self._generation
        (stored,) = await self._metastore.get_many([keys.kms_key(key_id)])
        if stored is None:
            return ()
        record = decode(KmsKeyRecord, stored.value)
        ciphers = tuple(
            AESGCM(self._sealing_key.open(version.sealed, _master_key_aad(record.key_id, number)))
            for number, version in enumerate(record.versions, 1)
        )
        if generation == self._generation:  # Otherwise the record may already be stale.
            self._cache[key_id] = ciphers
        return ciphers

    async def _create_automatic_key(self, key_id: str) -> tuple[AESGCM, ...]:
        attempts = self._transactions.attempts(KeyNotFound(key_id))
        while await attempts.next():
            with contextlib.suppress(KeyExists):  # Another gateway created it first.
                await self._create(key_id)
            if ciphers := await self._load_master_key_ciphers(key_id):
                return ciphers

    # Administration

    async def create(self, key_id: str) -> KeyInfo:
        """Create a master key. Raise KeyExists or KeyIdInvalid if the id is taken or invalid."""
        if MASTER_KEY_ID_PATTERN.fullmatch(key_id) is None or key_id.startswith("ostraka/"):
            raise KeyIdInvalid(
                "a key id must consist of 1 to 128 letters, digits or /_.:@+=,- and begin with a "
                "letter or digit; the prefix ostraka/ is reserved"
            )
        return await self._create(key_id)

    async def create_missing(self, key_ids: Iterable[str]) -> None:
        """Create master keys with the names of another store's, unless they exist."""
        for key_id in key_ids:
            if key_id not in self._cache:
                with contextlib.suppress(KeyExists):
                    await self._create(key_id)

    async def rotate(self, key_id: str) -> KeyInfo:
        """Add a new version of a master key for future writes, or raise KeyNotFound."""
        metadata_key = keys.kms_key(key_id)
        attempts = self._transactions.attempts(
            KeyUnusable(f"key {key_id!r} is being changed concurrently; try again")
        )
        while await attempts.next():
            (stored,) = await self._metastore.get_many([metadata_key])
            if stored is None:
                raise KeyNotFound(key_id)
            record = decode(KmsKeyRecord, stored.value)
            fresh = self._new_key_version(key_id, len(record.versions) + 1)
            rotated = msgspec.structs.replace(record, versions=(*record.versions, fresh))
            if await self._put_key_record(
                metadata_key, key_unchanged_condition(metadata_key, stored.mod_revision), rotated
            ):
                return _key_info_from_record(rotated)

    def reseal(self, record: KmsKeyRecord) -> KmsKeyRecord:
        """Return a master key under the active cluster key, with a version that no earlier key opens."""
        name, versions = self._sealing_key.name, []
        for number, version in enumerate(record.versions, 1):
            owner = _master_key_aad(record.key_id, number)
            sealed = self._sealing_key.reseal(version.sealed, owner, self._randomness)
            versions.append(msgspec.structs.replace(version, sealed=sealed, sealing_key=name))
        if versions[-1] != record.versions[-1]:
            versions.append(self._new_key_version(record.key_id, len(versions) + 1))
        return msgspec.structs.replace(record, versions=tuple(versions))

    async def list(self) -> list[KeyInfo]:
        """Return all master keys, sorted by id."""
        stored = iter_keys_with_prefix(self._metastore, keys.KMS_KEYS, page_keys=1000)
        return [_key_info_from_record(decode(KmsKeyRecord, kv.value)) async for kv in stored]

    async def _create(self, key_id: str) -> KeyInfo:
        metadata_key = keys.kms_key(key_id)
        now_ms = self._clock.now_ms()
        record = KmsKeyRecord(
            key_id=key_id, created_ms=now_ms, versions=(self._new_key_version(key_id, 1),)
        )
        if not await self._put_key_record(metadata_key, key_absent_condition(metadata_key), record):
            raise KeyExists(f"key {key_id!r} already exists")
        return _key_info_from_record(record)

    async def _put_key_record(
        self, metadata_key: bytes, compare: Compare, record: KmsKeyRecord
    ) -> bool:
        value = encode(record)
        applied = await self._transactions.run(Txn((compare,), (Put(metadata_key, value),)))
        self._invalidate(metadata_key)
        if applied.succeeded or applied.certain:
            return applied.succeeded
        (stored,) = await self._metastore.get_many([metadata_key])
        return stored is not None and stored.value == value

    def _new_key_version(self, key_id: str, number: int) -> KmsKeyVersion:
        sealed = self._sealing_key.seal(
            self._randomness.token(DATA_KEY_SIZE_BYTES),
            _master_key_aad(key_id, number),
            self._randomness,
        )
        return KmsKeyVersion(
            sealed=sealed,
            sealing_key=self._sealing_key.name,
            created_ms=self._clock.now_ms(),
        )


def _master_key_aad(key_id: str, version: int) -> bytes:
    """Return the associated data that binds an encrypted master key to its id and version."""
    return keys.kms_key(key_id) + b"\x00" + version.to_bytes(_VERSION_SIZE_BYTES, "big")


def _data_key_aad(key_id: str, context: bytes) -> bytes:
    return b"ostraka data key v1\x00" + key_id.encode() + b"\x00" + context


def _key_info_from_record(record: KmsKeyRecord) -> KeyInfo:
    return KeyInfo(
        record.key_id, len(record.versions), record.created_ms, record.versions[-1].created_ms
    )
