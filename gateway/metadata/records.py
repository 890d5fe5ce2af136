"""Stored metadata records: a version byte followed by a MessagePack array.

Within a version, fields may only be appended, with defaults. Any other change needs a new version
in the record's `VERSIONS`. The fixtures in tests/golden check that every version stays
readable.
"""

import struct
from collections.abc import Sequence
from typing import Annotated, ClassVar

import msgspec

from gateway.domain.bucket_logging import LoggingTarget
from gateway.domain.imports import ImportMark, public_version_id
from gateway.domain.storage.ciphertext import plain_size
from gateway.domain.storage_classes import RecordedScheme

_VERSION_BYTES = [bytes([version]) for version in range(16)]
"""The first bytes that are reserved for format versions. Any other is damage."""
_ABSENT_FIELD = msgspec.Raw()


class Record(msgspec.Struct, array_like=True, frozen=True, kw_only=True, gc=False):
    """Base class of all stored records."""

    VERSIONS: ClassVar[tuple[int, ...]] = (1,)
    """The format versions that this release reads. So far, they all have the same layout."""

    def format_version(self) -> int:
        """Return the lowest version that shuts out the releases that would misread this record.

        Such a release may still be running, for example on a removed machine.
        """
        return 1


class BlobRef(Record, frozen=True, kw_only=True):
    """A blob's id, erasure-coding scheme and size.

    k = 1 means m + 1 full copies. `size_bytes` is the stored size, which for an encrypted blob is
    the size of the ciphertext.
    """

    blob: bytes
    k: int
    m: int
    stripe_size_bytes: int
    size_bytes: int


class BlobCompression(Record, frozen=True, kw_only=True):
    """How a blob's content was compressed, before any encryption (`gateway.domain.storage.frames`).

    To read it, one also needs the size that clients see, which the object or part records.
    """

    frame_size_bytes: Annotated[int, msgspec.Meta(gt=0)]


class PartRef(Record, frozen=True, kw_only=True):
    """One part of a multipart object.

    `number` is the client's part number. `salt` is used to derive an encrypted part's key
    (`gateway.blobs.content.encrypted`), and is b"" if the part is not encrypted.
    """

    number: int
    data: BlobRef
    checksum: bytes = b""
    salt: bytes = b""
    plain_size_bytes: int = 0  # the size that clients see, or 0 if `data` and `salt` imply it
    compression: BlobCompression | None = None

    @property
    def size_bytes(self) -> int:
        """The part's size as clients see it."""
        size = self.data.size_bytes
        return self.plain_size_bytes or (plain_size(size) if self.salt else size)

    @property
    def saved_bytes(self) -> int:
        """The number of bytes by which compression has shrunk the part."""
        if self.compression is None:
            return 0
        size = self.data.size_bytes
        return self.size_bytes - (plain_size(size) if self.salt else size)


class Checksum(Record, frozen=True, kw_only=True):
    """An object's additional checksum.

    `algorithm` is S3's name, such as "CRC32C". `type` is FULL_OBJECT or COMPOSITE. `value` is the
    raw digest. `parts` is the part count of a COMPOSITE checksum, shown as "-N".
    """

    algorithm: str
    type: str
    value: bytes
    parts: int = 0


def _legal_hold_state(record: ObjectRecord | UploadRecord) -> bool | None:
    return True if record.legal_hold else False if record.hold_lifted else None


