"""The names of history buckets, which are read-only views of a bucket at a snapshot or a time.

A name has the form BUCKET--LABEL-s3alias. The label is a snapshot's name or a time. S3 reserves the
suffix for aliases, so no real bucket can have such a name. A label never contains two hyphens in a
row, so the last pair ends the bucket's name.

DNS and some clients limit a name to 63 characters. A longer name also has a short form, in which
BUCKET is the start of the bucket's name, a hash of the whole name, and a hyphen. No bucket's name
ends with a hyphen, so the two forms cannot be confused.
"""

import hashlib
import re
from base64 import b32encode
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from gateway.s3.addressing import is_bucket_name

HISTORY_SUFFIX: Final = "-s3alias"
SNAPSHOT_NAME_LENGTH_MAX: Final = 32
KEEP_SECONDS_MAX: Final = 3650 * 86400
_NAME_LENGTH_MAX: Final = 63
_SEPARATOR: Final = "--"
_LABEL_PATTERN: Final = re.compile(r"[a-z0-9]+(?:-[a-z0-9]+)*")
_TIME_LABEL_PATTERN: Final = re.compile(r"([0-9]{8}t[0-9]{6})([0-9]{6})?z")
_TIME_FORMAT: Final = "%Y%m%dt%H%M%S"
_HASH_LENGTH: Final = 13
"""The number of base32 characters in the 64-bit hash of a bucket's name."""
_SHORTENED_NAME_PATTERN: Final = re.compile(
    rf"([a-z0-9][a-z0-9.-]{{2,}})([a-z2-7]{{{_HASH_LENGTH}}})-"
)
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)


class HistoryBucketName(NamedTuple):
    """A parsed point-in-time bucket alias. If `name_hash` is set, `bucket` is a truncated name."""

    bucket: str
    label: str
    name_hash: str = ""

    def is_shortened_from(self, bucket: str) -> bool:
        return bucket.startswith(self.bucket) and _hash_bucket_name(bucket) == self.name_hash


def is_snapshot_name(name: str) -> bool:
    """Return whether a bucket snapshot may have this name."""
    return _is_label(name) and _TIME_LABEL_PATTERN.fullmatch(name) is None


def _is_label(text: str) -> bool:
    return len(text) <= SNAPSHOT_NAME_LENGTH_MAX and _LABEL_PATTERN.fullmatch(text) is not None


def time_label(microseconds: int) -> str:
    """Format a Unix time for use in a point-in-time bucket alias, such as 20261226t164500z."""
    moment = _EPOCH + microseconds * _MICROSECOND
    fraction = f"{moment.microsecond:06}" if moment.microsecond else ""
    return f"{moment.strftime(_TIME_FORMAT)}{fraction}z"


def parse_time_label(label: str) -> int | None:
    """Parse a time such as 20261226t164500z into Unix microseconds. Return None if invalid."""
    match = _TIME_LABEL_PATTERN.fullmatch(label)
    if match is None:
        return None
    try:
        moment = datetime.strptime(match[1], _TIME_FORMAT).replace(tzinfo=UTC)
    except ValueError:
        return None
    return (moment - _EPOCH) // _MICROSECOND + int(match[2] or 0)


def _hash_bucket_name(bucket: str) -> str:
    """Return the hash that identifies a bucket in an alias that has no room for its full name."""
    return b32encode(hashlib.sha256(bucket.encode()).digest())[:_HASH_LENGTH].decode().lower()


def history_bucket_name(bucket: str, label: str) -> str:
    """Return the alias for reading a bucket at snapshot or time `label`, shortened if needed."""
    ending = f"{_SEPARATOR}{label}{HISTORY_SUFFIX}"
    room = _NAME_LENGTH_MAX - len(ending)
    if len(bucket) <= room:
        return bucket + ending
    return f"{bucket[: room - _HASH_LENGTH - 1]}{_hash_bucket_name(bucket)}-{ending}"


def parse_history_bucket_name(name: str) -> HistoryBucketName | None:
    """Parse a full or shortened BUCKET--LABEL-s3alias name. Return None for any other name."""
    if not name.endswith(HISTORY_SUFFIX):
        return None
    bucket, _, label = name.removesuffix(HISTORY_SUFFIX).rpartition(_SEPARATOR)
    if not _is_label(label):
        return None
    if is_bucket_name(bucket):
        return HistoryBucketName(bucket, label)
    match = _SHORTENED_NAME_PATTERN.fullmatch(bucket)
    return None if match is None else HistoryBucketName(match[1], label, match[2])
