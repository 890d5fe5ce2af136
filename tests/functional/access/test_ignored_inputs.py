"""Policy conditions test what an operation does, whatever else the request carries."""

import json
from contextlib import contextmanager
from typing import Any

import httpx
import pytest

from tests.functional.conftest import error_of
from tests.support.iam_clients import User

DENIED = ("AccessDenied", 403)
BUCKET = "ignored-inputs"


@pytest.fixture(scope="module")
def owner(store, account):
    s3 = store.client(account["access_key"], account["secret_key"])
    s3.create_bucket(Bucket=BUCKET)
    return s3


@pytest.fixture(scope="module")
def user(store, iam):
    return User(store, iam, "alice")


def set_policy(iam, *statements):
    listed = [
        {"Effect": effect, "Action": action, "Resource": "*", "Condition": condition}
        for effect, action, condition in statements
    ]
    document = json.dumps({"Version": "2012-10-17", "Statement": listed})
    iam.put_user_policy(UserName="alice", PolicyName="p", PolicyDocument=document)


@contextmanager
def adding(client, query="", form=None, **headers):
    """Add a query, form parameters or headers to a client's requests before they are signed."""

    def add(request, **_):
        if query:
            request.url += ("&" if "?" in request.url else "?") + query
        if form:
            request.data.update(form)
        for name, value in headers.items():
            request.headers[name.replace("_", "-")] = value

    client.meta.events.register("before-sign", add)
    try:
        yield
    finally:
        client.meta.events.unregister("before-sign", add)


def at(key):
    return {"Bucket": BUCKET, "Key": key}


def test_conditions_test_the_tags_that_will_be_stored(owner, iam, user):
    for value in ("yes", "no"):
        owner.put_object(**at(value), Body=b"x", Tagging=f"public={value}")
    unless_private = {"StringNotEquals": {"s3:RequestObjectTag/public": "no"}}
    set_policy(iam, ("Allow", "s3:*", {}), ("Deny", "s3:PutObject*", unless_private))
    s3 = user.s3

    def writes(value):
        tagging = {"TagSet": [{"Key": "public", "Value": value}]}
        yield s3.put_object_tagging, {**at(value), "Tagging": tagging}
        yield s3.copy_object, {**at("copy"), "CopySource": at(value)}
        yield s3.put_object, {**at(value), "Body": b"x", "WriteOffsetBytes": 1}
        yield s3.rename_object, {**at("renamed"), "RenameSource": value}

    for extra in ({"x_amz_tagging": "public=no"}, {"query": "x-amz-tagging=public%3Dno"}):
        with adding(s3, **extra):
            for call, arguments in writes("yes"):
                assert error_of(call, **arguments) == DENIED, (call.__name__, extra)
    replaced = {"TaggingDirective": "REPLACE", "Tagging": "public=no"}
    s3.copy_object(**at("copy"), CopySource=at("yes"), **replaced)
    for call, arguments in writes("no"):
        call(**arguments)

    fields = {"x-amz-tagging": "public=no"}
    form = s3.generate_presigned_post(BUCKET, "posted", Fields=fields, Conditions=[fields])
    posted = httpx.post(form["url"], data=form["fields"], files={"file": b"x"}, trust_env=False)
    assert posted.status_code == 403


def test_unescaped_utf_8_in_a_tag_does_not_evade_a_deny(owner, iam, user):
    secret = {"StringEquals": {"s3:RequestObjectTag/level": "gehéim"}}
    set_policy(iam, ("Allow", "s3:*", {}), ("Deny", "s3:PutObject", secret))
    with adding(user.s3, "x-amz-tagging=level%3Dgeh%C3%A9im"):
        assert error_of(user.s3.put_object, **at("utf-8")) == DENIED


def test_ignored_header_or_parameter_satisfies_no_condition(owner, iam, user):
    owner.put_object(**at("k"), Body=b"x")
    s3, kms = user.s3, "x-amz-server-side-encryption"
    get, put = (s3.get_object, at("k")), (s3.put_object, at("k"))
    rename = (s3.rename_object, {**at("new"), "RenameSource": "k"})
    delete_many = (s3.delete_objects, {"Bucket": BUCKET, "Delete": {"Objects": [{"Key": "k"}]}})
    cases = [
        (get, "s3:prefix", "home/", {"query": "prefix=home%2F"}),
        (get, "s3:x-amz-acl", "private", {"x_amz_acl": "private"}),
        (put, "s3:x-amz-copy-source", "a/b", {"query": "x-amz-copy-source=a%2Fb"}),
        (put, "s3:x-amz-metadata-directive", "COPY", {"x_amz_metadata_directive": "COPY"}),
        (rename, f"s3:{kms}", "AES256", {kms: "AES256"}),
        (rename, "s3:ObjectCreationOperation", "false", {"query": "partNumber=1"}),
        (delete_many, "s3:VersionId", "null", {"query": "versionId=null"}),
        (delete_many, "s3:if-match", "*", {"if_match": "*"}),
    ]
    for (call, arguments), key, value, extra in cases:
        others: Any = ("Allow", ["s3:GetObject", "s3:DeleteObject"], {})
        conditional = ("Allow", "s3:*", {"StringEquals": {key: value}})
        set_policy(iam, conditional, *([others] if call == s3.rename_object else []))
        with adding(s3, **extra):
            if call == s3.delete_objects:
                assert call(**arguments)["Errors"][0]["Code"] == "AccessDenied", key
            else:
                assert error_of(call, **arguments) == DENIED, key
    conditional_delete = {"Objects": [{"Key": "k", "ETag": "*"}]}
    assert s3.delete_objects(Bucket=BUCKET, Delete=conditional_delete)["Deleted"]


def test_ignored_iam_parameter_satisfies_no_condition(iam, user):
    tag = {"Tags.member.1.Key": "team", "Tags.member.1.Value": "a"}
    for key, form in (("iam:PolicyArn", {"PolicyArn": "a"}), ("aws:RequestTag/team", tag)):
        set_policy(iam, ("Allow", "iam:*", {"StringEquals": {key: "a"}}))
        with adding(user.iam, form=form):
            assert error_of(user.iam.create_access_key, UserName="alice") == DENIED, key
    user.iam.create_user(UserName="bob", Tags=[{"Key": "team", "Value": "a"}])