class ObjectRecord(Record, frozen=True, kw_only=True):
    """An object version. `gateway.metadata.content` interprets the fields that locate its data."""

    VERSIONS = (1, 2)

    owner: str  # account id
    group: bytes  # the unit of garbage collection: the blob's or upload's id
    size_bytes: int
    etag: bytes  # MD5, or MD5 of MD5s
    etag_parts: int = 0  # if positive, the ETag ends in "-N"
    modified_ms: int
    commit_id: bytes  # 8 random bytes, used to resolve unknown outcomes
    data: BlobRef | None = None
    parts: tuple[PartRef, ...] = ()
    manifest: BlobRef | None = None
    checksum: Checksum | None = None
    content_type: str = ""  # "" means the default, binary/octet-stream
    headers: tuple[tuple[str, str], ...] = ()  # other content headers, lower case
    metadata: tuple[tuple[str, str], ...] = ()  # x-amz-meta-*, without the prefix
    storage_class: str = ""  # "" means STANDARD
    version_id: bytes = b""  # "" is the null version
    order: int = 0  # orders the versions of a key
    tags: tuple[tuple[str, str], ...] = ()
    retention: tuple[str, int] | None = None
    legal_hold: bool = False
    encryption: bytes = b""  # an encoded EncryptionEnvelope, or b"" if not encrypted
    delete_marker: bool = False
    group_owner: bytes = b""  # the key of the group's first owner, if not this record;
    # `r/<group>/<this record's key>` then exists as long as this record
    acl: tuple[tuple[str, str], ...] | None = None  # (account id or group, permission); None
    # means that only the owner has access
    scheme: RecordedScheme | None = None  # that of its class or bucket; None means
    # the default. Each blob has its actual scheme, which may be narrower or copies
    hold_lifted: bool = False  # a legal hold was explicitly set to off
    replication: str = ""  # a ReplicationStatus, or "" if no rule applies
    replicas: tuple[tuple[bytes, str], ...] = ()  # see `buckets.replica_state`;
    # legacy records with a single destination have () and use only `replication`
    imported: ImportMark | None = None
    changed_by: str = ""  # only in bucket history: the requester that replaced or deleted it
    compression: BlobCompression | None = None  # of `data`; each part has its own
    saved_bytes: int = 0  # `size_bytes` minus the size of its blobs before encryption
    is_appended: bool = False  # if so, its parts are not those that a client uploaded
    linked_parts: int = 0  # how many of the last `parts` each have a group of their own

    def format_version(self) -> int:
        """Readers of version 1 would return compressed bytes, and drop the fields of appends."""
        if self.compression or self.saved_bytes or self.is_appended:
            return 2
        return 2 if self.parts and any(part.compression for part in self.parts) else 1

    @property
    def public_version_id(self) -> bytes:
        """The version id that clients see."""
        return public_version_id(self.version_id, self.imported)

    @property
    def hold(self) -> bool | None:
        """The legal hold: True if on, False if set to off, and None if never set.

        Old records also give None for a hold that was set to off.
        """
        return _legal_hold_state(self)


class UnreadableRecord(ObjectRecord, frozen=True, kw_only=True):
    """A placeholder for an object record that cannot be decoded (`gateway.metadata.unreadable`).

    Encoding it returns the original bytes, `stored`.
    """

    stored: bytes


class ListedChecksum(Record, frozen=True, kw_only=True):
    """The leading fields of a Checksum, which are all that listings need."""

    algorithm: str
    type: str


class ListedObject(Record, frozen=True, kw_only=True):
    """The leading fields of an ObjectRecord, for listings. `Raw` fields are not decoded."""

    owner: str
    group: msgspec.Raw
    size_bytes: int
    etag: bytes
    etag_parts: int
    modified_ms: int
    commit_id: msgspec.Raw
    data: msgspec.Raw
    parts: msgspec.Raw
    manifest: msgspec.Raw
    checksum: ListedChecksum | None
    content_type: msgspec.Raw
    headers: msgspec.Raw
    metadata: msgspec.Raw
    storage_class: str


class ListedVersion(ListedObject, frozen=True, kw_only=True):
    """The fields of an ObjectRecord for version listings. Old records lack the last ones."""

    version_id: bytes
    order: int
    tags: msgspec.Raw
    retention: msgspec.Raw
    legal_hold: msgspec.Raw
    encryption: msgspec.Raw
    delete_marker: bool
    group_owner: msgspec.Raw = _ABSENT_FIELD
    acl: msgspec.Raw = _ABSENT_FIELD
    scheme: msgspec.Raw = _ABSENT_FIELD
    hold_lifted: bool = False
    replication: msgspec.Raw = _ABSENT_FIELD
    replicas: msgspec.Raw = _ABSENT_FIELD
    imported: ImportMark | None = None
    changed_by: msgspec.Raw = _ABSENT_FIELD
    compression: msgspec.Raw = _ABSENT_FIELD
    saved_bytes: int = 0


class BucketEncryption(Record, frozen=True, kw_only=True):
    """A bucket's default encryption, for requests that specify none.

    `algorithm` is AES256, aws:kms, or "" if the rule only blocks. `blocked` lists the encryption
    types that requests may not use.
    """

    algorithm: str
    key_id: str = ""
    bucket_key: bool = False
    blocked: tuple[str, ...] = ()


