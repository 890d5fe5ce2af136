"""Replication rules of a bucket: which new versions go to which buckets of other stores.

Source: S3 User Guide, "Replicating objects within and across Regions", "Replication configuration
file elements", "Getting replication status information".
"""

import re
from collections.abc import Iterable
from enum import IntEnum, StrEnum
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec

from gateway.domain.tags import Tags
from gateway.domain.versions import (
    VersionIdKind,
    classify_version_id,
    format_version_id,
    is_minio_version_id,
    order_from_version_id,
    version_bytes,
)

REPLICA_HEADER: Final = "x-ostraka-replica"
"""The header that makes a replica keep its source's version id and date.

A write with this header creates the version only if it does not exist yet. Other stores ignore the
header.
"""
CHANGED_HEADER: Final = "x-ostraka-changed"
"""The header with the time of a replicated change of an attribute, in Unix milliseconds, or 0."""
DESTINATION_HEADER: Final = "x-ostraka-destination"
"""The header with which HeadBucket is asked for, and returns, a bucket's id and versioning."""
REMOTE_NAME_PATTERN: Final = re.compile(r"[A-Za-z0-9_-]{1,80}")
DESTINATIONS_MAX: Final = 10
"""Maximum number of destinations per bucket. One transaction queues a version for all of them."""
_DESTINATION_ID_SIZE_BYTES: Final = 8
_TIMESTAMP_DIGITS_MAX: Final = 15
_VERSION_ORDER_MAX: Final = 1 << 63
_MODIFIED_MS_MAX: Final = _VERSION_ORDER_MAX // 10**6
"""The latest modification time of a replica that fits a version's nanosecond sort order."""
_ARN: Final = re.compile(r"arn:aws[a-z-]*:s3:::(?:([^/]*)/)?([^/]+)")


