"""Creates, selects and deletes versions of managed policies."""

from collections.abc import Callable

import msgspec

from gateway.domain.identity import iam
from gateway.domain.identity.iam import IamError, IamErrorCode
from gateway.domain.identity.policy_versions import (
    VERSIONS_MAX,
    PolicyVersion,
    PolicyVersions,
    parse_version_number,
)
from gateway.metadata.identities import grants
from gateway.metadata.identities.identities import EntityChange, IamEntity, Identities
from gateway.metadata.identities.records import IamRecord, PolicyVersionRecord

_ComputeNewVersions = Callable[[IamEntity, PolicyVersions], PolicyVersions]


def versions_of(record: IamRecord) -> PolicyVersions:
    """Return the versions of a managed policy. Records that predate versioning have only v1."""
    default = PolicyVersion(
        record.version, record.version_created_ms or record.created_ms, record.document
    )
    others = tuple(
        PolicyVersion(each.number, each.created_ms, each.document) for each in record.versions
    )
    return PolicyVersions(default, others, record.versions_made)


def with_versions(record: IamRecord, versions: PolicyVersions) -> IamRecord:
    default = versions.default
    return msgspec.structs.replace(
        record,
        document=default.document,
        minio_document=record.minio_document if default.document == record.document else b"",
        version=default.number,
        version_created_ms=default.created_ms,
        versions=tuple(
            PolicyVersionRecord(
                number=each.number, created_ms=each.created_ms, document=each.document
            )
            for each in sorted(versions.others)
        ),
        versions_made=versions.highest_number,
    )


def find_version(policy: IamEntity, version_id: str) -> PolicyVersion:
    """Return the policy's version with this id. Raises IamError (NoSuchEntity)."""
    found = versions_of(policy.record).find(parse_version_number(version_id))
    if found is None:
        raise no_such_version_error(policy.arn, version_id)
    return found


def no_such_version_error(arn: str, version_id: str) -> IamError:
    return IamError(
        IamErrorCode.NO_SUCH_ENTITY,
        f"Policy {arn} version {version_id} does not exist or is not attachable.",
    )


async def create_version(
    identities: Identities, account_id: str, arn: str, document: bytes, *, as_default: bool
) -> PolicyVersion:
    """Add a version to a managed policy. Raises IamError."""
    now_ms = identities.credentials.now_ms()
    made: PolicyVersion | None = None

    def decide(_: IamEntity, versions: PolicyVersions) -> PolicyVersions:
        nonlocal made
        if made is not None and versions.find(made.number) == made:
            return versions  # an earlier attempt succeeded, but its response was lost
        changed = versions.with_new_version(document, now_ms, as_default=as_default)
        made = changed.find(changed.highest_number)
        return changed

    await _change_policy_versions(identities, account_id, arn, decide)
    assert made is not None
    return made


async def replace_with_minio_policy(
    identities: Identities, account_id: str, name: str, document: bytes, minio_document: bytes
) -> None:
    """Make a translated policy the default version, dropping the oldest version if necessary."""

    async def decide(policy: IamEntity) -> EntityChange | None:
        versions = versions_of(policy.record)
        if versions.default.document != document:
            if len(versions.newest_first) >= VERSIONS_MAX:
                versions = versions.without(min(versions.others))
            now_ms = identities.credentials.now_ms()
            versions = versions.with_new_version(document, now_ms, as_default=True)
        record = msgspec.structs.replace(
            with_versions(policy.record, versions), minio_document=minio_document
        )
        return None if record == policy.record else EntityChange(record)

    await identities.change(account_id, iam.POLICY, name, decide)


async def set_default_version(
    identities: Identities, account_id: str, arn: str, version_id: str
) -> None:
    """Make a version the policy's default. Raises IamError."""

    def decide(policy: IamEntity, versions: PolicyVersions) -> PolicyVersions:
        return versions.with_default(find_version(policy, version_id))

    await _change_policy_versions(identities, account_id, arn, decide)


async def delete_version(
    identities: Identities, account_id: str, arn: str, version_id: str
) -> None:
    """Delete a policy version other than the default. Raises IamError."""

    def decide(policy: IamEntity, versions: PolicyVersions) -> PolicyVersions:
        return versions.without(find_version(policy, version_id))

    await _change_policy_versions(identities, account_id, arn, decide)


async def _change_policy_versions(
    identities: Identities, account_id: str, arn: str, decide: _ComputeNewVersions
) -> None:
    async def with_record(policy: IamEntity) -> EntityChange | None:
        if policy.arn != arn:
            raise grants.no_such_policy_error(arn)
        record = with_versions(policy.record, decide(policy, versions_of(policy.record)))
        return None if record == policy.record else EntityChange(record)

    found = await grants.find_policy(identities, account_id, arn)
    await identities.change(account_id, iam.POLICY, found.record.name, with_record)
