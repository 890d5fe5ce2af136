"""Policies, group memberships and access keys of users, groups and roles."""

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from gateway.domain.identity import iam
from gateway.domain.identity.iam import EntityKind, IamError, IamErrorCode
from gateway.domain.identity.managed_policies import managed_policy
from gateway.metadata import keys
from gateway.metadata.errors import TooMuchContention
from gateway.metadata.identities.identities import EntityChange, IamEntity, Identities
from gateway.metadata.identities.key_holders import KeyHolder, find_key_holder
from gateway.metadata.identities.key_writes import build_key_write, with_active
from gateway.metadata.identities.policies import pack_policy, unpack_policy
from gateway.metadata.identities.records import IamRecord, read_records
from gateway.metadata.identities.service_accounts import (
    change_service_account,
    delete_service_account,
    list_service_accounts,
    with_settings,
)
from gateway.metadata.records import AccessKeyRecord, AccountRecord, RecordError, decode, encode
from gateway.s3.message import Principal
from placement.metastore.interface import (
    OPERATIONS_MAX,
    DeleteRange,
    KeyValue,
    Operation,
    Put,
    Txn,
    key_absent_condition,
    key_exists_condition,
    key_unchanged_condition,
    key_unchanged_since_read_condition,
)

_CONTENTION_MESSAGE: Final = "the access keys are being changed by other requests; try again"


# Inline policies


async def put_inline_policy(
    identities: Identities, account_id: str, kind: EntityKind, name: str, policy: str, document: str
) -> None:
    """Add or replace an inline policy whose document has been validated. Raises IamError."""

    async def decide(entity: IamEntity) -> EntityChange:
        others = {each: packed for each, packed in entity.record.inline if each != policy}
        sizes = sum(iam.policy_size(unpack_policy(each).decode()) for each in others.values())
        iam.check_inline_policy_sizes(kind, sizes + iam.policy_size(document))
        others[policy] = pack_policy(document.encode())
        return EntityChange(_with_inline_policies(entity.record, others))

    await identities.change(account_id, kind, name, decide)


async def delete_inline_policy(
    identities: Identities, account_id: str, kind: EntityKind, name: str, policy: str
) -> None:
    """Delete an inline policy. Raises IamError if it does not exist."""

    async def decide(entity: IamEntity) -> EntityChange:
        inline_policy_document(entity, policy)
        return EntityChange(
            _with_inline_policies(
                entity.record,
                {each: packed for each, packed in entity.record.inline if each != policy},
            )
        )

    await identities.change(account_id, kind, name, decide)


def inline_policy_document(entity: IamEntity, policy: str) -> str:
    """Return the document of an inline policy. Raises IamError (NoSuchEntity)."""
    for name, packed in entity.record.inline:
        if name == policy:
            return unpack_policy(packed).decode()
    raise IamError(
        IamErrorCode.NO_SUCH_ENTITY,
        f"The {entity.kind.word} policy with name {policy} cannot be found.",
    )


def _with_inline_policies(record: IamRecord, inline: dict[str, bytes]) -> IamRecord:
    return msgspec.structs.replace(record, inline=tuple(sorted(inline.items())))


# Managed policies


async def find_policy(identities: Identities, account_id: str, arn: str) -> IamEntity:
    """Return the account's own managed policy with this ARN. Raises IamError (NoSuchEntity)."""
    found = await identities.find_by_arn(account_id, iam.POLICY, arn)
    if found is None:
        raise no_such_policy_error(arn)
    return found


def no_such_policy_error(arn: str) -> IamError:
    return IamError(
        IamErrorCode.NO_SUCH_ENTITY,
        f"Policy {arn} does not exist or is not attachable.",
        iam.POLICY.word,
    )


async def attach(
    identities: Identities, account_id: str, kind: EntityKind, name: str, policy_arn: str
) -> None:
    """Attach a managed policy. Succeeds if it is already attached. Raises IamError."""

    async def decide(entity: IamEntity) -> EntityChange | None:
        own, reference = await _resolve_policy(identities, account_id, policy_arn)
        attached = entity.record.attached
        if reference in attached:
            return None
        if len(attached) >= iam.ATTACHED_POLICIES_MAX:
            raise iam.limit_exceeded_error(f"PoliciesPer{kind.title}", iam.ATTACHED_POLICIES_MAX)
        record = msgspec.structs.replace(entity.record, attached=(*attached, reference))
        if own is None:
            return EntityChange(record)
        return EntityChange(
            record, (key_exists_condition(own.key),), (Put(_attachment_key(own, entity), b""),)
        )

    await identities.change(account_id, kind, name, decide)


