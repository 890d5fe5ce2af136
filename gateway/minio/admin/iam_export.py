"""Parses the archive of `mc admin cluster iam export` into the identities to import. No I/O."""

import io
import zipfile
import zlib
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final, NamedTuple

import msgspec

from gateway.domain.ldap.names import is_dn, normalize_dn
from gateway.minio.admin.import_items import IdentityKind, ImportItem
from gateway.s3.headers import parse_iso8601
from placement.runtime.user_text import TextError, decode_text, parse_json

EXPORT_SIZE_BYTES_MAX: Final = 256 << 20
_EXTERNAL_IDENTITY_MESSAGE: Final = (
    "It belongs to an OpenID or other external identity, which has no user in MinIO. Create a user "
    "for it, or a role for its OpenID provider."
)
_NESTED_GROUPS_MESSAGE: Final = (
    "Ostraka also applies a group's policies to the members of its subgroups, unlike MinIO. To "
    "prevent that, run: ostraka admin ldap set nested_groups=off"
)
_UNKNOWN_EXPIRY_MESSAGE: Final = (
    "It may have an expiry time, which this MinIO release does not export, so it is not copied or "
    "updated. Import from MinIO's own address with a key that has admin:ListServiceAccounts, or "
    "upgrade MinIO to RELEASE.2024-04-18 or later and export again."
)
_EXTERNAL_CLAIMS: Final = frozenset({"ldapUser", "roleArn", "sub", "iss"})
_NO_EXPIRY_DATE: Final = "0001-01-01"
"""The date of Go's zero time, which means no expiry, as the Unix epoch does."""


class InvalidExport(Exception):
    """The archive is damaged or is not an IAM export."""


class RemarkKind(StrEnum):
    """Why something in an export is not imported. The values are outcomes in an import's report."""

    NOTE = "note"
    LEFT_BEHIND = "left_behind"
    UNVERIFIED = "unverified"


class ExportRemark(NamedTuple):
    kind: str
    name: str
    outcome: RemarkKind
    reason: str


class _User(msgspec.Struct, rename="camel"):
    secret_key: str
    status: str


class _Group(msgspec.Struct):
    status: str
    members: list[str] | None = None


class _PolicyMapping(msgspec.Struct):
    policy: str = ""


class _ServiceAccount(msgspec.Struct, rename="camel"):
    parent: str
    secret_key: str
    status: str
    session_policy: Any = None
    claims: dict[str, Any] | None = None
    name: str | None = None
    comment: str | None = None
    description: str = ""
    expiration: str | None = None

    @property
    def may_hide_expiry(self) -> bool:
        """Whether the exporting release may have expiry times that it does not export.

        Releases since 2024-04-18 export a time even for permanent keys. Every release with expiry
        times (since 2023-02-27) exports the field `comment` or `name`, even if it is empty.
        """
        return not self.expiration and (self.name, self.comment) != (None, None)


class ServiceAccountInfo(msgspec.Struct):
    """The fields of `info-service-account` that older exports lack. Permanent keys have no time."""

    name: str = ""
    comment: str = ""
    description: str = ""
    expiration: str = _NO_EXPIRY_DATE


@dataclass
class MinioIdentities:
    """The contents of an export. `items` are ordered so that each refers only to earlier ones.

    `remarks` explain what is not among the items.
    """

    items: list[ImportItem] = field(default_factory=list)
    remarks: list[ExportRemark] = field(default_factory=list)

    def names(self) -> set[tuple[str, str]]:
        """Return the kind and name of every identity that is valid in MinIO."""
        unusable = (each for each in self.remarks if each.outcome is not RemarkKind.NOTE)
        names = {(each.kind, each.name) for each in unusable}
        return names | {(each.kind, each.name) for each in self.items}

    def differences(self, other: MinioIdentities) -> list[tuple[str, str]]:
        """Return the kind and name of every identity that is not the same in both exports."""
        ours, theirs = (
            {
                (item.kind.value, item.name, _lists_to_sets(msgspec.to_builtins(item)))
                for item in items
            }
            for items in (self.items, other.items)
        )
        return sorted({each[:2] for each in ours ^ theirs} | (self.names() ^ other.names()))


def _lists_to_sets(value: object) -> object:
    """Convert decoded JSON to sets, because MinIO exports the lists of a policy in random order."""
    if isinstance(value, dict):
        return frozenset((name, _lists_to_sets(each)) for name, each in value.items())
    return frozenset(map(_lists_to_sets, value)) if isinstance(value, list) else value


