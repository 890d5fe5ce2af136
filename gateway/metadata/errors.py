"""Errors of the metadata repository."""


class MetadataError(Exception):
    """Base class of metadata errors. An operation that raises one has changed nothing."""


class NoSuchBucket(MetadataError):
    """The bucket does not exist, or was deleted (and possibly recreated) during the request."""

    def __init__(self, bucket: str) -> None:
        super().__init__(f"there is no bucket {bucket!r}")
        self.bucket = bucket


class NotBucketOwner(MetadataError):
    """The bucket belongs to another account."""

    def __init__(self, bucket: str) -> None:
        super().__init__(f"bucket {bucket!r} belongs to another account")
        self.bucket = bucket


class BucketNameTaken(MetadataError):
    """Another account already owns a bucket with this name."""

    def __init__(self, bucket: str) -> None:
        super().__init__(f"bucket {bucket!r} already exists in another account")
        self.bucket = bucket


class BucketAlreadyOwned(MetadataError):
    """The caller already owns a bucket with this name, in `region`."""

    def __init__(self, bucket: str, region: str) -> None:
        super().__init__(f"you already own bucket {bucket!r}")
        self.bucket = bucket
        self.region = region


class BucketNotEmpty(MetadataError):
    """The bucket cannot be deleted because it holds objects, or versions if `versioned` is set."""

    def __init__(self, bucket: str, *, versioned: bool = False) -> None:
        super().__init__(f"bucket {bucket!r} is not empty")
        self.bucket = bucket
        self.versioned = versioned


class BucketBusy(MetadataError):
    """Concurrent requests kept changing the bucket until the retries ran out. Try again."""

    def __init__(self, bucket: str) -> None:
        super().__init__(f"bucket {bucket!r} is being changed by other requests; try again")
        self.bucket = bucket


class TooManyBuckets(MetadataError):
    """The account already owns the maximum number of buckets."""


class TooManyDeletedBuckets(MetadataError):
    """The account is at its bucket limit, counting deleted buckets that can still be restored."""


class NoSuchKey(MetadataError):
    """A conditional request requires an object that does not exist."""

    def __init__(self, key: bytes) -> None:
        super().__init__(f"object {key!r} does not exist")
        self.key = key


class PreconditionFailed(MetadataError):
    """The client's precondition is not met. `condition` is the name of its header."""

    def __init__(self, condition: str) -> None:
        super().__init__(f"precondition {condition} is not met")
        self.condition = condition


class ObjectLocked(MetadataError):
    """A retention period or legal hold prevents deleting the version."""

    def __init__(self, key: bytes) -> None:
        super().__init__(f"a version of {key!r} is locked")
        self.key = key


class QuotaExceeded(MetadataError):
    """The write would exceed the quota of its bucket or of the bucket's account."""


class QuotaInvalid(MetadataError):
    """The requested quota has no limit, or a limit out of range."""


class GarbageBacklogged(MetadataError):
    """The garbage backlog is full, so writes that add garbage are rejected. Try again later."""


class ConditionalConflict(MetadataError):
    """A conditional request ran out of retries because of concurrent writes. Try again."""


class TooMuchContention(MetadataError):
    """An unconditional request ran out of retries because of concurrent writes. Try again later."""


class CommitPreconditionFailed(MetadataError):
    """Metadata that a commit depends on has changed, so the commit must be prepared again.

    `key` is the changed key: that of the cluster map, of a request to repair a skipped drive (a
    damage mark), of a copy's source or of an upload.
    """

    def __init__(self, key: bytes) -> None:
        super().__init__(f"metadata key {key!r} changed before the commit")
        self.key = key


class NewKeyPredictionFailed(MetadataError):
    """A write skipped its lookup, but the key already exists or the cached bucket is stale.

    Nothing was committed. Look up the object and start the write again.
    """

    def __init__(self, bucket: str) -> None:
        super().__init__(f"a write to {bucket} wrongly assumed a new key in an unchanged bucket")


