"""AssumeRoleWithLDAPIdentity: exchanges a directory user's password for temporary credentials.

The action is MinIO's extension of STS.
"""

import logging
from math import ceil
from typing import Final

from gateway.domain.identity import iam
from gateway.domain.identity.iam import IamError, IamErrorCode
from gateway.domain.ldap.accounts import DirectoryUser
from gateway.domain.ldap.settings import LdapSettings
from gateway.iam.action import ActionCall, IamAction
from gateway.iam.responses import ActionResult
from gateway.iam.sts import (
    credentials_element,
    pack_minio_session_policy,
    reject_unsupported_parameters,
)
from gateway.ldap.administration import NOT_CONFIGURED_MESSAGE
from gateway.ldap.errors import DirectoryError
from gateway.metadata.identities.admin_grants import read_admin_grants
from gateway.metadata.identities.callers import ldap_user_arn
from gateway.metadata.identities.ldap_records import read_user_attachments
from gateway.metadata.identities.sessions import LDAP_SESSION_SECONDS_MAX
from gateway.metadata.keys import ROOT_ACCOUNT_ID
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import Provenance

SIGN_IN_ACTION: Final = "AssumeRoleWithLDAPIdentity"
SIGN_IN_METHODS_ACTION: Final = "GetSignInMethods"
WRONG_PASSWORD_MESSAGE: Final = "The user name or password is wrong, or the account is disabled."  # noqa: S105
_SESSION_SECONDS_DEFAULT: Final = 3600
_NAME_LENGTH_MAX: Final = 256
_PASSWORD_LENGTH_MAX: Final = 1024

log = logging.getLogger("ostraka.ldap")


async def _assume_role_with_ldap_identity(call: ActionCall) -> ActionResult:
    reject_unsupported_parameters(call, "TokenRevokeType")
    form, metadata = call.form, call.metadata
    name = form.required("LDAPUsername", length_max=_NAME_LENGTH_MAX)
    password = form.get("LDAPPassword") or ""  # the form's own errors would repeat the value
    if not 0 < len(password) <= _PASSWORD_LENGTH_MAX:
        raise IamError(
            IamErrorCode.VALIDATION,
            f"LDAPPassword must have 1 to {_PASSWORD_LENGTH_MAX} characters.",
        )
    if not name.isprintable():
        raise IamError(IamErrorCode.VALIDATION, "LDAPUsername must be printable text.")
    policy = pack_minio_session_policy(call)
    seconds = form.number("DurationSeconds", iam.SESSION_SECONDS_MIN, LDAP_SESSION_SECONDS_MAX)
    # Read the grants first, so that settings from before a grant never lead to its rights.
    admins = await read_admin_grants(metadata.metastore)
    settings = await metadata.ldap.read_settings()
    if settings is None:
        raise IamError(IamErrorCode.INVALID_INPUT, NOT_CONFIGURED_MESSAGE)
    try:
        user = await _authenticate(call, settings, name, password)
    except DirectoryError as error:
        log.warning("the sign-in of LDAP user %r failed: %s", name, error)
        raise S3Error(
            ErrorCode.SERVICE_UNAVAILABLE,
            "The LDAP directory cannot verify this user now. Try again, or ask an administrator.",
        ) from None
    attachments = await read_user_attachments(metadata.metastore, user.dn, user.groups)
    grant_ids = admins.ids_for_user(user.user_id, user.groups)
    if not grant_ids and all(each.is_for_earlier_entry(user.entry_id) for each in attachments):
        raise IamError(
            IamErrorCode.ACCESS_DENIED,
            f"No policy is attached to {user.dn} or its groups. Ask an administrator for access.",
        )
    session = metadata.accounts.sessions.issue(
        ROOT_ACCOUNT_ID,
        user.user_id,
        seconds or _SESSION_SECONDS_DEFAULT,
        policy=policy,
        requester=ldap_user_arn(user.name),
        provenance=Provenance(grant_ids=grant_ids),
    )
    await metadata.ldap.save_user(user, session.expires_ms)
    return {"Credentials": credentials_element(session)}


async def _authenticate(
    call: ActionCall, settings: LdapSettings, name: str, password: str
) -> DirectoryUser:
    """Verify a password, unless the client has failed too often. Raises DirectoryError."""
    context, address = call.required_http_context.context, call.required_http_context.request.remote
    throttle, clock, directory = context.sign_in_throttle, context.clock, context.directory

    def require_allowance() -> None:
        if seconds := throttle.wait_seconds(name, address, clock.monotonic()):
            message = f"Too many sign-ins have failed. Try again in {ceil(seconds)} seconds."
            raise S3Error(ErrorCode.SLOW_DOWN, message)

    # The second check stops a client that sends many guesses before the first has failed.
    require_allowance()
    now_ms = call.metadata.credentials.now_ms()
    user = await directory.run(
        settings, now_ms, lambda lookups: lookups.authenticate(name, password), require_allowance
    )
    if user is None:
        throttle.record_failure(name, address, clock.monotonic())
        raise IamError(IamErrorCode.ACCESS_DENIED, WRONG_PASSWORD_MESSAGE)
    throttle.record_success(name, address, clock.monotonic())
    user = await call.metadata.ldap.identify(user)
    known = await call.metadata.ldap.read_user(user.user_id)
    if known is not None and not set(known.groups) <= set(user.groups):
        await directory.run(
            settings, now_ms, lambda lookups: lookups.verify_groups(user, known.groups)
        )
    return user


async def _get_sign_in_methods(call: ActionCall) -> ActionResult:
    """Tell the console whether to ask for a directory user's password. This is an extension."""
    return {"LDAP": await call.metadata.ldap.read_settings() is not None}


ACTIONS = tuple(
    IamAction(name, handle, service="sts", skips_authorization=True, allows_unsigned=True)
    for name, handle in (
        (SIGN_IN_ACTION, _assume_role_with_ldap_identity),
        (SIGN_IN_METHODS_ACTION, _get_sign_in_methods),
    )
)