def parse_export(
    archive: bytes,
    *,
    caller_key: str,
    now_ms: int,
    find_info: Callable[[str], ServiceAccountInfo | None] = lambda _: None,
) -> MinioIdentities:
    """Parse an export. Raises InvalidExport.

    The export does not name MinIO's root. `caller_key` is the access key with which the import
    reads the source. It is root's key if it is neither a user nor a service account.
    `find_info` is called with the access key of each service account whose expiry time is unknown.
    """
    try:
        with zipfile.ZipFile(io.BytesIO(archive)) as files:
            policies = _read_export_file(files, "policies", dict[str, Any])
            users = _read_export_file(files, "users", dict[str, _User])
            groups = _read_export_file(files, "groups", dict[str, _Group])
            accounts = _read_export_file(files, "svcaccts", dict[str, _ServiceAccount])
            of_users = _read_export_file(files, "user_mappings", dict[str, _PolicyMapping])
            of_groups = _read_export_file(files, "group_mappings", dict[str, _PolicyMapping])
            of_sessions = _read_export_file(files, "stsuser_mappings", dict[str, _PolicyMapping])
    except (zipfile.BadZipFile, zlib.error, EOFError, RuntimeError, ValueError) as error:
        raise InvalidExport(f"The IAM export is not a valid ZIP archive: {error}.") from None

    def attached(mapping: _PolicyMapping | None) -> tuple[str, ...]:
        names = {each.strip() for each in (mapping.policy if mapping else "").split(",")}
        return tuple(sorted(names & policies.keys()))  # MinIO ignores policies that do not exist

    memberships: dict[str, list[str]] = {}
    for name, group in sorted(groups.items()):
        for member in group.members or ():
            memberships.setdefault(member, []).append(name)
    result = MinioIdentities()
    result.items += [
        ImportItem(IdentityKind.POLICY, name, policies[name]) for name in sorted(policies)
    ]
    result.items += [
        ImportItem(
            IdentityKind.GROUP,
            name,
            is_enabled=group.status != "disabled",
            policies=attached(of_groups.get(name)),
        )
        for name, group in sorted(groups.items())
    ]
    result.items += [
        ImportItem(
            IdentityKind.USER,
            name,
            secret=user.secret_key,
            is_enabled=user.status == "enabled",
            policies=attached(of_users.get(name)),
            groups=tuple(memberships.get(name, ())),
        )
        for name, user in sorted(users.items())
    ]
    external: set[str] = set()
    for kind, mappings, local in (
        (IdentityKind.LDAP_GROUP, of_groups, groups.keys()),
        (IdentityKind.LDAP_USER, of_users | of_sessions, users.keys() - of_sessions.keys()),
    ):
        for name in sorted(mappings.keys() - local):
            if not is_dn(name):
                external.add(name)
            elif names := attached(mappings[name]):
                result.items.append(ImportItem(kind, normalize_dn(name), policies=names))
    if any(each.kind is IdentityKind.LDAP_GROUP for each in result.items):
        result.remarks.append(
            ExportRemark(IdentityKind.LDAP_GROUP, "all", RemarkKind.NOTE, _NESTED_GROUPS_MESSAGE)
        )
    root = None if caller_key in users or caller_key in accounts else caller_key
    for name, account in sorted(accounts.items()):
        if account.may_hide_expiry and (info := find_info(name)) is not None:
            account.expiration, account.name = info.expiration, info.name
            account.description = info.description or info.comment
        converted = _convert_service_account(name, account, account.parent in users, root, now_ms)
        if isinstance(converted, ImportItem):
            result.items.append(converted)
        else:
            result.remarks.append(converted)
    result.remarks += [
        ExportRemark("policy mapping", name, RemarkKind.LEFT_BEHIND, _EXTERNAL_IDENTITY_MESSAGE)
        for name in sorted(external)
    ]
    return result


def _read_export_file[T](files: zipfile.ZipFile, name: str, model: type[T]) -> T:
    path = f"iam-assets/{name}.json"
    if path not in files.namelist():
        raise InvalidExport(
            f"The IAM export has no {path}. Create it with: mc admin cluster iam export"
        )
    if files.getinfo(path).file_size > EXPORT_SIZE_BYTES_MAX:
        raise InvalidExport(f"{path} in the IAM export is too large.")
    try:
        return msgspec.convert(parse_json(decode_text(files.read(path))), model)
    except (TextError, msgspec.ValidationError) as error:
        raise InvalidExport(f"{path} in the IAM export is invalid: {error}.") from None


def _convert_service_account(
    name: str, account: _ServiceAccount, has_user: bool, root: str | None, now_ms: int
) -> ImportItem | ExportRemark:
    """Return the item for a service account, or a remark that says why there is none."""
    kind, expiration = IdentityKind.SERVICE_ACCOUNT, account.expiration or _NO_EXPIRY_DATE
    expires_ms = 0 if expiration.startswith(_NO_EXPIRY_DATE) else parse_iso8601(expiration)
    if expires_ms is None:
        return ExportRemark(kind, name, RemarkKind.LEFT_BEHIND, "Its expiry time is invalid.")
    if 0 < expires_ms <= now_ms:
        return ExportRemark(kind, name, RemarkKind.NOTE, "It has expired, so it is not copied.")
    claims, ldap_name = account.claims or {}, ""
    if "ldapUser" in claims and is_dn(account.parent):
        ldap_name = str(claims.get("ldapUsername") or account.parent)
    elif not _EXTERNAL_CLAIMS.isdisjoint(claims):
        return ExportRemark(kind, name, RemarkKind.LEFT_BEHIND, _EXTERNAL_IDENTITY_MESSAGE)
    if not has_user and not ldap_name and account.parent != root:
        reason = (
            f"Its parent {account.parent} is not a user. If that is MinIO's root, run the import "
            "with root's access key."
        )
        return ExportRemark(kind, name, RemarkKind.LEFT_BEHIND, reason)
    if account.may_hide_expiry:
        return ExportRemark(kind, name, RemarkKind.UNVERIFIED, _UNKNOWN_EXPIRY_MESSAGE)
    return ImportItem(
        kind,
        name,
        account.session_policy,
        secret=account.secret_key,
        is_enabled=account.status not in ("off", "disabled"),
        parent=account.parent if has_user or ldap_name else None,
        expires_ms=expires_ms,
        label=account.name or "",
        description=account.description,
        ldap_name=ldap_name,
    )