async def detach(
    identities: Identities, account_id: str, kind: EntityKind, name: str, policy_arn: str
) -> None:
    """Detach a managed policy. Raises IamError (NoSuchEntity) if it is not attached."""

    async def decide(entity: IamEntity) -> EntityChange:
        own, reference = await _resolve_policy(identities, account_id, policy_arn)
        if reference not in entity.record.attached:
            raise IamError(IamErrorCode.NO_SUCH_ENTITY, f"Policy {policy_arn} was not found.")
        record = msgspec.structs.replace(
            entity.record,
            attached=tuple(each for each in entity.record.attached if each != reference),
        )
        deletes: tuple[Operation, ...] = ()
        if own is not None:
            deletes = (DeleteRange(_attachment_key(own, entity)),)
        return EntityChange(record, (), deletes)

    await identities.change(account_id, kind, name, decide)


async def _resolve_policy(
    identities: Identities, account_id: str, policy_arn: str
) -> tuple[IamEntity | None, str]:
    """Return the policy's entity (None if built in) and its identifier in `IamRecord.attached`.

    Raises IamError (NoSuchEntity).
    """
    if managed_policy(policy_arn) is not None:
        return None, policy_arn
    own = await find_policy(identities, account_id, policy_arn)
    return own, own.record.unique_id


async def attached_policies(identities: Identities, entity: IamEntity) -> list[tuple[str, str]]:
    """Return the name and ARN of each managed policy attached to the entity, sorted by name."""
    own = [each for each in entity.record.attached if managed_policy(each) is None]
    known = [managed_policy(each) for each in entity.record.attached]
    found = [(each.name, each.arn) for each in known if each is not None]
    policies = await identities.get_entities_by_ids(entity.account_id, own)
    found += [(each.record.name, each.arn) for each in policies if each is not None]
    return sorted(found)


def _attachment_key(policy: IamEntity, entity: IamEntity) -> bytes:
    prefix = keys.policy_attachments_prefix(policy.account_id, policy.record.unique_id)
    return prefix + entity.record.unique_id.encode()


# Memberships


async def add_to_group(identities: Identities, account_id: str, group: str, user: str) -> None:
    """Add a user to a group. Succeeds if the user is already a member. Raises IamError."""

    async def decide(entity: IamEntity) -> EntityChange | None:
        into = await identities.find(account_id, iam.GROUP, group)
        groups = entity.record.groups
        if into.record.unique_id in groups:
            return None
        if len(groups) >= iam.GROUPS_OF_USER_MAX:
            raise iam.limit_exceeded_error("GroupsPerUser", iam.GROUPS_OF_USER_MAX)
        record = msgspec.structs.replace(entity.record, groups=(*groups, into.record.unique_id))
        return EntityChange(
            record, (key_exists_condition(into.key),), (Put(_membership_key(into, entity), b""),)
        )

    await identities.change(account_id, iam.USER, user, decide)


async def remove_from_group(identities: Identities, account_id: str, group: str, user: str) -> None:
    """Remove a user from a group. Raises IamError (NoSuchEntity) if the user is not a member."""

    async def decide(entity: IamEntity) -> EntityChange:
        out_of = await identities.find(account_id, iam.GROUP, group)
        wanted = out_of.record.unique_id
        if wanted not in entity.record.groups:
            raise IamError(
                IamErrorCode.NO_SUCH_ENTITY, f"User {user} is not in the group with name {group}."
            )
        record = msgspec.structs.replace(
            entity.record, groups=tuple(each for each in entity.record.groups if each != wanted)
        )
        return EntityChange(record, (), (DeleteRange(_membership_key(out_of, entity)),))

    await identities.change(account_id, iam.USER, user, decide)


def _membership_key(group: IamEntity, user: IamEntity) -> bytes:
    prefix = keys.group_members_prefix(group.account_id, group.record.unique_id)
    return prefix + user.record.unique_id.encode()


