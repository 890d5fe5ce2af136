"""Maps errors of the lower layers to S3 errors."""

from collections.abc import Callable

from gateway.blobs import errors as objects
from gateway.domain.encryption import EncryptionError, EncryptionErrorCode
from gateway.domain.policy.errors import MalformedPolicy
from gateway.domain.tags import TagError, TooManyTags
from gateway.kms import interface as kms
from gateway.metadata import errors as metadata
from gateway.metadata.keys import unescape
from gateway.metadata.records import ObjectRecordDamaged, RecordError, RecordTooNew
from gateway.s3.addressing import is_legacy_bucket_name
from gateway.s3.errors import ErrorCode, S3Error
from placement import errors as placement

ErrorMapping = ErrorCode | Callable[..., S3Error]


def _bucket_error_factory(code: ErrorCode) -> Callable[..., S3Error]:
    def build(error: Exception) -> S3Error:
        return S3Error(code, details={"BucketName": str(getattr(error, "bucket", ""))})

    return build


def _bucket_not_empty_error(error: metadata.BucketNotEmpty) -> S3Error:
    code = ErrorCode.BUCKET_NOT_EMPTY
    message = f"{code.message}. You must delete all versions in the bucket."
    return S3Error(code, message if error.versioned else None, details={"BucketName": error.bucket})


def _no_such_bucket(error: metadata.NoSuchBucket) -> S3Error:
    is_valid_name = is_legacy_bucket_name(error.bucket)
    code = ErrorCode.NO_SUCH_BUCKET if is_valid_name else ErrorCode.INVALID_BUCKET_NAME
    return _bucket_error_factory(code)(error)


def _no_such_key(error: metadata.NoSuchKey) -> S3Error:
    return S3Error(ErrorCode.NO_SUCH_KEY, details={"Key": unescape(error.key).decode()})


def _precondition_failed(error: metadata.PreconditionFailed) -> S3Error:
    return S3Error(ErrorCode.PRECONDITION_FAILED, details={"Condition": error.condition})


def _object_locked(_: metadata.ObjectLocked) -> S3Error:
    return S3Error(
        ErrorCode.ACCESS_DENIED, "Access Denied because object protected by object lock."
    )


def _quota_exceeded(error: metadata.QuotaExceeded) -> S3Error:
    return S3Error(ErrorCode.QUOTA_EXCEEDED, str(error))


def _invalid_tag(error: TagError) -> S3Error:
    details = {"TagKey": error.key} if error.key else {}
    return S3Error(ErrorCode.INVALID_TAG, error.reason, details=details)


def _too_many_tags(error: TooManyTags) -> S3Error:
    return S3Error(ErrorCode.BAD_REQUEST, error.reason)


_ENCRYPTION_ERROR_CODES = {
    EncryptionErrorCode.INVALID_ARGUMENT: ErrorCode.INVALID_ARGUMENT,
    EncryptionErrorCode.INVALID_REQUEST: ErrorCode.INVALID_REQUEST,
    EncryptionErrorCode.INVALID_ALGORITHM: ErrorCode.INVALID_ENCRYPTION_ALGORITHM,
    EncryptionErrorCode.ACCESS_DENIED: ErrorCode.ACCESS_DENIED,
    EncryptionErrorCode.NOT_IMPLEMENTED: ErrorCode.NOT_IMPLEMENTED,
    EncryptionErrorCode.MALFORMED_XML: ErrorCode.MALFORMED_XML,
}


def _encryption_error(error: EncryptionError) -> S3Error:
    details = {}
    if error.argument:
        details = {"ArgumentName": error.argument, "ArgumentValue": error.value}
    return S3Error(_ENCRYPTION_ERROR_CODES[error.code], error.message, details=details)


def _no_such_master_key(error: kms.KeyNotFound) -> S3Error:
    return S3Error(ErrorCode.KMS_KEY_NOT_FOUND, str(error))


def _malformed_policy(error: MalformedPolicy) -> S3Error:
    return S3Error(ErrorCode.MALFORMED_POLICY, str(error))


def _explained_error_factory(code: ErrorCode) -> Callable[..., S3Error]:
    """Return a factory for an error whose message is the exception's text as a sentence."""

    def build(error: Exception) -> S3Error:
        text = str(error)
        return S3Error(code, f"{text[:1].upper()}{text[1:]}.")

    return build


