"""A store's records about its copy at an S3 provider (decision 0108)."""

from enum import StrEnum
from typing import NamedTuple

from gateway.metadata import keys
from gateway.metadata.identities.credentials import CredentialFactory
from gateway.metadata.records import Record, decode, encode
from gateway.metadata.sites.records import Checkpoint, Comparison
from placement.metastore.interface import DeleteRange, Metastore, Put


class OffsiteMode(StrEnum):
    COPYING = "copying"
    RESTORING = "restoring"
    RESTORE_FAILED = "restore-failed"
    RESTORED = "restored"

    @property
    def is_read_only(self) -> bool:
        return self in (OffsiteMode.RESTORING, OffsiteMode.RESTORE_FAILED)


class OffsiteSecrets(Record, frozen=True, kw_only=True):
    """The provider's secret key, and the keys with which earlier stores have encrypted the copy."""

    secret_key: str
    copy_keys: tuple[bytes, ...] = ()


class OffsiteRecord(Record, frozen=True, kw_only=True):
    """The copy's bucket. A restore reads it as it was at `at_ms` on the provider's clock."""

    mode: OffsiteMode
    url: str
    region: str
    bucket: str
    access_key: str
    secret: bytes
    """The sealed `OffsiteSecrets`."""
    store_region: str
    cluster_id: bytes = b""
    at_ms: int = 0

    @property
    def address(self) -> str:
        return f"{self.url}/{self.bucket}"

    def open_secrets(self, credentials: CredentialFactory) -> OffsiteSecrets:
        return decode(OffsiteSecrets, credentials.open(self.secret, keys.OFFSITE))


class OffsiteProgress(Record, frozen=True, kw_only=True):
    """How far the copy or the restore has come. `complete_ms` is 0 if it is unknown.

    While it `is_resync`, the checkpoint's comparison replaces the journal. Otherwise that has found
    `different` faults so far. `sequence` is the number of the last state that was published.
    """

    checkpoint: Checkpoint = Checkpoint()
    is_resync: bool = True
    complete_ms: int = 0
    sequence: int = 0
    different: int = 0
    last_comparison: Comparison | None = None
    copied: int = 0
    waiting: int = 0
    failed: int = 0
    failure: str = ""
    error: str = ""
    restored_name: str | None = None
    """The last record that a restore has finished, or None before it has loaded the settings."""
    records_with_data: int = 0
    unrecorded: int = 0
    """A lower bound on the objects from before the copy's time whose records a restore has not found."""


class OffsiteEntry(NamedTuple):
    record: OffsiteRecord
    mod_revision: int
    progress: OffsiteProgress


async def read_offsite(metastore: Metastore) -> OffsiteEntry | None:
    found, saved = await metastore.get_many([keys.OFFSITE, keys.OFFSITE_PROGRESS])
    if found is None:
        return None
    progress = OffsiteProgress() if saved is None else decode(OffsiteProgress, saved.value)
    return OffsiteEntry(decode(OffsiteRecord, found.value), found.mod_revision, progress)


def offsite_writes(
    record: OffsiteRecord, progress: OffsiteProgress
) -> tuple[Put | DeleteRange, ...]:
    """Return the writes that replace both records, and stop the keeper that works under the old."""
    is_read_only = record.mode.is_read_only
    return (
        Put(keys.OFFSITE, encode(record)),
        Put(keys.OFFSITE_PROGRESS, encode(progress)),
        Put(keys.READ_ONLY_SITE, b"") if is_read_only else DeleteRange(keys.READ_ONLY_SITE),
        DeleteRange(keys.STANDBY_TERM),
    )
