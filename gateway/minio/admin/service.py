"""The MinIO admin API pipeline: authenticate, decrypt the body, execute and respond with JSON.

Users, service accounts, groups and policies map to IAM. Every other request gets an error, which mc displays, that
names the equivalent Ostraka command.
"""

import asyncio
import json
import re
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from gateway.context import Context
from gateway.domain.identity.iam import IamError
from gateway.failures import convert_failure_to_s3_error
from gateway.http.message import BodyTooLargeError, HttpRequest
from gateway.iam.action import CallHttpContext
from gateway.iam.provider_keys import ProviderKeys
from gateway.iam.service import read_signed_body
from gateway.ldap.errors import DirectoryError
from gateway.metadata import keys
from gateway.metadata.errors import TooMuchContention
from gateway.minio.admin import (
    groups,
    import_checks,
    imports,
    ldap,
    ldap_imports,
    policies,
    service_accounts,
    store,
    usage,
    users,
)
from gateway.minio.admin.caller import MinioCaller
from gateway.minio.admin.encryption import (
    NONCE_SIZE_BYTES,
    SALT_SIZE_BYTES,
    DecryptionError,
    decrypt_message,
    encrypt_message,
)
from gateway.minio.admin.errors import translate_error
from gateway.minio.admin.import_items import (
    DIRECTORY_ERROR_CODE,
    IMPORT_PATH,
    KMS_CHECK_PATH,
    LDAP_ATTACHMENT_PATH,
    POLICY_CHECK_PATH,
    SPACE_PATH,
)
from gateway.minio.admin.request import MinioAdminRequest
from gateway.s3 import sigv4
from gateway.s3.errors import ClientDisconnected, ErrorCode, S3Error
from gateway.s3.headers import format_iso8601
from gateway.s3.message import Principal, S3Request, S3Response
from placement.runtime.stages import require_task

MINIO_BUCKET: Final = "minio"
MINIO_ADMIN_OPERATION: Final = "MinioAdmin"
"""The operation label for MinIO admin API requests in logs and metrics."""
_ADMIN_PATH_PATTERN: Final = re.compile(r"admin/v\d+/.+")
_ADMIN_USER_AGENT_PATTERN: Final = re.compile(r"MinIO \([^)]*\) (?!minio-go/)")
_SIGNED_REGION_PATTERN: Final = re.compile(r"Credential=[^,\s]*/\d{8}/([^/,]*)/s3/aws4_request")


class MinioRoute(NamedTuple):
    """A MinIO admin API handler, and whether its request and response bodies are encrypted.

    Any one of `admin_actions` permits the request. If it is empty, the handler must authorize.
    """

    handle: Callable[[MinioCaller, MinioAdminRequest], Awaitable[Any]]
    admin_actions: tuple[str, ...] = ()
    encrypted_request: bool = False
    encrypted_response: bool = False
    empty_status: int = 200
    empty_headers: tuple[tuple[str, str], ...] = ()


