"""IAM users, their access keys, and account summaries."""

from gateway.domain.identity import iam
from gateway.domain.identity.iam import USER, IamError, IamErrorCode
from gateway.domain.identity.policy_versions import VERSIONS_MAX
from gateway.domain.policy.access_request import root_arn
from gateway.iam.action import Action, Call
from gateway.iam.entity_actions import deleting, listing, renaming
from gateway.iam.request_form import absent
from gateway.iam.response_elements import cut, entity_element
from gateway.iam.responses import Answer, Entries
from gateway.metadata.identities import grants
from gateway.metadata.identities.credentials import ACCESS_KEY, SECRET
from gateway.metadata.identities.records import IamRecord
from gateway.metadata.records import AccessKeyRecord
from gateway.s3.headers import format_iso8601, parse_iso8601

_ACCESS_KEY_LENGTH_MAX = 128
_STATES = {"Active": True, "Inactive": False}


def refuse_boundary(call: Call) -> None:
    """Reject a permissions boundary, so that the caller does not assume that it is enforced."""
    if call.form.get("PermissionsBoundary") is not None:
        raise IamError(
            IamErrorCode.INVALID_INPUT, "Permissions boundaries are not implemented by this server."
        )


async def _create(call: Call) -> Answer:
    form = call.form
    refuse_boundary(call)
    name = form.new_name(USER)
    record = IamRecord(
        kind="", unique_id="", name="", path=form.path() or "/", created_ms=0, tags=form.tags(USER)
    )
    made = await call.identities.create(call.account_id, USER, name, record)
    return {"User": entity_element(made, whole=True)}


async def _get(call: Call) -> Answer:
    name = call.form.optional_name(USER) or call.principal.user
    if name:
        found = await call.identities.find(call.account_id, USER, name)
        return {"User": entity_element(found, whole=True)}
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


async def _summary(call: Call) -> Answer:
    counts = await call.identities.counts(call.account_id)
    return {
        "SummaryMap": Entries(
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
                "AttachedPoliciesPerUserQuota": iam.ATTACHED_MAX,
                "AttachedPoliciesPerGroupQuota": iam.ATTACHED_MAX,
                "AttachedPoliciesPerRoleQuota": iam.ATTACHED_MAX,
                "UserPolicySizeQuota": iam.USER.inline_size_max,
                "GroupPolicySizeQuota": iam.GROUP.inline_size_max,
                "PolicySizeQuota": iam.MANAGED_POLICY_SIZE_MAX,
                "VersionsPerPolicyQuota": VERSIONS_MAX,
            }
        )
    }


# Access keys


def holder_name(call: Call) -> str | None:
    """Return the UserName parameter, defaulting to the caller. None means the account root."""
    name = call.form.optional_name(USER)
    if name is None and call.principal.role_arn:
        raise IamError(
            IamErrorCode.VALIDATION, "Must specify userName when calling with non-User credentials"
        )
    return name or call.principal.user or None


def _access_key(call: Call) -> str:
    return call.form.required(
        "AccessKeyId", length_max=_ACCESS_KEY_LENGTH_MAX, length_min=3, pattern=iam.NAME
    )


def _given_key(call: Call) -> grants.ImportedKey | None:
    """Return the access key that an operator wants to import, if any.

    As in AWS, these parameters are ignored in calls over the network.
    """
    if call.wire is not None:
        return None
    access_key, secret = call.form.get("AccessKeyId"), call.form.get("SecretAccessKey")
    if access_key is None and secret is None:
        return None
    if access_key is None or secret is None:
        raise IamError(
            IamErrorCode.VALIDATION,
            "AccessKeyId and SecretAccessKey must be specified together.",
        )
    if not ACCESS_KEY.fullmatch(access_key):
        raise IamError(
            IamErrorCode.VALIDATION, "The access key must be 3 to 128 letters, digits or underscores."
        )
    if not SECRET.fullmatch(secret):
        raise IamError(
            IamErrorCode.VALIDATION,
            "The secret key must be 8 to 128 printable ASCII characters without spaces.",
        )
    return grants.ImportedKey(access_key, secret)


def _end(call: Call) -> int:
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


async def _create_key(call: Call) -> Answer:
    made = await grants.create_access_key(
        call.identities, call.account_id, holder_name(call), _given_key(call), _end(call)
    )
    return {"AccessKey": {**_key_element(made.name, made.record), "SecretAccessKey": made.secret}}


def _key_element(user: str, key: AccessKeyRecord) -> dict[str, str]:
    ends = {"ExpirationDate": format_iso8601(key.expires_ms)} if key.expires_ms else {}
    return {
        "UserName": user,
        "AccessKeyId": key.access_key,
        "Status": "Active" if key.active else "Inactive",
        "CreateDate": format_iso8601(key.created_ms),
        **ends,
    }


async def _list_keys(call: Call) -> Answer:
    of = await grants.find_key_holder(call.identities, call.account_id, holder_name(call))
    found = await grants.list_access_keys(call.identities, of)
    shown = [
        (each.access_key, _key_element(of.name, each))
        for each in sorted(found, key=lambda record: record.access_key)
    ]
    return {
        "UserName": of.name,
        **cut("AccessKeyMetadata", shown, call.form.marker(), call.form.limit()),
    }


async def _update_key(call: Call) -> None:
    status = call.form.get("Status")
    if status is None:
        raise absent("Status")
    active = _STATES.get(status)
    if active is None:
        raise IamError(IamErrorCode.VALIDATION, "Status must be Active or Inactive.")
    await grants.set_access_key_active(
        call.identities, call.account_id, holder_name(call), _access_key(call), active
    )


async def _delete_key(call: Call) -> None:
    await grants.delete_access_key(
        call.identities, call.account_id, holder_name(call), _access_key(call)
    )


ACTIONS = (
    Action("CreateUser", _create, USER, tagging=True),
    Action("GetUser", _get, USER, of_caller=True),
    Action("UpdateUser", renaming(USER), USER, renaming=True),
    Action("ListUsers", listing(USER), USER, listing=True),
    Action("DeleteUser", deleting(USER), USER),
    Action("GetAccountSummary", _summary),
    Action("CreateAccessKey", _create_key, USER, of_caller=True),
    Action("ListAccessKeys", _list_keys, USER, of_caller=True),
    Action("UpdateAccessKey", _update_key, USER, of_caller=True),
    Action("DeleteAccessKey", _delete_key, USER, of_caller=True),
)
