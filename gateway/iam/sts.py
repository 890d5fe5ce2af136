"""STS: GetCallerIdentity and temporary credentials.

Source: STS API Reference.
"""

import re
from typing import Final
from urllib.parse import quote

from gateway.access.authorization import has_minio_policy
from gateway.domain.access import is_allowed_by_identity, may_assume_role
from gateway.domain.identity import iam
from gateway.domain.identity.iam import ROLE, USER, IamError, IamErrorCode
from gateway.domain.policy.errors import MalformedPolicy
from gateway.domain.policy.evaluation import evaluate
from gateway.domain.policy.minio.translation import translate_identity_policy
from gateway.domain.policy.named_folders import (
    find_accessible_folders,
    has_bucket_wildcard,
    is_action_allowed_anywhere,
)
from gateway.iam.action import ActionCall, IamAction
from gateway.iam.condition_keys import build_access_request
from gateway.iam.responses import ActionResult
from gateway.metadata.identities.identities import IamEntity
from gateway.metadata.identities.policies import load_trust_policy, pack_policy
from gateway.metadata.identities.sessions import LIMITED_ROOT_ID, SESSION_SECONDS_MAX, NewSession
from gateway.s3.headers import format_iso8601
from gateway.s3.message import Provenance

_CHECKED_ACTIONS_MAX: Final = 32
"""Maximum number of permissions that a caller can test with the GetCallerIdentity extension."""
_SESSION_NAME: Final = re.compile(r"[\w+=,.@-]*", re.ASCII)
_TOKEN_SECONDS_MAX: Final = 129_600
_TOKEN_SECONDS_DEFAULT: Final = 43_200
_ROOT_SESSION_SECONDS_MAX: Final = 3600
_CHAINED_SESSION_SECONDS_MAX: Final = 3600
"""Maximum session duration with role chaining, in which one role assumes another."""
_ROLE_SECONDS_DEFAULT: Final = 3600
ASSUME_ROLE: Final = "sts:AssumeRole"


def credentials_element(session: NewSession) -> ActionResult:
    return {
        "AccessKeyId": session.access_key,
        "SecretAccessKey": session.secret,
        "SessionToken": session.token,
        "Expiration": format_iso8601(session.expires_ms),
    }


def reject_unsupported_parameters(call: ActionCall, *names: str) -> None:
    """Raise InvalidInput if any of these unsupported parameters is present.

    They would restrict or authenticate the session, so they must not be ignored.
    """
    for name in names:
        if call.form.get(name) is not None:
            raise IamError(IamErrorCode.INVALID_INPUT, f"{name} is not implemented by this server.")


def pack_session_policy(call: ActionCall) -> bytes:
    """Validate and pack the session policy in the Policy parameter. Return b"" if it is absent."""
    if call.form.get("Policy") is None:
        return b""
    document = call.form.document("Policy")
    iam.parse_identity_policy(document)
    if iam.policy_size(document) > iam.SESSION_POLICY_SIZE_MAX:
        raise IamError(
            IamErrorCode.PACKED_POLICY_TOO_LARGE,
            f"The policy has more than {iam.SESSION_POLICY_SIZE_MAX} characters.",
        )
    return pack_policy(document.encode())


def pack_minio_session_policy(call: ActionCall) -> bytes:
    """Translate and pack a session policy in MinIO's dialect. Return b"" if there is none."""
    document = call.form.text("Policy", length_max=iam.SESSION_POLICY_SIZE_MAX, length_min=0)
    try:
        return pack_policy(translate_identity_policy(document).encode()) if document else b""
    except MalformedPolicy as error:
        raise IamError(IamErrorCode.MALFORMED_POLICY, str(error)) from error


def session_name(call: ActionCall) -> str:
    return call.form.required("RoleSessionName", length_max=64, length_min=2, pattern=_SESSION_NAME)


