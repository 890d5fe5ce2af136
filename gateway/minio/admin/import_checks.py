"""Tells the dry run of `ostraka import` what the store would accept. Nothing is changed."""

from typing import Any

import msgspec

from gateway.context import Context
from gateway.domain.encryption import ENCRYPTION_HEADER, KEY_ID_HEADER, KMS, requested_encryption
from gateway.domain.policy.validation import validate_bucket_policy
from gateway.metadata.policy_principals import bind_principals
from gateway.minio.admin.import_items import StoreSpace
from gateway.minio.admin.request import MinioAdminRequest
from gateway.operations.objects.encryption import generate_encryption_key


async def read_free_space(context: Context, _request: MinioAdminRequest) -> Any:
    """Return each disk's free space and the erasure schemes. A shared disk counts once."""
    topology = context.objects.topology
    reports = {report.drive: report for report in await topology.health.poll()}
    disks = {
        (drive.host, report.device or report.drive): report.free_bytes
        for drive in topology.map.drives
        if drive.slot in topology.health.writable and (report := reports.get(drive.drive_id))
    }
    classes = [("", topology.map.scheme), *topology.map.schemes.classes]
    schemes = {name: str(scheme) for name, scheme in classes}
    return msgspec.to_builtins(StoreSpace(list(disks.values()), schemes))


async def check_kms_key(context: Context, request: MinioAdminRequest) -> None:
    """Check that uploads can use the requested KMS key. If not, raise the error they would get."""
    headers = {ENCRYPTION_HEADER: KMS, KEY_ID_HEADER: request.required_parameter("name")}
    settings = requested_encryption(headers, None)
    assert settings is not None
    await generate_encryption_key(context, settings)


async def check_bucket_policy(context: Context, request: MinioAdminRequest) -> None:
    """Validate the bucket policy in the request's body as if it were set on a new bucket."""
    stored_format = context.objects.topology.map.stored_format
    policy = validate_bucket_policy(
        request.body, request.required_parameter("bucket"), stored_format
    )
    await bind_principals(context.metadata.identities, context.metadata.accounts, policy)
