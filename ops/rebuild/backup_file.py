"""The file of `ostraka admin backup`: metadata and keys of a store, as a tar archive.

backup.json           format version, cluster id, time of the metadata, and list of parts
parts/N               a snapshot part, as stored on the drives (`gateway.metadata.snapshots`)
cluster.key           the key that decrypts secrets and encrypted objects
credentials.json      the root credentials, if the store directory has them
"""

import io
import os
import tarfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final

import msgspec

from gateway.metadata import keys
from gateway.metadata.errors import SecretDecryptionFailed
from gateway.metadata.records import RecordError, decode
from gateway.metadata.sealing import SealingKey
from gateway.metadata.sites.saved_settings import is_setting, to_saved
from gateway.metadata.snapshots import (
    KeyChange,
    SnapshotPart,
    decode_changes,
    digest_of,
    drop_excluded_keys,
)
from ops.errors import OperationFailed
from ops.rebuild.embedded.from_drives import verify_rebuilt_metadata
from ops.rebuild.restore import require_cluster_key
from ops.store.directory import flush_directory
from placement.membership.records import CLUSTER
from placement.metastore.sqlite.damage import REPLACED_SUFFIX
from placement.metastore.sqlite.draft import MetadataDraft

FORMAT_VERSION: Final = 1
MANIFEST_NAME: Final = "backup.json"
KEY_NAME: Final = "cluster.key"
CREDENTIALS_NAME: Final = "credentials.json"
_MEMBER_SIZE_BYTES_MAX: Final = 64 << 20
_MANIFEST_SIZE_BYTES_MAX: Final = 1 << 30
"""The manifest lists a part for every MiB of metadata, which a billion objects make 400,000."""


class BackupPart(msgspec.Struct, frozen=True):
    """A snapshot part in a backup. `record` is its encoded `SnapshotPart`, in hexadecimal."""

    number: int
    part: int
    digest: str
    record: str


class BackupManifest(msgspec.Struct, frozen=True, kw_only=True):
    """The content of backup.json. `as_of_ms` is the time of the metadata, in Unix milliseconds."""

    cluster_id: str
    incarnation: int
    revision: int
    as_of_ms: int
    parts: list[BackupPart]
    format_version: int = FORMAT_VERSION
    machines: dict[str, str] = {}
    """Addresses of `ostraka up` machines by name. A restore checks whether they still run."""


def write_backup(
    file: Path, manifest: BackupManifest, parts: Iterable[bytes], key_files: Mapping[str, bytes]
) -> None:
    """Write a backup atomically and durably (mode 0600). Raises OperationFailed and OSError."""
    new = file.with_name(f"{file.name}.new")
    descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    try:
        with os.fdopen(descriptor, "wb") as raw:
            with tarfile.open(fileobj=raw, mode="w") as archive:
                _add_archive_member(archive, MANIFEST_NAME, msgspec.json.encode(manifest))
                for name, data in key_files.items():
                    _add_archive_member(archive, name, data)
                for index, (part, data) in enumerate(zip(manifest.parts, parts, strict=True)):
                    if digest_of(data).hex() != part.digest:
                        raise OperationFailed(
                            f"part {index} of the metadata was damaged in transfer: try again"
                        )
                    _add_archive_member(archive, f"parts/{index}", data)
            raw.flush()
            os.fsync(raw.fileno())
        new.rename(file)
        flush_directory(file.absolute().parent)
    finally:
        new.unlink(missing_ok=True)


def _add_archive_member(archive: tarfile.TarFile, name: str, data: bytes) -> None:
    member = tarfile.TarInfo(name)
    member.size, member.mode = len(data), 0o600
    archive.addfile(member, io.BytesIO(data))


def _part_key(record: bytes) -> bytes:
    part = decode(SnapshotPart, record)
    return keys.snapshot_part_key(part.number, part.part)


