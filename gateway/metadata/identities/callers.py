"""Resolves an access key or session to a principal: account, user or role, and policies."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final
from urllib.parse import quote

import msgspec

from gateway.domain.identity import iam
from gateway.domain.identity.managed_policies import managed_policy
from gateway.domain.ldap.accounts import AccountState, is_ldap_user_id
from gateway.domain.policy.document import DENY_ALL_IDENTITY_POLICY, Policy
from gateway.metadata import keys
from gateway.metadata.identities.ldap_records import (
    LdapSettingsRecord,
    LdapUserRecord,
    read_user_attachments,
)
from gateway.metadata.identities.policies import load_identity_policy
from gateway.metadata.identities.records import IamRecord, SessionRecord, read_records
from gateway.metadata.identities.sessions import LIMITED_ROOT_ID
from gateway.metadata.records import AccessKeyRecord, AccountRecord, decode
from gateway.s3.message import NO_FAST_PATH, LdapCaller, Principal, PrincipalSession, Provenance
from placement.metastore.interface import Metastore

_DENY_ALL_POLICIES: Final = (DENY_ALL_IDENTITY_POLICY,)
"""Stands in for a group or policy that was deleted during a read, and may have denied something.

The deletion clears the identity cache.
"""


def _build_principal(account: AccountRecord, access_key: str, **caller_fields: Any) -> Principal:
    """Build a principal in one step, because its fast path is derived from the caller's fields."""
    return Principal(
        account_id=account.account_id,
        canonical_id=account.canonical_id,
        name=account.name,
        email=account.email,
        access_key=access_key,
        **caller_fields,
    )


def root_principal(account: AccountRecord, access_key: str) -> Principal:
    return _build_principal(account, access_key, is_root=account.is_root)


async def load_entity_principal(
    metastore: Metastore, account: AccountRecord, access_key: str, unique_id: str
) -> Principal | None:
    """Load the principal for an IAM user or role with all its policies, or None if it was deleted.

    For a role, the caller must still fill in `session`. The records are not read atomically, but
    any concurrent change clears the identity cache.
    """
    (found,) = await metastore.get_many([keys.identity(account.account_id, unique_id)])
    if found is None:
        return None
    record = decode(IamRecord, found.value)
    is_user = record.kind == iam.USER.letter
    return _build_principal(
        account,
        access_key,
        user=record.name if is_user else "",
        user_id=unique_id,
        user_path=record.path,
        policies=await _load_policies(metastore, account.account_id, record),
        # A role has no user name. The placeholder session keeps it off the owner fast path.
        session=None if is_user else PrincipalSession(_arn(account.account_id, record), 0, "-"),
        tags=record.tags,
        written_arn=record.written_arn,
    )


def _arn(account_id: str, record: IamRecord) -> str:
    return iam.arn(account_id, iam.KINDS[record.kind], record.path, record.name)


def ldap_user_arn(name: str) -> str:
    return f"arn:aws:iam::{keys.ROOT_ACCOUNT_ID}:ldap-user/{quote(name.lower(), safe='@+')}"


async def _load_ldap_principal(
    metastore: Metastore, account: AccountRecord, access_key: str, user_id: str
) -> Principal | None:
    """Load a directory user from the metadata, or None if the user or the directory is suspended.

    The caller must still fill in `session`.
    """
    settings, found = await metastore.get_many([keys.LDAP_SETTINGS, keys.ldap_user(user_id)])
    if settings is None or found is None:
        return None
    directory = decode(LdapSettingsRecord, settings.value)
    user = decode(LdapUserRecord, found.value).user.in_directory(directory.directory_id)
    if not directory.is_enabled or user.state is not AccountState.ACTIVE:
        return None
    attachments = await read_user_attachments(metastore, user.dn, user.groups)
    current: list[str] = []
    inherited: list[str] = []
    for each in attachments:
        (inherited if each.is_for_earlier_entry(user.entry_id) else current).extend(each.attached)
    policies = await _load_managed_policies(metastore, account.account_id, current)
    # The DN may belong to the same person, whose entry was created again. So its Denies remain.
    policies += tuple(
        replace(policy, statements=tuple(each for each in policy.statements if not each.allows))
        for policy in await _load_managed_policies(metastore, account.account_id, inherited)
    )
    return _build_principal(
        account,
        access_key,
        user=f"ldap/{user.name}",  # no IAM user has a slash in its name
        user_id=user_id,
        policies=_DENY_ALL_POLICIES if any(each.denies_all for each in attachments) else policies,
        session=PrincipalSession(ldap_user_arn(user.name), 0),
        written_arn="",
        ldap=LdapCaller(user.name.lower(), user.dn, user.groups),
    )


