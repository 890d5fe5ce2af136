"""The interface of key services, which encrypt and decrypt the data keys of objects."""

from typing import NamedTuple, Protocol

DATA_KEY_SIZE_BYTES = 32


class KeyServiceError(Exception):
    """Base class of key service errors."""


class KeyNotFound(KeyServiceError):
    """No master key has the given id."""

    def __init__(self, key_id: str) -> None:
        super().__init__(f"Key '{key_id}' does not exist")
        self.key_id = key_id


class KeyExists(KeyServiceError):
    """A master key with the given id already exists."""


class KeyIdInvalid(KeyServiceError):
    """The string is not a valid master key id."""


class KeyUnusable(KeyServiceError):
    """A wrapped data key is corrupt, or was wrapped with another master key or context."""


class KeyServiceDenied(KeyServiceError):
    """The key service denies this store the use of the master key."""


class KeyServiceUnavailable(KeyServiceError):
    """The key service is unreachable or timed out. The request can be retried."""


class DataKey(NamedTuple):
    """An object's data key, in plaintext and in wrapped (encrypted) form."""

    key: bytes
    wrapped: bytes

    def __repr__(self) -> str:
        return "DataKey(…)"


class KeyService(Protocol):
    """Wraps and unwraps data keys with named master keys.

    A key can be unwrapped only with the `context` that it was wrapped with. Methods raise
    `KeyNotFound`, `KeyUnusable`, `KeyServiceDenied` or `KeyServiceUnavailable`.
    """

    async def new_data_key(self, key_id: str, context: bytes) -> DataKey:
        """Generate a random 32-byte key and wrap it with the newest version of the master key."""
        ...

    async def wrap_data_key(self, key_id: str, key: bytes, context: bytes) -> bytes:
        """Wrap an existing data key with the newest version of the master key."""
        ...

    async def unwrap_data_key(self, key_id: str, wrapped: bytes, context: bytes) -> bytes:
        """Decrypt a data key that was wrapped with any version of the master key."""
        ...
