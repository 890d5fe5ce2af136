"""The `Details` parameter of ListUsers, ListGroups and ListRoles, an Ostraka extension.

It adds each entity's policies, groups and access keys, so that a page of the console takes one
request instead of four for each row. A detail appears only if the caller may request it directly.
"""

from typing import Final

from gateway.domain.identity.iam import GROUP, USER
from gateway.iam.action import ActionCall
from gateway.iam.permissions import has_permission
from gateway.iam.response_elements import Element, encode_policy, key_element
from gateway.iam.responses import ResultValue
from gateway.metadata import keys
from gateway.metadata.identities import grants
from gateway.metadata.identities.identities import IamEntity
from gateway.metadata.identities.policies import unpack_policy
from gateway.metadata.identities.records import read_records
from gateway.metadata.records import AccessKeyRecord

ENTITIES_MAX: Final = 100
"""Maximum number of users, groups or roles per page of a listing with the `Details` parameter."""
_POLICY_DOCUMENTS_PER_ENTITY_MAX: Final = 3
_DOCUMENT_SIZE_BYTES_MAX: Final = 4096


async def entity_details(call: ActionCall, entity: IamEntity) -> Element:
    """Return an IAM entity's policies, groups and access keys as extra fields for a listing."""
    identities, record, title = call.identities, entity.record, entity.kind.title

    def allows(action: str) -> bool:
        return has_permission(call, f"iam:{action}", entity.arn, record.tags)

    details: dict[str, ResultValue | None] = {}
    if allows(f"ListAttached{title}Policies"):
        attached = await grants.attached_policies(identities, entity)
        details["AttachedPolicyNames"] = [name for name, _ in attached]
    if allows(f"List{title}Policies"):
        documents_max = _POLICY_DOCUMENTS_PER_ENTITY_MAX if allows(f"Get{title}Policy") else 0
        details["InlinePolicies"] = [
            {
                "PolicyName": name,
                "PolicyDocument": _encode_policy_if_small(packed)
                if index < documents_max
                else None,
            }
            for index, (name, packed) in enumerate(record.inline)
        ]
    if entity.kind is GROUP and allows("GetGroup"):
        prefix = keys.group_members_prefix(entity.account_id, record.unique_id)
        details["UserCount"] = await identities.count_keys_with_prefix(prefix)
    if entity.kind is USER and allows("ListGroupsForUser"):
        groups = await identities.get_entities_by_ids(entity.account_id, record.groups)
        details["GroupNames"] = sorted(each.record.name for each in groups if each is not None)
    if entity.kind is USER and allows("ListAccessKeys"):
        wanted = [keys.access_key(each) for each in record.access_keys]
        found = await read_records(identities.metastore, AccessKeyRecord, wanted)
        details["AccessKeys"] = [
            key_element(record.name, each) for each in found if each is not None
        ]
        prefix = keys.service_accounts_prefix(entity.account_id, record.unique_id)
        details["ServiceAccountCount"] = await identities.count_keys_with_prefix(prefix)
    return details


def _encode_policy_if_small(packed: bytes) -> str | None:
    """Return an encoded policy document, or None if it is too large for a listing."""
    document = unpack_policy(packed)
    return encode_policy(document.decode()) if len(document) <= _DOCUMENT_SIZE_BYTES_MAX else None
