"""Authenticates and encrypts the messages of two sites with their shared secret, even without TLS.

A request's header proves the secret before the body is read. Both bodies use AES-256-GCM with keys
that derive from that header, so a response is valid only for its own request.
"""

import hmac
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from gateway.metadata.errors import SiteError
from gateway.metadata.sealing import NONCE_SIZE_BYTES
from placement.buffer import Buffer
from placement.runtime.clock import Randomness

SITE_HEADER: Final = "x-ostraka-site"
SECRET_SIZE_BYTES: Final = 32
CLOCK_SKEW_MS_MAX: Final = 15 * 60 * 1000
REQUEST: Final = b"request"
RESPONSE: Final = b"response"


def _derive(secret: bytes, purpose: bytes, context: bytes) -> bytes:
    return hmac.digest(secret, b"ostraka sites v1\0" + purpose + b"\0" + context, "sha256")


def make_header(secret: bytes, now_ms: int, randomness: Randomness) -> str:
    claim = f"{now_ms}.{randomness.token(16).hex()}"
    return f"{claim}.{_derive(secret, b'header', claim.encode()).hex()}"


def verify_header(secret: bytes, header: str) -> int | None:
    """Return the time at which a header was made, or None if it was made without the secret."""
    claim, _, proof = header.encode().rpartition(b".")
    if not hmac.compare_digest(proof, _derive(secret, b"header", claim).hex().encode()):
        return None
    return int(claim.partition(b".")[0])


def seal(secret: bytes, header: str, kind: bytes, body: bytes, randomness: Randomness) -> bytes:
    nonce = randomness.token(NONCE_SIZE_BYTES)
    return nonce + AESGCM(_derive(secret, kind, header.encode())).encrypt(nonce, body, None)


def unseal(secret: bytes, header: str, kind: bytes, body: Buffer) -> bytes:
    """Decrypt the body of a REQUEST or RESPONSE. Raises SiteError."""
    view, cipher = memoryview(body), AESGCM(_derive(secret, kind, header.encode()))
    try:
        return cipher.decrypt(view[:NONCE_SIZE_BYTES], view[NONCE_SIZE_BYTES:], None)
    except InvalidTag, ValueError:
        raise SiteError("a message was changed on its way, or is not from the other site") from None


class KeyExchange:
    """Replaces an invitation's secret, so that a used invitation reveals nothing."""

    def __init__(self, randomness: Randomness) -> None:
        self._key = X25519PrivateKey.from_private_bytes(randomness.token(32))
        self.public_key = self._key.public_key().public_bytes_raw()

    def derive_secret(self, invitation: bytes, peer_key: bytes) -> bytes:
        shared = self._key.exchange(X25519PublicKey.from_public_bytes(peer_key))
        return _derive(invitation, b"pair", shared)
