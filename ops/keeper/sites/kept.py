"""Keeps what a standby would otherwise lose by following, in a bucket that only root can read."""

import asyncio
import json
from hashlib import md5, sha256
from typing import Final

import msgspec
from msgspec.structs import replace

from gateway.domain.object_lock import COMPLIANCE, may_change_retention
from gateway.domain.versions import ENABLED, RANDOM_SIZE_BYTES, make_version_id
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import bucket_record_writes
from gateway.metadata.content import SingleBlob, with_content
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.identities.policies import pack_policy
from gateway.metadata.records import BucketRecord, ObjectRecord, Record, encode
from gateway.metadata.sites.followed import (
    has_same_data,
    portable_version,
)
from gateway.metadata.sites.records import KEPT_BUCKET_ID
from ops.keeper.sites.data import publish_blob
from ops.keeper.sites.local import LocalSite
from ops.keeper.sites.versions import DataCommit, VersionWriter
from placement.metastore.interface import (
    DeleteRange,
    Txn,
    key_absent_condition,
    key_unchanged_condition,
)

KEPT_BUCKET_PREFIX: Final = "kept-writes-"
_SETTINGS_FOLDER: Final = ".settings"
_KEY_SIZE_BYTES_MAX: Final = 1024
_CLOCK_TOLERANCE_MS: Final = 60_000


def breaks_compliance(old: ObjectRecord, new: ObjectRecord | None, now_ms: int) -> bool:
    """Return whether a change is one that no primary could have made through S3."""
    if old.retention is None or old.retention[0] != COMPLIANCE:
        return False
    wanted = new.retention if new and has_same_data(old, new) else None
    return not may_change_retention(
        old.retention, wanted, now_ms=now_ms + _CLOCK_TOLERANCE_MS, bypass=False
    )


def kept_key(folder: str, key: str) -> bytes:
    """Return FOLDER/KEY, with a hash in place of its end if it is too long for S3."""
    name = f"{folder}/{key}".encode()
    if len(name) <= _KEY_SIZE_BYTES_MAX:
        return name
    start = name[: _KEY_SIZE_BYTES_MAX - 17].decode(errors="ignore")
    return f"{start}~{sha256(name).hexdigest()[:16]}".encode()


def _root_only_policy(bucket: str) -> bytes:
    """The bucket holds the data of all accounts, which no user's wildcard may reveal."""
    resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": resources}
    conditions = (
        {"StringNotEquals": {"aws:PrincipalType": "Account"}},
        {"Null": {"aws:TokenIssueTime": "false"}},
    )
    statements = [{**deny, "Condition": each} for each in conditions]
    return pack_policy(json.dumps({"Version": "2012-10-17", "Statement": statements}).encode())


