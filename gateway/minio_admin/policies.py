"""MinIO admin API handlers for policies and their attachments to users and groups."""

import json
from collections.abc import Sequence
from typing import Any, Final

from gateway.domain.identity.iam import GROUP, POLICY, USER, EntityKind, IamError, IamErrorCode
from gateway.domain.identity.managed_policies import ALL
from gateway.domain.identity.policy_versions import VERSIONS_MAX
from gateway.metadata.identities import grants
from gateway.metadata.identities.identities import IamEntity
from gateway.metadata.identities.policies import unpack_policy
from gateway.metadata.identities.policy_versions import versions_of
from gateway.minio_admin.caller import MinioCaller
from gateway.minio_admin.request import MinioAdminRequest
from gateway.s3.headers import format_iso8601


def _build_allow_policy(*actions: str) -> str:
    statement = {"Effect": "Allow", "Action": list(actions), "Resource": ["arn:aws:s3:::*"]}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


MINIO_POLICIES: Final = {
    "readonly": _build_allow_policy("s3:GetBucketLocation", "s3:GetObject"),
    "readwrite": _build_allow_policy("s3:*"),
    "writeonly": _build_allow_policy("s3:PutObject"),
}
"""The policies that every MinIO server has, according to MinIO's documentation.

Each is created in an account when it is first attached there.
"""


async def add_policy(caller: MinioCaller, request: MinioAdminRequest) -> None:
    """Create a policy, or replace the document of an existing one."""
    await _create_or_replace_policy(
        caller, request.required_parameter("name"), request.body.decode("utf-8", "replace")
    )


async def _create_or_replace_policy(caller: MinioCaller, name: str, document: str) -> None:
    policy = await caller.try_find(POLICY, name)
    if policy is None:
        await caller.run_action("CreatePolicy", PolicyName=name, PolicyDocument=document)
        return
    versions = versions_of(policy.record)
    if len(versions.newest_first) >= VERSIONS_MAX:
        oldest = next(v for v in reversed(versions.newest_first) if v != versions.default)
        await caller.run_action(
            "DeletePolicyVersion", PolicyArn=policy.arn, VersionId=oldest.version_id
        )
    await caller.run_action(
        "CreatePolicyVersion", PolicyArn=policy.arn, PolicyDocument=document, SetAsDefault="true"
    )


async def remove_policy(caller: MinioCaller, request: MinioAdminRequest) -> None:
    """Delete a policy and all its versions. The policy must not be attached."""
    arn = await caller.policy_arn(request.required_parameter("name"))
    await caller.require_permission("DeletePolicy", PolicyArn=arn)
    policy = await caller.try_find(POLICY, request.required_parameter("name"))
    if policy is not None:
        if await caller.identities.count_attachments(policy):
            raise IamError(
                IamErrorCode.DELETE_CONFLICT, "The policy is still attached. Detach it first."
            )
        versions = versions_of(policy.record)
        for each in versions.newest_first:
            if each != versions.default:
                await caller.run_action(
                    "DeletePolicyVersion", PolicyArn=arn, VersionId=each.version_id
                )
    await caller.run_action("DeletePolicy", PolicyArn=arn)


async def policy_info(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Return a policy's document. With `v=2`, also return its name and dates."""
    name, created_ms = request.required_parameter("name"), 0
    policy = await caller.try_find(POLICY, name)
    if policy is not None:
        await caller.require_permission("GetPolicy", PolicyArn=policy.arn)
        document, created_ms = _decode_policy_document(policy), policy.record.created_ms
    elif name in MINIO_POLICIES:
        document = json.loads(MINIO_POLICIES[name])
    else:
        arn = await caller.policy_arn(name)
        document = json.loads(next(each.document for each in ALL if each.arn == arn))
    if request.query.get("v") != "2":
        return document
    date = format_iso8601(created_ms)
    return {"PolicyName": name, "Policy": document, "CreateDate": date, "UpdateDate": date}


async def list_policies(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Return the documents of all attachable policies, by name."""
    await caller.require_permission("ListPolicies")
    documents = {each.name: json.loads(each.document) for each in ALL}
    documents |= {name: json.loads(document) for name, document in MINIO_POLICIES.items()}
    return documents | {
        each.record.name: _decode_policy_document(each) for each in await caller.list_all(POLICY)
    }


def _decode_policy_document(policy: IamEntity) -> Any:
    return json.loads(unpack_policy(policy.record.document))


async def attach(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    body = request.document()
    kind, name = _parse_user_or_group(body.get("user"), body.get("group"))
    names = await attach_or_detach_policies(
        caller, kind, name, _parse_policy_names(body.get("policies")), attaches=True
    )
    return {"policiesAttached": names, "updatedAt": request.now}


async def detach(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    body = request.document()
    kind, name = _parse_user_or_group(body.get("user"), body.get("group"))
    names = await attach_or_detach_policies(
        caller, kind, name, _parse_policy_names(body.get("policies")), attaches=False
    )
    return {"policiesDetached": names, "updatedAt": request.now}


async def set_policies(caller: MinioCaller, request: MinioAdminRequest) -> None:
    """Replace the policies of a user or group with a comma-separated list, as older clients do."""
    is_group = request.query.get("isGroup") == "true"
    kind, name = GROUP if is_group else USER, request.required_parameter("userOrGroup")
    requested = split_policy_names(request.query.get("policyName"))
    attached = await grants.attached_policies(caller.identities, await caller.find(kind, name))
    await attach_or_detach_policies(caller, kind, name, requested, attaches=True)
    removed = [each for each, _ in attached if each not in requested]
    await attach_or_detach_policies(caller, kind, name, removed, attaches=False)


def split_policy_names(text: str | None) -> list[str]:
    return [each for each in (text or "").split(",") if each]


async def attach_or_detach_policies(
    caller: MinioCaller, kind: EntityKind, name: str, policies: Sequence[str], *, attaches: bool
) -> list[str]:
    """Attach or detach policies for a user or group, and return the policies' names."""
    await caller.find(kind, name)
    for policy in policies:
        if attaches and policy in MINIO_POLICIES and await caller.try_find(POLICY, policy) is None:
            await _create_or_replace_policy(caller, policy, MINIO_POLICIES[policy])
        arn = await caller.policy_arn(policy)
        action = f"{'Attach' if attaches else 'Detach'}{kind.title}Policy"
        await caller.run_action(action, **{f"{kind.title}Name": name, "PolicyArn": arn})
    return list(policies)


def _parse_user_or_group(user: object, group: object) -> tuple[EntityKind, str]:
    if isinstance(user, str) and user and not group:
        return USER, user
    if isinstance(group, str) and group and not user:
        return GROUP, group
    raise IamError(IamErrorCode.INVALID_INPUT, "The request must specify either a user or a group.")


def _parse_policy_names(policies: object) -> list[str]:
    if not isinstance(policies, list) or not all(isinstance(each, str) for each in policies):
        raise IamError(
            IamErrorCode.INVALID_INPUT, "The request must include a list of policy names."
        )
    return policies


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
    user, group, policy = (request.query.get(each) for each in ("user", "group", "policy"))
    if policy:
        mappings = {
            kind: [mapping for mapping in attached if policy in mapping[1]]
            for kind, attached in mappings.items()
        }
    if user or group:
        mappings = {
            USER: [mapping for mapping in mappings[USER] if mapping[0] == user],
            GROUP: [mapping for mapping in mappings[GROUP] if mapping[0] == group],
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
            if policy in (None, "", each)
        ],
    }
