"""Copies MinIO's policies, groups, users and service accounts into Ostraka.

A source that has proved to be MinIO is asked for its IAM export and its deployment ID. The
destination compares each identity with what it has stored and applies the difference, so an import
can be repeated and resumed.
"""

import contextlib
import functools
import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

import msgspec

from gateway.domain.ldap.names import comparable_dn
from gateway.domain.policy.minio import translation
from gateway.domain.policy.spelling import describe_misspelled_action
from gateway.minio.admin.encryption import DecryptionError, decrypt_message
from gateway.minio.admin.iam_export import (
    EXPORT_SIZE_BYTES_MAX,
    InvalidExport,
    MinioIdentities,
    ServiceAccountInfo,
    parse_export,
)
from gateway.minio.admin.import_items import (
    DEPLOYMENT_PREFIX,
    DIRECTORY_ERROR_CODE,
    IMPORT_PATH,
    LDAP_ATTACHMENT_PATH,
    IdentityKind,
    ImportItem,
    ImportResult,
)
from ops.importing.endpoints import Endpoint
from ops.importing.entries import OUTDATED_EXPORT_MESSAGE, Entry, Outcome
from ops.importing.identities_client import AdminResponse, AdminUnreachable, MinioAdminClient
from ops.importing.stores import BLOCKED_STATUSES, TRANSIENT_STATUSES
from placement.runtime.clock import SystemClock
from placement.runtime.user_files import UserFileError, read_binary_file

EARLIER_IMPORT_ENTRY_KIND: Final = "imported identity"
"""The report category for an identity that was imported earlier, possibly from another source."""
_UNCERTAIN_ORIGIN_MESSAGE: Final = (
    "The source does not have it. It is kept, because MinIO's deployment ID was unknown in this "
    "import or in the one that created it. If it came from this source, delete it in Ostraka."
)
_ALL_IDENTITIES: Final = ("identities", "all")
"""The kind and name of a report entry about the identity import as a whole."""
_LDAP_KINDS: Final = (IdentityKind.LDAP_USER, IdentityKind.LDAP_GROUP)
_PROBE_REQUEST_NAME: Final = "ostraka-import-probe"
_MINIO_PROBE_RESPONSE: Final = (426, "XMinioAdminVersionMismatch")
_VERIFICATION_FAILURES: Final = {
    Outcome.COPIED: "It is missing in Ostraka.",
    Outcome.UPDATED: "It is different in Ostraka.",
    Outcome.DELETED: "It was deleted in MinIO, but still exists in Ostraka.",
}


class _Rejected(Exception):
    """A store rejected a request. The message is a sentence for the report."""


def import_identities(
    source: Endpoint,
    destination: Endpoint,
    *,
    is_minio: bool,
    export_file: Path | None,
    dry_run: bool,
) -> Iterator[Entry]:
    """Copy the source's identities, and delete those that it has lost since an earlier import.

    `is_minio` says whether the source's S3 API behaves like MinIO's. That makes a blocked admin API
    a failure, but is not enough to trust an export.
    `export_file` replaces the request to the source's admin API. A dry run checks that the file is
    still current. Failures are reported as entries.
    """
    try:
        if export_file is not None:
            archive = _read_export(export_file)
        elif _has_admin_api(client := MinioAdminClient(source), is_expected=is_minio):
            archive = _export_archive_of(_get_from_admin_api(client, "export-iam"))
        else:
            reason = (
                "The source does not respond as MinIO does, so its users and policies are not "
                "copied. If it is MinIO behind a proxy, use its own address or --iam-export."
            )
            yield Entry(*_ALL_IDENTITIES, Outcome.NOTE, reason)
            return
        caller_key = source.credentials.access_key
        parse = functools.partial(
            parse_export,
            caller_key=caller_key,
            now_ms=SystemClock().now_ms(),
            find_info=functools.cache(lambda key: _find_service_account(source, key)),
        )
        exported = parse(archive)
        origin = source.url
        try:
            origin = _identify_source(source)
            is_checked = dry_run and is_minio and export_file is not None
            if is_checked and (current := _try_download_export(source)):
                for kind, name in exported.differences(parse(current)):
                    yield Entry(kind, name, Outcome.LEFT_BEHIND, OUTDATED_EXPORT_MESSAGE)
        except (InvalidExport, _Rejected) as error:
            reason = f"They could not be compared with the source. {error}"
            yield Entry(*_ALL_IDENTITIES, Outcome.UNVERIFIED, reason)
        yield from _IdentityCopier(MinioAdminClient(destination), origin, dry_run=dry_run).run(
            exported
        )
        yield from _uncopied_key_notes(exported, caller_key, destination)
    except (AdminUnreachable, InvalidExport, _Rejected) as error:
        yield Entry(*_ALL_IDENTITIES, Outcome.LEFT_BEHIND, str(error))


