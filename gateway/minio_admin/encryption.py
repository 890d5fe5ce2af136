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

_PIECE_SIZE_BYTES: Final = 16 << 10
_TAG_SIZE_BYTES: Final = 16
SALT_SIZE_BYTES: Final = 32
NONCE_SIZE_BYTES: Final = 8
_HEAD_SIZE_BYTES: Final = SALT_SIZE_BYTES + 1 + NONCE_SIZE_BYTES
_ARGON2_AES, _ARGON2_CHACHA, _PBKDF2_AES = range(3)
_ARGON2_MEMORY_KIB: Final = 64 << 10
_PBKDF2_ITERATIONS: Final = 8192


class Undecipherable(Exception):
    """The message is malformed, damaged, or encrypted with a different key."""


def open_message(secret: str, message: bytes) -> bytes:
    """Decrypt a request body, which takes about 0.1 s of CPU time. Raises `Undecipherable`."""
    salt, rest = message[:SALT_SIZE_BYTES], message[_HEAD_SIZE_BYTES:]
    nonce = message[SALT_SIZE_BYTES + 1 : _HEAD_SIZE_BYTES]
    if len(rest) < _TAG_SIZE_BYTES or message[SALT_SIZE_BYTES] > _PBKDF2_AES:
        raise Undecipherable
    cipher = _cipher(secret, salt, message[SALT_SIZE_BYTES])
    told = cipher.encrypt(_numbered(nonce, 0), b"", b"")
    plain = b""
    size = _PIECE_SIZE_BYTES + _TAG_SIZE_BYTES
    for number, start in enumerate(range(0, len(rest), size), 1):
        mark = b"\x80" if start + size >= len(rest) else b"\x00"
        try:
            plain += cipher.decrypt(
                _numbered(nonce, number), rest[start : start + size], mark + told
            )
        except InvalidTag:
            raise Undecipherable from None
    return plain


def seal_message(secret: str, plain: bytes, *, salt: bytes, nonce: bytes) -> bytes:
    """Encrypt a response body. The salt and nonce must be random and used only once."""
    cipher = _cipher(secret, salt, _ARGON2_AES)
    told = cipher.encrypt(_numbered(nonce, 0), b"", b"")
    sealed = salt + bytes([_ARGON2_AES]) + nonce
    for number, start in enumerate(range(0, len(plain) or 1, _PIECE_SIZE_BYTES), 1):
        end = start + _PIECE_SIZE_BYTES
        mark = b"\x80" if end >= len(plain) else b"\x00"
        sealed += cipher.encrypt(_numbered(nonce, number), plain[start:end], mark + told)
    return sealed


def _numbered(nonce: bytes, number: int) -> bytes:
    return nonce + number.to_bytes(4, "little")


def _cipher(secret: str, salt: bytes, kind: int) -> AESGCM | ChaCha20Poly1305:
    if kind == _PBKDF2_AES:
        derivation = PBKDF2HMAC(hashes.SHA256(), 32, salt, _PBKDF2_ITERATIONS)
        return AESGCM(derivation.derive(secret.encode()))
    key = Argon2id(
        salt=salt, length=32, iterations=1, lanes=4, memory_cost=_ARGON2_MEMORY_KIB
    ).derive(secret.encode())
    return ChaCha20Poly1305(key) if kind == _ARGON2_CHACHA else AESGCM(key)
