"""The handlers that import MinIO's identities: one at a time for `ostraka import`, or all for mc.

An imported identity records its `origin`, which names the source. An import changes or deletes only
identities of its own origin. Only an account's root may use these routes.
"""

import asyncio
import json
import operator
from typing import Any

import msgspec

from gateway.domain.identity.iam import GROUP, POLICY, USER, EntityKind, IamError, IamErrorCode
from gateway.domain.ldap.accounts import DirectoryUser, is_ldap_user_id
from gateway.domain.policy.minio.canned import CANNED_POLICIES
from gateway.metadata import keys
from gateway.metadata.identities import grants, service_accounts
from gateway.metadata.identities.admin_grants import without_admin_rights
from gateway.metadata.identities.identities import IamEntity
from gateway.metadata.identities.key_holders import find_key_holder
from gateway.metadata.identities.policies import unpack_policy
from gateway.metadata.identities.records import read_records
from gateway.metadata.identities.service_accounts import ServiceAccount, ServiceAccountParent
from gateway.metadata.records import AccessKeyRecord, ServiceAccountRecord
from gateway.minio.admin import groups, ldap_imports, policies, users
from gateway.minio.admin.caller import MinioCaller
from gateway.minio.admin.iam_export import InvalidExport, RemarkKind, parse_export
from gateway.minio.admin.import_items import (
    IdentityKind,
    ImportItem,
    ImportResult,
    may_be_same_source,
)
from gateway.minio.admin.ldap import administer_directory
from gateway.minio.admin.request import MinioAdminRequest, invalid_input, require_shallow
from gateway.minio.admin.service_accounts import with_policy

_ENTITY_KINDS = {IdentityKind.POLICY: POLICY, IdentityKind.GROUP: GROUP, IdentityKind.USER: USER}
_ARCHIVE_ORIGIN = "mc admin cluster iam import"
_RESULT_FIELDS = {
    IdentityKind.POLICY: "policies",
    IdentityKind.GROUP: "groups",
    IdentityKind.USER: "users",
    IdentityKind.LDAP_GROUP: "groupPolicies",
    IdentityKind.LDAP_USER: "stsPolicies",
    IdentityKind.SERVICE_ACCOUNT: "serviceAccounts",
}


