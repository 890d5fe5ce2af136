"""Authorization before a request body is read."""

import json
import time
from contextlib import nullcontext
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec
import pytest

from gateway.access.authorization import (
    ANONYMOUS,
    attach_authorizer,
    authorize_before_body,
    can_use_owner_fast_path,
    get_authorizer,
    is_action_allowed,
)
from gateway.app import Gateway
from gateway.http.message import HttpRequest
from gateway.iam.operator_actions import run_operator_action
from gateway.metadata.errors import NotBucketOwner
from gateway.metadata.records import ObjectRecord
from gateway.metrics import RequestCounts
from gateway.operations.registry import OPERATIONS
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import NO_FAST_PATH, Principal, S3Response
from gateway.s3.payload import BytesBody
from gateway.s3.signature import UNSIGNED_PAYLOAD
from gateway.s3.signing import SigningCredentials, authorization_header, presign_target
from tests.support.doubles.authorization import (
    UnreadableBody,
    create_rig,
    send_request,
    set_bucket_policy,
)
from tests.support.doubles.gateway_app import context_of, s3_request
from tests.support.doubles.metadata_doubles import OWNER, Rig, stored
from tests.support.doubles.multipart_service import Service, text_of
from tests.support.doubles.post_forms import FORM_TYPE, form, signed_v2, signed_v4

RECENT_SIGV4_ONLY = b"""{"Version":"2012-10-17","Statement":[
{"Effect":"Deny","Principal":"*","Action":"s3:PutObject","Resource":"arn:aws:s3:::bucket/*",
"Condition":{"NumericGreaterThan":{"s3:signatureAge":"600000"}}},
{"Effect":"Deny","Principal":"*","Action":"s3:PutObject","Resource":"arn:aws:s3:::bucket/*",
"Condition":{"StringEquals":{"s3:signatureversion":"AWS"}}}]}"""
OTHER = Principal("222222222222", "b" * 64, "other", "", "AKIAOTHER")


async def put(rig: Rig, key: str, **changes: Any) -> None:
    entry, previous = await rig.metadata.lookup("bucket", key, OWNER)
    record: ObjectRecord = msgspec.structs.replace(rig.record(), **changes)
    await rig.metadata.commits.commit(
        entry, entry.object_key(key), record, stored=stored(record), previous=previous
    )


async def test_only_the_owners_root_in_a_plain_bucket_takes_the_fast_path() -> None:
    rig = await create_rig()
    await put(rig, "k")
    context = context_of(rig)
    assert can_use_owner_fast_path(context, s3_request(), OWNER)
    assert not can_use_owner_fast_path(context, s3_request(), OTHER)
    assert not can_use_owner_fast_path(context, s3_request(x_amz_expected_bucket_owner="1"), OWNER)
    user = msgspec.structs.replace(OWNER, user="u", fast_path_account="")
    assert user.fast_path_account == NO_FAST_PATH
    assert not can_use_owner_fast_path(context, s3_request(), user)
    await set_bucket_policy(rig)
    assert not can_use_owner_fast_path(context, s3_request(), OWNER)


async def test_policy_set_through_another_gateway_is_enforced() -> None:
    rig = await create_rig()
    await put(rig, "k")
    stale = rig.gateway()
    await stale.lookup("bucket", "k", OWNER)
    await set_bucket_policy(rig)
    with pytest.raises(NotBucketOwner):
        await stale.lookup("bucket", "k", OWNER)
    with pytest.raises(NotBucketOwner):
        await stale.bucket("bucket", OWNER)


async def test_another_accounts_object_in_own_bucket_needs_authorization() -> None:
    rig = await create_rig()
    await put(rig, "theirs", owner=OTHER.account_id)
    with pytest.raises(NotBucketOwner):
        await rig.metadata.lookup("bucket", "theirs", OWNER)
    context = context_of(rig)
    reading = attach_authorizer(context, s3_request(key="theirs"), OWNER, "s3:GetObject")
    with pytest.raises(S3Error) as caught:
        await rig.metadata.lookup("bucket", "theirs", reading)
    assert caught.value.code is ErrorCode.ACCESS_DENIED
    deleting = attach_authorizer(context, s3_request(key="theirs"), OWNER, "s3:DeleteObject")
    assert (await rig.metadata.lookup("bucket", "theirs", deleting))[1] is not None


async def test_version_owner_is_checked_before_the_new_acl_is_read() -> None:
    rig = await create_rig()
    await put(rig, "theirs", owner=OTHER.account_id)
    await put(rig, "mine")
    context = context_of(rig)
    for key, is_allowed in (("theirs", True), ("mine", False), ("missing", False)):
        for version in ({}, {"versionId": "null"}):
            request = s3_request("PUT", key)
            request.query = {"acl": "", **version}
            principal = attach_authorizer(context, request, OTHER, "s3:PutObjectAcl")
            with nullcontext() if is_allowed else pytest.raises(S3Error):
                await authorize_before_body(context, request, principal)


