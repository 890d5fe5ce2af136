"""Event streams end when the listener loses access."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import aclosing

import pytest

from gateway.access.authorization import attach_authorizer
from gateway.domain.identity.iam import USER
from gateway.metadata.identities import grants
from gateway.metadata.identities.records import IamRecord
from gateway.operations.buckets import listen
from gateway.operations.buckets.listen import (
    ACCESS_CHECK_INTERVAL_SECONDS,
    EventStream,
    ListenInput,
)
from tests.support.doubles.gateway_app import context_of, s3_request
from tests.support.doubles.metadata_doubles import OWNER, Rig, stored

ALLOW = {
    "Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Action": "s3:Listen*", "Resource": "*"}],
}


async def delete_key(rig: Rig, key: str) -> None:
    await grants.delete_access_key(rig.metadata.identities, OWNER.account_id, "u", key)


async def delete_policy(rig: Rig, _: str) -> None:
    await grants.delete_inline_policy(rig.metadata.identities, OWNER.account_id, USER, "u", "p")


@pytest.mark.parametrize("bucket", ["bucket", None])
@pytest.mark.parametrize("revoke", [delete_key, delete_policy])
async def test_stream_ends_when_the_access_key_or_permission_is_removed(
    revoke: Callable[[Rig, str], Awaitable[None]],
    bucket: str | None,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(listen, "KEEP_ALIVE_SECONDS", 0.01)
    rig = Rig()
    await rig.ready()
    metadata, context = rig.metadata, context_of(rig)
    account = OWNER.account_id
    new = IamRecord(kind="", unique_id="", name="", path="/", created_ms=0)
    await metadata.identities.create(account, USER, "u", new)
    await grants.put_inline_policy(metadata.identities, account, USER, "u", "p", json.dumps(ALLOW))
    key = (await grants.create_access_key(metadata.identities, account, "u")).record.access_key
    identity = await metadata.identity(key)
    assert identity is not None
    request = s3_request(key=None)
    request.bucket = bucket
    action = "s3:ListenNotification" if bucket is None else "s3:ListenBucketNotification"
    principal = attach_authorizer(context, request, identity.principal, action)
    entry = None if bucket is None else await metadata.bucket(bucket, principal)
    stream = EventStream(context, ListenInput(principal, bucket, frozenset(), "", "", 0), entry)
    groups = stream.chunks()
    for _ in range(3):
        rig.clock.seconds += ACCESS_CHECK_INTERVAL_SECONDS
        await anext(groups)
    await revoke(rig, key)
    rig.clock.seconds += ACCESS_CHECK_INTERVAL_SECONDS
    async with asyncio.timeout(10):
        assert len([group async for group in groups]) <= 1


async def listen_to_account(rig: Rig, event: str) -> EventStream:
    """Create the bucket `secret` and the user `u`, who listens to all buckets."""
    await rig.ready()
    metadata, context, account = rig.metadata, context_of(rig), OWNER.account_id
    await metadata.create_bucket("secret", OWNER, "us-east-1")
    new = IamRecord(kind="", unique_id="", name="", path="/", created_ms=0)
    await metadata.identities.create(account, USER, "u", new)
    await grants.put_inline_policy(metadata.identities, account, USER, "u", "p", json.dumps(ALLOW))
    key = (await grants.create_access_key(metadata.identities, account, "u")).record.access_key
    identity = await metadata.identity(key)
    assert identity is not None
    request = s3_request(key=None)
    request.bucket = None
    principal = attach_authorizer(context, request, identity.principal, "s3:ListenNotification")
    params = ListenInput(principal, None, frozenset({event}), "", "", 0)
    return EventStream(context, params, None)


async def read_until_event_of_bucket(groups) -> list[str]:
    reported: list[str] = []
    while "bucket" not in reported:
        events = [json.loads(bytes(line)) for line in await anext(groups) if line != b" "]
        reported += (each["Records"][0]["s3"]["bucket"]["name"] for each in events)
    return reported


async def deny_secret(rig: Rig) -> None:
    deny = {"Effect": "Deny", "Action": "s3:*", "Resource": "arn:aws:s3:::secret"}
    policy = json.dumps({**ALLOW, "Statement": [deny]})
    await grants.put_inline_policy(
        rig.metadata.identities, OWNER.account_id, USER, "u", "deny", policy
    )


async def write_to_both_buckets(rig: Rig, key: str) -> None:
    for bucket in ("secret", "bucket"):
        entry, record = await rig.metadata.bucket(bucket, OWNER), rig.record()
        await rig.metadata.commits.commit(
            entry, entry.object_key(key), record, stored=stored(record)
        )


async def test_account_stream_omits_a_bucket_once_a_policy_denies_it() -> None:
    rig = Rig()
    stream = await listen_to_account(rig, "s3:ObjectCreated:*")
    async with asyncio.timeout(30), aclosing(stream.chunks()) as groups:
        await anext(groups)
        await write_to_both_buckets(rig, "a")
        assert await read_until_event_of_bucket(groups) == ["secret", "bucket"]
        await deny_secret(rig)
        rig.clock.seconds += ACCESS_CHECK_INTERVAL_SECONDS
        await anext(groups)
        await write_to_both_buckets(rig, "b")
        assert await read_until_event_of_bucket(groups) == ["bucket"]


@pytest.mark.parametrize("is_denied", [False, True])
async def test_account_stream_reports_the_last_events_of_a_deleted_bucket(is_denied: bool) -> None:
    rig = Rig()
    stream = await listen_to_account(rig, "s3:ObjectRemoved:*")
    await write_to_both_buckets(rig, "a")
    async with asyncio.timeout(30), aclosing(stream.chunks()) as groups:
        await anext(groups)
        if is_denied:
            await deny_secret(rig)
        rig.clock.seconds += ACCESS_CHECK_INTERVAL_SECONDS
        await anext(groups)
        for bucket in ("secret", "bucket"):
            entry, found = await rig.metadata.lookup(bucket, "a", OWNER)
            await rig.metadata.commits.delete(entry, entry.object_key("a"), previous=found)
        await rig.metadata.delete_bucket("secret", OWNER)
        expected = ["bucket"] if is_denied else ["secret", "bucket"]
        assert await read_until_event_of_bucket(groups) == expected
