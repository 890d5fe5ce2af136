"""Wraps data keys with a key that the client supplies (SSE-C). The client's key is never stored.

A wrapped key is a salt followed by the AES-256-GCM ciphertext of the data key. The wrapping key is
derived from the client's key and the salt, so one client key can safely protect any number of
objects.
"""

import hmac
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from gateway.kms.interface import DATA_KEY_SIZE_BYTES, DataKey, KeyUnusable
from placement.runtime.clock import Randomness

_SALT_SIZE_BYTES: Final = 16
_KEY_DERIVATION_LABEL: Final = b"ostraka customer key v1\x00"
_NONCE: Final = bytes(12)  # A fixed nonce is safe because each wrapping key is used once.


def new_customer_data_key(customer_key: bytes, randomness: Randomness) -> DataKey:
    """Generate a random data key and wrap it with the customer's key."""
    key = randomness.token(DATA_KEY_SIZE_BYTES)
    salt = randomness.token(_SALT_SIZE_BYTES)
    return DataKey(
        key, salt + _wrapping_cipher(customer_key, salt).encrypt(_NONCE, key, _KEY_DERIVATION_LABEL)
    )


def unwrap_customer_data_key(customer_key: bytes, wrapped: bytes) -> bytes:
    """Decrypt a wrapped data key. Raise KeyUnusable if the customer's key is wrong."""
    salt, sealed = wrapped[:_SALT_SIZE_BYTES], wrapped[_SALT_SIZE_BYTES:]
    try:
        return _wrapping_cipher(customer_key, salt).decrypt(_NONCE, sealed, _KEY_DERIVATION_LABEL)
    except (InvalidTag, ValueError) as error:
        raise KeyUnusable("the data key cannot be decrypted with the customer's key") from error


def _wrapping_cipher(customer_key: bytes, salt: bytes) -> AESGCM:
    return AESGCM(hmac.digest(customer_key, _KEY_DERIVATION_LABEL + salt, "sha256"))