async def user_with(rig: Rig, name: str, *statements: dict[str, Any]) -> tuple[str, str]:
    """Create a user whose policy has these statements, and return its access key and secret."""
    document = json.dumps({"Version": "2012-10-17", "Statement": statements})
    parameters = {"UserName": name, "PolicyName": "p", "PolicyDocument": document}
    await run_operator_action(rig.metadata, "root", "CreateUser", parameters)
    await run_operator_action(rig.metadata, "root", "PutUserPolicy", parameters)
    created: Any = await run_operator_action(rig.metadata, "root", "CreateAccessKey", parameters)
    return created["AccessKey"]["AccessKeyId"], created["AccessKey"]["SecretAccessKey"]


async def test_policy_can_restrict_the_region_of_new_buckets() -> None:
    rig = await create_rig()
    gateway = Gateway(context_of(rig), OPERATIONS, domains=(), counts=RequestCounts())
    may = {"Effect": "Allow", "Action": "s3:CreateBucket", "Resource": "arn:aws:s3:::*"}
    for region, status in (("us-east-1", 200), ("sa-east-1", 403)):
        in_region = {"Condition": {"StringLike": {"s3:LocationConstraint": region}}}
        keys = await user_with(rig, region, may | in_region)
        body = (
            b"<CreateBucketConfiguration><LocationConstraint>us-east-1</LocationConstraint>"
            b"</CreateBucketConfiguration>"
        )
        response = await send_request(gateway, signed(rig, "PUT", f"/new-{region}", body, *keys))
        assert response.status == status


async def test_policy_can_require_tags_on_new_buckets() -> None:
    rig = await create_rig()
    gateway = Gateway(context_of(rig), OPERATIONS, domains=(), counts=RequestCounts())
    may = {"Effect": "Allow", "Action": ["s3:CreateBucket", "s3:TagResource"], "Resource": "*"}
    red = {"StringEquals": {"aws:RequestTag/team": "red"}}
    only = {"ForAllValues:StringEquals": {"aws:TagKeys": ["team"]}}
    keys = await user_with(rig, "u", may | {"Condition": red | only})
    for number, (tags, status) in enumerate(
        [
            ({"team": "red"}, 200),
            ({"team": "blue"}, 403),
            ({}, 403),
            ({"team": "red", "a": "b"}, 403),
        ]
    ):
        tags_xml = "".join(f"<Tag><Key>{k}</Key><Value>{v}</Value></Tag>" for k, v in tags.items())
        inside = f"<Tags>{tags_xml}</Tags>" if tags_xml else ""
        body = f"<CreateBucketConfiguration>{inside}</CreateBucketConfiguration>".encode()
        response = await send_request(gateway, signed(rig, "PUT", f"/new-{number}", body, *keys))
        assert response.status == status


async def test_policy_can_restrict_inventory_fields() -> None:
    rig = await create_rig()
    gateway = Gateway(context_of(rig), OPERATIONS, domains=(), counts=RequestCounts())
    fields = {"s3:InventoryAccessibleOptionalFields": ["Size", "ETag"]}
    keys = await user_with(
        rig,
        "u",
        {"Effect": "Allow", "Action": "s3:*", "Resource": "*"},
        {
            "Effect": "Deny",
            "Action": "s3:PutInventoryConfiguration",
            "Resource": "*",
            "Condition": {"ForAnyValue:StringNotEquals": fields},
        },
    )
    for field, status in (("Size", 200), ("LastModifiedDate", 403)):
        body = (
            "<InventoryConfiguration><Destination><S3BucketDestination><Format>CSV</Format>"
            "<Bucket>arn:aws:s3:::bucket</Bucket></S3BucketDestination></Destination>"
            "<IsEnabled>true</IsEnabled><Id>x</Id><IncludedObjectVersions>All</IncludedObjectVersions>"
            f"<OptionalFields><Field>{field}</Field></OptionalFields>"
            "<Schedule><Frequency>Daily</Frequency></Schedule></InventoryConfiguration>"
        ).encode()
        http = signed(rig, "PUT", "/bucket?inventory=&id=x", body, *keys)
        assert (await send_request(gateway, http)).status == status
    assert (
        await send_request(gateway, signed(rig, "DELETE", "/bucket?inventory=&id=x", b"", *keys))
    ).status == 204


