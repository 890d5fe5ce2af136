"""The file of `ostraka admin backup`: metadata and keys of a store, as a tar archive.

backup.json           format version, whose metadata it is and as of when, and its parts
parts/N               a part as it lies on the drives (`gateway.metadata.snapshots`)
cluster.key           what opens secrets and encrypted objects
credentials.json      root's, where the store's folder has them
"""

import io
import os
import tarfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final

import msgspec

from gateway.metadata import keys
from gateway.metadata.records import RecordError, decode
from gateway.metadata.snapshots import Change, SnapshotPart, copied, decode_changes, digest_of
from ops.errors import Refused
from ops.rebuild.from_drives import map_of
from ops.rebuild.restore import demand_key
from ops.store.directory import flush_folder
from placement.membership.records import CLUSTER
from placement.metastore.sqlite.draft import MetadataDraft

FORMAT_VERSION: Final = 1
ABOUT_NAME: Final = "backup.json"
KEY_NAME: Final = "cluster.key"
CREDENTIALS_NAME: Final = "credentials.json"
_SMALL_SIZE_BYTES_MAX: Final = 64 << 20


class Part(msgspec.Struct, frozen=True):
    """One of the metadata; `record` is its `SnapshotPart`, encoded."""

    number: int
    part: int
    digest: str
    record: str


class About(msgspec.Struct, frozen=True, kw_only=True):
    """What the archive holds. `as_of_ms` is when the metadata was so, in ms since 1970."""

    cluster_id: str
    incarnation: int
    revision: int
    as_of_ms: int
    parts: list[Part]
    format_version: int = FORMAT_VERSION
    machines: dict[str, str] = {}
    """Addresses by name, of those that `ostraka up` ran: whoever restores asks first whether they live."""


def write_backup(
    file: Path, about: About, parts: Iterable[bytes], keys_kept: Mapping[str, bytes]
) -> None:
    """Whole and flushed, or not at all; only its owner may read it. Raises Refused and OSError."""
    new = file.with_name(f"{file.name}.new")
    descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    try:
        with os.fdopen(descriptor, "wb") as raw:
            with tarfile.open(fileobj=raw, mode="w") as archive:
                _add(archive, ABOUT_NAME, msgspec.json.encode(about))
                for name, data in keys_kept.items():
                    _add(archive, name, data)
                for place, (part, data) in enumerate(zip(about.parts, parts, strict=True)):
                    if digest_of(data).hex() != part.digest:
                        raise Refused(f"part {place} of the metadata came damaged: try again")
                    _add(archive, f"parts/{place}", data)
            raw.flush()
            os.fsync(raw.fileno())
        new.rename(file)
        flush_folder(file.absolute().parent)
    finally:
        new.unlink(missing_ok=True)


def _add(archive: tarfile.TarFile, name: str, data: bytes) -> None:
    member = tarfile.TarInfo(name)
    member.size, member.mode = len(data), 0o600
    archive.addfile(member, io.BytesIO(data))


def _name_of(record: bytes) -> bytes:
    part = decode(SnapshotPart, record)
    return keys.snapshot_part(part.number, part.part)


class BackupFile:
    """A backup that is there. Methods raise Refused for what is damaged."""

    def __init__(self, file: Path) -> None:
        try:
            self._archive = tarfile.open(file)  # noqa: SIM115 - closed by `close`
        except OSError as error:
            raise Refused(f"{file} cannot be read: {error.strerror}") from error
        except tarfile.TarError as error:
            raise Refused(f"{file} is no backup of Ostraka, or is damaged") from error
        try:
            self.about = msgspec.json.decode(self.read(ABOUT_NAME), type=About)
        except msgspec.DecodeError as error:
            self.close()
            raise Refused(f"{file} is no backup of Ostraka: {error}") from error
        except Refused:
            self.close()
            raise
        if self.about.format_version > FORMAT_VERSION:
            self.close()
            raise Refused(f"{file} was written by a newer version of Ostraka")

    def close(self) -> None:
        """Let go of the file."""
        self._archive.close()

    def names(self) -> list[str]:
        """Of all that is in it."""
        return self._archive.getnames()

    def read(self, name: str) -> bytes:
        """What has that name."""
        try:
            found = self._archive.extractfile(name)
            if found is None or self._archive.getmember(name).size > _SMALL_SIZE_BYTES_MAX:
                raise Refused(f"{name} in the backup is not what it should be")
            return found.read()
        except (KeyError, OSError, EOFError, tarfile.TarError) as error:
            raise Refused(f"the backup is damaged or cut off: {name} cannot be read") from error

    def changes(self) -> Iterator[list[Change]]:
        """What to put and delete, in this order: the metadata, and the names of its parts on the drives."""
        try:
            for place, part in enumerate(self.about.parts):
                data = self.read(f"parts/{place}")
                if digest_of(data).hex() != part.digest:
                    raise Refused(f"part {place} of the metadata in the backup is damaged")
                yield copied(decode_changes(data))
            records = [bytes.fromhex(part.record) for part in self.about.parts]
            yield [(_name_of(record), record) for record in records]
        except (RecordError, ValueError) as error:
            raise Refused(f"the metadata in the backup cannot be read: {error}") from error

    def read_cluster_key(self) -> bytes:
        """Return the cluster key, verified against the backup's metadata: the archive has no checksum for it."""
        key = self.read(KEY_NAME)
        for changes in self.changes():
            for name, value in changes:
                if name == CLUSTER and value is not None:
                    demand_key(value, key)
                    return key
        raise Refused("the metadata in the backup has no record of its cluster: use another backup")

    def restore(self, metadata: str, cluster_key: bytes, *, keep: bool) -> int:
        """Write the metadata to that new file, which is removed again unless it is to be kept; how many keys
        were written."""
        about = self.about
        draft = MetadataDraft(metadata, bytes.fromhex(about.cluster_id))
        written = 0
        try:
            for changes in self.changes():
                draft.apply(changes, about.revision)
                written += len(changes)
            cluster = draft.get(CLUSTER)
            demand_key(None if cluster is None else cluster.value, cluster_key)
            map_of(draft)
            if keep:
                draft.finish(f"{metadata}.older")
            else:
                draft.drop()
        except (RecordError, ValueError) as error:
            draft.drop()
            raise Refused(f"the metadata in the backup cannot be read: {error}") from error
        except BaseException:
            draft.drop()
            raise
        return written
