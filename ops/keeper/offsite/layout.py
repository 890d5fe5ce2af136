"""The names and contents of the objects in the copy's bucket. Pure.

    BUCKET/KEY                      the current version of an object that is not encrypted
    _ostraka/data/<slot>            the data of any other version
    _ostraka/records/<slot>         a sealed `SavedVersion`
    _ostraka/settings/<number>      a sealed share of the identities and settings
    _ostraka/state/<number>         a sealed `CopyState`; the newest sorts first

A slot is the hash of a version's record key. A current delete marker uses the object's key.
"""

import hmac
from collections.abc import Iterable, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import Final, TypeVar

from gateway.metadata import keys
from gateway.metadata.errors import SiteError
from gateway.metadata.records import ObjectRecord, PartRef, Record, decode, encode
from gateway.s3.unsupported_headers import SNOWBALL_HEADER
from gateway.sites import channel
from placement.key_chain import KeyChain
from placement.runtime.clock import Randomness

OWN_FOLDER: Final = "_ostraka/"
DATA: Final = OWN_FOLDER + "data/"
RECORDS: Final = OWN_FOLDER + "records/"
SETTINGS: Final = OWN_FOLDER + "settings/"
STATES: Final = OWN_FOLDER + "state/"
SLOT_HEADER: Final = "x-amz-meta-ostraka-slot"
STATES_PER_NAME: Final = 200
"""Some providers slow down or fail when one name has many versions."""
_NAME_SIZE_BYTES_MAX: Final = 1000
_SEGMENT_SIZE_BYTES_MAX: Final = 240
_HEADERS_SIZE_MAX: Final = 1500
_UNSAFE_SEGMENTS: Final = ("", ".", "..", "xl.meta")
_PURPOSE: Final = b"offsite copy"

R = TypeVar("R", bound=Record)


class CopyDamaged(SiteError):
    """An object of the copy is missing, was changed, or is encrypted with an unknown key."""


class StoredData(Record, frozen=True, kw_only=True):
    """One version of an object at the provider."""

    name: str
    version: str
    size_bytes: int
    sha256: bytes


class SavedVersion(Record, frozen=True, kw_only=True):
    """A version's record and all its parts. `data` has their plain text, or their stored ciphertext.

    `data_key` is empty if the customer or Vault holds the key that protects it.
    """

    key: bytes
    bucket: str
    encoded: bytes
    parts: tuple[PartRef, ...] = ()
    data: StoredData | None = None
    data_key: bytes = b""

    @property
    def data_name(self) -> str:
        return self.data.name if self.data else ""

    @property
    def record(self) -> ObjectRecord:
        return decode(ObjectRecord, self.encoded)


class SettingsShare(Record, frozen=True, kw_only=True):
    records: dict[bytes, bytes]


class CopyState(Record, frozen=True, kw_only=True):
    """Names the settings of one moment, the cluster that writes, and every key that was used."""

    cluster_id: bytes
    region: str
    sequence: int
    copy_keys: tuple[bytes, ...]
    complete_ms: int = 0
    settings: tuple[StoredData, ...] = ()
    encrypts_at_rest: bool = False


def slot_of(key: bytes) -> str:
    digest = sha256(key).hexdigest()
    return f"{digest[:3]}/{digest[3:40]}"


def state_name(sequence: int) -> str:
    return f"{STATES}{10**12 - 1 - sequence // STATES_PER_NAME}"


def is_data_name(name: str) -> bool:
    return name.startswith(DATA) or not name.startswith(OWN_FOLDER)


def data_names(key: bytes, bucket: str) -> tuple[str, ...]:
    """Return the names for a version's data, best first. The last one reveals nothing.

    Providers reject or normalize names that are not also valid file paths.
    """
    hidden = DATA + slot_of(key)
    if not bucket or not key.startswith(keys.OBJECTS):
        return (hidden,)
    name = f"{bucket}/{keys.s3_key_of_record_key(key).decode()}"
    is_path = all(
        each.strip() not in _UNSAFE_SEGMENTS and len(each.encode()) <= _SEGMENT_SIZE_BYTES_MAX
        for each in name.split("/")
    )
    is_text = name.isprintable() and "\\" not in name and "__XLDIR__" not in name
    fits = len(name.encode()) <= _NAME_SIZE_BYTES_MAX
    return (name, hidden) if is_path and is_text and fits else (hidden,)


def data_headers(key: bytes, name: str, record: ObjectRecord) -> dict[str, str]:
    """Return the headers for data under `name`. They are a convenience: a restore uses the record."""
    headers = {f"x-amz-meta-{each}": value for each, value in record.metadata}
    headers.pop(SNOWBALL_HEADER, None)
    if record.content_type:
        headers["content-type"] = record.content_type
    text = "".join((*headers, *headers.values()))
    is_safe = text.isascii() and text.isprintable() and len(text) <= _HEADERS_SIZE_MAX
    sent = {k: v for k, v in headers.items() if v and "_" not in k}  # proxies drop the others
    return {**(sent if is_safe and not name.startswith(DATA) else {}), SLOT_HEADER: slot_of(key)}


def derive_copy_keys(cluster_keys: Iterable[bytes]) -> tuple[bytes, ...]:
    return tuple(hmac.digest(key, b"ostraka offsite copy v1", "sha256") for key in cluster_keys)


class CopyCipher:
    """Seals records under the active cluster key, bound to their names in the bucket."""

    def __init__(self, chain: KeyChain, inherited: Sequence[bytes], randomness: Randomness) -> None:
        self._chain = chain
        self._inherited = inherited
        self._randomness = randomness

    @property
    def keys(self) -> tuple[bytes, ...]:
        own = derive_copy_keys(reversed(self._chain.keys))
        return tuple(dict.fromkeys((*own, *self._inherited)))

    def seal(self, name: str, record: Record) -> bytes:
        return channel.seal(self._active_key(), name, _PURPOSE, encode(record), self._randomness)

    def open(self, name: str, kind: type[R], sealed: bytes) -> R:
        """Decrypt a record. Raises CopyDamaged, and RecordError for that of a later release."""
        for key in self.keys:
            with suppress(SiteError):
                return decode(kind, channel.unseal(key, name, _PURPOSE, sealed))
        self._active_key()
        raise CopyDamaged(f"{name} is damaged, or is encrypted with another cluster key")

    def _active_key(self) -> bytes:
        if not self._chain.accepted:
            raise SiteError("this process has not received the new cluster key yet")
        return derive_copy_keys(self._chain.accepted[:1])[0]