class EncryptionEnvelope(Record, frozen=True, kw_only=True):
    """An object's encryption parameters, stored encoded in `ObjectRecord.encryption`.

    `kind` is AES256 (SSE-S3), aws:kms, SSE-C or at-rest (store-wide encryption that the client did
    not request). `wrapped_key` is the object's data key, wrapped by the key service under `key_id`
    or by the customer's key. `key_md5` is the base64 MD5 of the customer's key. `context` is the
    KMS encryption context as canonical JSON. `cipher` identifies the data format: 1 is AES-256-GCM
    in blocks (`gateway.domain.storage.ciphertext`).
    """

    kind: str
    wrapped_key: bytes
    key_id: str = ""
    key_md5: str = ""
    context: str = ""
    bucket_key: bool = False
    cipher: int = 1


class KmsKeyVersion(Record, frozen=True, kw_only=True):
    """One version of a master key, encrypted under the sealing key named `sealing_key`."""

    sealed: bytes
    sealing_key: str
    created_ms: int


class KmsKeyRecord(Record, frozen=True, kw_only=True):
    """A master key of the local key ring.

    The latest version wraps data keys, and every version can unwrap. Versions are numbered from 1.
    """

    key_id: str
    created_ms: int
    versions: tuple[KmsKeyVersion, ...]


class PolicyPrincipal(Record, frozen=True, kw_only=True):
    """A user or role as written in a policy, with its unique id at the time the policy was saved.

    For a role session, the id is followed by ":" and the session name.
    """

    written: str
    unique_id: str
    account_id: str


class BucketHistorySettings(Record, frozen=True, kw_only=True):
    """The settings of a bucket's history (`gateway.metadata.bucket_history`).

    `keep_seconds` is 0 once history is turned off, until the keeper has deleted what it held.
    `started_us` is when it was last turned on. Each bucket snapshot starts a new `generation`.
    """

    keep_seconds: int
    started_us: int
    generation: int
    generation_started_us: int
    settings_changed_us: int = 0  # keeps the times of recorded settings in commit order
    is_default: bool = False  # it comes from the store's default, so clients may delete the bucket
    deleted_us: int = 0  # set while the bucket is deleted
    deleted_by: str = ""
    renamed_generation: int = 0  # the first one after an undelete under another name

    @property
    def is_on(self) -> bool:
        return self.keep_seconds > 0


class BucketRecord(Record, frozen=True, kw_only=True):
    """A bucket and its settings. `settings_revision` increases with each change of settings."""

    VERSIONS = (1, 2)

    bucket_id: bytes
    owner: str  # account id
    region: str
    created_ms: int
    home: str = ""
    versioning: str = ""  # "", Enabled, Suspended
    object_lock: bool = False
    ownership: str = "BucketOwnerEnforced"  # "" (unset) behaves like ObjectWriter
    settings_revision: int = 1
    tags: tuple[tuple[str, str], ...] = ()
    policy: bytes = b""  # the document as the client sent it, compressed (zlib)
    acl: tuple[tuple[str, str], ...] | None = None  # see ObjectRecord.acl
    public_access_block: tuple[bool, bool, bool, bool] | None = None  # BlockPublicAcls,
    # IgnorePublicAcls, BlockPublicPolicy, RestrictPublicBuckets
    encryption: BucketEncryption | None = None
    lock_default: tuple[str, int, str] | None = None  # default retention: mode, count, unit
    cors: bytes = b""  # see `gateway.metadata.buckets.cors`
    lifecycle: bytes = b""  # see `gateway.metadata.buckets.lifecycle`
    website: bytes = b""  # see `gateway.metadata.buckets.website`
    scheme: RecordedScheme | None = None  # for STANDARD; None means the default
    acceleration_suspended: bool = False  # only recorded; acceleration is not supported
    notifications: bytes = b""  # see `gateway.metadata.buckets.notifications`
    logging: LoggingTarget | None = None
    inventories: bytes = b""  # see `gateway.metadata.buckets.inventories`
    replication: bytes = b""  # see `gateway.metadata.buckets.replication`
    policy_principals: tuple[PolicyPrincipal, ...] = ()  # the principals in `policy`
    history: BucketHistorySettings | None = None
    compression: str = ""  # a CompressionMode, or "" for the store's default

    def format_version(self) -> int:
        """Readers of version 1 would write to the bucket without recording the change."""
        return 1 if self.history is None else 2

    @property
    def has_default_history(self) -> bool:
        return self.history is not None and self.history.is_default and self.history.is_on


