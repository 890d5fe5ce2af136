"""Finds the keys that a store serves but does not list, such as `a/b` beside `a` in MinIO.

Only names, version ids and times come from MinIO's drives. All data is read through its S3 port.
"""

import asyncio
import json
import os
from collections.abc import Collection, Iterator, Sequence
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from pathlib import Path
from typing import Final
from uuid import UUID

import msgspec

from gateway.domain.versions import NULL_VERSION
from ops.importing.source.bucket import SourceBucket
from ops.importing.source.listing import source_versions_of
from ops.importing.source.minio import read_erasure_sets
from ops.importing.stores import ImportFailure, Store
from ops.importing.versions import SourceVersion, derive_version_token_and_order
from placement.runtime.user_files import UserFileError, read_text_file

_METADATA_FILE: Final = "xl.meta"
_XL_META_MAGIC: Final = b"XL2 \x01\x00\x03\x00\xc6"
"""Format 1.3, which MinIO has written since 2021, and the start of a MessagePack `bin 32`."""
_FOLDER_SUFFIX: Final = "__XLDIR__"
_FREE_VERSION_FLAG: Final = 1
_FILE_SIZE_BYTES_MAX: Final = 1 << 30
_MINIO_LISTING_WARNING: Final = "MinIO does not list `a/b` while `a` exists."
_SEAWEEDFS_LISTING_WARNING: Final = (
    "SeaweedFS does not list keys in folders named `.uploads` or `*.versions`, and may not list `a` "
    "while `a/b` exists. Name such keys with --keys-from. An empty file says that there are none."
)


