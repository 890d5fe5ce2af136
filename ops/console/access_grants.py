"""Converts between folder access grants and the IAM policies that implement them."""

import json
import re
from hashlib import sha256
from typing import Any, Final, NamedTuple

ACCESS_LEVELS: Final = {
    "read": ("s3:GetObject", "s3:GetObjectVersion"),
    "write": ("s3:GetObject", "s3:GetObjectVersion", "s3:PutObject", "s3:DeleteObject"),
    "store": ("s3:PutObject",),
}
"""The S3 actions that each access level of the grant form allows."""
_NAME_LENGTH_MAX: Final = 128


class Grant(NamedTuple):
    """Access to one folder of a bucket. `until` is the last valid day, or "" for no expiry."""

    bucket: str
    folder: str
    level: str
    until: str = ""

    def grants_same_access(self, other: Grant | None) -> bool:
        """Return whether `other` grants the same access, ignoring the expiration date."""
        return other is not None and self._replace(until="") == other._replace(until="")


def folder_prefix(text: str) -> str:
    """Normalize a folder name as a user types it (`a`, `/a/`, `a/*`) to a key prefix.

    The result is "" for the whole bucket.
    """
    name = re.sub(r"(^|/)\*$", "", text.strip()).strip("/")
    return f"{name}/" if name else ""


def folder_policy(bucket: str, folder: str, level: str, until: str = "") -> str:
    """Return a JSON policy that grants an access level on a folder.

    `until` is the last valid day in UTC, such as 2026-01-31, or "" for no expiry.
    """
    resource = f"arn:aws:s3:::{bucket}"
    expiry: dict[str, Any] = {}
    if until:
        expiry = {"DateLessThanEquals": {"aws:CurrentTime": f"{until}T23:59:59Z"}}
    files: dict[str, Any] = {
        "Effect": "Allow",
        "Action": list(ACCESS_LEVELS[level]),
        "Resource": f"{resource}/{_escape_wildcards(folder)}*",
    }
    listing: dict[str, Any] = {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": resource}
    prefix_condition = (
        {"StringLike": {"s3:prefix": f"{_escape_wildcards(folder)}*"}} if folder else {}
    )
    for statement, conditions in ((files, expiry), (listing, {**prefix_condition, **expiry})):
        if conditions:
            statement["Condition"] = conditions
    statements = [files] if level == "store" else [files, listing]
    return json.dumps({"Version": "2012-10-17", "Statement": statements}, indent=2)


def parse_grant(document: str) -> Grant | None:
    """Return the grant in a policy that `folder_policy` wrote, or None for any other policy."""
    try:
        policy = json.loads(document)
        files = policy["Statement"][0]
        bucket, _, folder = files["Resource"].removeprefix("arn:aws:s3:::").partition("/")
        folder = re.sub(r"\$\{([*?$])\}", r"\1", folder.removesuffix("*"))
        expiry = files.get("Condition", {}).get("DateLessThanEquals", {}).get("aws:CurrentTime", "")
        candidates = [Grant(bucket, folder, level, expiry[:10]) for level in ACCESS_LEVELS]
        return next(
            (each for each in candidates if json.loads(folder_policy(*each)) == policy), None
        )
    except ValueError, LookupError, TypeError, AttributeError:
        return None


def grant_policy_name(bucket: str, folder: str, level: str, number: int = 0) -> str:
    """Return a stable policy name that is unique to a bucket, folder and access level.

    Each `number` gives an alternative name, for use when someone has edited the policy with the
    previous name.
    """
    digest = sha256(f"{'/' * number}{level}/{bucket}/{folder}".encode()).hexdigest()[:12]
    return f"{legacy_grant_policy_name(bucket, folder, level)[: _NAME_LENGTH_MAX - 1 - len(digest)]}-{digest}"


def legacy_grant_policy_name(bucket: str, folder: str, level: str) -> str:
    """Return the policy name that earlier releases gave a grant. It is not unique to a folder."""
    name = re.sub(r"[^A-Za-z0-9+=,.@_-]+", "-", f"{level}-{bucket}-{folder}".strip("/"))
    return name[:_NAME_LENGTH_MAX].strip("-")


def _escape_wildcards(text: str) -> str:
    """Escape the characters that IAM policies treat as wildcards or variables."""
    return re.sub(r"[*?$]", lambda match: f"${{{match[0]}}}", text)