class BackupFile:
    """An open backup archive. Its methods raise OperationFailed if the archive is damaged."""

    def __init__(self, file: Path) -> None:
        try:
            self._archive = tarfile.open(file)  # noqa: SIM115 - closed by `close`
        except OSError as error:
            raise OperationFailed(f"{file} cannot be read: {error.strerror}") from error
        except tarfile.TarError as error:
            raise OperationFailed(f"{file} is not an Ostraka backup, or is damaged") from error
        self._members: dict[str, tarfile.TarInfo] = {}
        try:
            self.manifest = msgspec.json.decode(self.read(MANIFEST_NAME), type=BackupManifest)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            self.close()
            raise OperationFailed(f"{file} is not an Ostraka backup: {error}") from error
        except OperationFailed:
            self.close()
            raise
        if self.manifest.format_version > FORMAT_VERSION:
            self.close()
            raise OperationFailed(
                f"{file} was written by a newer version of Ostraka: upgrade to restore it"
            )

    def close(self) -> None:
        self._archive.close()

    def names(self) -> list[str]:
        return self._archive.getnames()

    def read(self, name: str) -> bytes:
        limit_bytes = _MANIFEST_SIZE_BYTES_MAX if name == MANIFEST_NAME else _MEMBER_SIZE_BYTES_MAX
        try:
            # tarfile would search all members for each name.
            self._members = self._members or {one.name: one for one in self._archive.getmembers()}
            found = self._archive.extractfile(self._members[name])
            if found is None or self._members[name].size > limit_bytes:
                raise OperationFailed(
                    f"the backup is damaged: {name} is too large or is not a regular file"
                )
            return found.read()
        except (KeyError, OSError, EOFError, tarfile.TarError) as error:
            raise OperationFailed(
                f"the backup is damaged or truncated: {name} cannot be read"
            ) from error

    def changes(self) -> Iterator[list[KeyChange]]:
        """Yield the metadata in batches, followed by the records of the snapshot parts."""
        try:
            for index, part in enumerate(self.manifest.parts):
                data = self.read(f"parts/{index}")
                if digest_of(data).hex() != part.digest:
                    raise OperationFailed(f"part {index} of the metadata in the backup is damaged")
                yield drop_excluded_keys(decode_changes(data))
            records = [bytes.fromhex(part.record) for part in self.manifest.parts]
            yield [(_part_key(record), record) for record in records]
        except (RecordError, ValueError) as error:
            raise OperationFailed(f"the metadata in the backup cannot be read: {error}") from error

    def read_cluster_key(self) -> bytes:
        """Return the cluster key, which has no checksum and is checked against the metadata."""
        key = self.read(KEY_NAME)
        for changes in self.changes():
            for name, value in changes:
                if name == CLUSTER and value is not None:
                    require_cluster_key(value, key)
                    return key
        raise OperationFailed(
            "the metadata in the backup has no record of its cluster: use another backup"
        )

    def read_settings(self) -> dict[bytes, bytes]:
        """Return the identities, buckets and settings, with their secrets in plain text."""
        sealing_key = SealingKey(self.read_cluster_key())
        stored = {key: value for some in self.changes() for key, value in some if is_setting(key)}
        saved = {}
        for key, value in stored.items():
            try:
                record = None if value is None else to_saved(key, value, sealing_key.open)
            except (RecordError, SecretDecryptionFailed) as error:
                raise OperationFailed(
                    f"the record {key!r} in the backup cannot be read: {error}"
                ) from error
            if record is not None:
                saved[key] = record
        return saved

    def restore(self, metadata: str, cluster_key: bytes, *, keep: bool) -> int:
        """Write the metadata to a new SQLite file, and return the number of keys written.

        Without `keep`, the file is deleted again, so that the call only verifies the backup.
        """
        manifest = self.manifest
        written = 0
        with MetadataDraft(metadata, bytes.fromhex(manifest.cluster_id)) as draft:
            for changes in self.changes():
                draft.apply(changes, manifest.revision)
                written += len(changes)
            verify_rebuilt_metadata(draft, cluster_key)
            if keep:
                draft.finish(metadata + REPLACED_SUFFIX)
        return written
