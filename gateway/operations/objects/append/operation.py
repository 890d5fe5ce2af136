"""Stores the data of an append, and commits the longer object."""

from collections.abc import Awaitable, Sequence
from functools import partial

import msgspec

from gateway.blobs.content.body_staging import StagedBody, stage_body
from gateway.blobs.content.encrypted import SALT_SIZE_BYTES, BlobCipher
from gateway.blobs.content.manifest import encode_parts, parts_of
from gateway.blobs.write.bodies import JoinedBody, StreamBody
from gateway.blobs.write.commit import commit_blob
from gateway.blobs.write.hashing import SuffixHashing
from gateway.context import Context
from gateway.domain.storage.write_plan import choose_append_scheme
from gateway.domain.storage_classes import scheme_from_record
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import CommitPreconditionFailed
from gateway.metadata.objects import appends
from gateway.metadata.objects.read_leases import ending_read
from gateway.metadata.records import BlobRef, ObjectRecord, PartRef
from gateway.metadata.transactions.blob_groups import group_unclaimed_compare
from gateway.metadata.transactions.stored_blob import StoredBlob
from gateway.operations.objects.append import rules
from gateway.operations.objects.lock_headers import require_checksum_if_locked, resolve_version_lock
from gateway.operations.objects.object_writes import (
    PutObjectInput,
    build_checksum_record,
    estimate_put_usage,
    put_response,
)
from gateway.operations.objects.ranges import stream_range
from gateway.s3.checksums import Digests
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Response
from placement.cluster_map import EXTENDED_OBJECTS_FORMAT
from placement.metastore.interface import Compare, Put, key_unchanged_condition


