"""The services and settings that a gateway process passes to every operation."""

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from gateway.blobs.store import ObjectStore
from gateway.domain.ldap.throttle import SignInThrottle
from gateway.domain.storage.compression import allows_compression
from gateway.kms.interface import KeyService
from gateway.ldap.directory import Directory
from gateway.metadata.records import BucketRecord
from gateway.metadata.store import Metadata
from gateway.s3.dialect import AWS_DIALECT, MINIO_DIALECT, Dialect
from gateway.s3.errors import ErrorCode, S3Error
from gateway.tenants.control import TenantControl
from placement.cluster_map import EXTENDED_OBJECTS_FORMAT
from placement.runtime.clock import Clock, Randomness


class KeyServices(msgspec.Struct, frozen=True):
    """The key services and the operator's encryption settings.

    `store_keys` provides keys for SSE-S3 and encryption at rest, and `kms` for SSE-KMS. With
    `at_rest`, objects are encrypted even if no client requested it. With `customer_keys_over_http`,
    SSE-C keys are accepted from remote hosts without TLS.
    """

    store_keys: KeyService
    kms: KeyService
    at_rest: bool = False
    customer_keys_over_http: bool = False


async def _refuse_appends() -> None:
    raise S3Error(ErrorCode.NOT_IMPLEMENTED, "This store's format does not support appends.")


class Context(msgspec.Struct):
    """The services and settings of a gateway process that operation handlers use."""

    metadata: Metadata
    objects: ObjectStore
    clock: Clock
    randomness: Randomness
    region: str
    encryption: KeyServices | None = None
    """The encryption key services. If None, requests for encryption are rejected."""
    any_region: bool = False
    """Whether requests may be signed for, and buckets requested in, regions other than `region`."""
    stopping: asyncio.Event = msgspec.field(default_factory=asyncio.Event)
    """Set when the process begins to shut down, so that requests stop waiting for changes."""
    change_waiters: int = 0
    """The number of requests that are waiting for changes to a bucket."""
    enable_appends: Callable[[], Awaitable[None]] = _refuse_appends
    """Upgrades the stored format before the store's first append, or raises S3Error."""
    directory: Directory = msgspec.field(default_factory=Directory)
    sign_in_throttle: SignInThrottle = msgspec.field(default_factory=SignInThrottle)
    tenants: TenantControl | None = None
    """Rate limits and fair scheduling. It is None in processes that serve no clients."""

    @property
    def signing_region(self) -> str | None:
        """The region that signatures must name, or None if any region is accepted."""
        return None if self.any_region else self.region

    @property
    def encrypts_everything(self) -> bool:
        """Whether objects are encrypted even if neither the request nor the bucket requires it."""
        return bool(self.metadata.quotas.settings.default_encryption) or (
            self.encryption is not None and self.encryption.at_rest
        )

    @property
    def default_encryption(self) -> str:
        """The encryption for buckets without their own rule: "AES256", or "" for none."""
        return self.metadata.quotas.settings.default_encryption

    @property
    def dialect(self) -> Dialect:
        return MINIO_DIALECT if self.metadata.quotas.settings.minio_compatibility else AWS_DIALECT

    def may_compress(self, bucket: BucketRecord, *, is_encrypted: bool) -> bool:
        """Return whether new data in a bucket is compressed, provided that it shrinks."""
        mode = bucket.compression or self.metadata.quotas.settings.default_compression
        return (
            mode != ""
            and allows_compression(mode, is_encrypted=is_encrypted)
            and self.objects.topology.map.stored_format >= EXTENDED_OBJECTS_FORMAT
        )