def verify_identities(
    source: Endpoint, destination: Endpoint, *, is_minio: bool, export_file: Path | None
) -> Iterator[Entry]:
    """Compare every identity, including its secret, and report differences as LEFT_BEHIND."""
    for entry in import_identities(
        source, destination, is_minio=is_minio, export_file=export_file, dry_run=True
    ):
        if entry.outcome in _VERIFICATION_FAILURES:
            reason = f"{_VERIFICATION_FAILURES[entry.outcome]} {entry.reason}".rstrip()
            yield entry._replace(outcome=Outcome.LEFT_BEHIND, reason=reason)
        elif entry.outcome is not Outcome.NOTE:
            yield entry


def translate_bucket_policy(document: str) -> str:
    """Return the policy to put in place of a MinIO bucket policy, or "" if it has no effect.

    Raises ValueError if it cannot be translated.
    """
    try:
        return translation.translate_bucket_policy(document)
    except ValueError as error:
        raise ValueError(f"The policy cannot be translated: {str(error).rstrip('.')}.") from error


def _get_from_admin_api(source: MinioAdminClient, path: str) -> AdminResponse:
    """GET a path of the source's admin API. Raises _Rejected if the response is inconclusive."""
    response = source.request("GET", path)
    if response.status in TRANSIENT_STATUSES:
        message = response.error[1].rstrip(".")
        raise _Rejected(f"The source's admin API failed. {message}. Repeat the import.")
    return response


def _has_admin_api(source: MinioAdminClient, *, is_expected: bool = False) -> bool:
    """Return whether the source proves to be MinIO. Raises _Rejected if that cannot be determined.

    On any other store, the paths of the admin API name objects in the bucket `minio`, which may
    belong to anybody. Its owner chooses the body of a successful response, but cannot make the
    store send the status and the error code with which MinIO rejects an unknown admin request.
    """
    response = _get_from_admin_api(source, _PROBE_REQUEST_NAME)
    code, message = response.error
    if (response.status, code) == _MINIO_PROBE_RESPONSE:
        return True
    if is_expected:
        raise _Rejected(
            f"The source did not respond as MinIO's admin API does. {message.rstrip('.')}. If a "
            "proxy blocks /minio/admin, use MinIO's own address or --iam-export."
        )
    return False


def _try_download_export(source: Endpoint) -> bytes | None:
    """Return MinIO's export, or None if access to it is blocked. Raises _Rejected.

    The result is only compared and never applied, so the admin API need not prove itself.
    """
    response = _get_from_admin_api(MinioAdminClient(source), "export-iam")
    return None if response.status in BLOCKED_STATUSES else _export_archive_of(response)


def _export_archive_of(response: AdminResponse) -> bytes:
    if response.status == 200 and response.body.startswith(b"PK"):
        return response.body
    advice = " Its key needs admin:ExportIAM." if response.status == 403 else ""
    raise _Rejected(f"The source did not export its identities. {response.error[1]}{advice}")


def _find_service_account(source: Endpoint, access_key: str) -> ServiceAccountInfo | None:
    """Return MinIO's details of a service account, or None if the source does not reveal them.

    Only a server that knows the caller's secret can encrypt the response, so no probe is needed.
    """
    query = {"accessKey": access_key}
    response = MinioAdminClient(source).request("GET", "info-service-account", query)
    if response.status != 200:
        return None
    try:
        document = decrypt_message(source.credentials.secret_key, response.body)
        return msgspec.json.decode(document, type=ServiceAccountInfo)
    except DecryptionError, msgspec.DecodeError, UnicodeDecodeError:
        return None


def _identify_source(source: Endpoint) -> str:
    """Return the source's deployment ID, or its URL if it is not MinIO or does not reveal the ID.

    With the ID, another MinIO at the same address does not appear to have deleted every user.
    Raises _Rejected.
    """
    client = MinioAdminClient(source)
    with contextlib.suppress(ValueError, KeyError, TypeError):
        if _has_admin_api(client):
            info = json.loads(_get_from_admin_api(client, "info").body)
            return f"{DEPLOYMENT_PREFIX}{info['deploymentID']}"
    return source.url