class Append:
    """One append to an existing object. It commits only if the object's data is unchanged."""

    def __init__(
        self, context: Context, put: PutObjectInput, entry: BucketEntry, previous: ObjectEntry
    ) -> None:
        self._context = context
        self._put = put
        self._entry = entry
        self._previous = previous
        self._scheme = choose_append_scheme(
            context.objects.topology.map,
            scheme_from_record(previous.record.scheme),
            scheme_from_record(entry.record.scheme),
        )
        self._lock = resolve_version_lock(entry.record, put.lock, context.clock)
        self._plan = appends.AppendPlan()
        self._salt = b""
        self._crc: bytes | None = None
        self._etag = context.randomness.token(16)
        """The ETag is random. One derived from the content would reveal it to a mere writer."""
        self._commit_id = context.randomness.token(8)

    async def run(self) -> S3Response:
        context, put, entry, previous = self._context, self._put, self._entry, self._previous
        await rules.require_same_attributes(context, put, entry, previous.record)
        if entry.record.object_lock:
            has_checksum = put.payload.is_protected
            require_checksum_if_locked(self._lock, "Put Object", has_checksum=has_checksum)
        if context.metadata.quotas.active:
            size_bytes = previous.record.size_bytes + put.payload.size_bytes
            context.metadata.quotas.require_room(
                entry, estimate_put_usage(entry, previous, size_bytes)
            )
        if context.objects.topology.map.stored_format < EXTENDED_OBJECTS_FORMAT:
            await context.enable_appends()
        self._plan = await appends.plan_append(
            context.metadata.metastore, previous, put.payload.size_bytes
        )
        digests = put.payload.digests(md5=False)
        staged = await self._stage(digests)
        # A manifest is committed in between, so the part's shards cannot travel with the commit.
        use_carrier = len(self._plan.kept.parts) < appends.INLINE_PARTS_MAX
        record = await commit_blob(
            context.objects,
            staged.blob,
            previous.record_key,
            partial(self._build_record, staged),
            partial(self._publish, staged),
            use_carrier=use_carrier,
        )
        return put_response(entry, put.key, record, build_checksum_record(digests))

    async def _stage(self, digests: Digests) -> StagedBody:
        """Stage the new part: the data of the merged parts, followed by the verified body."""
        context, payload, record = self._context, self._put.payload, self._previous.record
        crc = Digests(rules.extensible_algorithm(record.checksum, payload.algorithm), md5=False)
        data_key = await rules.data_key_for_append(context, self._put, self._entry, record)
        cipher = None
        if data_key is not None:
            self._salt = context.randomness.token(SALT_SIZE_BYTES)
            cipher = BlobCipher(data_key, self._salt)
        kept_bytes = self._plan.kept.size_bytes
        merged = await stream_range(
            context, record, kept_bytes, record.size_bytes - kept_bytes, data_key
        )
        body = JoinedBody(StreamBody(merged), payload) if merged.size_bytes else payload
        if crc.algorithm is digests.algorithm:
            crc = digests
        with ending_read(merged):
            staged = await stage_body(
                context.objects,
                body,
                body.size_bytes,
                SuffixHashing(merged.size_bytes, *{digests, crc}),
                cipher,
                scheme=self._scheme,
                may_compress=context.may_compress(
                    self._entry.record, is_encrypted=cipher is not None
                ),
            )
        try:
            payload.verify(digests)
        except S3Error:
            await context.objects.discard(staged.blob)
            raise
        self._crc = crc.checksum
        return staged

    def _build_record(self, staged: StagedBody, ref: BlobRef) -> ObjectRecord:
        context, old = self._context, self._previous.record
        stamp = context.metadata.versions.next_version_stamp(self._entry, self._previous)
        number = max(old.etag_parts, 1) + 1
        part = PartRef(
            number=number,
            data=ref,
            salt=self._salt,
            plain_size_bytes=staged.size_bytes if staged.compression else 0,
            compression=staged.compression,
        )
        return msgspec.structs.replace(
            appends.with_appended_part(old, self._plan, part),
            etag=self._etag,
            etag_parts=number,
            checksum=rules.extend_checksum(old, self._crc, self._put.payload.size_bytes),
            modified_ms=context.clock.now_ms(),
            commit_id=self._commit_id,
            version_id=stamp.version_id,
            order=stamp.order,
            retention=self._lock.retention,
            legal_hold=self._lock.is_held,
            hold_lifted=self._lock.is_legal_hold_lifted,
            replication="",
            replicas=(),
            imported=None,
        )

    async def _publish(
        self, staged: StagedBody, record: ObjectRecord, _: bytes, stored: StoredBlob
    ) -> ObjectRecord:
        """Commit the record, again if only the object's attributes have changed since the lookup."""
        attempts = self._context.metadata.transactions.attempts(S3Error(ErrorCode.SLOW_DOWN))
        while await attempts.next():
            try:
                if len(self._plan.kept.parts) >= appends.INLINE_PARTS_MAX:
                    return await self._commit_with_manifest(record, stored)
                return await self._commit(
                    record, stored, (), appends.base_writes(record.group, self._plan.base)
                )
            except CommitPreconditionFailed as error:
                if error.key != self._previous.record_key:
                    raise
            await self._read_object_again()
            record = self._build_record(staged, stored.ref)

    async def _read_object_again(self) -> None:
        """Adopt the object's current record. Raise an error unless it has the same data."""
        context, put, before = self._context, self._put, self._previous.record
        entry, found = await context.metadata.lookup(put.bucket, put.key, put.principal)
        current = rules.require_appendable(put, before.size_bytes, entry, found)
        now = current.record
        is_same_data = (now.group, now.checksum) == (before.group, before.checksum)
        if not is_same_data or entry.bucket_id != self._entry.bucket_id:
            message = "The object was replaced or re-encoded during the append. Please try again."
            raise S3Error(ErrorCode.SLOW_DOWN, message)
        await rules.require_same_attributes(context, put, entry, now)
        self._entry, self._previous = entry, current

    async def _commit_with_manifest(self, record: ObjectRecord, stored: StoredBlob) -> ObjectRecord:
        """Move the record's earlier parts into a new manifest, and commit it."""
        objects, record_key = self._context.objects, self._previous.record_key
        table = encode_parts(appends.parts_for_manifest(await parts_of(record, objects)))

        def publish(final: ObjectRecord, _: bytes, manifest: StoredBlob) -> Awaitable[ObjectRecord]:
            compares = (*manifest.compares, group_unclaimed_compare(manifest.ref.blob))
            writes = appends.manifest_base_writes(record_key, final, self._plan.base)
            marks = [put for put in manifest.puts if put not in stored.puts]
            return self._commit(final, stored, compares, (*writes, *marks))

        staged = await objects.stage_bytes(table, scheme=self._scheme)
        build = partial(appends.with_manifest, record)
        return await commit_blob(objects, staged, record_key, build, publish)

    def _commit(
        self,
        record: ObjectRecord,
        stored: StoredBlob,
        compares: Sequence[Compare],
        writes: Sequence[Put],
    ) -> Awaitable[ObjectRecord]:
        previous = self._previous
        unchanged = key_unchanged_condition(previous.record_key, previous.mod_revision)
        return self._context.metadata.commits.commit(
            self._entry,
            previous.record_key,
            record,
            stored=stored,
            previous=previous,
            compares=(unchanged, *compares),
            operations=writes,
            cause=self._put.cause,
        )