async def import_archive(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Create or update the identities in an archive of `mc admin cluster iam export`.

    The first failure ends the import, so that no key works without a policy that restricts it.
    """
    _require_account_root(caller)
    now_ms = caller.identities.credentials.now_ms()
    try:
        exported = await asyncio.to_thread(
            parse_export, request.body, caller_key=await caller.root_name(), now_ms=now_ms
        )
    except InvalidExport as error:
        raise invalid_input(str(error)) from None
    added: dict[str, list[object]] = {}
    for item in exported.items:
        try:
            await _IdentityImporter(caller, item, _ARCHIVE_ORIGIN, dry_run=False).run()
        except IamError as error:
            raise invalid_input(
                f"The import stopped at the {item.kind} {item.name}. {error.message} "
                "`ostraka import` can skip what fails."
            ) from None
        is_mapping = item.kind in ldap_imports.ENTRY_KINDS
        added.setdefault(_RESULT_FIELDS[item.kind], []).append(
            {item.name: item.policies} if is_mapping else item.name
        )
    if lost := [each for each in exported.remarks if each.outcome is not RemarkKind.NOTE]:
        raise invalid_input(
            f"All but {len(lost)} of the identities were imported. The first of those is the "
            f"{lost[0].kind} {lost[0].name}. {lost[0].reason}"
        )
    return {"added": added}


async def import_identity(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Create or update one identity. With `dry-run=true`, only report the differences."""
    origin = _parse_origin(caller, request)
    try:
        item = msgspec.json.decode(request.body, type=ImportItem)
    except (ValueError, RecursionError) as error:
        raise invalid_input(f"The request body is invalid: {error}.") from None
    require_shallow(item.document)
    importer = _IdentityImporter(
        caller, item, origin, dry_run=request.query.get("dry-run") == "true"
    )
    return msgspec.to_builtins(await importer.run())


async def list_imported_names(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Return the names of the identities that were imported from one source server, by kind.

    With `include-uncertain`, sources that may be the same server are included.
    """
    origin = _parse_origin(caller, request)
    matches = may_be_same_source if "include-uncertain" in request.query else operator.eq
    names = {
        kind: [
            each.record.name
            for each in await caller.list_all(entities)
            if matches(each.record.origin, origin)
        ]
        for kind, entities in _ENTITY_KINDS.items()
    }
    names[IdentityKind.SERVICE_ACCOUNT] = [
        each.access_key
        for each in await service_accounts.list_service_accounts(
            caller.identities, caller.account_id
        )
        if each.service_account is not None and matches(each.service_account.origin, origin)
    ]
    if caller.account_id == keys.ROOT_ACCOUNT_ID:
        attachments = await administer_directory(caller).records.list_attachments()
        for kind, entry_kind in ldap_imports.ENTRY_KINDS.items():
            found = [
                each.dn
                for each in attachments
                if each.kind is entry_kind and matches(each.origin, origin)
            ]
            if found:  # the commands of earlier releases reject these kinds
                names[kind] = found
    return names


def _require_account_root(caller: MinioCaller) -> None:
    if not caller.is_account_root:
        raise IamError(IamErrorCode.ACCESS_DENIED, "Only an account's root may import identities.")


def _parse_origin(caller: MinioCaller, request: MinioAdminRequest) -> str:
    _require_account_root(caller)
    return request.required_parameter("origin")


class _IdentityImporter:
    """Imports one user, group, policy or service account, changing only what differs."""

    def __init__(
        self, caller: MinioCaller, item: ImportItem, origin: str, *, dry_run: bool
    ) -> None:
        self._caller = caller
        self._identities = caller.identities
        self._account_id = caller.account_id
        self._item = item
        self._origin = origin
        self._dry_run = dry_run

    async def run(self) -> ImportResult:
        """Import the item. Raises IamError."""
        match self._item.kind:
            case IdentityKind.POLICY:
                return await self._import_policy()
            case IdentityKind.GROUP:
                return await self._import_group()
            case IdentityKind.USER:
                return await self._import_user()
            case IdentityKind.LDAP_GROUP | IdentityKind.LDAP_USER:
                return await self._import_ldap_attachment()
            case IdentityKind.SERVICE_ACCOUNT:
                return await self._import_service_account()

    async def _import_policy(self) -> ImportResult:
        name = self._item.name
        wanted = policies.translate_policy(json.dumps(self._item.document), check_spelling=False)
        policy = await self._find(POLICY)
        result, origin = ImportResult(is_new=True), self._origin
        if policy is not None:
            is_same = unpack_policy(policy.record.document) == unpack_policy(wanted.document)
            result = _result_from_comparisons(document=is_same)
            if not _is_untranslated_canned_policy(policy, wanted):
                origin = policy.record.origin
        if self._should_write_identity(result, origin):
            await policies.store_policy(self._caller, name, wanted, origin=self._origin)
        return result

    async def _import_group(self) -> ImportResult:
        item, group = self._item, await self._find(GROUP)
        result, attached = ImportResult(is_new=True), set()
        if group is not None:
            attached = await self._attached_policies(group)
            result = _result_from_comparisons(
                policies=attached == set(item.policies) and self._has_no_own_policies(group),
                status=groups.is_enabled(group) is item.is_enabled,
            )
        if self._should_write_identity(
            result, self._origin if group is None else group.record.origin
        ):
            if group is None:
                await self._caller.create(GROUP, item.name, origin=self._origin)
            if not item.is_enabled:
                await groups.save_enabled_status(self._caller, item.name, is_enabled=False)
            await self._replace_policies_and_groups(GROUP, attached, set())
            if item.is_enabled:
                await groups.save_enabled_status(self._caller, item.name, is_enabled=True)
        return result

    async def _import_user(self) -> ImportResult:
        item = self._item
        users.validate_key(item.name, item.secret)
        user, key = await self._find(USER), await self._read_access_key()
        if key is not None and (user is None or item.name not in user.record.access_keys):
            raise self._key_taken_error()
        result, attached, joined = ImportResult(is_new=True), set(), set()
        if user is not None:
            attached = await self._attached_policies(user)
            found = await self._identities.get_entities_by_ids(self._account_id, user.record.groups)
            joined = {each.record.name for each in found if each is not None}
            result = _result_from_comparisons(
                secret=key is not None
                and self._identities.credentials.decrypt_secret(key) == item.secret,
                status=key is not None and key.active is item.is_enabled and not key.expires_ms,
                policies=attached == set(item.policies) and self._has_no_own_policies(user),
                groups=joined == set(item.groups),
            )
        if self._should_write_identity(
            result, self._origin if user is None else user.record.origin
        ):
            if user is None:
                await self._caller.create(USER, item.name, origin=self._origin)
            elif not item.is_enabled:
                await users.save_enabled_status(self._caller, user, is_enabled=False)
            await self._replace_policies_and_groups(USER, attached, joined)
            # The key comes last, so that it never works without the policies that restrict it.
            await users.save_access_key(
                self._caller,
                item.name,
                item.secret,
                active=item.is_enabled,
                by=without_admin_rights(self._caller.principal),
            )
        return result

    async def _import_ldap_attachment(self) -> ImportResult:
        item, directory = self._item, administer_directory(self._caller)
        await directory.require_settings()
        stored = await directory.records.read_attachment(
            ldap_imports.ENTRY_KINDS[item.kind], ldap_imports.require_dn(item.name)
        )
        result = ImportResult(is_new=True)
        if stored is not None:
            result = _result_from_comparisons(
                policies=set(await directory.policy_names(stored)) == set(item.policies),
                status=stored.denies_all is not item.is_enabled,
            )
        if self._should_write_identity(result, self._origin if stored is None else stored.origin):
            await ldap_imports.save_attachment(directory, item, self._origin)
        return result

    async def _create_service_account(
        self, parent: ServiceAccountParent, new: ServiceAccount
    ) -> None:
        if isinstance(parent, DirectoryUser):
            await administer_directory(self._caller).register_key_owner(parent)
        await service_accounts.create_service_account(
            self._identities,
            self._account_id,
            parent,
            new,
            by=without_admin_rights(self._caller.principal),
        )

    async def _import_service_account(self) -> ImportResult:
        item, identities, account_id = self._item, self._identities, self._account_id
        users.validate_key(item.name, item.secret)
        settings = ServiceAccountRecord(
            active=item.is_enabled,
            name=item.label,
            description=item.description,
            origin=self._origin,
        )
        wanted = ServiceAccount(item.name, item.secret, settings, item.expires_ms)
        wanted = with_policy(wanted, item.document, check_spelling=False)
        parent: ServiceAccountParent = item.parent
        if item.ldap_name:
            parent = await ldap_imports.find_key_owner(administer_directory(self._caller), item)
        stored = await service_accounts.find_service_account(identities, account_id, item.name)
        if stored is None:
            if await self._read_access_key() is not None:
                raise self._key_taken_error()
            if not self._dry_run:
                await self._create_service_account(parent, wanted)
            return ImportResult(is_new=True)
        is_same_parent = await self._is_expected_parent(parent, stored.user_id)
        if (
            isinstance(parent, DirectoryUser)
            and is_ldap_user_id(stored.user_id)
            and not is_same_parent
        ):
            raise invalid_input(
                f"It was imported for another directory entry than the one now at {parent.dn}. If "
                "that is the same person, delete the key in Ostraka and import again."
            )
        result = _result_from_comparisons(
            parent=is_same_parent,
            secret=stored.secret == item.secret,
            status=stored.settings.active is item.is_enabled,
            expiry=stored.expires_ms == item.expires_ms,
            policy=_policy_json(stored.settings.policy) == _policy_json(wanted.settings.policy),
            name=stored.settings.name == item.label,
            description=stored.settings.description == item.description,
        )
        if self._should_write_identity(result, stored.settings.origin):
            changed = wanted._replace(user_id=stored.user_id) if is_same_parent else None
            await service_accounts.change_service_account(
                identities,
                account_id,
                item.name,
                stored.user_id,
                lambda _: changed,
                by=without_admin_rights(self._caller.principal),
            )
            if changed is None:
                await self._create_service_account(parent, wanted)
        return result

    async def _is_expected_parent(self, parent: ServiceAccountParent, user_id: str) -> bool:
        if isinstance(parent, DirectoryUser):
            return parent.user_id == user_id
        if parent is not None and await self._caller.try_find(USER, parent) is None:
            return False
        return (
            await find_key_holder(self._identities, self._account_id, parent)
        ).user_id == user_id

    def _should_write_identity(self, result: ImportResult, origin: str) -> bool:
        """Return whether to write an identity. Raises IamError if this source did not create it."""
        if result.differences and origin != self._origin:
            raise IamError(
                IamErrorCode.ENTITY_ALREADY_EXISTS,
                f"A {self._item.kind} of this name was {f'imported from {origin}' if origin else 'created in Ostraka'} "
                f"and differs in its {', '.join(result.differences)}. It was not overwritten. "
                "Delete it and import again.",
            )
        return not self._dry_run and (result.is_new or bool(result.differences))

    def _has_no_own_policies(self, entity: IamEntity) -> bool:
        """Return whether an entity has no inline policies, except those added after its import."""
        inline = {name for name, _ in entity.record.inline} - {groups.DISABLING_POLICY}
        return not inline or entity.record.origin == self._origin

    async def _find(self, kind: EntityKind) -> IamEntity | None:
        return await self._caller.validate_and_find(kind, self._item.name)

    async def _read_access_key(self) -> AccessKeyRecord | None:
        wanted = [keys.access_key(self._item.name)]
        (record,) = await read_records(self._identities.metastore, AccessKeyRecord, wanted)
        return record

    def _key_taken_error(self) -> IamError:
        return IamError(
            IamErrorCode.ENTITY_ALREADY_EXISTS,
            f"The access key {self._item.name} belongs to somebody else in Ostraka.",
        )

    async def _attached_policies(self, entity: IamEntity) -> set[str]:
        return {name for name, _ in await grants.attached_policies(self._identities, entity)}

    async def _replace_policies_and_groups(
        self, kind: EntityKind, attached: set[str], joined: set[str]
    ) -> None:
        item, arn = self._item, self._caller.policy_arn
        await grants.change_policies_and_groups(
            self._identities,
            self._account_id,
            kind,
            item.name,
            attach=[await arn(each) for each in sorted(set(item.policies) - attached)],
            detach=[await arn(each) for each in sorted(attached - set(item.policies))],
            join=sorted(set(item.groups) - joined) if kind is USER else (),
            leave=sorted(joined - set(item.groups)),
        )


def _result_from_comparisons(**is_same: bool) -> ImportResult:
    return ImportResult(differences=tuple(name for name, same in is_same.items() if not same))


def _policy_json(policy: bytes) -> bytes:
    return policy and unpack_policy(policy)


def _is_untranslated_canned_policy(policy: IamEntity, wanted: policies.TranslatedPolicy) -> bool:
    """Return whether this is an older release's replaceable copy of a built-in MinIO policy."""
    canned = CANNED_POLICIES.get(policy.record.name)
    return (
        canned is not None
        and unpack_policy(policy.record.document) == canned.encode()
        and policies.translate_policy(canned).document == wanted.document
    )
