"""Encrypts secrets at rest: AES-256-GCM under the cluster key, bound to their owner."""

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from gateway.metadata.errors import SecretDecryptionFailed
from placement.runtime.clock import Randomness

CLUSTER_KEY_SIZE_BYTES = 32
NONCE_SIZE_BYTES = 12


class SealingKey:
    """A key that encrypts secrets at rest. `name` is stored with each secret to allow rotation."""

    def __init__(self, cluster_key: bytes, *, name: str = "cluster-1") -> None:
        """Derive the key from the 32-byte cluster key, which is never used directly."""
        if len(cluster_key) != CLUSTER_KEY_SIZE_BYTES:
            raise ValueError(f"the cluster key must have {CLUSTER_KEY_SIZE_BYTES} bytes")
        self.name = name
        derived = HKDF(SHA256(), 32, salt=None, info=b"ostraka secrets at rest v1")
        self._cipher = AESGCM(derived.derive(cluster_key))

    def __repr__(self) -> str:
        return f"SealingKey({self.name!r})"

    def seal(self, secret: bytes, belongs_to: bytes, randomness: Randomness) -> bytes:
        """Encrypt a secret, bound to `belongs_to`, and return the nonce and ciphertext."""
        nonce = randomness.token(NONCE_SIZE_BYTES)
        return nonce + self._cipher.encrypt(nonce, secret, belongs_to)

    def open(self, sealed: bytes, belongs_to: bytes) -> bytes:
        """Decrypt a secret that `seal` encrypted. Raises SecretDecryptionFailed."""
        try:
            return self._cipher.decrypt(
                sealed[:NONCE_SIZE_BYTES], sealed[NONCE_SIZE_BYTES:], belongs_to
            )
        except (InvalidTag, ValueError) as error:
            raise SecretDecryptionFailed(
                "a stored secret cannot be decrypted with the cluster key"
            ) from error
