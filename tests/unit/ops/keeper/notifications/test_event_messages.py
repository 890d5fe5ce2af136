"""Notification messages match messages recorded from AWS."""

import json

import msgspec
import pytest

from gateway.metadata.objects.event_queue import EventRecord, FailedReplication
from ops.keeper.notifications.event_messages import encode_event_message

SIZE, ETAG = {"size": 9}, {"eTag": "437b930db84b8079c2dd804a71936b5f"}
NOTHING = {"eTag": "d41d8cd98f00b204e9800998ecf8427e"}


@pytest.mark.parametrize(
    ("event", "version", "fields"),
    [
        ("ObjectCreated:Put", "2.1", SIZE | ETAG),
        ("ObjectCreated:CompleteMultipartUpload", "2.1", SIZE | ETAG),
        ("ObjectRemoved:Delete", "2.1", {}),
        ("ObjectRemoved:DeleteMarkerCreated", "2.1", NOTHING),
        ("LifecycleExpiration:Delete", "2.3", {}),
        ("LifecycleTransition", "2.3", SIZE | ETAG),
        ("Replication:OperationFailedReplication", "2.2", SIZE | ETAG),
        ("ObjectTagging:Put", "2.3", ETAG),
        ("ObjectTagging:Delete", "2.3", ETAG),
        ("ObjectAcl:Put", "2.3", ETAG),
    ],
)
def test_message_describes_the_object(event: str, version: str, fields: dict[str, object]) -> None:
    record = EventRecord(
        event=event,
        rule_id="rule",
        bucket="b",
        owner="1",
        region="us-east-1",
        at_ms=0,
        principal="p",
        remote="r",
        request_id="id",
        key="a b@c/d",
        size_bytes=9,
        etag=str(ETAG["eTag"]),
        version="v",
    )
    message = json.loads(encode_event_message(record, 255))
    assert (message["EventName"], message["Key"]) == (f"s3:{event}", "b/a b@c/d")
    (only,) = message["Records"]
    assert (only["eventName"], only["eventVersion"]) == (event, version)
    named = {"key": "a+b%40c/d", "versionId": "v", "sequencer": "00000000000000FF"}
    assert only["s3"]["object"] == named | fields


def test_transitions_and_failed_replications_carry_their_data() -> None:
    plain = EventRecord(
        event="LifecycleTransition",
        rule_id="rule",
        bucket="b",
        owner="1",
        region="us-east-1",
        at_ms=0,
        principal="s3.amazonaws.com",
        remote="s3.amazonaws.com",
        request_id="id",
        host_id="host",
        storage_class="STANDARD_IA",
    )
    (fields,) = json.loads(encode_event_message(plain, 1))["Records"]
    assert fields["responseElements"] == {"x-amz-request-id": "id", "x-amz-id-2": "host"}
    moved = {"destinationStorageClass": "STANDARD_IA"}
    assert fields["lifecycleEventData"] == {"transitionEventData": moved}
    failed = msgspec.structs.replace(
        plain,
        event="Replication:OperationFailedReplication",
        replication=FailedReplication(
            rule_id="far", destination="arn:aws:s3:::far/b", made_ms=1, reason="EntityTooLarge"
        ),
    )
    (fields,) = json.loads(encode_event_message(failed, 1))["Records"]
    assert "lifecycleEventData" not in fields
    assert fields["replicationEventData"] == {
        "replicationRuleId": "far",
        "destinationBucket": "arn:aws:s3:::far/b",
        "s3Operation": "OBJECT_PUT",
        "requestTime": "1970-01-01T00:00:00.001Z",
        "failureReason": "EntityTooLarge",
    }
