"""Which headers and parameters each operation uses, among those that policy conditions can test.

A condition must not see a value that the operation ignores. A caller could otherwise add that value
to any request in order to satisfy the condition.
"""

from typing import Final

_ACL_HEADERS: Final = (
    *("x-amz-acl", "x-amz-grant-full-control", "x-amz-grant-read", "x-amz-grant-read-acp"),
    *("x-amz-grant-write", "x-amz-grant-write-acp"),
)
_CUSTOMER_KEY: Final = "x-amz-server-side-encryption-customer-algorithm"
_OBJECT_HEADERS: Final = (
    *_ACL_HEADERS,
    *("x-amz-storage-class", "x-amz-server-side-encryption"),
    *("x-amz-server-side-encryption-aws-kms-key-id", _CUSTOMER_KEY),
    "x-amz-website-redirect-location",
)
_BUCKET_HEADERS: Final = ("x-amz-object-ownership", "x-amz-bucket-namespace")
_ETAG_CONDITIONS: Final = ("if-match", "if-none-match")
_COPY_SOURCE: Final = "x-amz-copy-source"
_METADATA_DIRECTIVE: Final = "x-amz-metadata-directive"
_LISTING: Final = ("prefix", "delimiter", "max-keys")

NEW_OBJECT_HEADERS: Final = (
    *_OBJECT_HEADERS,
    *("x-amz-tagging", "x-amz-object-lock-mode", "x-amz-object-lock-retain-until-date"),
    "x-amz-object-lock-legal-hold",
)
"""Headers that describe a new object. A multipart upload has them only in its first request."""
HEADERS_WITH_CONDITION_KEYS: Final = (
    *_OBJECT_HEADERS,
    *_BUCKET_HEADERS,
    *_ETAG_CONDITIONS,
    _METADATA_DIRECTIVE,
)
"""Headers whose value is that of the condition key "s3:" followed by their name."""
UPLOAD_STEPS: Final = frozenset({"CreateMultipartUpload", "UploadPart", "UploadPartCopy"})
"""Operations that need s3:PutObject but do not create an object yet."""

_OPERATIONS_BY_INPUTS: Final[dict[tuple[str, ...], tuple[str, ...]]] = {
    NEW_OBJECT_HEADERS: (
        *("PutObject", "PutObjectExtract", "PostObject", "CopyObject", "CreateMultipartUpload"),
    ),
    _ACL_HEADERS: ("CreateBucket", "PutBucketAcl", "PutObjectAcl"),
    _BUCKET_HEADERS: ("CreateBucket",),
    # An upload's steps ignore these conditions, but its completion is authorized with its own.
    _ETAG_CONDITIONS: (
        *("PutObject", "PutObjectExtract", "PostObject", "CopyObject", "RenameObject"),
        *("GetObject", "HeadObject", "CompleteMultipartUpload", *UPLOAD_STEPS),
    ),
    ("if-match",): ("DeleteObject",),
    (_CUSTOMER_KEY,): ("GetObject", "HeadObject", "GetObjectAttributes", "ListParts"),
    (_COPY_SOURCE,): ("CopyObject", "UploadPartCopy"),
    (_METADATA_DIRECTIVE,): ("CopyObject",),
    # HeadBucket tells a caller who may list one folder no more than a listing of that folder does.
    _LISTING: ("ListObjects", "ListObjectsV2", "ListObjectVersions", "HeadBucket"),
    ("prefix", "delimiter"): ("ListMultipartUploads",),
    ("prefix", "max-keys"): ("ListBucketChanges",),
    ("prefix",): ("ListBuckets", "ListenNotification", "ListenBucketNotification"),
    ("versionId",): (
        *("GetObject", "HeadObject", "DeleteObject", "GetObjectAttributes"),
        *("GetObjectAcl", "PutObjectAcl", "UpdateObjectEncryption"),
        *("GetObjectTagging", "PutObjectTagging", "DeleteObjectTagging"),
        *("GetObjectRetention", "PutObjectRetention", "GetObjectLegalHold", "PutObjectLegalHold"),
    ),
    # IAM and STS
    ("ExternalId",): ("AssumeRole",),
    ("RoleSessionName", "DurationSeconds"): ("AssumeRole", "AssumeRoleWithWebIdentity"),
    ("PolicyArn",): (
        *("AttachUserPolicy", "AttachGroupPolicy", "AttachRolePolicy"),
        *("DetachUserPolicy", "DetachGroupPolicy", "DetachRolePolicy"),
        *("GetPolicy", "DeletePolicy", "ListEntitiesForPolicy", "SetDefaultPolicyVersion"),
        *("CreatePolicyVersion", "GetPolicyVersion", "DeletePolicyVersion", "ListPolicyVersions"),
        *("TagPolicy", "UntagPolicy", "ListPolicyTags"),
    ),
    ("Tags",): (
        *("CreateUser", "CreateRole", "CreatePolicy", "CreateOpenIDConnectProvider"),
        *("TagUser", "TagRole", "TagPolicy", "TagOpenIDConnectProvider"),
    ),
    ("TagKeys",): ("UntagUser", "UntagRole", "UntagPolicy", "UntagOpenIDConnectProvider"),
}
_INPUTS: Final = frozenset(
    (operation, name)
    for names, operations in _OPERATIONS_BY_INPUTS.items()
    for operation in operations
    for name in names
)


def is_input_of(operation: str, name: str) -> bool:
    """Return whether an S3, IAM or STS operation uses the header or parameter with this name."""
    return (operation, name) in _INPUTS