async def load_session_principal(
    metastore: Metastore, account: AccountRecord, access_key: str, session: SessionRecord
) -> Principal | None:
    """Load the principal for a session, or None if its user or role was deleted."""

    def describe(arn: str, role_arn: str, policy: Policy | None) -> PrincipalSession:
        return PrincipalSession(
            arn,
            session.expires_ms,
            role_arn,
            policy,
            session.issued_ms,
            session.ends_ms,
            requester=session.requester or arn,
        )

    policy = load_identity_policy(session.policy) if session.policy else None
    if session.entity_id in ("", LIMITED_ROOT_ID):
        root = root_principal(account, access_key)
        return _with_session(root, describe(root.arn, "", policy))
    load = _load_ldap_principal if is_ldap_user_id(session.entity_id) else load_entity_principal
    found = await load(metastore, account, access_key, session.entity_id)
    if found is None:
        return None
    if found.user:
        follows_minio = found.ldap is None and any(each.is_from_minio for each in found.policies)
        if follows_minio and not await _has_active_key(
            metastore, account.account_id, found.user_id
        ):
            return None  # as in MinIO, disabling a user suspends its sessions
        return _with_session(found, describe(found.arn, "", policy))
    role_arn = found.arn
    name = role_arn.rpartition("/")[2]
    arn = iam.session_arn(account.account_id, name, session.name)
    return _with_session(
        found,
        describe(arn, role_arn, policy),
        user_id=f"{session.entity_id}:{session.name}",
    )


async def load_session_provenance(metastore: Metastore, session: SessionRecord) -> Provenance:
    """Return a session's provenance, without grants if its provider or client has been removed."""
    grant_ids = session.grant_ids
    if session.provider_id:
        (provider,) = await _load_iam_records(metastore, session.account_id, [session.provider_id])
        if provider is None or session.client_id not in provider.clients:
            grant_ids = ()
    return Provenance(
        session.revocations, grant_ids, session.person, session.provider_id, session.client_id
    )


async def load_service_account_principal(
    metastore: Metastore, account: AccountRecord, key: AccessKeyRecord
) -> Principal | None:
    """Load the principal for a service account, or None if its user is deleted or disabled."""
    assert key.service_account is not None
    parent: Principal | None = root_principal(account, key.access_key)
    if is_ldap_user_id(key.user_id):
        parent = await _load_ldap_principal(metastore, account, key.access_key, key.user_id)
    elif key.user_id:
        if not await _has_active_key(metastore, account.account_id, key.user_id):
            return None
        parent = await load_entity_principal(metastore, account, key.access_key, key.user_id)
    if parent is None:
        return None
    packed, expires_ms = key.service_account.policy, key.expires_ms
    policy = load_identity_policy(packed) if packed else None
    session = PrincipalSession(
        parent.arn, expires_ms, "", policy, key.created_ms, expires_ms, is_service_account=True
    )
    return _with_session(parent, session)


async def _has_active_key(metastore: Metastore, account_id: str, user_id: str) -> bool:
    """Return whether one of a user's own access keys is active. If not, MinIO's API shows it as disabled."""
    (user,) = await _load_iam_records(metastore, account_id, [user_id])
    wanted = [] if user is None else [keys.access_key(each) for each in user.access_keys]
    own_keys = await read_records(metastore, AccessKeyRecord, wanted)
    return any(each is not None and each.active for each in own_keys)


def _with_session(
    principal: Principal, session: PrincipalSession, *, user_id: str = ""
) -> Principal:
    """Return the principal of a session or service account, which never has root's privileges."""
    return msgspec.structs.replace(
        principal,
        session=session,
        user_id=user_id or principal.user_id,
        is_root=False,
        fast_path_account="" if session.policy is None else NO_FAST_PATH,
    )


async def _load_policies(
    metastore: Metastore, account_id: str, record: IamRecord
) -> tuple[Policy, ...]:
    groups = await _load_iam_records(metastore, account_id, record.groups)
    holders = [record, *(group for group in groups if group is not None)]
    if any(each is None for each in groups):
        return _DENY_ALL_POLICIES
    attached = [each for holder in holders for each in holder.attached]
    return (
        *(load_identity_policy(packed) for holder in holders for _, packed in holder.inline),
        *await _load_managed_policies(metastore, account_id, attached),
    )


async def _load_managed_policies(
    metastore: Metastore, account_id: str, attached: Sequence[str]
) -> tuple[Policy, ...]:
    built_in = {each: managed_policy(each) for each in attached}
    own = [each for each, policy in built_in.items() if policy is None]
    found = await _load_iam_records(metastore, account_id, own) if own else []
    if any(each is None for each in found):
        return _DENY_ALL_POLICIES
    return (
        *(load_identity_policy(each.document) for each in found if each is not None),
        *(each.policy for each in built_in.values() if each is not None),
    )


async def _load_iam_records(
    metastore: Metastore, account_id: str, ids: Sequence[str]
) -> list[IamRecord | None]:
    return await read_records(
        metastore, IamRecord, [keys.identity(account_id, each) for each in ids]
    )