async def test_upload_initiator_may_list_parts_and_abort(tmp_path: Path) -> None:
    """This holds for a user who may only put objects, unless a policy denies it."""
    service = Service(tmp_path)
    await service.start()
    rig = service.rig
    gateway = Gateway(service.context, OPERATIONS, domains=(), counts=RequestCounts())
    store = {"Effect": "Allow", "Action": "s3:PutObject", "Resource": "*"}
    never = {"Effect": "Deny", "Action": "s3:AbortMultipartUpload", "Resource": "*"}
    keys = {
        name: await user_with(rig, name, *statements)
        for name, statements in {
            "one": [store],
            "other": [store],
            "bound": [store, never],
        }.items()
    }

    async def send(name: str, method: str, target: str) -> S3Response:
        return await send_request(gateway, signed(rig, method, target, b"", *keys[name]))

    for begins, name, listed, aborted in (
        ("one", "other", 403, 403),
        ("one", "one", 200, 204),
        ("bound", "bound", 200, 403),
    ):
        initiated = await send(begins, "POST", "/bucket/k?uploads=")
        target = f"/bucket/k?uploadId={text_of(initiated, 'UploadId')}"
        assert (await send(name, "GET", target)).status == listed
        assert (await send(name, "DELETE", target)).status == aborted
    await service.close()


async def test_anonymous_upload_is_authorized_as_the_bucket_owners_object() -> None:
    rig = await create_rig()
    await put(rig, "pub/k", owner=ANONYMOUS.account_id)
    await put(rig, "k", owner=ANONYMOUS.account_id)
    await set_bucket_policy(rig)
    context = context_of(rig)
    for principal in (ANONYMOUS, OTHER, OWNER):
        reading = attach_authorizer(context, s3_request(key="pub/k"), principal, "s3:GetObject")
        assert (await rig.metadata.lookup("bucket", "pub/k", reading))[1] is not None
    reading = attach_authorizer(context, s3_request(key="k"), OWNER, "s3:GetObject")
    assert (await rig.metadata.lookup("bucket", "k", reading))[1] is not None
    for principal in (ANONYMOUS, OTHER):
        reading = attach_authorizer(context, s3_request(key="k"), principal, "s3:GetObject")
        with pytest.raises(S3Error):
            await rig.metadata.lookup("bucket", "k", reading)


async def test_missing_key_is_revealed_only_with_list_permission() -> None:
    rig = await create_rig()
    await set_bucket_policy(rig)
    context = context_of(rig)
    owner = attach_authorizer(context, s3_request(key="pub/k"), OWNER, "s3:GetObject")
    assert (await rig.metadata.lookup("bucket", "pub/k", owner))[1] is None
    anonymous = attach_authorizer(context, s3_request(key="pub/k"), ANONYMOUS, "s3:GetObject")
    with pytest.raises(S3Error):
        await rig.metadata.lookup("bucket", "pub/k", anonymous)


async def test_copy_source_and_each_key_are_authorized_separately() -> None:
    rig = await create_rig()
    await put(rig, "pub/k")
    await put(rig, "k")
    await set_bucket_policy(rig)
    context = context_of(rig)
    principal = attach_authorizer(context, s3_request("PUT", "pub/new"), OTHER, "s3:PutObject")
    admission = get_authorizer(principal)
    assert admission is not None
    await rig.metadata.lookup("bucket", "pub/new", principal)
    await rig.metadata.lookup(
        "bucket", "pub/k", admission.principal_for_copy_source("bucket", "pub/k")
    )
    with pytest.raises(S3Error):
        await rig.metadata.lookup("bucket", "k", admission.principal_for_copy_source("bucket", "k"))
    deleting = admission.for_key("pub/k", "s3:DeleteObject")
    with pytest.raises(S3Error):
        await rig.metadata.lookup("bucket", "pub/k", deleting)
    entry = await rig.metadata.buckets.get_cached_or_read("bucket")
    assert is_action_allowed(OWNER, entry, "s3:BypassGovernanceRetention", "k")
    assert not is_action_allowed(principal, entry, "s3:BypassGovernanceRetention", "pub/k")


@pytest.mark.parametrize(
    ("method", "target", "size_bytes"),
    [
        ("PUT", b"/bucket?policy", 10),
        ("PUT", b"/bucket?acl", 10),
        ("PUT", b"/bucket/k?acl", 10),
        ("PUT", b"/bucket/k?tagging", 10),
        ("PUT", b"/bucket/k", 10),
        ("PUT", b"/bucket/k", None),
        ("PUT", b"/new-bucket", 10),
        ("POST", b"/bucket/k?uploadId=" + b"0" * 32, 10),
    ],
)
async def test_body_is_not_read_before_authorization(
    method: str, target: bytes, size_bytes: int | None
) -> None:
    rig = await create_rig()
    gateway = Gateway(context_of(rig), OPERATIONS, domains=(), counts=RequestCounts())
    body = UnreadableBody(size_bytes)
    http = HttpRequest(method, target, {"host": "h"}, body, False, "127.0.0.1", 0.0, "id")
    response = await send_request(gateway, http)
    assert (response.status, http.error_code) == (403, "AccessDenied")
    assert not body.touched


