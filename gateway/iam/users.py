"""IAM users, their access keys, and account summaries."""

from functools import partial

from gateway.domain.identity import iam
from gateway.domain.identity.access_keys import ACCESS_KEY_PATTERN, ACCESS_KEY_RULE, SECRET_PATTERN
from gateway.domain.identity.iam import USER, IamError, IamErrorCode
from gateway.domain.identity.policy_versions import VERSIONS_MAX
from gateway.domain.policy.access_request import root_arn
from gateway.iam.action import ActionCall, IamAction
from gateway.iam.entity_actions import delete_entity, list_entities, rename_entity
from gateway.iam.policies import parse_managed_document
from gateway.iam.request_form import missing_parameter_error
from gateway.iam.response_elements import entity_element, key_element, paginate
from gateway.iam.responses import ActionResult, EntryMap
from gateway.metadata.identities import grants
from gateway.metadata.identities.admin_grants import read_admin_grants
from gateway.metadata.identities.key_holders import find_key_holder
from gateway.metadata.identities.policies import pack_policy
from gateway.metadata.identities.records import draft_iam_record
from gateway.metadata.identities.service_accounts import ServiceAccount, create_service_account
from gateway.metadata.records import ServiceAccountRecord
from gateway.s3.headers import format_iso8601, parse_iso8601

_ACCESS_KEY_LENGTH_MAX = 128
_IS_ACTIVE_BY_KEY_STATUS = {"Active": True, "Inactive": False}


def reject_permissions_boundary(call: ActionCall) -> None:
    """Reject a permissions boundary, so that the caller does not assume that it is enforced."""
    if call.form.get("PermissionsBoundary") is not None:
        raise IamError(
            IamErrorCode.INVALID_INPUT, "Permissions boundaries are not implemented by this server."
        )


async def _create_user(call: ActionCall) -> ActionResult:
    form = call.form
    reject_permissions_boundary(call)
    name = form.validated_new_name(USER)
    record = draft_iam_record(path=form.path() or "/", tags=form.tags(USER))
    user = await call.identities.create(call.account_id, USER, name, record)
    return {"User": entity_element(user, with_tags=True)}


async def _get_user(call: ActionCall) -> ActionResult:
    name = call.form.optional_name(USER) or call.principal.user
    if name:
        user = await call.identities.find(call.account_id, USER, name)
        return {"User": entity_element(user, with_tags=True)}
    principal = call.principal
    if principal.role_arn:
        raise IamError(
            IamErrorCode.VALIDATION, "Must specify userName when calling with non-User credentials"
        )
    account = await call.metadata.accounts.account(call.account_id)
    created_ms = 0 if account is None else account.created_ms
    return {
        "User": {
            "UserId": call.account_id,
            "Arn": root_arn(call.account_id),
            "CreateDate": format_iso8601(created_ms),
            "UserName": principal.name,
        }
    }


async def _rename_user(call: ActionCall) -> None:
    """Rename a user. A granted user must not take a name for which root's scripts hand out keys."""
    admins = await read_admin_grants(call.metadata.metastore)
    if admins.grants and admins.ids_for_user((await call.find(USER)).record.unique_id):
        admins.require_administrator(call.signer, "rename an administrator or observer")
    await rename_entity(USER, call)


async def _get_account_summary(call: ActionCall) -> ActionResult:
    counts = await call.identities.counts(call.account_id)
    return {
        "SummaryMap": EntryMap(
            {
                "Users": counts[iam.USER.letter],
                "UsersQuota": iam.USER.quota,
                "Groups": counts[iam.GROUP.letter],
                "GroupsQuota": iam.GROUP.quota,
                "Roles": counts[iam.ROLE.letter],
                "RolesQuota": iam.ROLE.quota,
                "Policies": counts[iam.POLICY.letter],
                "PoliciesQuota": iam.POLICY.quota,
                "AccessKeysPerUserQuota": iam.ACCESS_KEYS_MAX,
                "GroupsPerUserQuota": iam.GROUPS_OF_USER_MAX,
                "AttachedPoliciesPerUserQuota": iam.ATTACHED_POLICIES_MAX,
                "AttachedPoliciesPerGroupQuota": iam.ATTACHED_POLICIES_MAX,
                "AttachedPoliciesPerRoleQuota": iam.ATTACHED_POLICIES_MAX,
                "UserPolicySizeQuota": iam.USER.inline_size_max,
                "GroupPolicySizeQuota": iam.GROUP.inline_size_max,
                "PolicySizeQuota": iam.MANAGED_POLICY_SIZE_MAX,
                "VersionsPerPolicyQuota": VERSIONS_MAX,
            }
        )
    }


# Access keys


def target_user_name(call: ActionCall) -> str | None:
    """Return the UserName parameter, defaulting to the caller. None means the account root."""
    name = call.form.optional_name(USER)
    if name is None and call.principal.role_arn:
        raise IamError(
            IamErrorCode.VALIDATION, "Must specify userName when calling with non-User credentials"
        )
    return name or call.principal.user or None