class ReplicationRule(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """One replication rule, whose destination is `arn`.

    A legacy rule has no `priority`, has a bare `prefix` instead of a filter, and replicates delete
    markers. This is a stored format: only append fields.
    """

    id: str
    is_enabled: bool
    arn: str
    priority: int | None = None
    prefix: str | None = None
    tags: Tags = ()
    replicates_markers: bool | None = None  # None if unspecified
    storage_class: str = ""
    account: str = ""
    disabled: tuple[str, ...] = ()
    """The unsupported elements that the client set to Disabled, kept to be returned as given."""
    existing: bool | None = None
    """Whether existing versions are replicated too, or None if unspecified."""

    @property
    def destination(self) -> str:
        """The resource part of the destination's ARN: STORE/BUCKET."""
        return self.arn.rpartition(":")[2]


class Replication(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """A bucket's replication configuration. `role` is stored but unused.

    This is a stored format: only append fields.
    """

    role: str
    rules: tuple[ReplicationRule, ...]
    earlier: str = ""
    """The destination assumed for records from releases that allowed only one per bucket."""

    @property
    def destinations(self) -> dict[bytes, str]:
        """The destinations that the rules name, by destination id."""
        return {destination_id(name): name for name in {rule.destination for rule in self.rules}}

    @property
    def enabled_destinations(self) -> dict[bytes, str]:
        names = {rule.destination for rule in self.rules if rule.is_enabled}
        return {destination_id(name): name for name in sorted(names)}

    @property
    def legacy_destination(self) -> str:
        """The destination for data from single-destination releases, or "" if it is unknown."""
        names = {rule.destination for rule in self.rules}
        return self.earlier or (names.pop() if len(names) == 1 else "")


class ReplicationTarget(NamedTuple):
    """A replication target: the name of a remote ("" for this store) and a bucket in it."""

    remote: str
    bucket: str


class ReplicationStatus(StrEnum):
    """The values of `x-amz-replication-status`, also stored per version and destination."""

    PENDING = "PENDING"
    COMPLETED = "COMPLETED"
    FAILED = "FAILED"
    REPLICA = "REPLICA"


class ResyncScope(IntEnum):
    """The versions that a scan sends besides the outstanding ones. Each scope includes the lower."""

    NONE = 0
    COMPLETED = 1
    WITH_REPLICAS = 2
    ALL = 3
    """Also the versions that are older than their rule."""


class Attribute(StrEnum):
    """The replicated attributes that can change on a version, named like their S3 subresources."""

    TAGS = "tagging"
    RETENTION = "retention"
    LEGAL_HOLD = "legal-hold"


class AttributeChange(NamedTuple):
    """A request that sets an attribute. `replicated_ms` is its time if another store sent it."""

    attribute: Attribute
    replicated_ms: int | None = None


class ReplicaVersionStamp(NamedTuple):
    """The version id (b"" for the null version) and modification time that a replica keeps."""

    version_id: bytes
    modified_ms: int


def format_replica_header(replica: ReplicaVersionStamp) -> str:
    """Format a REPLICA_HEADER value: the version id and the time in Unix milliseconds."""
    return f"{format_version_id(replica.version_id)} {replica.modified_ms}"


def parse_replica_header(text: str) -> ReplicaVersionStamp | None:
    """Parse a REPLICA_HEADER value. Return None if it is malformed or out of range."""
    version, _, modified = text.partition(" ")
    if classify_version_id(version) is not VersionIdKind.NAMED:
        return None
    if not (modified.isascii() and modified.isdigit() and len(modified) <= _TIMESTAMP_DIGITS_MAX):
        return None
    if is_minio_version_id(version):
        return None
    version_id = version_bytes(version)
    if (
        version_id and order_from_version_id(version_id) > _VERSION_ORDER_MAX
    ):  # leave room for newer versions
        return None
    if int(modified) > _MODIFIED_MS_MAX:
        return None
    return ReplicaVersionStamp(version_id, int(modified))


def parse_changed_header(text: str) -> int | None:
    """Parse a CHANGED_HEADER value. Return None if it is malformed."""
    is_valid = text.isascii() and text.isdigit() and len(text) <= _TIMESTAMP_DIGITS_MAX
    return int(text) if is_valid else None


def format_destination_header(bucket_id: bytes, *, is_versioned: bool) -> str:
    return f"{bucket_id.hex()} {'versioned' if is_versioned else 'unversioned'}"


def parse_destination_header(text: str) -> tuple[str, bool | None]:
    """Return the bucket's id and whether it has versioning, or ("", None) if the text has neither."""
    words = text.split()
    return (words[0], words[1] == "versioned") if len(words) > 1 else ("", None)


def parse_destination_arn(arn: str) -> ReplicationTarget | None:
    """Parse a destination ARN, `arn:aws:s3:::REMOTE/BUCKET`. Return None if it is malformed."""
    found = _ARN.fullmatch(arn)
    return None if found is None else ReplicationTarget(found[1] or "", found[2])


def destination_id(name: str) -> bytes:
    """Return the short hash that identifies a replication destination in records and queue keys."""
    return sha256(name.encode()).digest()[:_DESTINATION_ID_SIZE_BYTES]


def matching_rules_by_destination(
    replication: Replication, key: str, tags: Tags, *, marker: bool = False
) -> dict[bytes, ReplicationRule]:
    """Return the rules that replicate a version or delete `marker` of a key, by destination id.

    If several matching rules have the same destination, the highest priority wins.
    """
    chosen: dict[str, ReplicationRule] = {}
    for rule in replication.rules:
        if rule.is_enabled and key.startswith(rule.prefix or "") and set(rule.tags) <= set(tags):
            other = chosen.get(rule.destination)
            if other is None or (rule.priority or 0) > (other.priority or 0):
                chosen[rule.destination] = rule
    return {
        destination_id(name): rule
        for name, rule in chosen.items()
        if not marker or rule.priority is None or rule.replicates_markers
    }


def overall_status(statuses: Iterable[str]) -> str:
    """Combine a version's per-destination statuses into one, or "" if there are none.

    Source: S3 User Guide, "Replication status if replicating to multiple destination buckets".
    """
    found = set(statuses)
    for status in (ReplicationStatus.FAILED, ReplicationStatus.PENDING):
        if status in found:
            return status
    return ReplicationStatus.COMPLETED if found else ""
