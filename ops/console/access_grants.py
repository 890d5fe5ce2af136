"""Converts between folder access grants and the IAM policies that implement them."""

import json
import re
from hashlib import sha256
from typing import Any, Final, NamedTuple

MAY: Final = {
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
    may: str
    until: str = ""

    def is_again(self, other: "Grant | None") -> bool:
        """Return whether `other` grants the same access, ignoring the expiration date."""
        return other is not None and self._replace(until="") == other._replace(until="")


def as_folder(typed: str) -> str:
    """Normalize a folder name as a user types it (`a`, `/a/`, `a/*`) to a key prefix.

    The result is "" for the whole bucket.
    """
    name = re.sub(r"(^|/)\*$", "", typed.strip()).strip("/")
    return f"{name}/" if name else ""


def folder_policy(bucket: str, folder: str, may: str, until: str = "") -> str:
    """Return a JSON policy that grants an access level on a folder.

    `until` is the last valid day in UTC, such as 2026-01-31, or "" for no expiry.
    """
    resource = f"arn:aws:s3:::{bucket}"
    ends: dict[str, Any] = {}
    if until:
        ends = {"DateLessThanEquals": {"aws:CurrentTime": f"{until}T23:59:59Z"}}
    files: dict[str, Any] = {
        "Effect": "Allow",
        "Action": list(MAY[may]),
        "Resource": f"{resource}/{_plain(folder)}*",
    }
    listing: dict[str, Any] = {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": resource}
    within = {"StringLike": {"s3:prefix": f"{_plain(folder)}*"}} if folder else {}
    for statement, conditions in ((files, ends), (listing, {**within, **ends})):
        if conditions:
            statement["Condition"] = conditions
    statements = [files] if may == "store" else [files, listing]
    return json.dumps({"Version": "2012-10-17", "Statement": statements}, indent=2)


def granted(document: str) -> Grant | None:
    """Recover the grant from a policy that `folder_policy` wrote. Return None for other
    policies.
    """
    try:
        told = json.loads(document)
        files = told["Statement"][0]
        bucket, _, folder = files["Resource"].removeprefix("arn:aws:s3:::").partition("/")
        folder = re.sub(r"\$\{([*?$])\}", r"\1", folder.removesuffix("*"))
        ends = files.get("Condition", {}).get("DateLessThanEquals", {}).get("aws:CurrentTime", "")
        possible = [Grant(bucket, folder, may, ends[:10]) for may in MAY]
        return next((each for each in possible if json.loads(folder_policy(*each)) == told), None)
    except (ValueError, LookupError, TypeError, AttributeError):
        return None


def grant_name(bucket: str, folder: str, may: str, number: int = 0) -> str:
    """Return a stable policy name that is unique to a bucket, folder and access level.

    Each `number` gives an alternative name, for use when someone has edited the policy with the
    previous name.
    """
    mark = sha256(f"{'/' * number}{may}/{bucket}/{folder}".encode()).hexdigest()[:12]
    return f"{former_name(bucket, folder, may)[: _NAME_LENGTH_MAX - 1 - len(mark)]}-{mark}"


def former_name(bucket: str, folder: str, may: str) -> str:
    """Return the policy name that earlier releases gave a grant. It is not unique to a folder."""
    name = re.sub(r"[^A-Za-z0-9+=,.@_-]+", "-", f"{may}-{bucket}-{folder}".strip("/"))
    return name[:_NAME_LENGTH_MAX].strip("-")


def _plain(text: str) -> str:
    """Escape the characters that IAM policies treat as wildcards or variables."""
    return re.sub(r"[*?$]", lambda match: f"${{{match[0]}}}", text)
