"""Unsupported S3 operations, for which the router returns NotImplemented.

Without these entries, a request such as `PUT /bucket/key?annotation` would be routed to PutObject.
Remove an entry when its operation is implemented, even in part. Source: the S3 API's service model.
"""

from typing import Final, NamedTuple

from gateway.operation import ResourceKind, RouteMatch


class UnsupportedOperation(NamedTuple):
    """The name of an unsupported S3 operation and the requests that select it."""

    name: str
    match: RouteMatch


def _build_entries(
    resource: ResourceKind, table: tuple[tuple[str, str, tuple[str, ...]], ...]
) -> tuple[UnsupportedOperation, ...]:
    return tuple(
        UnsupportedOperation(name, RouteMatch(method, resource, query))
        for name, method, query in table
    )


_BUCKET_OPERATIONS: Final = _build_entries(
    ResourceKind.BUCKET,
    (
        ("CreateBucketMetadataConfiguration", "POST", ("metadataConfiguration",)),
        ("CreateBucketMetadataTableConfiguration", "POST", ("metadataTable",)),
        ("CreateSession", "GET", ("session",)),
        ("DeleteBucketMetadataConfiguration", "DELETE", ("metadataConfiguration",)),
        ("DeleteBucketMetadataTableConfiguration", "DELETE", ("metadataTable",)),
        ("GetBucketDefaultStorageClass", "GET", ("default-storage-class",)),
        ("GetBucketMetadataConfiguration", "GET", ("metadataConfiguration",)),
        ("GetBucketMetadataTableConfiguration", "GET", ("metadataTable",)),
        ("PutBucketAnalyticsConfiguration", "PUT", ("analytics",)),
        ("PutBucketDefaultStorageClass", "PUT", ("default-storage-class",)),
        ("PutBucketIntelligentTieringConfiguration", "PUT", ("intelligent-tiering",)),
        ("PutBucketMetricsConfiguration", "PUT", ("metrics",)),
        ("UpdateBucketMetadataAnnotationTableConfiguration", "PUT", ("metadataAnnotationTable",)),
        ("UpdateBucketMetadataInventoryTableConfiguration", "PUT", ("metadataInventoryTable",)),
        ("UpdateBucketMetadataJournalTableConfiguration", "PUT", ("metadataJournalTable",)),
    ),
)

_OBJECT_OPERATIONS: Final = _build_entries(
    ResourceKind.OBJECT,
    (
        ("DeleteObjectAnnotation", "DELETE", ("annotation",)),
        ("GetObjectAnnotation", "GET", ("annotation", "annotationName")),
        ("GetObjectTorrent", "GET", ("torrent",)),
        ("GetPart", "GET", ("part", "partNumber", "uploadId")),
        ("ListObjectAnnotations", "GET", ("annotation",)),
        ("PutObjectAnnotation", "PUT", ("annotation",)),
        ("RestoreObject", "POST", ("restore",)),
        ("SelectObjectContent", "POST", ("select",)),
    ),
)

UNSUPPORTED: Final[tuple[UnsupportedOperation, ...]] = _BUCKET_OPERATIONS + _OBJECT_OPERATIONS
