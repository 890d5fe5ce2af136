"""Reads MinIO's exported bucket settings, its erasure sets, and the import's own permissions."""

import json
import zipfile
import zlib
from collections.abc import Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Final

from ops.importing.setting_rules import SETTINGS
from ops.importing.stores import ImportFailure, Store

BucketExport = dict[str, dict[str, bytes]]
"""The documents of `mc admin cluster bucket export`, by bucket and file name."""
Statements = Sequence[dict[str, Any]]

_EXPORTED_SIZE_BYTES_MAX: Final = 16 << 20
_LOOKUP_ERRORS: Final = (ImportFailure, ValueError, KeyError, TypeError)


def read_bucket_export(file: Path) -> BucketExport:
    """Read the file of `mc admin cluster bucket export`. Raises ImportFailure."""
    export: BucketExport = {}
    known = {setting.file for setting in SETTINGS if setting.file}
    try:
        with zipfile.ZipFile(file) as archive:
            for member in archive.infolist():
                bucket, _, name = member.filename.partition("/")
                if name not in known:
                    continue
                if member.file_size > _EXPORTED_SIZE_BYTES_MAX:
                    raise ImportFailure(
                        f"{member.filename!r} in {file} is too large for a setting."
                    )
                export.setdefault(bucket, {})[name] = archive.read(member)
    except (OSError, EOFError, RuntimeError, zipfile.BadZipFile, zlib.error) as error:
        reason = getattr(error, "strerror", None) or error
        raise ImportFailure(f"{file} cannot be read: {reason}.") from None
    if not export:
        raise ImportFailure(f"{file} was not written by `mc admin cluster bucket export`.")
    return export


async def read_own_policy(minio: Store) -> Statements:
    """Return the statements that apply to the import's key, or none if they are not known."""
    try:
        account = json.loads(await minio.admin("GET", "accountinfo"))
        # A service account is shown the policy of its parent, which may allow more.
        is_own = account["AccountName"] == minio.endpoint.credentials.access_key
        return list(account["Policy"]["Statement"]) if is_own else []
    except _LOOKUP_ERRORS:
        return []


def is_always_allowed(action: str, statements: Statements) -> bool:
    """Return whether a policy clearly allows an action on everything."""
    return all(each.get("Effect") == "Allow" for each in statements) and any(
        not each.get("Condition")
        and not {"*", "arn:aws:s3:::*"}.isdisjoint(each.get("Resource") or ())
        and any(fnmatchcase(action, pattern) for pattern in each.get("Action") or ())
        for each in statements
    )


async def read_erasure_sets(minio: Store) -> list[tuple[int, set[str]]] | None:
    """Return the size and the known drive ids of each erasure set, or None if they are hidden."""
    try:
        info = json.loads(await minio.admin("GET", "info"))
        ids: dict[tuple[int, int], set[str]] = {}
        for drive in (each for server in info["servers"] for each in server.get("drives") or ()):
            ids.setdefault((drive["pool_index"], drive["set_index"]), set()).add(drive.get("uuid"))
        backend = info["backend"]
        if not backend.get("totalSets"):  # before 2023
            return [(len(each), each) for each in ids.values()] or None
        return [
            (backend["totalDrivesPerSet"][pool], ids.get((pool, index), set()))
            for pool, count in enumerate(backend["totalSets"])
            for index in range(count)
        ]
    except _LOOKUP_ERRORS:
        return None