def parse_access_key_id(call: ActionCall) -> str:
    return call.form.required(
        "AccessKeyId", length_max=_ACCESS_KEY_LENGTH_MAX, length_min=3, pattern=iam.NAME_PATTERN
    )


def _parse_imported_key(call: ActionCall) -> grants.ImportedKey | None:
    """Return the access key that an operator wants to import, if any.

    As in AWS, these parameters are ignored in calls over the network.
    """
    if call.http_context is not None:
        return None
    access_key, secret = call.form.get("AccessKeyId"), call.form.get("SecretAccessKey")
    if access_key is None and secret is None:
        return None
    if access_key is None or secret is None:
        raise IamError(
            IamErrorCode.VALIDATION, "AccessKeyId and SecretAccessKey must be specified together."
        )
    if not ACCESS_KEY_PATTERN.fullmatch(access_key):
        raise IamError(
            IamErrorCode.VALIDATION,
            f"The access key must have {ACCESS_KEY_RULE}",
        )
    if not SECRET_PATTERN.fullmatch(secret):
        raise IamError(
            IamErrorCode.VALIDATION,
            "The secret key must be 8 to 128 printable ASCII characters without spaces.",
        )
    return grants.ImportedKey(access_key, secret)


def _parse_expiration_ms(call: ActionCall) -> int:
    """Parse a new key's ExpirationDate, an Ostraka extension, into milliseconds (0 if absent)."""
    text = call.form.get("ExpirationDate")
    if text is None:
        return 0
    expires_ms = parse_iso8601(text)
    if expires_ms is None:
        raise IamError(
            IamErrorCode.VALIDATION,
            "ExpirationDate needs a date, a time and a time zone, like 2027-01-31T18:00:00Z.",
        )
    if expires_ms <= call.identities.credentials.now_ms():
        raise IamError(IamErrorCode.VALIDATION, "ExpirationDate must be in the future.")
    return expires_ms


async def _create_key(call: ActionCall) -> ActionResult:
    created = await grants.create_access_key(
        call.identities,
        call.account_id,
        target_user_name(call),
        _parse_imported_key(call),
        _parse_expiration_ms(call),
        by=call.signer,
    )
    return {
        "AccessKey": {
            **key_element(created.name, created.record),
            "SecretAccessKey": created.secret,
        }
    }


async def _create_service_account(call: ActionCall) -> ActionResult:
    credentials, user = call.identities.credentials, call.form.name(USER)
    access_key, secret = _parse_imported_key(call) or (
        credentials.new_access_key(),
        credentials.new_secret(),
    )
    policy = b""
    if call.form.get("PolicyDocument") is not None:
        policy = pack_policy(parse_managed_document(call).encode())
    new = ServiceAccount(
        access_key, secret, ServiceAccountRecord(policy=policy), _parse_expiration_ms(call)
    )
    record = await create_service_account(
        call.identities, call.account_id, user, new, by=call.signer
    )
    return {"AccessKey": {**key_element(user, record), "SecretAccessKey": secret}}


async def _list_keys(call: ActionCall) -> ActionResult:
    holder = await find_key_holder(call.identities, call.account_id, target_user_name(call))
    records = await grants.list_access_keys(call.identities, holder)
    items = [
        (each.access_key, key_element(holder.name, each))
        for each in sorted(records, key=lambda record: record.access_key)
    ]
    return {
        "UserName": holder.name,
        **paginate("AccessKeyMetadata", items, call.form.marker(), call.form.limit()),
    }


async def _update_key(call: ActionCall) -> None:
    status = call.form.get("Status")
    if status is None:
        raise missing_parameter_error("Status")
    active = _IS_ACTIVE_BY_KEY_STATUS.get(status)
    if active is None:
        raise IamError(IamErrorCode.VALIDATION, "Status must be Active or Inactive.")
    await grants.set_access_key_active(
        call.identities,
        call.account_id,
        target_user_name(call),
        parse_access_key_id(call),
        active,
        by=call.signer,
    )


async def _delete_key(call: ActionCall) -> None:
    await grants.delete_access_key(
        call.identities, call.account_id, target_user_name(call), parse_access_key_id(call)
    )


ACTIONS = (
    IamAction("CreateUser", _create_user, USER, accepts_tags=True),
    IamAction("GetUser", _get_user, USER, defaults_to_caller=True),
    IamAction("UpdateUser", _rename_user, USER, can_rename=True),
    IamAction("ListUsers", partial(list_entities, USER), USER, is_listing=True),
    IamAction("DeleteUser", partial(delete_entity, USER), USER),
    IamAction("GetAccountSummary", _get_account_summary),
    IamAction("CreateAccessKey", _create_key, USER, defaults_to_caller=True),
    IamAction("ListAccessKeys", _list_keys, USER, defaults_to_caller=True),
    IamAction("UpdateAccessKey", _update_key, USER, defaults_to_caller=True),
    IamAction("DeleteAccessKey", _delete_key, USER, defaults_to_caller=True),
)
OPERATOR_ACTIONS = {
    "CreateServiceAccount": IamAction("CreateServiceAccount", _create_service_account)
}
"""Actions that AWS lacks, which only the admin API offers."""
