"""Finds the stored policies that have a restriction without effect, for `ostraka admin doctor`."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Final, NamedTuple

from gateway.domain.identity import iam
from gateway.domain.policy.document import read_policy
from gateway.domain.policy.errors import Problem
from gateway.domain.policy.spelling import describe_misspelled_action, find_ineffective_restrictions
from gateway.domain.policy.unmatchable import StoreContext
from gateway.metadata import keys
from gateway.metadata.identities.identities import Identities
from gateway.metadata.identities.policies import unpack_policy
from gateway.metadata.identities.service_accounts import list_service_accounts
from gateway.metadata.policy_principals import list_account_ids, policy_with_current_arns
from gateway.metadata.records import BucketRecord, PolicyPrincipal, RecordError
from gateway.metadata.store import Metadata
from ops.keeper.tolerant_reads import try_decode
from ops.text.policies import describe_policy_error
from placement.errors import MetastoreUnavailable
from placement.metastore.pages import iter_keys_with_prefix

_PAGE_SIZE: Final = 500


class PolicyFindings(NamedTuple):
    """Descriptions of the restrictions that have no effect, and of those that depend on a proxy."""

    certain: list[str]
    possible: list[str]


class _StoredPolicy(NamedTuple):
    """A packed policy. `principals` is None for an identity policy."""

    label: str
    document: bytes
    minio_document: bytes = b""
    principals: Sequence[PolicyPrincipal] | None = None
    has_resources: bool = True


async def check_stored_policies(
    metadata: Metadata, *, may_lack_tls_version: bool
) -> PolicyFindings:
    """Check the policies of all accounts and buckets. One that cannot be read is a finding too."""
    findings = PolicyFindings([], [])
    try:
        context = StoreContext(await list_account_ids(metadata.accounts), may_lack_tls_version)
        async for stored in _iter_policies(metadata):
            try:
                await _check_policy(metadata.identities, stored, context, findings)
            except ValueError as error:
                findings.certain.append(f"{stored.label} cannot be checked: {error}")
            await asyncio.sleep(0)  # health checks share this event loop
    except (MetastoreUnavailable, RecordError, ValueError) as error:
        findings.certain.append(f"the policies cannot be checked: {error}")
    return findings


async def _check_policy(
    identities: Identities, stored: _StoredPolicy, context: StoreContext, findings: PolicyFindings
) -> None:
    original = unpack_policy(stored.minio_document or stored.document)
    if problem := describe_misspelled_action(original.decode()):
        findings.certain.append(f"{stored.label}: {problem}")
    text = await policy_with_current_arns(
        identities, unpack_policy(stored.document), stored.principals or ()
    )
    policy = read_policy(
        text, with_principals=stored.principals is not None, with_resources=stored.has_resources
    )
    for error in find_ineffective_restrictions(policy, context):
        is_certain = error.fault is None or error.fault.problem is not Problem.TLS_VERSION_UNKNOWN
        found = findings.certain if is_certain else findings.possible
        found.append(f"{stored.label}: {describe_policy_error(error)}")


async def _iter_policies(metadata: Metadata) -> AsyncIterator[_StoredPolicy]:
    for account in await metadata.accounts.list():
        async for stored in _iter_iam_policies(metadata.identities, account.account_id):
            yield stored
        for key in await list_service_accounts(metadata.identities, account.account_id):
            if (own := key.service_account) is not None and own.policy:
                yield _StoredPolicy(f"policy of key {key.access_key}", own.policy, own.minio_policy)
    async for kv in iter_keys_with_prefix(metadata.metastore, keys.BUCKETS, page_keys=_PAGE_SIZE):
        name = kv.key.removeprefix(keys.BUCKETS).decode(errors="replace")
        record = try_decode(BucketRecord, kv)  # the keeper reports damaged records
        if record is not None and record.policy and not keys.is_deleted_bucket(name):
            yield _StoredPolicy(
                f"policy of bucket {name}", record.policy, principals=record.policy_principals
            )


async def _iter_iam_policies(
    identities: Identities, account_id: str
) -> AsyncIterator[_StoredPolicy]:
    for kind in (iam.POLICY, iam.USER, iam.GROUP, iam.ROLE):
        marker: str | None = ""
        while marker is not None:
            page = await identities.page(account_id, kind, limit=_PAGE_SIZE, marker=marker)
            marker = page.marker
            for entity in page.entities:
                record = entity.record
                if kind is iam.ROLE:
                    yield _StoredPolicy(
                        entity.arn,
                        record.document,
                        principals=record.principals,
                        has_resources=False,
                    )
                elif record.document:
                    yield _StoredPolicy(entity.arn, record.document, record.minio_document)
                for name, packed in record.inline:
                    yield _StoredPolicy(f"policy {name} of {entity.arn}", packed)
