"""Decides which of the versions in Ostraka were imported from a given bucket.

A source id is derived from the bucket's creation time, so it survives a change of address, and
differs for another bucket of the same name. But AWS changes that time when a bucket is edited, and
a key for one bucket cannot see it. An id that differs is therefore no proof of another bucket.
"""

import contextlib
import os
from collections import Counter
from collections.abc import Sequence
from datetime import datetime
from hashlib import sha256
from pathlib import Path
from typing import Final

from gateway.domain.imports import DIGEST_SIZE_BYTES
from ops.importing.listings import BucketPair, destination_pages
from ops.importing.plan import is_same_version
from ops.importing.source.bucket import SourceBucket
from ops.importing.source.listing import source_versions_of
from ops.importing.versions import StoredVersion

_SAMPLES_MIN: Final = 20


def source_id_of(bucket: SourceBucket, created: str) -> bytes:
    """Return the id that marks the versions imported from a bucket. `created` may be "".

    The id is stored with each version, so its derivation must not change.
    """
    try:
        identity = f"{bucket.name} {datetime.fromisoformat(created).timestamp()}"
    except ValueError:
        identity = f"{bucket.name} {bucket.store.endpoint.url}"
    return sha256(identity.encode()).digest()[:DIGEST_SIZE_BYTES]


async def recognize_earlier_imports(
    bucket: BucketPair, state_directory: Path, *, is_same_source: bool
) -> tuple[BucketPair, int]:
    """Add earlier imports' source ids to `bucket`, and count the versions of unknown origin.

    An id is recognized if this machine used it for the same address, and one of its versions is
    still in the source. `is_same_source` is the user's word for that. Raises ImportFailure.
    """
    counts, samples = Counter[bytes](), dict[bytes, list[StoredVersion]]()
    async for page in destination_pages(bucket):
        for version in (each for each in page if each.source_id):
            counts[version.source_id] += 1
            count = counts[version.source_id]
            if count <= _SAMPLES_MIN or count.bit_count() <= 2:  # ever further apart
                samples.setdefault(version.source_id, []).append(version)
    own = [
        mark
        for mark, _ in counts.most_common()
        if is_same_source
        or mark in (bucket.source_id, *bucket.former_ids)
        or (
            _is_known_source_id(state_directory, bucket.source, mark)
            and await _has_any_version(bucket.source, samples[mark])
        )
    ]
    if own:
        bucket = bucket._replace(source_id=own[0], former_ids=frozenset(own))
    return bucket, counts.total() - sum(counts[mark] for mark in own)


def remember_source_ids(bucket: BucketPair, state_directory: Path) -> None:
    """Save the bucket's source ids locally, so that later imports from its address know them."""
    with contextlib.suppress(OSError):  # a later run then asks for --same-source
        state_directory.mkdir(parents=True, exist_ok=True)
        for mark in (bucket.source_id, *bucket.former_ids):
            _source_id_file(state_directory, bucket.source, mark).touch()


def _is_known_source_id(state_directory: Path, bucket: SourceBucket, mark: bytes) -> bool:
    return os.path.exists(_source_id_file(state_directory, bucket, mark))


def _source_id_file(state_directory: Path, bucket: SourceBucket, mark: bytes) -> Path:
    return state_directory / f"{source_id_of(bucket, '').hex()}-{mark.hex()}.mark"


async def _has_any_version(bucket: SourceBucket, samples: Sequence[StoredVersion]) -> bool:
    for stored in samples:
        versions = await source_versions_of(bucket, stored.key)
        if any(is_same_version(each, stored) for each in versions):
            return True
    return False
