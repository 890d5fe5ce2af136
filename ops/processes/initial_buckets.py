"""Creates the buckets of `--bucket` in a worker, before the worker accepts requests."""

import contextlib
import json
from typing import Final

from msgspec.structs import replace

from gateway.app import NO_BODY
from gateway.context import Context
from gateway.metadata.errors import BucketAlreadyOwned, MetadataError, NoSuchBucket, NotBucketOwner
from gateway.metadata.identities.callers import root_principal
from gateway.metadata.keys import ROOT_ACCOUNT_ID
from gateway.operations.registry import OPERATIONS
from gateway.s3.errors import S3Error
from gateway.s3.message import Principal, S3Request
from ops.config.initial_buckets import AnonymousAccess, InitialBucket
from ops.config.process_settings import ProcessSettings
from ops.errors import OperationFailed
from ops.store.clients import Clients
from placement.errors import PlacementError

_READ_ACTIONS: Final = (["s3:ListBucket"], ["s3:GetObject"])
_WRITE_ACTIONS: Final = (
    ["s3:ListBucketMultipartUploads"],
    ["s3:AbortMultipartUpload", "s3:DeleteObject", "s3:ListMultipartUploadParts", "s3:PutObject"],
)
_ACTIONS_BY_ACCESS_LEVEL: Final = {
    AnonymousAccess.DOWNLOAD: (_READ_ACTIONS,),
    AnonymousAccess.UPLOAD: (_WRITE_ACTIONS,),
    AnonymousAccess.PUBLIC: (_READ_ACTIONS, _WRITE_ACTIONS),
}
"""The actions on the bucket and on its objects that each level allows."""


def build_anonymous_policy(bucket: InitialBucket) -> bytes:
    """Return the bucket policy that `mc anonymous set` writes, so that `mc` recognizes the level."""
    on_bucket, on_objects = ["s3:GetBucketLocation"], []
    for bucket_actions, object_actions in _ACTIONS_BY_ACCESS_LEVEL[bucket.access]:
        on_bucket += bucket_actions
        on_objects += object_actions
    arn = f"arn:aws:s3:::{bucket.name}"
    statements = [
        {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": actions, "Resource": [resource]}
        for actions, resource in ((on_bucket, arn), (on_objects, f"{arn}/*"))
    ]
    return json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()


async def create_initial_buckets(
    settings: ProcessSettings, clients: Clients, context: Context
) -> None:
    """Create the missing buckets as root. Raises OperationFailed.

    Every worker does this, so none responds to a health probe before the buckets exist.
    """
    if settings.default_keep_seconds is not None:
        from ops.admin.bucket_history.store_default import DefaultRetentionOption  # slow to import

        # The keeper may not have applied the option yet, and these buckets must get its history.
        default_keep = DefaultRetentionOption(clients, settings.default_keep_seconds)
        await default_keep.start()
        default_keep.stop()
    for bucket in settings.initial_buckets:
        try:
            root = await context.metadata.accounts.account(ROOT_ACCOUNT_ID)
            assert root is not None, "the storage process has stored root's key"
            # Once another worker has set the policy, root is off the owner fast path.
            with contextlib.suppress(NotBucketOwner):
                await _create_if_missing(context, bucket, root_principal(root, root.access_keys[0]))
        except (S3Error, MetadataError, PlacementError) as error:
            raise OperationFailed(f"bucket {bucket.name} cannot be created: {error}") from error


async def _create_if_missing(context: Context, bucket: InitialBucket, root: Principal) -> None:
    operations = {operation.name: operation for operation in OPERATIONS}
    with contextlib.suppress(NoSuchBucket):
        await context.metadata.buckets.read_unchecked(bucket.name)
        return
    request = S3Request("PUT", bucket.name, None, {}, {}, b"", b"", NO_BODY, "", principal=root)
    create = operations["CreateBucket"]
    with contextlib.suppress(BucketAlreadyOwned):  # another worker has just created it
        # With `any_region`, the request needs no LocationConstraint.
        await create.handle(replace(context, any_region=True), request)
    if bucket.access is not AnonymousAccess.NONE:
        request.document = build_anonymous_policy(bucket)
        await operations["PutBucketPolicy"].handle(context, request)
