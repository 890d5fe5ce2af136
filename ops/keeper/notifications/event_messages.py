"""The messages that destinations receive, with a record in AWS's or in MinIO's format.

Sources: S3 User Guide, "Event message structure" (version 2.1; 2.2 for replication; 2.3 for
lifecycle, tags and ACLs) and "Receiving replication failure events with Amazon S3 Event
Notifications"; MinIO's documentation of bucket notifications (`EventName` and `Key`, which every
message has) and the messages of a MinIO server.
"""

import hashlib
import json
from typing import Any
from urllib.parse import quote_plus

from gateway.metadata.objects.event_queue import (
    DELETE_EVENT,
    MARKER_CREATED_EVENT,
    TEST_EVENT,
    TRANSITION_EVENT,
    EventRecord,
    MinioEventDetails,
)
from gateway.s3.headers import (
    DEFAULT_CONTENT_TYPE,
    METADATA_PREFIX,
    capitalize_header,
    format_iso8601,
    header_to_text,
)

_METADATA_ONLY_EVENT_FAMILIES = ("ObjectTagging", "ObjectAcl")
"""Event families that do not change an object's data."""
_EVENT_VERSION_BY_FAMILY = {
    "Replication": "2.2",
    **dict.fromkeys(
        ("LifecycleExpiration", TRANSITION_EVENT, *_METADATA_ONLY_EVENT_FAMILIES), "2.3"
    ),
}
"""The `eventVersion` of each event family that does not use 2.1."""
_EMPTY_ETAG = hashlib.md5(usedforsecurity=False).hexdigest()


def encode_event_message(event: EventRecord, order: int) -> bytes:
    """Return an event's JSON message. `order` is its sequencer, which grows with each change."""
    if event.event == TEST_EVENT:
        fields: dict[str, Any] = {
            "Service": "Amazon S3",
            "Event": f"s3:{TEST_EVENT}",
            "Time": format_iso8601(event.at_ms),
            "Bucket": event.bucket,
            "RequestId": event.request_id,
            "HostId": event.host_id,
        }
    else:
        record = _build_event_record(event, order)
        if event.minio is not None:
            _convert_to_minio_record(record, event, event.minio)
        fields = {
            "EventName": f"s3:{event.event}",
            "Key": f"{event.bucket}/{event.key}",
            "Records": [record],
        }
    return json.dumps(fields, ensure_ascii=False, separators=(",", ":")).encode()


def _build_event_record(event: EventRecord, order: int) -> dict[str, Any]:
    return {
        "eventVersion": _EVENT_VERSION_BY_FAMILY.get(event.event.partition(":")[0], "2.1"),
        "eventSource": "aws:s3",
        "awsRegion": event.region,
        "eventTime": format_iso8601(event.at_ms),
        "eventName": event.event,
        "userIdentity": {"principalId": event.principal},
        "requestParameters": {"sourceIPAddress": event.remote},
        "responseElements": {"x-amz-request-id": event.request_id, "x-amz-id-2": event.host_id},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": event.rule_id,
            "bucket": {
                "name": event.bucket,
                "ownerIdentity": {"principalId": event.owner},
                "arn": f"arn:aws:s3:::{event.bucket}",
            },
            "object": _build_object_field(event, order),
        },
        **_event_type_extra_fields(event),
    }


def _convert_to_minio_record(
    record: dict[str, Any], event: EventRecord, details: MinioEventDetails
) -> None:
    """Change a record from AWS's format to MinIO's. Fields that MinIO lacks are kept."""
    record |= {
        "eventVersion": "2.0",
        "eventSource": "minio:s3",
        "eventName": f"s3:{event.event}",
        "source": {"host": event.remote, "port": "", "userAgent": ""},
    }
    record["requestParameters"] |= {"principalId": event.principal, "region": event.region}
    fields = record["s3"]["object"]
    fields["key"] = quote_plus(event.key)
    if details.content_type is not None:
        content_type = details.content_type or DEFAULT_CONTENT_TYPE
        headers = [("content-type", content_type), *details.headers]
        headers += [
            (capitalize_header(METADATA_PREFIX + name), value) for name, value in details.metadata
        ]
        metadata = {name: header_to_text(value) for name, value in headers}
        fields |= {"contentType": metadata["content-type"], "userMetadata": metadata}


def _event_type_extra_fields(event: EventRecord) -> dict[str, Any]:
    """Return the extra fields of lifecycle transition and replication events."""
    if event.event == TRANSITION_EVENT:
        moved = {"destinationStorageClass": event.storage_class or "STANDARD"}
        return {"lifecycleEventData": {"transitionEventData": moved}}
    failed = event.replication
    if failed is None:
        return {}
    fields = {
        "replicationRuleId": failed.rule_id,
        "destinationBucket": failed.destination,
        "s3Operation": "OBJECT_PUT",
        "requestTime": format_iso8601(failed.made_ms),
        "failureReason": failed.reason,
    }
    return {"replicationEventData": fields}


def _build_object_field(event: EventRecord, order: int) -> dict[str, Any]:
    """Return the `object` field. The key is form-encoded, and only writes report a size."""
    fields: dict[str, Any] = {"key": quote_plus(event.key, safe="/*")}
    family, _, kind = event.event.partition(":")
    if family in _METADATA_ONLY_EVENT_FAMILIES:
        fields["eTag"] = event.etag
    elif kind == MARKER_CREATED_EVENT:
        fields["eTag"] = _EMPTY_ETAG
    elif kind != DELETE_EVENT:
        fields |= {"size": event.size_bytes, "eTag": event.etag}
    if event.version:
        fields["versionId"] = event.version
    return {**fields, "sequencer": f"{order:016X}"}
