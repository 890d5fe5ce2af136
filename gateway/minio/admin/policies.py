"""MinIO admin API handlers for policies and their attachments to users and groups."""

import json
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from gateway.domain.identity import iam
from gateway.domain.identity.iam import GROUP, POLICY, USER, EntityKind, IamError, IamErrorCode
from gateway.domain.identity.managed_policies import ARN_PREFIX, BUILT_IN_POLICIES, managed_policy
from gateway.domain.identity.policy_versions import VERSIONS_MAX
from gateway.domain.ldap.accounts import DirectoryUser
from gateway.domain.policy.document import VERSIONS
from gateway.domain.policy.errors import MalformedPolicy
from gateway.domain.policy.minio.canned import CANNED_POLICIES
from gateway.domain.policy.minio.translation import translate_identity_policy
from gateway.domain.policy.spelling import describe_misspelled_action
from gateway.metadata.identities import grants
from gateway.metadata.identities.identities import IamEntity
from gateway.metadata.identities.ldap_records import read_user_attachments
from gateway.metadata.identities.policies import pack_policy, unpack_policy
from gateway.metadata.identities.policy_versions import replace_with_minio_policy, versions_of
from gateway.minio.admin.caller import MinioCaller
from gateway.minio.admin.request import MinioAdminRequest, invalid_input, optional_text
from gateway.s3.headers import format_iso8601

ATTACH_ACTIONS: Final = ("admin:AttachUserOrGroupPolicy", "admin:UpdatePolicyAssociation")
LIST_ATTACHMENTS_ACTIONS: Final = ("admin:ListGroups", "admin:ListUsers", "admin:ListUserPolicies")


class TranslatedPolicy(NamedTuple):
    """A MinIO policy translated to IAM's dialect, and its original text, packed for storage."""

    document: bytes
    original: bytes


def translate_policy(text: str, *, check_spelling: bool = True) -> TranslatedPolicy:
    """Translate a policy in MinIO's dialect. Raises IamError (MalformedPolicyDocument)."""
    try:
        document = translate_identity_policy(text)
    except MalformedPolicy as error:
        raise IamError(IamErrorCode.MALFORMED_POLICY, str(error)) from error
    if check_spelling and (problem := describe_misspelled_action(text)):
        raise IamError(IamErrorCode.MALFORMED_POLICY, problem)
    return TranslatedPolicy(pack_policy(document.encode()), pack_policy(text.encode()))


async def add_policy(caller: MinioCaller, request: MinioAdminRequest) -> None:
    """Create a policy, or replace the document of an existing one."""
    name = request.required_parameter("name")
    policy = await caller.validate_and_find(POLICY, name)
    if policy is None:
        await caller.require_permission("CreatePolicy", PolicyName=name)
    else:
        await caller.require_permission("CreatePolicyVersion", PolicyArn=policy.arn)
        if len(versions_of(policy.record).newest_first) >= VERSIONS_MAX:
            await caller.require_permission("DeletePolicyVersion", PolicyArn=policy.arn)
    await store_policy(caller, name, translate_policy(request.body.decode("utf-8-sig", "replace")))


async def store_policy(
    caller: MinioCaller, name: str, policy: TranslatedPolicy, *, origin: str = ""
) -> None:
    """Create or replace a policy, without checking the caller's permissions."""
    if await caller.try_find(POLICY, name) is None:
        await caller.create(
            POLICY, name, document=policy.document, minio_document=policy.original, origin=origin
        )
    else:
        await replace_with_minio_policy(caller.identities, caller.account_id, name, *policy)


