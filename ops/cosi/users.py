"""Creates and deletes the IAM user of each BucketAccess.

A user's path, /cosi/DRIVER/BUCKET/, shows that the driver created it. Other users are never changed.

A repeated grant must return the same key. The sidecar repeats a grant if a later step fails, but
never updates a Secret that it has already written. IAM reveals a secret key only once, so the
driver keeps it in a tag of the user, encrypted with a key derived from root's secret key. An access
key without such a tag was never returned to anyone, and the next grant deletes it.
"""

import base64
import contextlib
import hmac
from typing import Any, Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from grpc import StatusCode

from ops.config.credentials import Credentials, Secret
from ops.cosi.access_policy import format_access_policy
from ops.cosi.errors import CosiError
from ops.cosi.store_client import StoreClient

_POLICY_NAME: Final = "cosi"
_KEY_TAG_PREFIX: Final = "ostraka:cosi-key:"


class Users:
    """The users of one driver. Every method can be repeated after an interruption."""

    def __init__(self, store: StoreClient, driver_name: str, root_secret: Secret) -> None:
        self._iam = store.iam
        self._driver_name = driver_name
        self._cipher = AESSIV(hmac.digest(root_secret.encode(), b"ostraka cosi keys", "sha512"))

    def grant(self, bucket: str, user: str, *, read_only: bool) -> Credentials:
        """Give a user access to a bucket, creating the user if necessary, and return its key."""
        with contextlib.suppress(self._iam.exceptions.EntityAlreadyExistsException):
            self._iam.create_user(UserName=user, Path=self._path(bucket))
        tags = {
            tag["Key"]: tag["Value"]
            for tag in self._read_managed_user(bucket, user).get("Tags", ())
        }
        self._iam.put_user_policy(
            UserName=user,
            PolicyName=_POLICY_NAME,
            PolicyDocument=format_access_policy(bucket, read_only=read_only),
        )
        granted = None
        for access_key in self._list_access_keys(user):
            encrypted = tags.get(_KEY_TAG_PREFIX + access_key)
            if encrypted is None:
                self._iam.delete_access_key(UserName=user, AccessKeyId=access_key)
            else:
                # A key from before a change of root's secret key is kept: it may be in the Secret.
                granted = granted or self._decrypt(access_key, encrypted)
        return granted or self._create_key(user)

    def _create_key(self, user: str) -> Credentials:
        created = self._iam.create_access_key(UserName=user)["AccessKey"]
        access_key, secret_key = created["AccessKeyId"], Secret(created["SecretAccessKey"])
        encrypted = self._cipher.encrypt(secret_key.encode(), [access_key.encode()])
        tag = {"Key": _KEY_TAG_PREFIX + access_key, "Value": base64.b64encode(encrypted).decode()}
        self._iam.tag_user(UserName=user, Tags=[tag])
        return Credentials(access_key, secret_key)

    def _decrypt(self, access_key: str, encrypted: str) -> Credentials | None:
        """Return the key in a tag, or None if it was not encrypted with the current cipher."""
        try:
            secret_key = self._cipher.decrypt(base64.b64decode(encrypted), [access_key.encode()])
        except InvalidTag, ValueError:
            return None
        return Credentials(access_key, Secret(secret_key.decode()))

    def revoke(self, bucket: str, user: str) -> None:
        """Delete a user, if it exists, with everything that an administrator added to it."""
        try:
            self._read_managed_user(bucket, user)
        except self._iam.exceptions.NoSuchEntityException:
            return
        for access_key in self._list_access_keys(user):
            self._iam.delete_access_key(UserName=user, AccessKeyId=access_key)
        for name in self._list("list_user_policies", "PolicyNames[]", UserName=user):
            self._iam.delete_user_policy(UserName=user, PolicyName=name)
        attached = "AttachedPolicies[].PolicyArn"
        for arn in self._list("list_attached_user_policies", attached, UserName=user):
            self._iam.detach_user_policy(UserName=user, PolicyArn=arn)
        for group in self._list("list_groups_for_user", "Groups[].GroupName", UserName=user):
            self._iam.remove_user_from_group(UserName=user, GroupName=group)
        self._iam.delete_user(UserName=user)

    def revoke_all(self, bucket: str) -> None:
        """Delete all users that this driver created for a bucket."""
        path = self._path(bucket)
        for user in self._list("list_users", f"Users[?Path=='{path}'].UserName", PathPrefix=path):
            self.revoke(bucket, user)

    def _path(self, bucket: str) -> str:
        return f"/cosi/{self._driver_name}/{bucket}/"

    def _read_managed_user(self, bucket: str, user: str) -> dict[str, Any]:
        """Return a user. Raises CosiError unless this driver created it for this bucket."""
        found: dict[str, Any] = self._iam.get_user(UserName=user)["User"]
        if found["Path"] != self._path(bucket) or found["UserName"] != user:
            # ALREADY_EXISTS in response to a grant would crash version 0.2.2 of the sidecar.
            raise CosiError(
                StatusCode.FAILED_PRECONDITION,
                f"The user {user} was not changed, because this driver did not create it for the"
                f" bucket {bucket}.",
            )
        return found

    def _list_access_keys(self, user: str) -> list[str]:
        return self._list("list_access_keys", "AccessKeyMetadata[].AccessKeyId", UserName=user)

    def _list(self, action: str, expression: str, **arguments: str) -> list[str]:
        """Return what a JMESPath expression selects from all pages of an IAM listing."""
        return list(self._iam.get_paginator(action).paginate(**arguments).search(expression))