async def change_policies_and_groups(
    identities: Identities,
    account_id: str,
    kind: EntityKind,
    name: str,
    *,
    attach: Sequence[str] = (),
    detach: Sequence[str] = (),
    join: Sequence[str] = (),
    leave: Sequence[str] = (),
) -> None:
    """Attach and detach policies by ARN, and join and leave groups by name, in one transaction.

    Links that already have the requested state are skipped. This serves MinIO's admin API, whose
    limits are higher than IAM's. Raises IamError.
    """
    if len(attach) + len(detach) + len(join) + len(leave) >= OPERATIONS_MAX:
        raise iam.limit_exceeded_error("ChangesPerRequest", OPERATIONS_MAX - 1)

    async def decide(entity: IamEntity) -> EntityChange | None:
        attached, groups = (
            dict.fromkeys(entity.record.attached),
            dict.fromkeys(entity.record.groups),
        )
        targets: dict[bytes, IamEntity | None] = {}  # by index key; None removes the link
        for arn in (*detach, *attach):
            own, reference = await _resolve_policy(identities, account_id, arn)
            _add_or_remove_member(attached, reference, is_member=arn in attach)
            if own is not None:
                targets[_attachment_key(own, entity)] = own if arn in attach else None
        for each in (*leave, *join):
            group = await identities.find(account_id, iam.GROUP, each)
            _add_or_remove_member(groups, group.record.unique_id, is_member=each in join)
            targets[_membership_key(group, entity)] = group if each in join else None
        if len(attached) > iam.MINIO_POLICIES_OR_GROUPS_MAX:
            raise iam.limit_exceeded_error(
                f"PoliciesPer{kind.title}", iam.MINIO_POLICIES_OR_GROUPS_MAX
            )
        if len(groups) > iam.MINIO_POLICIES_OR_GROUPS_MAX:
            raise iam.limit_exceeded_error("GroupsPerUser", iam.MINIO_POLICIES_OR_GROUPS_MAX)
        record = msgspec.structs.replace(
            entity.record, attached=tuple(attached), groups=tuple(groups)
        )
        if record == entity.record:
            return None
        return EntityChange(
            record,
            tuple(key_exists_condition(each.key) for each in targets.values() if each is not None),
            tuple(
                DeleteRange(key) if each is None else Put(key, b"") for key, each in targets.items()
            ),
        )

    await identities.change(account_id, kind, name, decide)


def _add_or_remove_member(ordered_set: dict[str, None], member: str, *, is_member: bool) -> None:
    if is_member:
        ordered_set[member] = None
    else:
        ordered_set.pop(member, None)


# Access keys


class ImportedKey(NamedTuple):
    """An existing access key and secret that an operator supplies instead of generating one."""

    access_key: str
    secret: str

    def __repr__(self) -> str:
        return f"ImportedKey({self.access_key!r})"


class NewAccessKey(NamedTuple):
    """A newly created access key. This is the only time that its secret is revealed."""

    record: AccessKeyRecord
    secret: str
    name: str

    def __repr__(self) -> str:
        return f"NewAccessKey({self.record.access_key!r})"


async def list_access_keys(identities: Identities, owner: KeyHolder) -> list[AccessKeyRecord]:
    """Return the holder's access keys in order of creation, followed by its service accounts."""
    wanted = [keys.access_key(each) for each in owner.record.access_keys]
    found = await read_records(identities.metastore, AccessKeyRecord, wanted)
    return [
        *(each for each in found if each is not None),
        *await list_service_accounts(identities, owner.account_id, owner.user_id),
    ]


async def create_access_key(
    identities: Identities,
    account_id: str,
    user: str | None,
    given: ImportedKey | None = None,
    expires_ms: int = 0,
    *,
    active: bool = True,
    by: Principal | None = None,
) -> NewAccessKey:
    """Add an access key, which is random unless `given`. Raises IamError.

    Repeating the call with the same `given` returns the same key. With `expires_ms` 0 the key never
    expires.
    """
    credentials = identities.credentials
    access_key, secret = given or (credentials.new_access_key(), credentials.new_secret())
    attempts = identities.transactions.attempts(TooMuchContention(_CONTENTION_MESSAGE))
    while await attempts.next():
        owner = await find_key_holder(identities, account_id, user)
        known = None if given is None else await _find_existing_key(identities, owner, given)
        if known is not None:
            return known
        key = credentials.new_key_record(access_key, account_id, secret, owner.user_id, expires_ms)
        new_key = NewAccessKey(with_active(key, active), secret, owner.name)
        if given is None and access_key in owner.record.access_keys:
            return new_key  # an earlier attempt succeeded, but its response was lost
        _require_not_root_account(owner)
        write = await build_key_write(identities.metastore, credentials, by, new_key.record)
        if len(owner.record.access_keys) >= iam.ACCESS_KEYS_MAX:
            raise iam.limit_exceeded_error("AccessKeysPerUser", iam.ACCESS_KEYS_MAX)
        record = _with_access_keys(owner.record, (*owner.record.access_keys, access_key))
        txn = Txn(
            (
                key_unchanged_condition(owner.key, owner.mod_revision),
                key_absent_condition(keys.access_key(access_key)),
                *write.compares,
            ),
            (Put(owner.key, encode(record)), *write.success),
        )
        if (await identities.transactions.run(txn)).succeeded:
            return new_key