_LDAP_CONFIG_PATH: Final = "idp-config/ldap/_"
_CONFIG_APPLIED: Final = (("x-minio-config-applied", "true"),)
"""Tells mc that a change of settings needs no restart."""
_ROUTES: Final = {
    ("PUT", "add-user"): MinioRoute(users.add_user, ("admin:CreateUser",), encrypted_request=True),
    ("DELETE", "remove-user"): MinioRoute(users.remove_user, ("admin:DeleteUser",)),
    ("PUT", "set-user-status"): MinioRoute(users.set_user_status, ("admin:EnableUser",)),
    ("GET", "user-info"): MinioRoute(users.user_info),
    ("GET", "list-users"): MinioRoute(
        users.list_users, ("admin:ListUsers",), encrypted_response=True
    ),
    ("PUT", "add-service-account"): MinioRoute(
        service_accounts.add_service_account, encrypted_request=True, encrypted_response=True
    ),
    ("POST", "update-service-account"): MinioRoute(
        service_accounts.update_service_account, encrypted_request=True, empty_status=204
    ),
    ("DELETE", "delete-service-account"): MinioRoute(
        service_accounts.delete_service_account, empty_status=204
    ),
    ("GET", "info-service-account"): MinioRoute(
        service_accounts.service_account_info, encrypted_response=True
    ),
    ("GET", "list-service-accounts"): MinioRoute(
        service_accounts.list_service_accounts, encrypted_response=True
    ),
    ("GET", "list-access-keys-bulk"): MinioRoute(
        service_accounts.list_access_keys, encrypted_response=True
    ),
    ("GET", "info-access-key"): MinioRoute(
        service_accounts.service_account_info, encrypted_response=True
    ),
    ("PUT", "update-group-members"): MinioRoute(groups.update_group, ("admin:AddUserToGroup",)),
    ("PUT", "set-group-status"): MinioRoute(groups.set_group_status, ("admin:EnableGroup",)),
    ("GET", "group"): MinioRoute(groups.group_info, ("admin:GetGroup",)),
    ("GET", "groups"): MinioRoute(groups.list_groups, ("admin:ListGroups",)),
    ("PUT", "add-canned-policy"): MinioRoute(policies.add_policy, ("admin:CreatePolicy",)),
    ("DELETE", "remove-canned-policy"): MinioRoute(policies.remove_policy, ("admin:DeletePolicy",)),
    ("GET", "info-canned-policy"): MinioRoute(policies.policy_info, ("admin:GetPolicy",)),
    ("GET", "list-canned-policies"): MinioRoute(
        policies.list_policies, ("admin:ListUserPolicies",)
    ),
    ("PUT", "set-user-or-group-policy"): MinioRoute(
        policies.set_policies, ("admin:AttachUserOrGroupPolicy",)
    ),
    ("POST", "idp/builtin/policy/attach"): MinioRoute(
        policies.attach, policies.ATTACH_ACTIONS, encrypted_request=True, encrypted_response=True
    ),
    ("POST", "idp/builtin/policy/detach"): MinioRoute(
        policies.detach, policies.ATTACH_ACTIONS, encrypted_request=True, encrypted_response=True
    ),
    ("GET", "idp/builtin/policy-entities"): MinioRoute(
        policies.list_policy_attachments,
        policies.LIST_ATTACHMENTS_ACTIONS,
        encrypted_response=True,
    ),
    ("PUT", _LDAP_CONFIG_PATH): MinioRoute(
        ldap.add_config, encrypted_request=True, empty_headers=_CONFIG_APPLIED
    ),
    ("POST", _LDAP_CONFIG_PATH): MinioRoute(
        ldap.update_config, encrypted_request=True, empty_headers=_CONFIG_APPLIED
    ),
    ("DELETE", _LDAP_CONFIG_PATH): MinioRoute(ldap.remove_config, empty_headers=_CONFIG_APPLIED),
    ("GET", _LDAP_CONFIG_PATH): MinioRoute(ldap.config_info, encrypted_response=True),
    ("GET", "idp-config/ldap"): MinioRoute(ldap.list_configs, encrypted_response=True),
    ("POST", "idp/ldap/policy/attach"): MinioRoute(
        ldap.attach, encrypted_request=True, encrypted_response=True
    ),
    ("POST", "idp/ldap/policy/detach"): MinioRoute(
        ldap.detach, encrypted_request=True, encrypted_response=True
    ),
    ("GET", "idp/ldap/policy-entities"): MinioRoute(
        ldap.list_policy_attachments, encrypted_response=True
    ),
    ("PUT", "idp/ldap/add-service-account"): MinioRoute(
        service_accounts.add_ldap_service_account, encrypted_request=True, encrypted_response=True
    ),
    ("GET", "idp/ldap/list-access-keys-bulk"): MinioRoute(
        service_accounts.list_ldap_access_keys, encrypted_response=True
    ),
    ("DELETE", LDAP_ATTACHMENT_PATH): MinioRoute(ldap_imports.delete_attachment),
    ("GET", "datausageinfo"): MinioRoute(usage.data_usage_info),
    ("GET", "accountinfo"): MinioRoute(usage.account_info),
    ("PUT", "import-iam"): MinioRoute(imports.import_archive),
    ("PUT", "import-iam-v2"): MinioRoute(imports.import_archive),
    ("PUT", IMPORT_PATH): MinioRoute(imports.import_identity, encrypted_request=True),
    ("GET", IMPORT_PATH): MinioRoute(imports.list_imported_names),
}
_STORE_ROUTES: Final[
    dict[tuple[str, str], Callable[[Context, MinioAdminRequest], Awaitable[Any]]]
] = {
    ("GET", "info"): store.server_info,
    ("GET", "storageinfo"): store.storage_info,
    ("PUT", "set-bucket-quota"): store.set_bucket_quota,
    ("GET", "get-bucket-quota"): store.get_bucket_quota,
    ("GET", SPACE_PATH): import_checks.read_free_space,
    ("PUT", KMS_CHECK_PATH): import_checks.check_kms_key,
    ("PUT", POLICY_CHECK_PATH): import_checks.check_bucket_policy,
}
"""Requests that only the store's root may make, so that no account can lift its own quotas."""
_SUBJECT_PARAMETERS: Final = ("accessKey", "bucket", "group", "name", "policyName", "userOrGroup")
"""Query parameters that identify a user, group, policy or bucket."""
_ADVICE_BY_UNSUPPORTED_PATH: Final = {
    "service": "To restart the store, run: systemctl restart ostraka, or kubectl rollout restart",
    "import-bucket-metadata": "To copy bucket settings from MinIO, run: ostraka import",
    "kms/key/create": "On one of the store's machines, run: ostraka admin kms-key create",
}
"""Maps the path prefix of an unsupported request to advice on what to do instead."""


async def is_admin_request(context: Context, request: S3Request) -> bool:
    """Return whether a request below /minio is for the admin API, and not for a bucket of that name.

    If there is such a bucket, other clients than MinIO's get only the API's changes, which must not
    seem to succeed as writes of objects.
    """
    if "authorization" not in request.headers or not _ADMIN_PATH_PATTERN.fullmatch(
        request.key or ""
    ):
        return False
    await require_task()
    if _ADMIN_USER_AGENT_PATTERN.match(request.headers.get("user-agent", "")):
        return True
    if request.virtual_host:
        return False
    route = request.method, _admin_path(request)
    if request.method != "GET" and (route in _ROUTES or route in _STORE_ROUTES):
        return True
    (bucket,) = await context.metadata.metastore.get_many([keys.bucket(MINIO_BUCKET)])
    return bucket is None