class UnlistedKeys:
    """Keys missing from listings, from `--source-drive` or `--keys-from`. Raises ImportFailure."""

    def __init__(self, drives: Sequence[Path], file: Path | None) -> None:
        self.why_incomplete = ""
        """Why some unlisted keys may remain undiscovered. `check_coverage` sets it."""
        self._drives = {_read_drive_id(drive): drive for drive in drives}
        self._named = None if file is None else _read_names(file)

    def require_buckets(self, existing: Collection[str]) -> None:
        if unknown := set(self._named or ()).difference(existing):
            raise ImportFailure(f"--keys-from names {min(unknown)!r}, which is not a bucket.")

    async def check_coverage(self, source: Store) -> None:
        if not source.is_minio:
            if self._drives:
                raise ImportFailure("--source-drive needs MinIO as the source.")
            if source.is_seaweedfs and self._named is None:
                self.why_incomplete = _SEAWEEDFS_LISTING_WARNING
            return
        if not self._drives:
            if self._named is None:
                self.why_incomplete = (
                    f"{_MINIO_LISTING_WARNING} To find them, give --source-drive or --keys-from."
                )
            return
        sets = await read_erasure_sets(source)
        if sets is None:
            advice = "To confirm that all its drives were given, the key needs admin:ServerInfo."
            self.why_incomplete = f"{_MINIO_LISTING_WARNING} {advice}"
        elif foreign := set(self._drives).difference(*(ids for _, ids in sets)):
            path = self._drives[min(foreign)]
            raise ImportFailure(f"{path} is not an online drive of {source.endpoint.url}.")
        # MinIO writes an object to more than half of the drives of one set.
        elif any(2 * len(ids & self._drives.keys()) < size for size, ids in sets):
            advice = "Give --source-drive for at least half of the drives of each erasure set."
            self.why_incomplete = f"{_MINIO_LISTING_WARNING} {advice}"

    async def find(self, bucket: str, prefix: str) -> set[str]:
        """Return the keys of a bucket that its listing may omit."""
        keys = set((self._named or {}).get(bucket, ()))
        try:
            for drive in self._drives.values():
                for key in _iter_nested_keys(drive / bucket, prefix):
                    if key:
                        keys.add(key)
                    await asyncio.sleep(0)  # for the progress line and Ctrl-C
        except OSError as error:
            raise _unreadable_error(error) from None
        return {key for key in keys if key.startswith(prefix)}

    def is_in_keys_file(self, bucket: str, key: str) -> bool:
        return key in (self._named or {}).get(bucket, ())

    def is_missing_on_drives(self, bucket: str, key: str) -> bool:
        """Return whether MinIO's drives lack this key, although they should hold every key."""
        paths = (_metadata_path(drive, bucket, key) for drive in self._drives.values())
        return (
            bool(self._drives) and not self.why_incomplete and not any(map(os.path.exists, paths))
        )

    async def read_versions(
        self, bucket: SourceBucket, key: str
    ) -> tuple[list[SourceVersion], bool]:
        """Return a key's versions, newest first, and whether the list is known to be complete."""
        if listed := await source_versions_of(bucket, key):
            return listed, True
        recorded: dict[str, int] = {}
        for drive in self._drives.values() if bucket.lists_versions else ():
            for version_id, time_ns in _read_versions(_metadata_path(drive, bucket.name, key)):
                recorded[version_id] = max(time_ns, recorded.get(version_id, 0))
        current = await _read_version(bucket, key, "", None)
        if not recorded:
            return ([current] if current else []), False
        versions = [
            await _read_version(bucket, key, version_id, recorded[version_id] // 10**6)
            for version_id in sorted(recorded, key=recorded.__getitem__, reverse=True)
        ]
        existing = [each for each in versions if each]
        newest = next((each.token for each in existing[:1] if not each.is_marker), None)
        return existing, newest == (current.token if current else None)  # else they are outdated


async def _read_version(
    bucket: SourceBucket, key: str, version_id: str, modified_ms: int | None
) -> SourceVersion | None:
    """Ask the source about a version, or the current one. Return None if it does not exist."""
    query = [("versionId", version_id)] if version_id else []
    try:
        headers = await bucket.store.read_headers(bucket.name, key, query, {})
    except ImportFailure as failure:
        if failure.code == "MethodNotAllowed" and modified_ms is not None:
            token, _ = derive_version_token_and_order(version_id, is_ostraka=False)
            return SourceVersion(key, version_id, token, modified_ms, is_marker=True)
        if failure.status == HTTPStatus.NOT_FOUND and failure.code:
            return None
        raise
    if bucket.lists_versions:
        version_id = version_id or headers.get("x-amz-version-id", NULL_VERSION)
    token, order = derive_version_token_and_order(version_id, is_ostraka=bucket.store.is_ostraka)
    try:
        etag, size_bytes = headers["etag"].strip('"'), int(headers["content-length"])
        if modified_ms is None:
            modified_ms = int(parsedate_to_datetime(headers["last-modified"]).timestamp()) * 1000
    except KeyError, ValueError:
        raise ImportFailure("The source does not send its ETag, size and time.") from None
    return SourceVersion(key, version_id, token, modified_ms, etag, size_bytes, order=order)


def _metadata_path(drive: Path, bucket: str, key: str) -> Path:
    name = f"{key[:-1]}{_FOLDER_SUFFIX}" if key.endswith("/") else key
    return Path(f"{drive}/{bucket}/{name}/{_METADATA_FILE}")


def _iter_nested_keys(bucket: Path, key_prefix: str) -> Iterator[str]:
    """Walk a bucket on a MinIO drive. Yield each key nested under another object, or else ""."""
    bucket.stat()
    pending = [("", False)]
    while pending:
        prefix, is_below_object = pending.pop()
        path = prefix.replace(f"{_FOLDER_SUFFIX}/", "/")
        if not (path.startswith(key_prefix) or key_prefix.startswith(path)):
            continue
        try:
            with os.scandir(bucket / prefix) as entries:
                is_directory = {entry.name: entry.is_dir() for entry in entries}
        except FileNotFoundError:
            continue  # the object has just been deleted
        is_object = is_directory.get(_METADATA_FILE) is False
        hides = is_below_object or is_object or prefix.endswith(f"{_FOLDER_SUFFIX}/")
        pending += [(f"{prefix}{name}/", hides) for name in is_directory if is_directory[name]]
        key = prefix[:-1] if is_object and is_below_object else ""
        yield f"{key.removesuffix(_FOLDER_SUFFIX)}/" if key.endswith(_FOLDER_SUFFIX) else key


def _read_versions(path: Path) -> list[tuple[str, int]]:
    """Return the ids and times in nanoseconds of the versions that a drive has of an object."""
    try:
        with path.open("rb") as file:
            if file.read(len(_XL_META_MAGIC)) != _XL_META_MAGIC:
                raise ValueError("unknown format")
            block = file.read(int.from_bytes(file.read(4)))
        # Two format numbers and the count are followed by a header and details for each version.
        width = 0 if block[2] < 0x80 else 1 << (block[2] & 3)
        count = msgspec.msgpack.decode(block[2 : 3 + width], type=int)
        values = msgspec.msgpack.decode(b"\xdd" + (3 + 2 * count).to_bytes(4) + block)
        return [
            (str(UUID(bytes=raw)) if any(raw) else NULL_VERSION, time_ns)
            for raw, time_ns, _, _, flags, *_ in map(msgspec.msgpack.decode, values[3::2])
            if not flags & _FREE_VERSION_FLAG
        ]
    except FileNotFoundError:
        return []
    except OSError as error:
        raise _unreadable_error(error) from None
    except (ValueError, TypeError, IndexError, OverflowError, msgspec.DecodeError) as error:
        advice = "Name the key with --keys-from instead."
        raise ImportFailure(f"{path} cannot be parsed: {error}. {advice}") from None


def _read_drive_id(drive: Path) -> str:
    try:
        return str(json.loads((drive / ".minio.sys" / "format.json").read_bytes())["xl"]["this"])
    except FileNotFoundError, ValueError, KeyError, TypeError:
        raise ImportFailure(f"{drive} is not a drive of MinIO's erasure backend.") from None
    except OSError as error:
        raise _unreadable_error(error) from None


def _read_names(file: Path) -> dict[str, set[str]]:
    try:
        lines = read_text_file(file, _FILE_SIZE_BYTES_MAX).split("\n")
    except UserFileError as error:
        raise ImportFailure(f"{error}.") from None
    names: dict[str, set[str]] = {}
    for number, line in enumerate(lines, 1):
        bucket, _, key = line.partition("/")
        if bucket and key:
            names.setdefault(bucket, set()).add(key)
        elif line.strip():
            raise ImportFailure(f"Line {number} of {file} must have the form BUCKET/KEY.")
    return names


def _unreadable_error(error: OSError) -> ImportFailure:
    return ImportFailure(f"{error.filename} cannot be read: {error.strerror}.")