class BlobGroupReclaimed(MetadataError):
    """Garbage collection claimed a new blob as an orphan before its commit. Store it again."""

    def __init__(self, group: bytes) -> None:
        super().__init__(f"group {group.hex()} was reclaimed before its commit")
        self.group = group


class AccountExists(MetadataError):
    """An account with this name or access key already exists."""


class NoSuchAccount(MetadataError):
    """No account has this name or id."""


class AccountInUse(MetadataError):
    """The account cannot be deleted: it owns buckets or IAM entities, or is the root account."""


class AccountInvalid(MetadataError):
    """An account's name, email address or key is malformed."""


class DestinationInvalid(MetadataError):
    """A notification destination is malformed, or there are too many destinations."""


class DestinationExists(MetadataError):
    """A notification destination with this name already exists."""


class NoSuchDestination(MetadataError):
    """No notification destination has this name."""


class SecretDecryptionFailed(MetadataError):
    """A stored secret cannot be decrypted: the cluster key is wrong or the record is damaged."""


class SessionExpired(MetadataError):
    """The temporary credentials have expired. Request new ones."""

    def __init__(self, access_key: str) -> None:
        super().__init__(f"the session of {access_key} has expired")


class BucketHistoryOff(MetadataError):
    """The request needs the bucket's history, which is turned off."""

    def __init__(self, bucket: str) -> None:
        super().__init__(f"bucket {bucket!r} does not keep history")
        self.bucket = bucket


class BucketHistoryExpired(MetadataError):
    """The bucket's history does not reach back to the requested time or change."""


class BucketHistoryInvalid(MetadataError):
    """A retention time or snapshot name is malformed, or there are too many snapshots."""


class BucketHasHistory(MetadataError):
    """The bucket cannot be deleted, because its history is on or has not been deleted yet."""

    def __init__(self, bucket: str) -> None:
        super().__init__(
            f"bucket {bucket!r} keeps history, so it cannot be deleted. An administrator can bring"
            f" its objects back with `ostraka admin bucket rewind {bucket}`, or erase them"
            " by turning its history off"
        )
        self.bucket = bucket


class BucketIsRewinding(MetadataError):
    """The bucket cannot be deleted, because a rewind is restoring its objects."""

    def __init__(self, bucket: str) -> None:
        super().__init__(f"bucket {bucket!r} cannot be deleted until its running rewind has ended")
        self.bucket = bucket


class BucketHasSnapshots(MetadataError):
    """A bucket's history cannot be turned off while the bucket has snapshots."""

    def __init__(self, bucket: str) -> None:
        super().__init__(f"bucket {bucket!r} has snapshots, which need history; delete them first")
        self.bucket = bucket


class NoSuchBucketSnapshot(MetadataError):
    """The bucket has no snapshot with this name."""

    def __init__(self, bucket: str, name: str) -> None:
        super().__init__(f"bucket {bucket!r} has no snapshot {name!r}")
        self.bucket = bucket
        self.name = name


class BucketSnapshotExists(MetadataError):
    """The bucket already has a snapshot with this name."""

    def __init__(self, bucket: str, name: str) -> None:
        super().__init__(f"bucket {bucket!r} already has a snapshot {name!r}")
        self.bucket = bucket
        self.name = name


class CursorInvalid(MetadataError):
    """A cursor of the change feed is malformed or belongs to another bucket."""


class CursorExpired(MetadataError):
    """The changes after a cursor are no longer known, so the client must start again."""

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"the cursor has expired because {reason}; get a new cursor, then list the bucket again"
        )


class ChangesNotNumbered(MetadataError):
    """Too many of a bucket's changes still await their sequence numbers. Try again later."""


class SiteIsReadOnly(MetadataError):
    """A write has reached a site that is not the primary of its pair."""

    def __init__(self) -> None:
        super().__init__("this site is a standby or is being restored, and accepts no changes")


class SiteError(MetadataError):
    """The other site or the offsite provider is unreachable or refuses, or a role has changed."""