def _audit_subject(request: S3Request) -> str:
    """Describe the action and its subject for the audit log, as in `add-user accessKey=alice`."""
    parameters = [
        f"{name}={request.query[name]}" for name in _SUBJECT_PARAMETERS if request.query.get(name)
    ]
    return " ".join([_admin_path(request), *parameters])


def _admin_path(request: S3Request) -> str:
    """Return the part of the request's path that follows the API version."""
    return (request.key or "").split("/", 2)[2]


class MinioAdmin:
    """Serves the MinIO admin API requests of one gateway process."""

    def __init__(self, context: Context, provider_keys: ProviderKeys) -> None:
        self._context = context
        self._provider_keys = provider_keys
        self._derivation_lock = asyncio.Lock()
        """A lock that runs key derivations one at a time, because each takes 64 MiB."""

    async def __call__(self, request: S3Request, http: HttpRequest) -> S3Response:
        """Handle one request. Errors become error responses."""
        http.operation = MINIO_ADMIN_OPERATION
        http.identity = _audit_subject(request)
        try:
            return await self._dispatch(request, http)
        except ClientDisconnected:
            raise
        except IamError as iam_error:
            code, status, message = translate_error(iam_error, _admin_path(request))
        except TooMuchContention:
            code, status, message = (
                "SlowDown",
                503,
                "The request conflicts with a concurrent change. Try again.",
            )
        except DirectoryError as error:
            # With 503, mc would retry for minutes and hide the reason.
            code, status = DIRECTORY_ERROR_CODE, 424
            message = f"The LDAP directory cannot be used: {error}."
        except DecryptionError:
            code, status = "XMinioAdminConfigBadJSON", 400
            message = "The request body was not encrypted with the caller's secret key."
        except BodyTooLargeError:
            code, status, message = "EntityTooLarge", 400, "The request body is too large."
        except Exception as error:
            s3_error = convert_failure_to_s3_error(http, error)
            code, status, message = s3_error.code.code, s3_error.code.status, s3_error.message
        http.error_code = code
        result = {
            "Code": code,
            "Message": message,
            "Resource": f"/{request.bucket}/{request.key}",
            "RequestId": http.request_id,
            "HostId": http.host_id,
        }
        return _json_response(result, status)

    async def _dispatch(self, request: S3Request, http: HttpRequest) -> S3Response:
        principal, secret, body = await self._authenticate(request, http)
        path = _admin_path(request)
        now = format_iso8601(self._context.clock.now_ms())
        if handle := _STORE_ROUTES.get((request.method, path)):
            if not principal.is_root:
                raise S3Error(ErrorCode.ACCESS_DENIED, "Only root may administer the store.")
            result = await handle(self._context, MinioAdminRequest(request.query, body, now))
            return S3Response(200) if result is None else _json_response(result)
        route = _ROUTES.get((request.method, path))
        if route is None:
            raise S3Error(ErrorCode.NOT_IMPLEMENTED, _unsupported_message(path))
        if route.encrypted_request:
            async with self._derivation_lock:
                body = await asyncio.to_thread(decrypt_message, secret, body)
        caller = MinioCaller(
            CallHttpContext(self._context, request, self._provider_keys), principal
        )
        caller = caller.for_admin_action(*route.admin_actions)
        result = await route.handle(
            caller, MinioAdminRequest(request.query, body, now, request.raw_query)
        )
        if result is None:
            return S3Response(route.empty_status, list(route.empty_headers))
        if not route.encrypted_response:
            return _json_response(result)
        token = self._context.randomness.token
        salt, nonce = token(SALT_SIZE_BYTES), token(NONCE_SIZE_BYTES)
        async with self._derivation_lock:
            ciphertext = await asyncio.to_thread(
                encrypt_message, secret, json.dumps(result).encode(), salt=salt, nonce=nonce
            )
        return S3Response(200, [("Content-Type", "application/octet-stream")], ciphertext)

    async def _authenticate(
        self, request: S3Request, http: HttpRequest
    ) -> tuple[Principal, str, bytes]:
        """Return (principal, secret key, body). MinIO clients send no region, so any is valid."""
        region = _SIGNED_REGION_PATTERN.search(request.headers["authorization"])
        claim = sigv4.parse_header(request, self._context.region if region is None else region[1])
        signed = await read_signed_body(self._context, claim, request, http)
        request.principal = signed[0]
        return signed


def _unsupported_message(path: str) -> str:
    for start, advice in _ADVICE_BY_UNSUPPORTED_PATH.items():
        if path.startswith(start):
            return f"This is not MinIO. {advice}"
    return "This is not MinIO. On one of the store's machines, run: ostraka admin --help"


def _json_response(result: Any, status: int = 200) -> S3Response:
    return S3Response(status, [("Content-Type", "application/json")], json.dumps(result).encode())