async def remove_policy(caller: MinioCaller, request: MinioAdminRequest) -> None:
    """Delete a policy that is not attached, with all its versions. A missing policy is not an error."""
    name = request.required_parameter("name")
    policy = await caller.try_find(POLICY, name)
    if policy is None and managed_policy(ARN_PREFIX + name) is None:
        await caller.require_permission("DeletePolicy", PolicyName=name)
        return
    arn = await caller.policy_arn(name)
    await caller.require_permission("DeletePolicy", PolicyArn=arn)
    if policy is not None:
        if await caller.identities.count_attachments(policy):
            raise IamError(
                IamErrorCode.DELETE_CONFLICT,
                "The policy is still attached. Detach it first.",
                POLICY.word,
            )
        for each in versions_of(policy.record).others:
            await caller.run_action("DeletePolicyVersion", PolicyArn=arn, VersionId=each.version_id)
    await caller.run_action("DeletePolicy", PolicyArn=arn)


async def policy_info(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Return a policy's document. With `v=2`, also return its name and dates."""
    name, created_ms = request.required_parameter("name"), 0
    policy = await caller.try_find(POLICY, name)
    if policy is not None:
        await caller.require_permission("GetPolicy", PolicyArn=policy.arn)
        document, created_ms = _decode_policy_document(policy), policy.record.created_ms
    elif name in CANNED_POLICIES:
        document = json.loads(CANNED_POLICIES[name])
    else:
        arn = await caller.policy_arn(name)
        document = json.loads(next(each.document for each in BUILT_IN_POLICIES if each.arn == arn))
    if request.query.get("v") != "2":
        return document
    date = format_iso8601(created_ms)
    return {"PolicyName": name, "Policy": document, "CreateDate": date, "UpdateDate": date}


async def list_policies(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Return the documents of all attachable policies, by name."""
    await caller.require_permission("ListPolicies")
    documents = {each.name: json.loads(each.document) for each in BUILT_IN_POLICIES}
    documents |= {name: json.loads(document) for name, document in CANNED_POLICIES.items()}
    return documents | {
        each.record.name: _decode_policy_document(each) for each in await caller.list_all(POLICY)
    }


def _decode_policy_document(policy: IamEntity) -> Any:
    return json.loads(unpack_policy(policy.record.minio_document or policy.record.document))


async def effective_policy_document(
    caller: MinioCaller, user: IamEntity | DirectoryUser | None
) -> str:
    """Return one document with the managed policies of a user and its groups. Root has none."""
    identities, attached = caller.identities, set[str]()
    if isinstance(user, DirectoryUser):
        for record in await read_user_attachments(identities.metastore, user.dn, user.groups):
            attached.update(() if record.is_for_earlier_entry(user.entry_id) else record.attached)
    elif user is not None:
        groups = await identities.get_entities_by_ids(caller.account_id, user.record.groups)
        attached = {each for holder in (user, *groups) if holder for each in holder.record.attached}
    own = await identities.get_entities_by_ids(caller.account_id, sorted(attached))
    documents = [json.loads(each.document) for each in BUILT_IN_POLICIES if each.arn in attached]
    statements: list[Any] = []
    for document in (*documents, *(_decode_policy_document(each) for each in own if each)):
        listed = next(
            (value for name, value in document.items() if name.lower() == "statement"), None
        )
        statements += listed if isinstance(listed, list) else [listed] if listed else []
    return json.dumps({"Version": VERSIONS[0], "Statement": statements})


async def attach(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    kind, name, policies = parse_attachment_request(request)
    await change_attachments(caller, kind, name, attach=policies)
    return {"policiesAttached": policies, "updatedAt": request.now}


async def detach(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    kind, name, policies = parse_attachment_request(request)
    await change_attachments(caller, kind, name, detach=policies)
    return {"policiesDetached": policies, "updatedAt": request.now}


async def set_policies(caller: MinioCaller, request: MinioAdminRequest) -> None:
    """Replace the policies of a user or group with a comma-separated list, as older clients do."""
    is_group = request.query.get("isGroup") == "true"
    kind, name = GROUP if is_group else USER, request.required_parameter("userOrGroup")
    requested = split_policy_names(request.query.get("policyName", ""))
    attached = await grants.attached_policies(caller.identities, await caller.find(kind, name))
    removed = [each for each, _ in attached if each not in requested]
    await change_attachments(caller, kind, name, attach=requested, detach=removed)


def split_policy_names(text: str) -> list[str]:
    return [each for each in text.split(",") if each]


async def change_attachments(
    caller: MinioCaller,
    kind: EntityKind,
    name: str,
    *,
    attach: Sequence[str] = (),
    detach: Sequence[str] = (),
) -> None:
    """Attach and detach policies by name, all or none. Repeating a change is not an error."""
    missing = [
        each
        for each in dict.fromkeys((*attach, *detach))
        if await caller.try_find(POLICY, each) is None and managed_policy(ARN_PREFIX + each) is None
    ]
    arns = {
        each: iam.arn(caller.account_id, POLICY, "/", each)
        if each in missing
        else await caller.policy_arn(each)
        for each in (*attach, *detach)
    }
    for verb, policies in (("Attach", attach), ("Detach", detach)):
        for each in policies:
            parameters = {f"{kind.title}Name": name, "PolicyArn": arns[each]}
            await caller.require_permission(f"{verb}{kind.title}Policy", **parameters)
    await caller.find(kind, name)
    to_create = [each for each in missing if each in attach]
    for each in to_create:
        if each not in CANNED_POLICIES:
            raise iam.no_such_entity_error(POLICY, each)
        await caller.require_permission("CreatePolicy", PolicyName=each)
    for each in to_create:
        await store_policy(caller, each, translate_policy(CANNED_POLICIES[each]))
    await grants.change_policies_and_groups(
        caller.identities,
        caller.account_id,
        kind,
        name,
        attach=[arns[each] for each in attach],
        detach=[arns[each] for each in detach if each not in missing],
    )


def parse_attachment_request(request: MinioAdminRequest) -> tuple[EntityKind, str, list[str]]:
    """Return the type and name of the user or group, and the names of the policies."""
    body = request.document()
    user, group, policies = (
        optional_text(body, "user"),
        optional_text(body, "group"),
        body.get("policies"),
    )
    if bool(user) == bool(group):
        raise invalid_input("The request must specify either a user or a group.")
    if not isinstance(policies, list) or not all(
        isinstance(each, str) and each.isprintable() for each in policies
    ):
        raise invalid_input("The request must include a list of policy names.")
    names = split_policy_names(",".join(policies))
    if len(names) > iam.MINIO_POLICIES_OR_GROUPS_MAX:
        raise iam.limit_exceeded_error("PoliciesPerRequest", iam.MINIO_POLICIES_OR_GROUPS_MAX)
    return USER if user else GROUP, user or group, names


async def list_policy_attachments(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Return the policy attachments by user, by group and by policy."""
    await caller.require_permission("ListPolicies")
    mappings: dict[EntityKind, list[tuple[str, list[str]]]] = {}
    for kind in (USER, GROUP):
        attached = [
            (each.record.name, await grants.attached_policies(caller.identities, each))
            for each in await caller.list_all(kind)
            if each.record.attached
        ]
        mappings[kind] = [(name, [policy for policy, _ in policies]) for name, policies in attached]
    users, groups, policies = (set(request.values(each)) for each in ("user", "group", "policy"))
    if users or groups:
        mappings = {
            USER: [mapping for mapping in mappings[USER] if mapping[0] in users],
            GROUP: [mapping for mapping in mappings[GROUP] if mapping[0] in groups],
        }
    if policies:
        mappings = {
            kind: [mapping for mapping in attached if not policies.isdisjoint(mapping[1])]
            for kind, attached in mappings.items()
        }
    policy_names = sorted(
        {each for attached in mappings.values() for _, names in attached for each in names}
    )
    return {
        "timestamp": request.now,
        "userMappings": [{"user": name, "policies": attached} for name, attached in mappings[USER]],
        "groupMappings": [
            {"group": name, "policies": attached} for name, attached in mappings[GROUP]
        ],
        "policyMappings": [
            {
                "policy": each,
                "users": [name for name, attached in mappings[USER] if each in attached],
                "groups": [name for name, attached in mappings[GROUP] if each in attached],
            }
            for each in policy_names
            if not policies or each in policies
        ],
    }