def issue_role_session(
    call: ActionCall,
    role: IamEntity,
    *,
    seconds_max: int,
    name: str,
    policy: bytes,
    provenance: Provenance,
    ends_ms: int = 0,
    requester: str = "",
) -> ActionResult:
    """Issue credentials for a role that the caller may assume, and describe the session.

    A nonzero `ends_ms` caps the expiry of the credentials.
    """
    allowed_seconds = min(role.record.session_seconds_max, seconds_max)
    seconds = call.form.number(
        "DurationSeconds", iam.SESSION_SECONDS_MIN, iam.ROLE_SESSION_SECONDS_MAX
    )
    if seconds is not None and seconds > allowed_seconds:
        raise IamError(
            IamErrorCode.VALIDATION,
            "The requested DurationSeconds exceeds the MaxSessionDuration set for this role.",
        )
    record = role.record
    session = call.metadata.accounts.sessions.issue(
        role.account_id,
        record.unique_id,
        seconds or min(_ROLE_SECONDS_DEFAULT, allowed_seconds),
        name=name,
        policy=policy,
        ends_ms=ends_ms,
        requester=requester,
        provenance=provenance,
    )
    return {
        "Credentials": credentials_element(session),
        "AssumedRoleUser": {
            "AssumedRoleId": f"{record.unique_id}:{name}",
            "Arn": iam.session_arn(role.account_id, record.name, name),
        },
        "PackedPolicySize": len(policy) * 100 // iam.SESSION_POLICY_SIZE_MAX if policy else None,
    }


async def find_role(call: ActionCall, arn: str) -> IamEntity | None:
    """Look up a role by ARN in any account. Return None if it does not exist."""
    account_and_name = iam.parse_role_arn(arn)
    if account_and_name is None:
        return None
    try:
        role = await call.identities.find(account_and_name[0], ROLE, account_and_name[1])
    except IamError:
        return None
    return role if role.arn == arn else None


async def _caller_key_expiry_ms(call: ActionCall) -> int:
    """Return when the caller's underlying long-term access key expires, or 0 if it never does.

    Temporary credentials obtained with that key, even through other sessions, expire no later.
    """
    principal = call.principal
    if principal.session is not None:
        return principal.session.ends_ms
    return await call.metadata.accounts.key_expiry_ms(principal.access_key)


def _inherit_provenance(call: ActionCall) -> Provenance:
    """Let a new session be revoked with the caller's key. Admin rights are never inherited."""
    return Provenance(call.principal.provenance.revocations)


async def _get_caller_identity(call: ActionCall) -> ActionResult:
    principal = call.principal
    return {
        "UserId": principal.user_id or principal.account_id,
        "Account": principal.account_id,
        "Arn": principal.arn,
        "Access": _summarize_caller_access(call) if call.form.flag("DescribeAccess") else None,
    }


def _summarize_caller_access(call: ActionCall) -> ActionResult:
    """Summarize the caller's own policies. This extension tells the console what to offer."""
    principal, session = call.principal, call.principal.session_policy
    request = build_access_request(call, "sts:GetCallerIdentity", "*", principal.account_id)
    limits = [] if request.caller.is_root else [principal.policies]
    if session is not None:
        limits.append((session,))
    actions = call.form.members("ActionNames", count_max=_CHECKED_ACTIONS_MAX, length_max=128)
    folders = find_accessible_folders(
        (each for policies in limits for each in policies), request.variable
    )
    return {
        "Folders": [
            {"Bucket": quote(bucket), "Prefix": quote(prefix)} for bucket, prefix in folders
        ],
        "HasBucketWildcard": all(has_bucket_wildcard(each, request.variable) for each in limits),
        "Actions": [
            name
            for name in actions
            if all(is_action_allowed_anywhere(each, name) for each in limits)
        ],
    }


async def _get_session_token(call: ActionCall) -> ActionResult:
    reject_unsupported_parameters(call, "SerialNumber", "TokenCode")
    principal = call.principal
    if principal.session is not None:
        raise IamError(
            IamErrorCode.ACCESS_DENIED, "Cannot call GetSessionToken with session credentials"
        )
    seconds = call.form.number("DurationSeconds", iam.SESSION_SECONDS_MIN, _TOKEN_SECONDS_MAX)
    seconds = seconds or _TOKEN_SECONDS_DEFAULT
    if not principal.user:
        seconds = min(seconds, _ROOT_SESSION_SECONDS_MAX)
    session = call.metadata.accounts.sessions.issue(
        principal.account_id,
        principal.user_id,
        seconds,
        ends_ms=await _caller_key_expiry_ms(call),
        requester=principal.requester,
        provenance=_inherit_provenance(call),
        source_key=principal.access_key,
        source_digest=principal.secret_digest,
    )
    return {"Credentials": credentials_element(session)}


