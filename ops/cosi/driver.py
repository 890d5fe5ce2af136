"""The calls of COSI v1alpha1. A bucket's ID is its name, and an account's ID is DRIVER/USER."""

import contextlib
import logging
import re
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from grpc import ServicerContext, StatusCode

from gateway.s3.addressing import is_bucket_name
from ops.config.credentials import Credentials
from ops.cosi.buckets import Buckets
from ops.cosi.errors import CosiError, invalid_argument
from ops.cosi.parameters import is_read_only, parse_bucket_parameters
from ops.cosi.store_client import StoreClient
from ops.cosi.stubs import cosi_pb2
from ops.cosi.users import Users

_USER_NAME_PATTERN: Final = re.compile(r"[A-Za-z0-9_+=,.@-]{1,64}")
_BUCKET_LOCK_TIMEOUT_SECONDS: Final = 2.0

_log = logging.getLogger("ostraka.cosi")


@dataclass(frozen=True, slots=True)
class DriverConfig:
    """The driver's settings. `public_endpoint` is the URL that applications get."""

    name: str
    endpoint: str
    public_endpoint: str
    region: str
    root: Credentials


class Driver:
    """Validates calls, and runs one at a time for each bucket. All state is in the store."""

    def __init__(self, config: DriverConfig) -> None:
        store = StoreClient(config.endpoint, config.region, config.root)
        self._config = config
        self._buckets = Buckets(store, config.name)
        self._users = Users(store, config.name, config.root.secret_key)
        self._busy_buckets: set[str] = set()
        self._busy_changed = threading.Condition()

    def get_info(
        self, _request: cosi_pb2.DriverGetInfoRequest, _context: ServicerContext
    ) -> cosi_pb2.DriverGetInfoResponse:
        return cosi_pb2.DriverGetInfoResponse(name=self._config.name)

    def create_bucket(
        self, request: cosi_pb2.DriverCreateBucketRequest, _context: ServicerContext
    ) -> cosi_pb2.DriverCreateBucketResponse:
        bucket = _validate_bucket_name("name", request.name)
        parameters = parse_bucket_parameters(request.parameters)
        with self._lock_bucket(bucket):
            self._buckets.create(bucket, parameters)
        _log.info("bucket %s: created", bucket)
        s3 = cosi_pb2.S3(region=self._config.region, signature_version=cosi_pb2.S3V4)
        return cosi_pb2.DriverCreateBucketResponse(
            bucket_id=bucket, bucket_info=cosi_pb2.Protocol(s3=s3)
        )

    def delete_bucket(
        self, request: cosi_pb2.DriverDeleteBucketRequest, context: ServicerContext
    ) -> cosi_pb2.DriverDeleteBucketResponse:
        bucket = _validate_bucket_name("bucket_id", request.bucket_id)
        # The sidecar sends the Bucket's current parameters.
        parameters = parse_bucket_parameters(request.delete_context)

        def empty_if_allowed() -> None:
            if parameters.delete_objects:
                self._users.revoke_all(bucket)  # so that applications stop adding objects
                self._buckets.delete_objects(bucket, context.is_active)

        with self._lock_bucket(bucket):
            self._buckets.delete(bucket, empty_if_allowed)
            # The sidecar cannot revoke an access after its claim is gone, and a user that remained
            # could use a later bucket of the same name.
            self._users.revoke_all(bucket)
        _log.info("bucket %s: deleted", bucket)
        return cosi_pb2.DriverDeleteBucketResponse()

    def grant_access(
        self, request: cosi_pb2.DriverGrantBucketAccessRequest, _context: ServicerContext
    ) -> cosi_pb2.DriverGrantBucketAccessResponse:
        bucket, user = _validate_bucket_name("bucket_id", request.bucket_id), request.name
        if not _USER_NAME_PATTERN.fullmatch(user):
            raise invalid_argument(f"name must be a valid IAM user name, not {user!r:.80}.")
        if request.authentication_type != cosi_pb2.Key:
            raise invalid_argument("The BucketAccessClass's authenticationType must be Key.")
        read_only = is_read_only(request.parameters)
        with self._lock_bucket(bucket):
            self._buckets.require_existing(bucket)
            key = self._users.grant(bucket, user, read_only=read_only)
        _log.info("bucket %s: granted access to %s", bucket, user)
        secrets = {
            "endpoint": self._config.public_endpoint,
            "region": self._config.region,
            "accessKeyID": key.access_key,
            "accessSecretKey": key.secret_key,
        }
        return cosi_pb2.DriverGrantBucketAccessResponse(
            account_id=f"{self._config.name}/{user}",
            credentials={"s3": cosi_pb2.CredentialDetails(secrets=secrets)},
        )

    def revoke_access(
        self, request: cosi_pb2.DriverRevokeBucketAccessRequest, _context: ServicerContext
    ) -> cosi_pb2.DriverRevokeBucketAccessResponse:
        bucket = _validate_bucket_name("bucket_id", request.bucket_id)
        driver_name, _, user = request.account_id.partition("/")
        # The sidecar also sends the revocations of other drivers. If they succeeded here, it would
        # remove the BucketAccess, possibly before the right driver has seen it.
        if driver_name != self._config.name or not _USER_NAME_PATTERN.fullmatch(user):
            raise invalid_argument(
                f"The account {request.account_id!r:.140} was not issued by {self._config.name}."
            )
        with self._lock_bucket(bucket):
            self._users.revoke(bucket, user)
        _log.info("bucket %s: revoked the access of %s", bucket, user)
        return cosi_pb2.DriverRevokeBucketAccessResponse()

    @contextlib.contextmanager
    def _lock_bucket(self, bucket: str) -> Iterator[None]:
        """Exclude other calls for a bucket. Raises CosiError if another call takes too long."""
        with self._busy_changed:
            if not self._busy_changed.wait_for(
                lambda: bucket not in self._busy_buckets, _BUCKET_LOCK_TIMEOUT_SECONDS
            ):
                raise CosiError(
                    StatusCode.ABORTED, f"Another operation on the bucket {bucket} is in progress."
                )
            self._busy_buckets.add(bucket)
        try:
            yield
        finally:
            with self._busy_changed:
                self._busy_buckets.remove(bucket)
                self._busy_changed.notify_all()


def _validate_bucket_name(field: str, name: str) -> str:
    """Return a valid bucket name, which has no characters that are special in a policy."""
    if not is_bucket_name(name):
        raise invalid_argument(f"{field} must be a valid S3 bucket name, not {name!r:.80}.")
    return name
