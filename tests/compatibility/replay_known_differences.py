"""The differences from earlier releases that the replay permits, each with its reason."""

from tests.compatibility.replay_comparison import KnownDifference
from tests.support.releases import RELEASES

FIRST, BEFORE_0_3 = RELEASES[:1], RELEASES[:3]
REJECTED = "20[04] -> 501 NotImplemented"

CORRECTIONS = (
    KnownDifference(
        BEFORE_0_3,
        "GetPart .* -> 501 NotImplemented",
        "The request was answered as ListParts.",
    ),
    KnownDifference(
        BEFORE_0_3[1:],
        "GetBucketDefaultStorageClass .* -> 501 NotImplemented",
        "The request was answered as ListObjects.",
    ),
    KnownDifference(
        BEFORE_0_3,
        rf"DeleteObject root plain \?partNumber=2: {REJECTED}",
        "A request that named one part deleted the whole object.",
    ),
    KnownDifference(
        BEFORE_0_3,
        r"(PutObject|CopyObject|CreateMultipartUpload|DeleteObject) \w+ \w+"
        rf" x-minio-source-(mtime|etag):\S+: {REJECTED}",
        "The write reported success, but ignored the requested time or ETag.",
    ),
    KnownDifference(
        BEFORE_0_3,
        rf"DeleteObject \w+ (versioned|locked) x-minio-force-delete:true: {REJECTED}",
        "A request to delete all versions reported success, but only added a delete marker.",
    ),
    KnownDifference(
        FIRST,
        r".*: (HostId|Records.0.responseElements.x-amz-id-2) '' -> VARYING",
        "The host ID in events was empty.",
    ),
)
"""The release's result was wrong."""

DISAGREEMENTS = (
    KnownDifference(
        FIRST,
        "CreateMultipartUpload anonymous (public|acls) ordinary: 200 -> 403 AccessDenied",
        "All later releases require a signature for this operation, whatever is granted.",
    ),
    KnownDifference(
        BEFORE_0_3,
        r"(List\w+|HeadBucket|GetBucketLocation|GetObjectTagging|CreateMultipartUpload) \w+ \w+"
        r" \?(new-feature|usage): (200|403 AccessDenied) -> 501( NotImplemented)?",
        "Since 0.3.0, a request that may name an unknown subresource runs as no other operation.",
    ),
    KnownDifference(
        BEFORE_0_3,
        "PutBucketNotificationConfiguration root new minio-arn: 1 events -> 0 events",
        "Since 0.3.0, a new rule with a MinIO ARN sends no test event.",
    ),
    KnownDifference(
        BEFORE_0_3,
        r"PutObject root new minio-arn: Records.0.(event(Name|Source|Version)|s3.object.key"
        r"|\S+ absent) .*",
        "Since 0.3.0, a new rule with a MinIO ARN sends MinIO's format. Stored rules keep theirs.",
    ),
)
"""Releases differ from each other, and the working tree follows the last one."""

KNOWN_DIFFERENCES = (*CORRECTIONS, *DISAGREEMENTS)