class AccountRecord(Record, frozen=True, kw_only=True):
    """An account, which owns buckets and IAM entities. `canonical_id` is 64 hex digits."""

    account_id: str
    canonical_id: str
    name: str
    email: str
    created_ms: int
    access_keys: tuple[str, ...] = ()
    is_root: bool = False
    retired_keys: tuple[bytes, ...] = ()
    """Digests of the root keys that a rotation has replaced. No configuration brings them back."""


class ServiceAccountRecord(Record, frozen=True, kw_only=True):
    """The settings of an access key that is a service account.

    `policy` restricts the parent's permissions unless it is empty. `minio_policy` is the original
    from which it was translated, if any. Both are compressed. `origin` is as in `IamRecord`.
    """

    active: bool = True
    policy: bytes = b""
    minio_policy: bytes = b""
    name: str = ""
    description: str = ""
    origin: str = ""


class AccessKeyRecord(Record, frozen=True, kw_only=True):
    """An access key, with its secret encrypted under the sealing key named `sealing_key`.

    `user_id` is empty for an account's root. `expires_ms` is 0 if the key never expires.
    `active` is always false for a service account, so that earlier releases reject the key.
    `created_by` is the requester who set the secret, if that is known, and `grant_ids` are the
    owner's grants of admin rights at that time.
    """

    access_key: str
    account_id: str
    sealed_secret: bytes
    sealing_key: str
    created_ms: int
    user_id: str = ""
    active: bool = True
    expires_ms: int = 0
    service_account: ServiceAccountRecord | None = None
    created_by: str = ""
    grant_ids: tuple[str, ...] = ()
    is_revoked: bool = False

    @property
    def is_active(self) -> bool:
        return self.active if self.service_account is None else self.service_account.active


class UploadRecord(Record, frozen=True, kw_only=True):
    """A multipart upload, whose `state` is open, completing or done.

    `token` is a digest of the part list of the running or finished completion. `result` is the
    completed object's record without its blobs.
    """

    upload_id: bytes
    owner: str
    initiator: str
    created_ms: int
    state: str = "open"
    token: bytes = b""
    checksum_algorithm: str = ""
    checksum_type: str = ""
    content_type: str = ""
    headers: tuple[tuple[str, str], ...] = ()
    metadata: tuple[tuple[str, str], ...] = ()
    storage_class: str = ""
    result: ObjectRecord | None = None
    manifest: BlobRef | None = None
    completing_ms: int = 0
    tags: tuple[tuple[str, str], ...] = ()
    acl: tuple[tuple[str, str], ...] | None = None  # for the completed object
    encryption: bytes = b""  # for the completed object
    retention: tuple[str, int] | None = None  # for the completed object
    legal_hold: bool = False
    scheme: RecordedScheme | None = None  # for all parts; see ObjectRecord.scheme
    hold_lifted: bool = False  # for the completed object
    begun_with: tuple[tuple[str, str], ...] = ()  # initial headers that policies can test
    source_version: bytes = b""  # the version's UUID, if a MinIO server is replicating it
    initiator_id: str = ""  # the user's or role's id; "" for root and in old records
    imported: bytes = b""  # the source and upload digest of an ImportRequest

    @property
    def hold(self) -> bool | None:
        """The legal hold requested for the object: True, False, or None if unspecified."""
        return _legal_hold_state(self)


class PartRecord(Record, frozen=True, kw_only=True):
    """One uploaded part.

    `checksum` uses the upload's algorithm, or CRC64NVME if it has none. In that case `declared`
    holds any other checksum that the client sent. `number` identifies the part when this record is
    read from a shard's envelope.
    """

    VERSIONS = (1, 2)

    data: BlobRef
    etag: bytes
    modified_ms: int
    commit_id: bytes
    checksum: bytes = b""
    narrow: bool = False
    number: int = 0
    declared_algorithm: str = ""
    declared: bytes = b""
    salt: bytes = b""
    encryption: bytes = b""  # the upload's, for recovery from a shard's envelope
    plain_size_bytes: int = 0  # see PartRef
    compression: BlobCompression | None = None

    def format_version(self) -> int:
        return 1 if self.compression is None else 2

    @property
    def size_bytes(self) -> int:
        """The part's size as clients see it."""
        size = self.data.size_bytes
        return self.plain_size_bytes or (plain_size(size) if self.salt else size)


