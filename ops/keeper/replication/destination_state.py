"""The stored findings about a replication destination, and the rule for its resync. Pure."""

from collections.abc import Sequence
from typing import NamedTuple

from gateway.domain.replication import ResyncScope
from gateway.metadata.records import Record


class DestinationIdentity(Record, frozen=True, kw_only=True):
    """The values that distinguish a bucket from a later one of the same name. "" is unknown."""

    bucket_id: str = ""
    created: str = ""


class SkippedCount(Record, frozen=True, kw_only=True):
    """The number of current objects that match a rule, but are under SSE-KMS or SSE-C.

    `rules` is a digest of the rules that it was counted for. While a count is in progress, `after`
    is the last key read, and `found` is its result so far.
    """

    rules: bytes = b""
    objects: int = 0
    after: bytes = b""
    found: int = 0


class DestinationRecord(Record, frozen=True, kw_only=True):
    """The last findings about one destination of a bucket. They outlive the bucket's rules."""

    identity: DestinationIdentity = DestinationIdentity()
    lacks_versioning: bool = False
    skipped: SkippedCount = SkippedCount()
    interrupted: ResyncScope = ResyncScope.NONE  # a resync whose rule was removed


class IdentityVerdict(NamedTuple):
    """The identity to store, and whether to start a resync or to warn that one may be needed."""

    identity: DestinationIdentity
    needs_resync: bool = False
    lacks_objects: bool = False


def is_same_bucket(known: DestinationIdentity, seen: DestinationIdentity) -> bool:
    return known == seen != DestinationIdentity()


def evaluate_identity(
    known: DestinationIdentity, seen: DestinationIdentity, sample: Sequence[bool | None]
) -> IdentityVerdict:
    """Decide whether a destination was rebuilt.

    `sample` says, for a few COMPLETED objects, whether the destination has them. Their absence is no
    proof, because it may delete objects on purpose. Neither is a new creation date, because AWS
    changes it with a bucket's policy.
    """
    if is_same_bucket(known, seen):
        return IdentityVerdict(known)
    if known.bucket_id and seen.bucket_id:
        return IdentityVerdict(seen, needs_resync=True)
    unknown = DestinationIdentity()
    if unknown not in (known, seen):
        # An upgrade of the destination replaces the date with an id.
        is_intact = all(sample) and (bool(sample) or not (known.created and seen.created))
        return IdentityVerdict(seen, needs_resync=not is_intact)
    if sample and all(each is False for each in sample):
        return IdentityVerdict(known, lacks_objects=True)
    return IdentityVerdict(known if seen == unknown else seen)