async def _find_existing_key(
    identities: Identities, owner: KeyHolder, given: ImportedKey
) -> NewAccessKey | None:
    """Return the given key if the holder already has it, or None if it does not exist.

    Raises IamError if it exists for another user or with another secret.
    """
    key = keys.access_key(given.access_key)
    (found,) = await identities.metastore.get_many([key])
    if found is None:
        return None
    record = decode(AccessKeyRecord, found.value)
    theirs = (record.account_id, record.user_id) != (owner.account_id, owner.user_id)
    if (
        theirs
        or record.service_account
        or identities.credentials.decrypt_secret(record) != given.secret
    ):
        raise iam.access_key_exists_error(given.access_key)
    return NewAccessKey(record, given.secret, owner.name)


async def replace_access_key(
    identities: Identities,
    account_id: str,
    user: str,
    given: ImportedKey,
    *,
    active: bool,
    by: Principal | None = None,
) -> None:
    """Atomically replace a user's access key with one that has the same ID and a new secret.

    The new key never expires. Raises IamError.
    """
    attempts = identities.transactions.attempts(TooMuchContention(_CONTENTION_MESSAGE))
    while await attempts.next():
        owner = await find_key_holder(identities, account_id, user)
        if given.access_key not in owner.record.access_keys:
            raise iam.no_such_access_key_error(given.access_key)
        (found,) = await identities.metastore.get_many([keys.access_key(given.access_key)])
        new = identities.credentials.new_key_record(
            given.access_key, account_id, given.secret, owner.user_id, 0
        )
        if await _try_update_key(identities, owner, found, with_active(new, active), by):
            return


async def _try_update_key(
    identities: Identities,
    owner: KeyHolder,
    found: KeyValue | None,
    new: AccessKeyRecord,
    by: Principal | None,
) -> bool:
    try:
        old = None if found is None else decode(AccessKeyRecord, found.value)
    except RecordError:  # a new secret repairs a damaged key
        old = None
    write = await build_key_write(identities.metastore, identities.credentials, by, new, old)
    compares = (
        key_unchanged_condition(owner.key, owner.mod_revision),
        key_unchanged_since_read_condition(keys.access_key(new.access_key), found),
        *write.compares,
    )
    return (await identities.transactions.run(Txn(compares, write.success))).succeeded


async def set_access_key_active(
    identities: Identities,
    account_id: str,
    user: str | None,
    access_key: str,
    active: bool,
    *,
    by: Principal | None = None,
) -> None:
    """Activate or deactivate an access key or service account. Raises IamError."""
    attempts = identities.transactions.attempts(TooMuchContention(_CONTENTION_MESSAGE))
    while await attempts.next():
        owner = await find_key_holder(identities, account_id, user)
        if access_key not in owner.record.access_keys:
            await change_service_account(
                identities,
                account_id,
                access_key,
                owner.user_id,
                lambda account: with_settings(account, active=active),
                by=by,
            )
            return
        key = keys.access_key(access_key)
        (found,) = await identities.metastore.get_many([key])
        if found is None:
            continue  # the key is being deleted
        record = decode(AccessKeyRecord, found.value)
        if record.active is active:
            return
        _require_not_root_account(owner)
        if await _try_update_key(identities, owner, found, with_active(record, active), by):
            return


async def delete_access_key(
    identities: Identities, account_id: str, user: str | None, access_key: str
) -> None:
    """Delete an access key or service account of a user or root. Raises IamError."""
    outcome_unknown = False
    attempts = identities.transactions.attempts(TooMuchContention(_CONTENTION_MESSAGE))
    while await attempts.next():
        owner = await find_key_holder(identities, account_id, user)
        if access_key not in owner.record.access_keys:
            if not outcome_unknown:
                await delete_service_account(identities, account_id, access_key, owner.user_id)
            return
        key = keys.access_key(access_key)
        _require_not_root_account(owner)
        left = tuple(each for each in owner.record.access_keys if each != access_key)
        txn = Txn(
            (key_unchanged_condition(owner.key, owner.mod_revision),),
            (
                Put(owner.key, encode(_with_access_keys(owner.record, left))),
                DeleteRange(key),
                DeleteRange(keys.rate_limit_key("key", access_key)),
            ),
        )
        applied = await identities.transactions.run(txn)
        if applied.succeeded:
            return
        outcome_unknown = outcome_unknown or not applied.certain


def _require_not_root_account(owner: KeyHolder) -> None:
    """Reject changes to the root account's access key, which only a rotation replaces."""
    if isinstance(owner.record, AccountRecord) and owner.record.is_root:
        raise IamError(
            IamErrorCode.UNMODIFIABLE_ENTITY,
            "To replace the store's root key, run `ostraka admin secrets rotate-root-keys`.",
        )


def _with_access_keys(
    record: IamRecord | AccountRecord, access_keys: tuple[str, ...]
) -> IamRecord | AccountRecord:
    return msgspec.structs.replace(record, access_keys=access_keys)
