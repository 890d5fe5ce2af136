"""Access keys and secrets: generated at random, encrypted at rest."""

from hashlib import sha256

from gateway.metadata import keys
from gateway.metadata.records import AccessKeyRecord, encode
from gateway.metadata.sealing import SealingKey
from placement.metastore.interface import Put
from placement.runtime.clock import Clock, Randomness

ACCESS_KEY_ALPHABET = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"
SECRET_ALPHABET = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
LONG_TERM_KEY_PREFIX = "AKIA"


def digest_key_secret(record: AccessKeyRecord, secret: str) -> bytes:
    """Return a value that changes with a key's owner or secret, but not with the cluster key."""
    return sha256(f"{record.account_id}/{record.user_id}/{secret}".encode()).digest()[:16]


class CredentialFactory:
    """Generates access keys and secrets, and encrypts secrets for storage. One per process."""

    def __init__(self, *, clock: Clock, randomness: Randomness, sealing_key: SealingKey) -> None:
        self._clock = clock
        self._randomness = randomness
        self._sealing_key = sealing_key

    @property
    def sealing_key_name(self) -> str:
        return self._sealing_key.name

    def now_ms(self) -> int:
        return self._clock.machine_ms()

    def new_access_key(self, prefix: str = LONG_TERM_KEY_PREFIX) -> str:
        return prefix + self.random_text(ACCESS_KEY_ALPHABET, 16)

    def new_secret(self) -> str:
        """Generate a secret key with 240 random bits."""
        return self.random_text(SECRET_ALPHABET, 40)

    def random_text(self, alphabet: bytes, length: int) -> str:
        """Generate a uniformly random string from the alphabet.

        Random bytes above the largest multiple of the alphabet's size are discarded to avoid bias.
        """
        limit = 256 - 256 % len(alphabet)
        text = bytearray()
        while len(text) < length:
            text.extend(
                alphabet[byte % len(alphabet)]
                for byte in self._randomness.token(length)
                if byte < limit
            )
        return text[:length].decode()

    def put_access_key(self, access_key: str, account_id: str, secret: str) -> Put:
        """Return the write that stores an access key for an account's root."""
        record = self.new_key_record(access_key, account_id, secret, "", 0)
        return Put(keys.access_key(access_key), encode(record))

    def new_key_record(
        self, access_key: str, account_id: str, secret: str, user_id: str, expires_ms: int
    ) -> AccessKeyRecord:
        return AccessKeyRecord(
            access_key=access_key,
            account_id=account_id,
            sealed_secret=self.seal(secret.encode(), keys.access_key(access_key)),
            sealing_key=self._sealing_key.name,
            created_ms=self.now_ms(),
            user_id=user_id,
            expires_ms=expires_ms,
        )

    def decrypt_secret(self, record: AccessKeyRecord) -> str:
        """Decrypt the secret of an access key. Raises SecretDecryptionFailed."""
        return self.open(record.sealed_secret, keys.access_key(record.access_key)).decode()

    def seal(self, plain: bytes, belongs_to: bytes) -> bytes:
        """Encrypt with the cluster key. Decryption requires the same `belongs_to`."""
        return self._sealing_key.seal(plain, belongs_to, self._randomness)

    def open(self, sealed: bytes, belongs_to: bytes) -> bytes:
        """Decrypt a value that `seal` encrypted. Raises SecretDecryptionFailed."""
        return self._sealing_key.open(sealed, belongs_to)

    def open_token(self, sealed: bytes, belongs_to: bytes) -> tuple[bytes, int | None]:
        return self._sealing_key.open_token(sealed, belongs_to)