async def _issue_minio_session(call: ActionCall) -> ActionResult:
    """Issue temporary credentials for the calling user or root, as AssumeRole does in MinIO.

    MinIO has no roles, so its clients omit RoleArn or send a placeholder.
    """
    form, principal = call.form, call.principal
    access_request = build_access_request(call, ASSUME_ROLE, "*", call.account_id)
    if principal.session is not None or evaluate(principal.policies, access_request).denied:
        raise iam.access_denied_error(principal.arn, ASSUME_ROLE, "*")
    follows_user = has_minio_policy(principal)  # other sessions end with their key
    # MinIO's dialect implies some permissions, which an IAM user must not gain through it.
    is_iam_user = principal.user and not follows_user
    policy = pack_session_policy(call) if is_iam_user else pack_minio_session_policy(call)
    seconds = form.number("DurationSeconds", iam.SESSION_SECONDS_MIN, SESSION_SECONDS_MAX)
    session = call.metadata.accounts.sessions.issue(
        principal.account_id,
        principal.user_id or (LIMITED_ROOT_ID if policy else ""),
        seconds or _ROLE_SECONDS_DEFAULT,
        source_key="" if follows_user else principal.access_key,
        source_digest=b"" if follows_user else principal.secret_digest,
        policy=policy,
        ends_ms=await _caller_key_expiry_ms(call),
        requester=call.principal.requester,
        provenance=_inherit_provenance(call),
    )
    return {"Credentials": credentials_element(session)}


async def _requests_own_rights(call: ActionCall) -> bool:
    """Return whether an AssumeRole names no role. By default, no typo may hand out root's rights."""
    principal, arn = call.principal, call.form.get("RoleArn") or ""
    if call.http_context and call.http_context.context.dialect.ignores_unknown_roles:
        return await find_role(call, arn) is None
    if not principal.user:
        return not arn
    return has_minio_policy(principal) and iam.parse_role_arn(arn) is None


async def _assume_role(call: ActionCall) -> ActionResult:
    form, principal = call.form, call.principal
    reject_unsupported_parameters(
        call,
        *("PolicyArns.member.1.arn", "Tags.member.1.Key", "TransitiveTagKeys.member.1"),
        *("SerialNumber", "TokenCode", "SourceIdentity", "ProvidedContexts.member.1.ProviderArn"),
    )
    if principal.ldap is not None:  # a role's session would outlast the user's removal
        raise IamError(IamErrorCode.ACCESS_DENIED, "LDAP users cannot assume roles.")
    if await _requests_own_rights(call):
        return await _issue_minio_session(call)
    arn = form.required("RoleArn", length_max=2048, length_min=20)
    name, policy = session_name(call), pack_session_policy(call)
    role = await find_role(call, arn)
    if role is None:
        raise iam.access_denied_error(principal.arn, ASSUME_ROLE, arn)
    access_request = build_access_request(
        call, ASSUME_ROLE, arn, role.account_id, resource_tags=role.record.tags
    )
    trust = load_trust_policy(role.record.document, role.record.principals)
    session_allows = principal.session_policy is None or is_allowed_by_identity(
        access_request, principal.policies, principal.session_policy
    )
    if not session_allows or not may_assume_role(
        access_request, trust, role.account_id, principal.policies
    ):
        raise iam.access_denied_error(principal.arn, ASSUME_ROLE, arn)
    seconds_max = (
        _CHAINED_SESSION_SECONDS_MAX if principal.role_arn else iam.ROLE_SESSION_SECONDS_MAX
    )
    return issue_role_session(
        call,
        role,
        seconds_max=seconds_max,
        name=name,
        policy=policy,
        ends_ms=await _caller_key_expiry_ms(call),
        requester=call.principal.requester,
        provenance=_inherit_provenance(call),
    )


ACTIONS = (
    IamAction("GetCallerIdentity", _get_caller_identity, service="sts", skips_authorization=True),
    IamAction("GetSessionToken", _get_session_token, USER, service="sts", skips_authorization=True),
    IamAction("AssumeRole", _assume_role, ROLE, service="sts", skips_authorization=True),
)
"""The STS actions. AssumeRole authorizes itself, because the role's trust policy applies."""