class KeptWrites:
    """Adds versions to the bucket of kept writes. Adding the same thing again changes nothing."""

    def __init__(self, site: LocalSite, region: str) -> None:
        self._site = site
        self._region = region
        self._creating = asyncio.Lock()

    async def keep_version(self, bucket: str, version: ObjectEntry) -> None:
        """Keep a version with its lock. The copy shares the original's data."""
        record, source = version.record, version.record_key
        if not record.delete_marker:
            record = replace(record, group_owner=record.group_owner or source)
        (marker,) = await self._site.metastore.get_many([keys.reencode_marker_key(source)])
        commit = DataCommit(
            (key_unchanged_condition(source, version.mod_revision),), (), marker is not None
        )
        writer = await self._open(bucket, version.key)
        if (new := await self._as_new_version(writer, record)) is not None:
            await writer.put(new, commit)

    async def keep_deletion(self, bucket: str, key: str, deleted_ms: int) -> None:
        """List a deletion as a delete marker that has the date of the deleted version."""
        writer = await self._open(bucket, key)
        marker = replace(_blank_record(deleted_ms), delete_marker=True)
        if (new := await self._as_new_version(writer, marker)) is not None:
            await writer.put(new, DataCommit())

    async def keep_setting(self, key: bytes, own: object, followed: object) -> None:
        """Describe both sites' forms of an identity or setting in JSON. They must have no secret."""
        context = self._site.context
        data = msgspec.json.encode({"this_site": _named(own), "primary": _named(followed)})
        etag = md5(data, usedforsecurity=False).digest()
        name = key.decode("ascii", "backslashreplace").encode("unicode_escape").decode()
        writer = await self._open(_SETTINGS_FOLDER, f"{name}.json")
        if any(each.record.etag == etag for each in (await writer.read([])).by_order.values()):
            return
        record = replace(
            _blank_record(context.clock.now_ms()), etag=etag, content_type="application/json"
        )
        if (new := await self._as_new_version(writer, record)) is not None:
            staged = await context.objects.stage_bytes(data)
            new = with_content(new, SingleBlob(staged.ref, len(data)))
            await publish_blob(context, staged, writer.object_key, new, writer.put)

    async def free_name(self, name: str) -> None:
        """Rename the bucket of kept writes if it has a name that the primary uses."""
        site = self._site
        async with self._creating:
            if site.bucket_names.get(KEPT_BUCKET_ID) != name:
                return
            old, unused = await site.find_bucket(KEPT_BUCKET_ID), self._new_name()
            if old is not None:
                site.are_names_stale = True
                puts = bucket_record_writes(
                    unused, replace(old.record, policy=_root_only_policy(unused))
                )
                deletes = (DeleteRange(put.key) for put in bucket_record_writes(name, old.record))
                is_free = key_absent_condition(keys.bucket(unused))
                await site.commit(Txn((old.unchanged, is_free), (*deletes, *puts)))
            site.bucket_names[KEPT_BUCKET_ID] = unused

    def _new_name(self) -> str:
        return KEPT_BUCKET_PREFIX + self._site.context.randomness.token(4).hex()

    async def _as_new_version(
        self, writer: VersionWriter, record: ObjectRecord
    ) -> ObjectRecord | None:
        """Return a record for the kept bucket, or None if that has it already."""
        digest = sha256(encode(portable_version(record))).digest()[:RANDOM_SIZE_BYTES]
        order = record.order or record.modified_ms * 1_000_000
        while (taken := (await writer.read([order])).by_order.get(order)) is not None:
            if taken.record.version_id.endswith(digest):
                return None
            order += 1
        return replace(
            record,
            owner=keys.ROOT_ACCOUNT_ID,
            acl=None,
            commit_id=self._site.context.randomness.token(8),
            version_id=make_version_id(order, digest),
            order=order,
            imported=None,
            replication="",
            replicas=(),
        )

    async def _open(self, folder: str, key: str) -> VersionWriter:
        async with self._creating:
            if await self._site.find_bucket(KEPT_BUCKET_ID) is None:
                await self._create_bucket()
        object_key = keys.current_object_key(KEPT_BUCKET_ID, kept_key(folder, key))
        return VersionWriter(self._site, object_key)

    async def _create_bucket(self) -> None:
        site = self._site
        name = site.bucket_names.setdefault(KEPT_BUCKET_ID, self._new_name())
        record = BucketRecord(
            bucket_id=KEPT_BUCKET_ID,
            owner=keys.ROOT_ACCOUNT_ID,
            region=self._region,
            created_ms=site.context.clock.now_ms(),
            versioning=ENABLED,
            object_lock=True,
            policy=_root_only_policy(name),
        )
        is_free = key_absent_condition(keys.bucket(name))
        await site.commit(Txn((is_free,), bucket_record_writes(name, record)))


def _blank_record(modified_ms: int) -> ObjectRecord:
    return ObjectRecord(
        owner="", group=b"", size_bytes=0, etag=b"", modified_ms=modified_ms, commit_id=b""
    )


def _named(record: object) -> object:
    return msgspec.structs.asdict(record) if isinstance(record, Record) else record