def _unavailable_error_factory(message: str) -> Callable[..., S3Error]:
    """Return a factory for a 503 error. SDKs print its message after their last retry."""
    return lambda _: S3Error(ErrorCode.SERVICE_UNAVAILABLE, message)


ERROR_MAP: dict[type[Exception], ErrorMapping] = {
    # Client errors
    TagError: _invalid_tag,
    TooManyTags: _too_many_tags,
    EncryptionError: _encryption_error,
    kms.KeyNotFound: _no_such_master_key,
    kms.KeyServiceDenied: ErrorCode.ACCESS_DENIED,
    kms.KeyServiceUnavailable: _unavailable_error_factory("The key service cannot be reached."),
    kms.KeyServiceError: ErrorCode.INTERNAL_ERROR,
    MalformedPolicy: _malformed_policy,
    metadata.NoSuchBucket: _no_such_bucket,
    metadata.NotBucketOwner: ErrorCode.ACCESS_DENIED,
    metadata.BucketNameTaken: _bucket_error_factory(ErrorCode.BUCKET_ALREADY_EXISTS),
    metadata.BucketAlreadyOwned: _bucket_error_factory(ErrorCode.BUCKET_ALREADY_OWNED_BY_YOU),
    metadata.BucketNotEmpty: _bucket_not_empty_error,
    metadata.TooManyBuckets: ErrorCode.TOO_MANY_BUCKETS,
    metadata.TooManyDeletedBuckets: _explained_error_factory(ErrorCode.TOO_MANY_BUCKETS),
    metadata.NoSuchKey: _no_such_key,
    metadata.PreconditionFailed: _precondition_failed,
    metadata.ObjectLocked: _object_locked,
    metadata.QuotaExceeded: _quota_exceeded,
    metadata.SessionExpired: ErrorCode.EXPIRED_TOKEN,
    metadata.SiteIsReadOnly: _explained_error_factory(ErrorCode.SITE_IS_READ_ONLY),
    metadata.SiteError: ErrorCode.SERVICE_UNAVAILABLE,
    # Bucket history
    metadata.BucketHasHistory: _explained_error_factory(ErrorCode.BUCKET_NOT_EMPTY),
    metadata.BucketIsRewinding: _explained_error_factory(ErrorCode.BUCKET_NOT_EMPTY),
    metadata.BucketHasSnapshots: _explained_error_factory(ErrorCode.INVALID_REQUEST),
    metadata.BucketHistoryExpired: _explained_error_factory(ErrorCode.INVALID_REQUEST),
    metadata.BucketHistoryInvalid: _explained_error_factory(ErrorCode.INVALID_REQUEST),
    metadata.BucketHistoryOff: _explained_error_factory(ErrorCode.INVALID_REQUEST),
    metadata.BucketSnapshotExists: _explained_error_factory(ErrorCode.INVALID_REQUEST),
    metadata.NoSuchBucketSnapshot: _explained_error_factory(ErrorCode.NO_SUCH_BUCKET),
    metadata.CursorInvalid: _explained_error_factory(ErrorCode.INVALID_CURSOR),
    metadata.CursorExpired: _explained_error_factory(ErrorCode.EXPIRED_CURSOR),
    metadata.ChangesNotNumbered: _unavailable_error_factory(
        "The keeper has not yet ordered the bucket's recent changes. Try again later."
    ),
    # Lost races, which SDKs retry
    metadata.ConditionalConflict: ErrorCode.CONDITIONAL_REQUEST_CONFLICT,
    metadata.BucketBusy: ErrorCode.OPERATION_ABORTED,
    metadata.TooMuchContention: ErrorCode.SLOW_DOWN,
    metadata.GarbageBacklogged: ErrorCode.SLOW_DOWN,
    metadata.CommitPreconditionFailed: ErrorCode.OPERATION_ABORTED,
    metadata.NewKeyPredictionFailed: ErrorCode.OPERATION_ABORTED,
    metadata.BlobGroupReclaimed: ErrorCode.SERVICE_UNAVAILABLE,
    # Accounts are managed on the admin port, so the caller's can be deleted mid-request
    metadata.NoSuchAccount: ErrorCode.ACCESS_DENIED,
    metadata.AccountExists: ErrorCode.OPERATION_ABORTED,
    metadata.AccountInUse: ErrorCode.OPERATION_ABORTED,
    metadata.QuotaInvalid: ErrorCode.INVALID_REQUEST,
    metadata.AccountInvalid: ErrorCode.INVALID_REQUEST,
    metadata.DestinationInvalid: ErrorCode.INVALID_REQUEST,
    metadata.DestinationExists: ErrorCode.OPERATION_ABORTED,
    metadata.NoSuchDestination: ErrorCode.INVALID_ARGUMENT,
    metadata.SecretDecryptionFailed: ErrorCode.INTERNAL_ERROR,
    metadata.MetadataError: ErrorCode.INTERNAL_ERROR,
    ObjectRecordDamaged: lambda _: S3Error(
        ErrorCode.INTERNAL_ERROR,
        "The metadata of this object is damaged. Upload the object again, or delete it.",
    ),
    RecordTooNew: lambda _: S3Error(
        ErrorCode.INTERNAL_ERROR,
        "This metadata needs a later release. If none has ever run here, it is damaged.",
    ),
    RecordError: ErrorCode.INTERNAL_ERROR,
    # Storage and metadata store failures
    placement.MetastoreUnavailable: _unavailable_error_factory(
        "The store's metadata cannot be reached."
    ),
    placement.MetastoreFull: _unavailable_error_factory(
        "The store is full: there is no room for more metadata. Reads and deletes still work."
    ),
    placement.MetastoreDenied: ErrorCode.SERVICE_UNAVAILABLE,
    placement.MetadataFormatTooNew: ErrorCode.SERVICE_UNAVAILABLE,
    placement.OutcomeUnknown: ErrorCode.SERVICE_UNAVAILABLE,
    placement.PeerUnavailable: ErrorCode.SERVICE_UNAVAILABLE,
    placement.RevisionCompacted: ErrorCode.SERVICE_UNAVAILABLE,
    placement.LeaseNotFound: ErrorCode.SERVICE_UNAVAILABLE,
    placement.ErasureCodingError: ErrorCode.INTERNAL_ERROR,
    placement.RequestTooLarge: ErrorCode.INTERNAL_ERROR,
    placement.DuplicateKey: ErrorCode.INTERNAL_ERROR,
    placement.ProtocolError: ErrorCode.INTERNAL_ERROR,
    placement.PlacementError: ErrorCode.INTERNAL_ERROR,
    objects.DriveClassFull: _unavailable_error_factory(
        "The drive class that this bucket or storage class uses is full. Delete objects, use "
        "another storage class, or add drives of that class."
    ),
    objects.DriveClassUnavailable: _unavailable_error_factory(
        "Too few drives are accepting writes in the drive class that this bucket or storage class "
        "uses. Reads may still work."
    ),
    objects.StoreFull: _unavailable_error_factory(
        "The store is full: its drives have no room for new objects. Delete objects or add "
        "drives. Space from deleted objects becomes available after about 30 seconds."
    ),
    objects.NotEnoughDrives: _unavailable_error_factory(
        "Too few drives are accepting writes. Reads may still work."
    ),
    objects.WriteQuorumMissed: ErrorCode.SERVICE_UNAVAILABLE,
    objects.PlacementChanged: ErrorCode.SERVICE_UNAVAILABLE,
    objects.BlobUnavailable: _unavailable_error_factory(
        "Too many drives that hold this object are offline. It can be read when they are back "
        "online."
    ),
    objects.BlobDamaged: _unavailable_error_factory(
        "This object cannot be read because too much of its data is missing or damaged. Contact "
        "the operator of the store."
    ),
    objects.ObjectsError: ErrorCode.INTERNAL_ERROR,
}


def to_s3_error(error: Exception) -> S3Error | None:
    """Convert a lower layer's exception to an S3Error. Return None if it is unexpected (a bug)."""
    if isinstance(error, S3Error):
        return error
    for kind in type(error).__mro__:
        mapping = ERROR_MAP.get(kind)
        if mapping is None:
            continue
        return S3Error(mapping) if isinstance(mapping, ErrorCode) else mapping(error)
    return None
