"""The buckets, settings and policies that a release stores before the replay."""

import json
from collections.abc import Iterator
from typing import Any

from tests.compatibility.replay_client import Request

CONTENT = "a,b\n1,2\n"
STORED_KEY = "in/a cat+ü.jpg"
AWS_ARN, MINIO_ARN = "arn:aws:sqs:::hook", "arn:minio:sqs::hook:webhook"


def xml(path: str, *content: str, **children: object) -> str:
    """Return nested elements, such as `A/B`, around the content and the named children."""
    text = "".join([*content, *(xml(name, str(value)) for name, value in children.items())])
    for name in reversed(path.split("/")):
        text = f"<{name}>{text}</{name}>"
    return text


def build_notification(arn: str, kind: str = "Queue", key_filter: str = "") -> str:
    names = ("ObjectCreated:*", "ObjectRemoved:*", "ObjectTagging:*", "ObjectAcl:Put")
    events = [xml("Event", f"s3:{name}") for name in names]
    rule = f"NotificationConfiguration/{kind}Configuration"
    return xml(rule, xml(kind, arn), *events, key_filter, Id="rule")


def build_policy(*statements: tuple[str, str, str, dict[str, Any]]) -> str:
    """Each statement has an effect, an action, a resource and further fields."""
    rows = [
        {"Effect": effect, "Action": f"s3:{action}", "Resource": f"arn:aws:s3:::{resource}", **more}
        for effect, action, resource, more in statements
    ]
    return json.dumps({"Version": "2012-10-17", "Statement": rows})


def everyone(**conditions: dict[str, str]) -> dict[str, Any]:
    return {"Principal": "*", **({"Condition": conditions} if conditions else {})}


USER_POLICY = build_policy(
    *(("Allow", action, "*", {}) for action in ("Get*", "List*", "PutObject", "PutBucketTagging")),
    ("Allow", "*", "versioned/in/*", {}),
    ("Deny", "*", "locked/*", {}),
)
PUBLIC_POLICY = build_policy(
    ("Allow", "GetObject", "public/in/*", everyone()),
    ("Allow", "ListBucket", "public", everyone(StringLike={"s3:prefix": "in*"})),
    ("Allow", "PutObject", "public/*", everyone(IpAddress={"aws:SourceIp": "127.0.0.0/8"})),
    ("Deny", "PutObject", "public/*", everyone(Null={"s3:x-amz-storage-class": "false"})),
    ("Deny", "DeleteObject", "public/*", everyone(Bool={"aws:SecureTransport": "false"})),
)
DOCUMENTS = {
    "accelerate": xml("AccelerateConfiguration", Status="Suspended"),
    "cors": xml("CORSConfiguration/CORSRule", AllowedOrigin="https://a.test", AllowedMethod="GET"),
    "encryption": xml(
        "ServerSideEncryptionConfiguration/Rule/ApplyServerSideEncryptionByDefault",
        SSEAlgorithm="AES256",
    ),
    "inventory": xml(
        "InventoryConfiguration",
        xml("Destination/S3BucketDestination", Bucket="arn:aws:s3:::plain", Format="CSV"),
        xml("Schedule", Frequency="Weekly"),
        Id="1",
        IsEnabled="false",
        IncludedObjectVersions="All",
    ),
    "legal-hold": xml("LegalHold", Status="ON"),
    "lifecycle": xml(
        "LifecycleConfiguration/Rule",
        xml("Filter", Prefix="in/"),
        xml("Expiration", Days=9),
        Status="Enabled",
    ),
    "logging": xml("BucketLoggingStatus"),
    "metrics": xml("MetricsConfiguration", Id="1"),
    "notification": build_notification(AWS_ARN),
    "object-lock": xml(
        "ObjectLockConfiguration",
        xml("Rule/DefaultRetention", Mode="GOVERNANCE", Days=1),
        ObjectLockEnabled="Enabled",
    ),
    "ownershipControls": xml("OwnershipControls/Rule", ObjectOwnership="ObjectWriter"),
    "publicAccessBlock": xml("PublicAccessBlockConfiguration", BlockPublicAcls="false"),
    "requestPayment": xml("RequestPaymentConfiguration", Payer="BucketOwner"),
    "restore": xml("RestoreRequest", Days=1),
    "retention": xml("Retention", Mode="GOVERNANCE", RetainUntilDate="2099-01-01T00:00:00Z"),
    "select": xml(
        "SelectObjectContentRequest",
        xml("InputSerialization/CSV"),
        xml("OutputSerialization/CSV"),
        Expression="SELECT * FROM S3Object",
        ExpressionType="SQL",
    ),
    "tagging": xml("Tagging/TagSet/Tag", Key="team", Value="red"),
    "versioning": xml("VersioningConfiguration", Status="Enabled"),
    "website": xml("WebsiteConfiguration/IndexDocument", Suffix="index.html"),
}
"""A valid request body for each subresource."""


def _select(*subresources: str) -> dict[str, str]:
    return {name: DOCUMENTS[name] for name in subresources}


_ONLY_PICTURES = xml("Filter/S3Key/FilterRule", Name="suffix", Value=".jpg")
BUCKETS = {
    "plain": _select("notification")
    | {f"{name}&id=1": DOCUMENTS[name] for name in ("inventory", "metrics")},
    "minio": {"notification": build_notification(MINIO_ARN)},
    "versioned": _select("versioning", "lifecycle", "encryption", "tagging", "notification"),
    "locked": _select("versioning", "object-lock", "notification"),
    "public": _select("publicAccessBlock", "cors", "website", "notification")
    | {"policy": PUBLIC_POLICY},
    "acls": _select("publicAccessBlock", "ownershipControls")
    | {"notification": build_notification("arn:aws:sns:::hook", "Topic", _ONLY_PICTURES)},
}
"""The settings of each bucket, by subresource."""


def generate_setup() -> Iterator[Request]:
    """Yield the requests that fill the store. Notification rules come last, so no event is queued."""
    for bucket, settings in BUCKETS.items():
        yield Request("PUT", bucket)
        for name, document in settings.items():
            if name != "notification":
                yield Request("PUT", bucket, name, document)
        yield Request("PUT", f"{bucket}/{STORED_KEY}", "", CONTENT, {"x-amz-tagging": "team=red"})
    yield Request("PUT", "acls", "acl", "", {"x-amz-acl": "public-read-write"})
    yield Request("PUT", f"acls/{STORED_KEY}", "acl", "", {"x-amz-acl": "public-read"})
    yield Request("PUT", f"locked/{STORED_KEY}", "legal-hold", DOCUMENTS["legal-hold"])
    no_test_event = {"x-amz-skip-destination-validation": "true"}
    for bucket, settings in BUCKETS.items():
        yield Request("PUT", bucket, "notification", settings["notification"], no_test_event)
