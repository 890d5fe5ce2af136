"""Encrypts and decrypts MinIO admin API bodies with the caller's secret key.

A message consists of a salt, a cipher ID, a nonce and 16 KiB fragments. Each fragment is encrypted
with its sequence number appended to the nonce, and the associated data marks the last one. Source:
MinIO's Go client, `EncryptData`.
"""

from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id
from cryptography.hazmat.primitives.kdf.pbkdf2 import PBKDF2HMAC

_FRAGMENT_SIZE_BYTES: Final = 16 << 10
_TAG_SIZE_BYTES: Final = 16
SALT_SIZE_BYTES: Final = 32
NONCE_SIZE_BYTES: Final = 8
_HEAD_SIZE_BYTES: Final = SALT_SIZE_BYTES + 1 + NONCE_SIZE_BYTES
_ARGON2_AES, _ARGON2_CHACHA, _PBKDF2_AES = range(3)
_ARGON2_MEMORY_KIB: Final = 64 << 10
_PBKDF2_ITERATIONS: Final = 8192


class DecryptionError(Exception):
    """The message is malformed, damaged, or encrypted with a different key."""


def decrypt_message(secret: str, message: bytes) -> bytes:
    """Decrypt a request body, which takes about 0.1 s of CPU time. Raises `DecryptionError`."""
    salt, ciphertext = message[:SALT_SIZE_BYTES], message[_HEAD_SIZE_BYTES:]
    nonce = message[SALT_SIZE_BYTES + 1 : _HEAD_SIZE_BYTES]
    if len(ciphertext) < _TAG_SIZE_BYTES or message[SALT_SIZE_BYTES] > _PBKDF2_AES:
        raise DecryptionError
    cipher = _derive_cipher(secret, salt, message[SALT_SIZE_BYTES])
    header_tag = cipher.encrypt(_fragment_nonce(nonce, 0), b"", b"")
    plaintext = b""
    size = _FRAGMENT_SIZE_BYTES + _TAG_SIZE_BYTES
    for number, start in enumerate(range(0, len(ciphertext), size), 1):
        mark = b"\x80" if start + size >= len(ciphertext) else b"\x00"
        try:
            plaintext += cipher.decrypt(
                _fragment_nonce(nonce, number), ciphertext[start : start + size], mark + header_tag
            )
        except InvalidTag:
            raise DecryptionError from None
    return plaintext


def encrypt_message(
    secret: str, plaintext: bytes, *, salt: bytes, nonce: bytes, use_pbkdf2: bool = False
) -> bytes:
    """Encrypt a body. The salt and nonce must be random and used only once.

    PBKDF2 derives the key in milliseconds, which matters to a client that sends many requests.
    """
    kind = _PBKDF2_AES if use_pbkdf2 else _ARGON2_AES
    cipher = _derive_cipher(secret, salt, kind)
    header_tag = cipher.encrypt(_fragment_nonce(nonce, 0), b"", b"")
    ciphertext = salt + bytes([kind]) + nonce
    for number, start in enumerate(range(0, len(plaintext) or 1, _FRAGMENT_SIZE_BYTES), 1):
        end = start + _FRAGMENT_SIZE_BYTES
        mark = b"\x80" if end >= len(plaintext) else b"\x00"
        ciphertext += cipher.encrypt(
            _fragment_nonce(nonce, number), plaintext[start:end], mark + header_tag
        )
    return ciphertext


def _fragment_nonce(nonce: bytes, number: int) -> bytes:
    return nonce + number.to_bytes(4, "little")


def _derive_cipher(secret: str, salt: bytes, kind: int) -> AESGCM | ChaCha20Poly1305:
    if kind == _PBKDF2_AES:
        derivation = PBKDF2HMAC(hashes.SHA256(), 32, salt, _PBKDF2_ITERATIONS)
        return AESGCM(derivation.derive(secret.encode()))
    key = Argon2id(
        salt=salt, length=32, iterations=1, lanes=4, memory_cost=_ARGON2_MEMORY_KIB
    ).derive(secret.encode())
    return ChaCha20Poly1305(key) if kind == _ARGON2_CHACHA else AESGCM(key)