class GarbageRecord(Record, frozen=True, kw_only=True):
    """A garbage entry: blobs to delete once no reader can still be using them.

    If `group` is set, the entry covers a whole blob group. It may be deleted only if `r/<group>/`
    is empty and its first owner, `owner_key`, does not use it. `manifest` is a blob that lists more
    parts to delete. `commit_id` comes from the deleted record, so that its writer can resolve an
    unknown outcome. `claimed` means that nothing can use the blobs again and their shards may be
    deleted. `skips_grace` means that no reader can have used the group within the grace period.
    `is_moved` means that its object still exists, with a copy of the data.
    """

    commit_id: bytes
    queued_ms: int
    blobs: tuple[BlobRef, ...] = ()
    manifest: BlobRef | None = None
    group: bytes = b""
    owner_key: bytes = b""
    claimed: bool = False
    skips_grace: bool = False
    is_moved: bool = False


class CurrentMapEpochRecord(Record, frozen=True, kw_only=True):
    """The newest epoch of the cluster map."""

    epoch: int


_encoder = msgspec.msgpack.Encoder()
_decoders: dict[type[Record], msgspec.msgpack.Decoder[Record]] = {}


# These decode concatenated records as one array: the version byte is a valid MessagePack integer.
_listed_decoder = msgspec.msgpack.Decoder(list[int | ListedObject])
_versions_decoder = msgspec.msgpack.Decoder(list[int | ListedVersion])


_MSGPACK_ARRAY_HEADER = struct.Struct(">BI")
"""The header of a MessagePack array: 0xdd and the number of elements."""


class RecordError(ValueError):
    """A stored record is damaged or has an unsupported format version."""


class RecordTooNew(RecordError):
    """A stored record has the format version of a later release."""


class ObjectRecordDamaged(RecordError):
    """An object's record cannot be decoded. Overwrite or delete the object."""


def encode(record: Record) -> bytes:
    """Encode a record for storage: a version byte, then MessagePack."""
    if type(record) is UnreadableRecord:
        return record.stored
    return _VERSION_BYTES[record.format_version()] + _encoder.encode(record)


def is_too_new(kind: type[Record], data: bytes) -> bool:
    """Return whether a stored record has a format version of a later release."""
    return data[:1] in _VERSION_BYTES[max(kind.VERSIONS) + 1 :]


def decode[R: Record](kind: type[R], data: bytes) -> R:
    """Decode a stored record. Raises RecordTooNew, or RecordError if it is damaged."""
    if not data or data[0] not in kind.VERSIONS:
        if is_too_new(kind, data):
            raise RecordTooNew(
                f"a stored {kind.__name__} of format version {data[0]} needs a later release"
            )
        raise RecordError(f"damaged {kind.__name__}: it has no format version")
    decoder = _decoders.get(kind)
    if decoder is None:
        decoder = _decoders[kind] = msgspec.msgpack.Decoder(kind)
    try:
        return decoder.decode(data[1:])  # type: ignore[return-value]
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise RecordError(f"damaged {kind.__name__}: {error}") from error


def decode_listed_objects(values: Sequence[bytes]) -> list[ListedObject]:
    """Decode the fields that object listings need from many records. Raises RecordError."""
    return _decode_many(ListedObject, values, _listed_decoder)


def decode_versions(values: Sequence[bytes]) -> list[ListedVersion]:
    """Decode the fields that version listings need from many records. Raises RecordError."""
    return _decode_many(ListedVersion, values, _versions_decoder)


def _decode_many[R: Record](
    kind: type[R], values: Sequence[bytes], decoder: msgspec.msgpack.Decoder[list[int | R]]
) -> list[R]:
    """Decode many records with one decoder call, which is cheaper than one call per record."""
    try:
        found = decoder.decode(_MSGPACK_ARRAY_HEADER.pack(0xDD, 2 * len(values)) + b"".join(values))
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise RecordError(f"damaged ObjectRecord: {error}") from error
    versions, heads = found[::2], found[1::2]
    supported = sum(map(versions.count, ObjectRecord.VERSIONS))
    if supported != len(values) or set(map(type, heads)) - {kind}:
        raise RecordError("a stored ObjectRecord is damaged or needs a later release")
    return heads  # type: ignore[return-value]
