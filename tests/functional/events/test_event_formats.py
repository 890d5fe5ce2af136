"""A notification rule keeps the event format that it had in the release that stored it."""

import asyncio
import zlib
from typing import Any

import msgspec
import pytest

from gateway.metadata import keys
from placement.metastore.interface import Put, Range, Txn, prefix_end
from tests.functional.history_fixtures import create_kept_bucket
from tests.support.store_metadata import metadata_of
from tests.support.waiting import eventually
from tests.support.webhook_server import WebhookServer, notify

CREATED = "s3:ObjectCreated:*"
BUCKET_FIELDS = {"0.2.0": 26, "0.3.0": 27}
RULE_FIELDS, NOTIFICATIONS_FIELD = 6, 20


@pytest.fixture
def webhook(store):
    server: Any = WebhookServer()
    server.arn = f"arn:minio:sqs::hook-{server.port}:webhook"
    store.admin("destination", "create", f"hook-{server.port}", server.url)
    yield server
    store.admin("destination", "delete", f"hook-{server.port}")
    server.close()


def to_release(release, bucket_fields):
    """Remove the fields that an earlier release did not write from a bucket and its rules."""
    fields = bucket_fields[: BUCKET_FIELDS[release]]
    if fields[NOTIFICATIONS_FIELD]:
        rules = msgspec.msgpack.decode(zlib.decompress(fields[NOTIFICATIONS_FIELD]))
        packed = msgspec.msgpack.encode([rule[:RULE_FIELDS] for rule in rules])
        fields[NOTIFICATIONS_FIELD] = zlib.compress(packed)
    return fields


async def store_as(release, store, bucket):
    """Rewrite a bucket's record, and the settings in its history, as a release stored them."""
    async with metadata_of(store) as metastore:
        (found,) = (await metastore.range(Range(keys.bucket(bucket)))).kvs
        fields = to_release(release, msgspec.msgpack.decode(found.value[1:]))
        puts = [Put(found.key, found.value[:1] + msgspec.msgpack.encode(fields))]
        prefix = keys.PAST_SETTINGS + fields[0]
        for kv in (await metastore.range(Range(prefix, prefix_end(prefix)))).kvs:
            past, *rest = msgspec.msgpack.decode(kv.value[1:])
            value = msgspec.msgpack.encode([to_release(release, past), *rest])
            puts.append(Put(kv.key, kv.value[:1] + value))
        await metastore.txn(Txn((), tuple(puts)))


def next_event_source(s3, bucket, webhook):
    count = len(webhook.records)
    s3.put_object(Bucket=bucket, Key="key")
    eventually(lambda: len(webhook.records) > count, 30)
    return webhook.records[-1]["eventSource"]


def is_named_by_doctor(store, bucket):
    return f"set-format {bucket} all" in " ".join(store.run_admin("doctor").output.split())


def test_rule_from_0_2_0_keeps_the_format_of_aws(store, s3, bucket, webhook):
    notify(s3, bucket, webhook.arn, CREATED)
    asyncio.run(store_as("0.2.0", store, bucket))
    assert next_event_source(s3, bucket, webhook) == "aws:s3"
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    without_id = {"QueueConfigurations": [{"QueueArn": webhook.arn, "Events": [CREATED]}]}
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=without_id)
    assert next_event_source(s3, bucket, webhook) == "aws:s3"


def test_doctor_offers_a_choice_only_for_rules_from_0_3_0(store, s3, bucket, webhook):
    notify(s3, bucket, webhook.arn, CREATED)
    assert next_event_source(s3, bucket, webhook) == "minio:s3"
    assert not is_named_by_doctor(store, bucket)

    asyncio.run(store_as("0.3.0", store, bucket))
    assert next_event_source(s3, bucket, webhook) == "minio:s3"
    assert is_named_by_doctor(store, bucket)
    mistyped = store.run_admin("destination", "set-format", bucket, "al", "aws")
    assert "no notification rule with the ID al." in mistyped.output
    store.admin("destination", "set-format", bucket, "all", "aws")
    assert next_event_source(s3, bucket, webhook) == "aws:s3"
    assert not is_named_by_doctor(store, bucket)


def test_rewind_restores_a_rule_from_0_2_0_with_its_format(store, webhook, account):
    s3 = store.client(account["access_key"], account["secret_key"])
    bucket = create_kept_bucket(store, s3, "rewound-rules")
    notify(s3, bucket, webhook.arn, CREATED)
    store.admin("bucket", "snapshot", "create", bucket, "before")
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration={})
    asyncio.run(store_as("0.2.0", store, bucket))
    store.admin("bucket", "rewind", bucket, "--to", "before", "--settings")
    assert next_event_source(s3, bucket, webhook) == "aws:s3"
