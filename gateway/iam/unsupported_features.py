"""Actions for unsupported IAM features, such as MFA devices and passwords.

Their list actions return empty lists.
"""

from gateway.domain.identity.iam import ROLE, USER, IamError, IamErrorCode
from gateway.iam.action import ActionCall, ActionHandler, IamAction
from gateway.iam.responses import ActionResult
from gateway.iam.users import target_user_name
from gateway.metadata.identities import grants

_ASSIGNMENTS = ("Assigned", "Unassigned", "Any")


def _empty_list(member: str, call: ActionCall) -> ActionResult:
    call.form.marker()
    call.form.limit()
    return {member: [], "IsTruncated": False}


def _empty_user_list(member: str) -> ActionHandler:
    async def handle(call: ActionCall) -> ActionResult:
        await grants.find_key_holder(call.identities, call.account_id, target_user_name(call))
        return _empty_list(member, call)

    return handle


def _empty_account_list(member: str) -> ActionHandler:
    async def handle(call: ActionCall) -> ActionResult:
        call.form.path_prefix()
        return _empty_list(member, call)

    return handle


async def _saml_providers(_: ActionCall) -> ActionResult:
    return {"SAMLProviderList": []}


async def _instance_profiles(call: ActionCall) -> ActionResult:
    await call.find(ROLE)
    return _empty_list("InstanceProfiles", call)


async def _service_credentials(call: ActionCall) -> ActionResult:
    if not call.form.flag("AllUsers"):
        await grants.find_key_holder(call.identities, call.account_id, target_user_name(call))
    return _empty_list("ServiceSpecificCredentials", call)


async def _virtual_devices(call: ActionCall) -> ActionResult:
    call.form.choice("AssignmentStatus", _ASSIGNMENTS)
    return _empty_list("VirtualMFADevices", call)


async def _no_login_profile(call: ActionCall) -> None:
    holder = await grants.find_key_holder(call.identities, call.account_id, target_user_name(call))
    raise IamError(
        IamErrorCode.NO_SUCH_ENTITY, f"Login Profile for User {holder.name} cannot be found."
    )


ACTIONS = (
    IamAction("ListInstanceProfilesForRole", _instance_profiles, ROLE),
    IamAction("ListMFADevices", _empty_user_list("MFADevices"), USER, defaults_to_caller=True),
    IamAction(
        "ListSSHPublicKeys", _empty_user_list("SSHPublicKeys"), USER, defaults_to_caller=True
    ),
    IamAction(
        "ListSigningCertificates", _empty_user_list("Certificates"), USER, defaults_to_caller=True
    ),
    IamAction(
        "ListServiceSpecificCredentials", _service_credentials, USER, defaults_to_caller=True
    ),
    IamAction("ListVirtualMFADevices", _virtual_devices),
    IamAction("ListInstanceProfiles", _empty_account_list("InstanceProfiles")),
    IamAction("ListServerCertificates", _empty_account_list("ServerCertificateMetadataList")),
    IamAction("ListSAMLProviders", _saml_providers),
    IamAction("GetLoginProfile", _no_login_profile, USER, defaults_to_caller=True),
    IamAction("DeleteLoginProfile", _no_login_profile, USER, defaults_to_caller=True),
)
