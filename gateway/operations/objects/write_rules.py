"""The rules in which a client's write, a replica and an imported version differ."""

from typing import Final, NamedTuple

from gateway.access.authorization import access_denied, is_action_allowed
from gateway.domain.object_lock import ObjectLock
from gateway.metadata.entries import BucketEntry
from gateway.operations.objects.lock_headers import resolve_version_lock
from gateway.s3.message import Principal
from placement.runtime.clock import Clock


class WriteRules(NamedTuple):
    """The rules for one kind of writer."""

    may_append: bool = False
    needs_checksum_if_locked: bool = False
    """An import or a replicating MinIO server has a checksum only if the original upload had one."""
    drops_expired_retention: bool = False
    """MinIO still sends a retention that has ended."""
    keeps_lock: bool = False
    """The lock is stored as it is given: it may have expired, and gets no default."""
    allows_small_parts: bool = False

    def requested_lock(self, lock: ObjectLock, clock: Clock) -> ObjectLock:
        if (
            self.drops_expired_retention
            and lock.retention
            and lock.retention[1] <= clock.machine_ms()
        ):
            return ObjectLock(None, lock.legal_hold)
        return lock

    def resolve_lock(
        self, entry: BucketEntry, lock: ObjectLock, principal: Principal, key: str, clock: Clock
    ) -> ObjectLock:
        """Return a new version's lock. Avoiding the default needs the permission to set one."""
        bucket = entry.record
        if not (self.keeps_lock and bucket.object_lock):
            return resolve_version_lock(bucket, self.requested_lock(lock, clock), clock)
        if bucket.lock_default and not is_action_allowed(
            principal, entry, "s3:PutObjectRetention", key
        ):
            raise access_denied()
        return lock


_CLIENT: Final = WriteRules(may_append=True, needs_checksum_if_locked=True)
_REPLICA: Final = WriteRules(drops_expired_retention=True)
_IMPORT: Final = WriteRules(keeps_lock=True, allows_small_parts=True)


def write_rules_for(imported: object | None, replica: object | None) -> WriteRules:
    """Return the rules for a request, given its marks of an import and of a replica."""
    return _IMPORT if imported is not None else _CLIENT if replica is None else _REPLICA