async def test_policy_can_allow_anonymous_access() -> None:
    rig = await create_rig()
    await set_bucket_policy(rig)
    gateway = Gateway(context_of(rig), OPERATIONS, domains=(), counts=RequestCounts())
    body = UnreadableBody()
    http = HttpRequest("PUT", b"/bucket?tagging", {"host": "h"}, body, False, "", 0.0, "id")
    await send_request(gateway, http)
    assert body.touched


def signed(
    rig: Rig,
    method: str,
    target: str,
    body: bytes,
    access_key: str = OWNER.access_key,
    secret: str = "root-secret",
) -> HttpRequest:
    """Return a signed request whose body can be read once. By default, root signs it."""
    now = datetime.fromtimestamp(rig.clock.now_ns() / 1e9, UTC)
    headers = {
        "host": "h",
        "x-amz-date": now.strftime("%Y%m%dT%H%M%SZ"),
        "x-amz-content-sha256": UNSIGNED_PAYLOAD,
    }
    credentials = SigningCredentials(access_key, secret, "us-east-1")
    headers["authorization"] = authorization_header(credentials, method, target, headers)
    headers["content-length"] = str(len(body))
    once: Any = BytesBody(body)
    return HttpRequest(method, target.encode(), headers, once, False, "", 0.0, "id")


async def test_presigned_urls_carry_headers_of_the_new_object(tmp_path: Path) -> None:
    """The JavaScript SDK moves all x-amz-* headers into the query."""
    service = Service(tmp_path)
    await service.start()
    gateway = Gateway(service.context, OPERATIONS, domains=(), counts=RequestCounts())
    now = datetime.fromtimestamp(service.rig.clock.now_ns() / 1e9, UTC)
    target = presign_target(
        SigningCredentials(OWNER.access_key, "root-secret", "us-east-1"),
        "PUT",
        "/bucket/key?x-amz-website-redirect-location=%2Fthere",
        "h",
        now.strftime("%Y%m%dT%H%M%SZ"),
        900,
    ).encode()
    body: Any = BytesBody(b"x")
    headers = {"host": "h", "content-length": "1"}
    http = HttpRequest("PUT", target, headers, body, False, "", 0.0, "id")
    assert ((await send_request(gateway, http)).status, http.error_code) == (200, "")
    record = await service.record()
    assert record is not None
    assert record.headers == (("x-amz-website-redirect-location", "/there"),)
    await service.close()


async def test_body_read_before_a_late_authorization_is_still_stored(
    tmp_path: Path,
) -> None:
    """The key was predicted to be new, but it holds another account's object."""
    service = Service(tmp_path)
    await service.start()
    rig, metadata = service.rig, service.context.metadata
    await put(rig, "theirs", owner=OTHER.account_id)
    gateway = Gateway(service.context, OPERATIONS, domains=(), counts=RequestCounts())
    await send_request(gateway, signed(rig, "PUT", "/bucket/new", b"new"))
    entry = await metadata.buckets.get_cached_or_read("bucket")
    while not metadata.new_key_prediction.expects_new_key(entry.bucket_id):
        metadata.new_key_prediction.record_write(entry.bucket_id, new=True)
    http = signed(rig, "PUT", "/bucket/theirs", b"mine")
    assert ((await send_request(gateway, http)).status, http.error_code) == (200, "")
    assert await service.body("theirs") == b"mine"
    await service.close()


@pytest.mark.parametrize(
    ("sign", "minutes", "status"),
    [(signed_v4, 9, 204), (signed_v4, 11, 403), (signed_v2, 0, 403)],
)
async def test_policies_see_a_forms_signature_version_and_age(
    sign: Any, minutes: int, status: int, tmp_path: Path
) -> None:
    service = Service(tmp_path)
    await service.start()
    await set_bucket_policy(service.rig, RECENT_SIGV4_ONLY)
    service.rig.clock.wall_ms = int((time.time() + minutes * 60) * 1000)
    gateway = Gateway(service.context, OPERATIONS, domains=(), counts=RequestCounts())
    fields = sign(
        OWNER.access_key, "root-secret", [{"bucket": "bucket"}, {"key": "k"}], seconds=3600
    )
    data = form([("key", "k"), *fields], b"x")
    headers = {"host": "h", "content-type": FORM_TYPE, "content-length": str(len(data))}
    body: Any = BytesBody(data)
    http = HttpRequest("POST", b"/bucket", headers, body, False, "", 0.0, "id")
    assert (await send_request(gateway, http)).status == status
    await service.close()
