"""Checks that one bucket's access logs and inventory reports may be written to another bucket.

In AWS, the destination bucket's policy must allow the delivery service. Ostraka also accepts a
caller who may write to the destination directly.

Source: S3 User Guide, "Enabling Amazon S3 server access logging" and "Granting permissions for
Amazon S3 Inventory".
"""

from collections.abc import Sequence
from typing import Final

from gateway.access.authorization import access_denied, is_action_allowed
from gateway.domain.access import allows
from gateway.domain.policy.access_request import AccessRequest, PolicyCaller
from gateway.metadata.entries import BucketEntry
from gateway.s3.message import Principal

LOGGING_SERVICE: Final = "logging.s3.amazonaws.com"
INVENTORY_SERVICE: Final = "s3.amazonaws.com"
_PUT_OBJECT: Final = "s3:PutObject"


class _ServiceConditionKeys:
    """The condition keys of a service that delivers logs or reports about the `source` bucket."""

    def __init__(self, service: str, source: BucketEntry) -> None:
        self._values = {
            "aws:sourcearn": f"arn:aws:s3:::{source.name}",
            "aws:sourceaccount": source.record.owner,
            "aws:principalisawsservice": "true",
            "aws:principalservicename": service,
            "s3:x-amz-acl": "bucket-owner-full-control",
        }

    def values(self, key: str) -> Sequence[str] | None:
        value = self._values.get(key)
        return None if value is None else (value,)


def require_delivery_permission(
    principal: Principal, service: str, source: BucketEntry, target: BucketEntry, key: str
) -> None:
    """Raise AccessDenied unless the caller or the delivery service may write `key` to `target`."""
    if is_action_allowed(principal, target, _PUT_OBJECT, key):
        return
    resource = f"arn:aws:s3:::{target.name}/{key}"
    access_request = AccessRequest(
        PolicyCaller("", "", service=service),
        _PUT_OBJECT,
        resource,
        _ServiceConditionKeys(service, source),
    )
    if target.policy is None or not allows(target.policy, access_request):
        raise access_denied()
