"""Encrypts secrets at rest: AES-256-GCM under the cluster key, bound to their owner."""

from collections.abc import Iterable
from contextlib import suppress
from functools import cache

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from gateway.metadata.errors import SecretDecryptionFailed
from placement.errors import MetastoreUnavailable
from placement.key_chain import KeyChain, as_key_chain
from placement.runtime.clock import Randomness

NONCE_SIZE_BYTES = 12


class SealingKey:
    """Encrypts secrets with the active cluster key, and decrypts them with any key of the chain."""

    def __init__(self, cluster_key: bytes | KeyChain) -> None:
        self._chain = as_key_chain(cluster_key)
        self._cipher = cache(_derive_cipher)

    def __repr__(self) -> str:
        return "SealingKey(…)"

    @property
    def name(self) -> str:
        """The active key's name, which some records store beside their secret."""
        return f"cluster-{self._chain.keys.index(self._require_active_key()) + 1}"

    def seal(self, secret: bytes, belongs_to: bytes, randomness: Randomness) -> bytes:
        """Encrypt a secret, bound to `belongs_to`, and return the nonce and ciphertext."""
        nonce = randomness.token(NONCE_SIZE_BYTES)
        return nonce + self._cipher(self._require_active_key()).encrypt(nonce, secret, belongs_to)

    def open(self, sealed: bytes, belongs_to: bytes) -> bytes:
        """Decrypt a secret that `seal` encrypted. Raises SecretDecryptionFailed."""
        return self._decrypt(reversed(self._chain.keys), sealed, belongs_to)[0]

    def open_token(self, sealed: bytes, belongs_to: bytes) -> tuple[bytes, int | None]:
        """Decrypt a credential that a client presents. Raises SecretDecryptionFailed.

        Also return when its key was retired, or None if that key is still in use.
        """
        chain = self._chain
        secret, key = self._decrypt((*chain.accepted, *chain.retired_ms), sealed, belongs_to)
        return secret, chain.retired_ms.get(key)

    def reseal(self, sealed: bytes, belongs_to: bytes, randomness: Randomness) -> bytes:
        """Return the secret under the active key, or unchanged if that key has encrypted it."""
        secret, key = self._decrypt(reversed(self._chain.keys), sealed, belongs_to)
        is_current = key == self._require_active_key()
        return sealed if is_current else self.seal(secret, belongs_to, randomness)

    def _decrypt(
        self, keys: Iterable[bytes], sealed: bytes, belongs_to: bytes
    ) -> tuple[bytes, bytes]:
        nonce, ciphertext = sealed[:NONCE_SIZE_BYTES], sealed[NONCE_SIZE_BYTES:]
        for key in keys:
            with suppress(InvalidTag, ValueError):
                return self._cipher(key).decrypt(nonce, ciphertext, belongs_to), key
        self._require_active_key()
        raise SecretDecryptionFailed("a stored secret cannot be decrypted with the cluster key")

    def _require_active_key(self) -> bytes:
        if not self._chain.accepted:
            raise MetastoreUnavailable("this process has not received the new cluster key yet")
        return self._chain.accepted[0]


def _derive_cipher(key: bytes) -> AESGCM:
    return AESGCM(HKDF(SHA256(), 32, salt=None, info=b"ostraka secrets at rest v1").derive(key))