def _read_export(file: Path) -> bytes:
    try:
        return read_binary_file(file, EXPORT_SIZE_BYTES_MAX)
    except UserFileError as error:
        raise InvalidExport(f"{error}.") from None


def _uncopied_key_notes(
    exported: MinioIdentities, caller_key: str, destination: Endpoint
) -> Iterator[Entry]:
    reason = "MinIO does not export these. Clients that use any must request new ones."
    yield Entry("temporary credentials", "from STS", Outcome.NOTE, reason)
    keys = {
        name
        for kind, name in exported.names()
        if kind in (IdentityKind.USER, IdentityKind.SERVICE_ACCOUNT)
    }
    if caller_key in keys or caller_key != destination.credentials.access_key:
        reason = (
            "The key of MinIO's root is not copied. If clients use it, start Ostraka with it in "
            "OSTRAKA_ROOT_ACCESS_KEY and OSTRAKA_ROOT_SECRET_KEY."
        )
        yield Entry(IdentityKind.USER, "root", Outcome.NOTE, reason)


class _IdentityCopier:
    """Sends the identities of one export to the destination."""

    def __init__(self, client: MinioAdminClient, origin: str, *, dry_run: bool) -> None:
        self._client = client
        self._origin = origin
        self._dry_run = dry_run
        self._failed: dict[tuple[IdentityKind, str], ImportItem] = {}
        self._names: dict[tuple[IdentityKind, str], str] = {}
        """The spelling of each lower-case name that was seen."""
        self._denying_policies: set[str] = set()

    def run(self, exported: MinioIdentities) -> Iterator[Entry]:
        """Copy and delete identities. Raises AdminUnreachable and _Rejected."""
        imported = self._list_imported({})
        current = {_comparable_name(kind, name) for kind, name in exported.names()}
        for kind, names in self._list_imported({"include-uncertain": "true"}).items():
            for name in sorted(set(names).difference(imported.get(kind, ()))):
                if _comparable_name(kind, name) not in current:
                    yield Entry(
                        EARLIER_IMPORT_ENTRY_KIND,
                        f"{kind} {name}",
                        Outcome.UNVERIFIED,
                        _UNCERTAIN_ORIGIN_MESSAGE,
                    )
        obsolete = {
            kind: [
                name
                for name in imported.get(kind, ())
                if _comparable_name(kind, name) not in current
            ]
            for kind in IdentityKind
        }
        # Keys are deleted first, to free their names. Groups and policies are in use until the end.
        for kind in (IdentityKind.SERVICE_ACCOUNT, IdentityKind.USER):
            yield from (self._delete(kind, name) for name in obsolete[kind])
        for item in exported.items:
            yield self._copy(item)
            if item.document and (problem := describe_misspelled_action(json.dumps(item.document))):
                yield Entry(item.kind, item.name, Outcome.NOTE, problem)
        for kind in (*_LDAP_KINDS, IdentityKind.GROUP, IdentityKind.POLICY):
            yield from (self._delete(kind, name) for name in obsolete[kind])
        for each in exported.remarks:
            yield Entry(each.kind, each.name, Outcome(each.outcome), each.reason)

    def _list_imported(self, query: Mapping[str, str]) -> dict[IdentityKind, list[str]]:
        listing = self._send("GET", IMPORT_PATH, {"origin": self._origin, **query})
        try:
            return msgspec.json.decode(listing, type=dict[IdentityKind, list[str]])
        except msgspec.DecodeError, UnicodeDecodeError:
            raise _Rejected("The destination is not Ostraka's S3 port.") from None

    def _copy(self, item: ImportItem) -> Entry:
        if item.kind is IdentityKind.POLICY and '"Deny"' in json.dumps(item.document):
            self._denying_policies.add(item.name)
        try:
            self._require_unique_name_and_copied_user(item)
            reduced, problem = self._without_failed_attachments(item)
            query = {"origin": self._origin, "dry-run": "true" if self._dry_run else "false"}
            body = self._client.encrypt(msgspec.json.encode(reduced))
            result = msgspec.json.decode(
                self._send("PUT", IMPORT_PATH, query, body), type=ImportResult
            )
        except _Rejected as error:
            self._failed[item.kind, item.name] = item
            return Entry(item.kind, item.name, Outcome.LEFT_BEHIND, str(error))
        if problem:
            return Entry(item.kind, item.name, Outcome.LEFT_BEHIND, problem)
        if result.differences:
            reason = f"The differences are in its {', '.join(result.differences)}."
            return Entry(item.kind, item.name, Outcome.UPDATED, reason)
        return Entry(item.kind, item.name, Outcome.COPIED if result.is_new else Outcome.UNCHANGED)

    def _require_unique_name_and_copied_user(self, item: ImportItem) -> None:
        if item.kind is IdentityKind.SERVICE_ACCOUNT:
            if (IdentityKind.USER, item.parent) in self._failed:
                raise _Rejected(f"Its user {item.parent} could not be copied.")
            if item.ldap_name and (lost := self._find_lost_ldap_denial()):
                raise _Rejected(
                    f"The policies of {lost} could not be copied, and may restrict its user."
                )
        elif (
            other := self._names.setdefault((item.kind, item.name.lower()), item.name)
        ) != item.name:
            raise _Rejected(f"Its name differs from {other} only in case, which Ostraka ignores.")

    def _find_lost_ldap_denial(self) -> str:
        """Return a DN whose attachments failed although one of its policies has a Deny, or ""."""
        lost = (each for each in self._failed.values() if each.kind in _LDAP_KINDS)
        return next((each.name for each in lost if self._denying_policies & set(each.policies)), "")

    def _without_failed_attachments(self, item: ImportItem) -> tuple[ImportItem, str]:
        """Remove the policies and groups that could not be copied, and describe the loss.

        The identity is disabled if one of them may have denied something.
        """
        links = [(IdentityKind.POLICY, each) for each in item.policies]
        links += [(IdentityKind.GROUP, each) for each in item.groups]
        lost = [self._failed[each] for each in links if each in self._failed]
        if not lost:
            return item, ""
        may_deny = any(
            each.kind is IdentityKind.GROUP or each.name in self._denying_policies for each in lost
        )
        reduced = msgspec.structs.replace(
            item,
            policies=tuple(
                each for each in item.policies if (IdentityKind.POLICY, each) not in self._failed
            ),
            groups=tuple(
                each for each in item.groups if (IdentityKind.GROUP, each) not in self._failed
            ),
            is_enabled=item.is_enabled and not may_deny,
        )
        names = ", ".join(f"{each.kind} {each.name}" for each in lost)
        consequence = " It is disabled, because it could otherwise do more than in MinIO."
        return (
            reduced,
            f"It lacks {names}, which could not be copied.{consequence if may_deny else ''}",
        )

    def _delete(self, kind: IdentityKind, name: str) -> Entry:
        try:
            if not self._dry_run:
                self._send(*_deletion_request(kind, name))
        except _Rejected as error:
            reason = f"It was deleted in MinIO, but cannot be deleted in Ostraka: {error}"
            return Entry(kind, name, Outcome.LEFT_BEHIND, reason)
        return Entry(kind, name, Outcome.DELETED)

    def _send(self, method: str, path: str, query: Mapping[str, str], body: bytes = b"") -> bytes:
        """Return the body of a successful response.

        A server error ends the import, so that a passing fault does not disable anybody.
        """
        response = self._client.request(method, path, query, body)
        if response.status in (200, 204):
            return response.body
        code, message = response.error
        if code == "NotImplemented":
            raise AdminUnreachable(
                "Upgrade all of the destination's gateways to import identities."
            )
        if response.status >= 500 or code in ("", DIRECTORY_ERROR_CODE):
            raise AdminUnreachable(f"The destination failed: {message}")
        raise _Rejected(message)


def _comparable_name(kind: str, name: str) -> tuple[str, str]:
    return kind, comparable_dn(name) if kind in _LDAP_KINDS else name


def _deletion_request(kind: IdentityKind, name: str) -> tuple[str, str, dict[str, str], bytes]:
    """Return the method, path, query and body of the request that deletes an identity."""
    match kind:
        case IdentityKind.SERVICE_ACCOUNT:
            return "DELETE", "delete-service-account", {"accessKey": name}, b""
        case IdentityKind.USER:
            return "DELETE", "remove-user", {"accessKey": name}, b""
        case IdentityKind.LDAP_USER | IdentityKind.LDAP_GROUP:
            is_group = "true" if kind is IdentityKind.LDAP_GROUP else "false"
            return "DELETE", LDAP_ATTACHMENT_PATH, {"name": name, "isGroup": is_group}, b""
        case IdentityKind.POLICY:
            return "DELETE", "remove-canned-policy", {"name": name}, b""
        case IdentityKind.GROUP:
            body = json.dumps({"group": name, "isRemove": True}).encode()
            return "PUT", "update-group-members", {}, body
