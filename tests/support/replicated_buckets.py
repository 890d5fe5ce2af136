"""Sets up replicated buckets within one store or between stores."""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.iam_clients import User, client_of, let_changes_arrive, policy
from tests.support.store_process import StoreProcess

DOCUMENTATION = Path(__file__).parents[2] / "ops" / "docs" / "replication.md"
SOURCE, TARGET = "near", "far"


def name_remote(store: StoreProcess, other: StoreProcess, name: str = "other") -> None:
    """Register `other` as a remote, with a key that has only the documented permissions."""
    iam = let_changes_arrive(client_of(other, "iam", *other.credentials))
    user = User(other, iam, "replicator")
    needed = DOCUMENTATION.read_text().partition("## Permissions of the key")[2].partition("##")[0]
    actions = re.findall(r"`(s3:\w+)`", needed)
    iam.put_user_policy(UserName=user.name, PolicyName="p", PolicyDocument=policy("Allow", actions))
    create_remote(store, name, other.endpoint, (user.key, user.secret))


def create_remote(store: StoreProcess, name: str, url: str, credentials: tuple[str, str]) -> None:
    access_key, secret_key = credentials
    secret = store.directory.parent / "secret"
    secret.write_text(secret_key)
    store.admin(
        *("remote", "create", name, url),
        *("--access-key", access_key, "--secret-key-file", str(secret)),
    )


def replicate(
    s3: Any, endpoint: str, credentials: tuple[str, str], admin: Callable[..., Any], folder: Path
) -> None:
    """Create a source and a target bucket in one store, which is registered as its own remote."""
    access_key, secret_key = credentials
    secret = folder / "secret"
    secret.write_text(secret_key)
    keys = ("--access-key", access_key, "--secret-key-file", str(secret))
    admin("remote", "create", "itself", endpoint, *keys)
    enabled = {"Status": "Enabled"}
    for bucket in (TARGET, SOURCE):
        s3.create_bucket(Bucket=bucket)
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration=enabled)
    rule = {"Prefix": "", **enabled, "Destination": {"Bucket": f"arn:aws:s3:::itself/{TARGET}"}}
    s3.put_bucket_replication(
        Bucket=SOURCE, ReplicationConfiguration={"Role": "r", "Rules": [rule]}
    )
