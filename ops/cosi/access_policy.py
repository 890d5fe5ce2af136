"""The IAM policy that limits a user to the objects of one bucket."""

import json
from typing import Any, Final

_READ_ACTIONS: Final = (
    "s3:GetBucketLocation",
    "s3:GetBucketObjectLockConfiguration",
    "s3:GetBucketVersioning",
    "s3:GetObject*",
    "s3:ListBucket",
    "s3:ListBucketMultipartUploads",
    "s3:ListBucketVersions",
    "s3:ListMultipartUploadParts",
)
_WRITE_ACTIONS: Final = (
    "s3:AbortMultipartUpload",
    "s3:DeleteObject*",
    "s3:PutObject",
    "s3:PutObjectLegalHold",
    "s3:PutObjectRetention",
    "s3:PutObjectTagging",
    "s3:PutObjectVersionTagging",
)
_PRIVATE_ACLS: Final = ("private", "bucket-owner-full-control")
"""The canned ACLs that give nobody else access. Many clients send one with every upload."""


def format_access_policy(bucket: str, *, read_only: bool) -> str:
    """Return the policy document. It never allows a change to the bucket's settings or tags."""
    arn = f"arn:aws:s3:::{bucket}"
    allow = {"Effect": "Allow", "Resource": [arn, f"{arn}/*"]}
    statements: list[dict[str, Any]] = [{**allow, "Action": _READ_ACTIONS}]
    if not read_only:
        is_private = {"StringEquals": {"s3:x-amz-acl": _PRIVATE_ACLS}}
        statements.append({**allow, "Action": _WRITE_ACTIONS})
        statements.append({**allow, "Action": "s3:PutObjectAcl", "Condition": is_private})
    return json.dumps({"Version": "2012-10-17", "Statement": statements})
