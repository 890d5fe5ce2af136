"""The rules on space. They measure the drives' indexes, so the store must have no other data."""

from gateway.domain.versions import format_version_id
from gateway.metadata import keys
from gateway.metadata.content import content_of, direct_blobs
from gateway.metadata.records import ObjectRecord, decode
from tests.functional.bucket_history.generator.bucket import Bucket
from tests.functional.bucket_history.generator.stores import DATA_SHARDS_BY_WIDTH, read_records
from tests.support.stored_shards import shard_sizes

PARITY_FACTOR = 2
"""The overhead of the most expensive scheme, 1+1."""
MERGE_FACTOR = 3
"""How often appended bytes may be stored, because history keeps the parts that merges replace."""
CHUNK_OVERHEAD_BYTES = 8192
"""Allows for checksums, and for the third copy of a small blob."""


def check_drive_space(bucket: Bucket) -> None:
    """Check that the drives hold each distinct byte about once for each of its storage classes."""
    chunks = [*bucket.model.written, *bucket.model.transitioned]
    allowed = PARITY_FACTOR * sum(
        each.size_bytes * (MERGE_FACTOR if each.is_appended else 1) + CHUNK_OVERHEAD_BYTES
        for each in chunks
    )

    def find_violation() -> str | None:
        used = sum(shard_sizes(bucket.store).values())
        return f"the drives hold {used} bytes, above {allowed}" if used > allowed else None

    bucket.await_rule("drive space", find_violation)


def _measure_blobs(bucket: Bucket) -> dict[bytes, int]:
    """Return the size of each blob on the drives, after compression and before parity."""
    shards: dict[bytes, list[int]] = {}
    for key, size in shard_sizes(bucket.store).items():
        shards.setdefault(key[:-1], []).append(size)
    return {blob: max(sizes) * DATA_SHARDS_BY_WIDTH[len(sizes)] for blob, sizes in shards.items()}


def _list_used_blobs(bucket: Bucket) -> set[bytes]:
    """Return the blobs of the objects and versions."""
    used: set[bytes] = set()
    for record_key, value in read_records(bucket.store, keys.OBJECTS, keys.VERSIONS).items():
        record = decode(ObjectRecord, value)
        content = content_of(record)
        if content.manifest and content.manifest.blob not in used:
            key = keys.s3_key_of_record_key(keys.current_key_of_version(record_key)).decode()
            version = f"--version-id={format_version_id(record.version_id)}"
            located = bucket.store.admin("object", "locate", bucket.name, key, version)
            used.update(bytes.fromhex(each["blob"]) for each in located)
        used.update(ref.blob for ref in direct_blobs(content))
    return used


def _measure_history(bucket: Bucket, used: set[bytes]) -> int:
    """Return the size of the blobs on the drives that no object or version uses."""
    return sum(size for blob, size in _measure_blobs(bucket).items() if blob not in used)


def check_history_size(bucket: Bucket) -> None:
    """Check that the reported size of history is that of the data which only history keeps."""
    used = _list_used_blobs(bucket)

    def find_violation() -> str | None:
        if read_records(bucket.store, keys.PENDING_CHANGES):
            return "some changes have not been counted"
        reported = (bucket.admin("show")["retained"] or {}).get("size_bytes", 0)
        kept = _measure_history(bucket, used)
        if abs(reported - kept) <= 0.01 * kept + 16_384:  # checksums, padding and encryption
            return None
        return f"too {'much' if reported > kept else 'little'} reported: {reported}, not {kept}"

    bucket.await_rule("history size", find_violation)


def turn_history_off(bucket: Bucket) -> None:
    """Check that turning history off frees the reported size, and nothing that is still in use."""
    check_history_size(bucket)
    for snapshot in bucket.admin("snapshot list"):
        bucket.admin("snapshot delete", snapshot["name"])
    bucket.admin("history", "--keep", "off", "--yes")
    used = _list_used_blobs(bucket)

    def find_violation() -> str | None:
        left = _measure_history(bucket, used)
        return f"{left} bytes were not freed" if left > CHUNK_OVERHEAD_BYTES else None

    bucket.await_rule("history size", find_violation)
    bucket.check_versions()
