"""All supported S3 operations."""

from gateway.operation import AnyOperation
from gateway.operations.buckets import (
    acceleration,
    buckets,
    cors,
    empty_configurations,
    encryption,
    fixed_settings,
    inventory,
    lifecycle,
    listen,
    listing,
    notifications,
    ownership,
    policy,
    public_access,
    replication,
    versions,
    website,
)
from gateway.operations.buckets import access_logging as bucket_logging
from gateway.operations.multipart import uploads as multipart
from gateway.operations.objects import (
    acl,
    copy_object,
    delete_objects,
    get_object,
    post_object,
    put_object,
    rename,
    tagging,
)
from gateway.operations.objects import attributes as object_attributes
from gateway.operations.objects import encryption_update as object_encryption_update
from gateway.operations.objects import lock as object_lock

OPERATIONS: tuple[AnyOperation, ...] = (
    *buckets.OPERATIONS,
    *acl.OPERATIONS,
    *policy.OPERATIONS,
    *public_access.OPERATIONS,
    *ownership.OPERATIONS,
    *listing.OPERATIONS,
    *put_object.OPERATIONS,
    *get_object.OPERATIONS,
    *copy_object.OPERATIONS,
    *rename.OPERATIONS,
    *delete_objects.OPERATIONS,
    *multipart.OPERATIONS,
    *post_object.OPERATIONS,
    *object_attributes.OPERATIONS,
    *tagging.OPERATIONS,
    *encryption.OPERATIONS,
    *object_encryption_update.OPERATIONS,
    *cors.OPERATIONS,
    *lifecycle.OPERATIONS,
    *versions.OPERATIONS,
    *object_lock.OPERATIONS,
    *website.OPERATIONS,
    *notifications.OPERATIONS,
    *listen.OPERATIONS,
    *bucket_logging.OPERATIONS,
    *inventory.OPERATIONS,
    *replication.OPERATIONS,
    *acceleration.OPERATIONS,
    *fixed_settings.OPERATIONS,
    *empty_configurations.OPERATIONS,
)
