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
from gateway.minio_admin.caller import Caller
from gateway.minio_admin.request import AdminRequest
from gateway.s3.headers import format_iso8601


def _allowing(*actions: str) -> str:
    statement = {"Effect": "Allow", "Action": list(actions), "Resource": ["arn:aws:s3:::*"]}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


MINIO_POLICIES: Final = {
    "readonly": _allowing("s3:GetBucketLocation", "s3:GetObject"),
    "readwrite": _allowing("s3:*"),
    "writeonly": _allowing("s3:PutObject"),
}
"""The policies that every MinIO server has, according to MinIO's documentation.

Each is created in an account when it is first attached there.
"""


async def add_policy(caller: Caller, asked: AdminRequest) -> None:
    """Create a policy, or replace the document of an existing one."""
    await _put(caller, asked.argument("name"), asked.body.decode("utf-8", "replace"))


async def _put(caller: Caller, name: str, document: str) -> None:
    policy = await caller.found(POLICY, name)
    if policy is None:
        await caller.act("CreatePolicy", PolicyName=name, PolicyDocument=document)
        return
    versions = versions_of(policy.record)
    if len(versions.newest_first) >= VERSIONS_MAX:
        oldest = next(v for v in reversed(versions.newest_first) if v != versions.default)
        await caller.act("DeletePolicyVersion", PolicyArn=policy.arn, VersionId=oldest.version_id)
    await caller.act(
        "CreatePolicyVersion", PolicyArn=policy.arn, PolicyDocument=document, SetAsDefault="true"
    )


async def remove_policy(caller: Caller, asked: AdminRequest) -> None:
    """Delete a policy and all its versions. The policy must not be attached."""
    arn = await caller.policy_arn(asked.argument("name"))
    await caller.demand("DeletePolicy", PolicyArn=arn)
    policy = await caller.found(POLICY, asked.argument("name"))
    if policy is not None:
        if await caller.identities.count_attachments(policy):
            raise IamError(
                IamErrorCode.DELETE_CONFLICT, "The policy is still attached. Detach it first."
            )
        versions = versions_of(policy.record)
        for each in versions.newest_first:
            if each != versions.default:
                await caller.act("DeletePolicyVersion", PolicyArn=arn, VersionId=each.version_id)
    await caller.act("DeletePolicy", PolicyArn=arn)


async def policy_info(caller: Caller, asked: AdminRequest) -> Any:
    """Return a policy's document. With `v=2`, also return its name and dates."""
    name, created_ms = asked.argument("name"), 0
    policy = await caller.found(POLICY, name)
    if policy is not None:
        await caller.demand("GetPolicy", PolicyArn=policy.arn)
        document, created_ms = _document(policy), policy.record.created_ms
    elif name in MINIO_POLICIES:
        document = json.loads(MINIO_POLICIES[name])
    else:
        arn = await caller.policy_arn(name)
        document = json.loads(next(each.document for each in ALL if each.arn == arn))
    if asked.query.get("v") != "2":
        return document
    date = format_iso8601(created_ms)
    return {"PolicyName": name, "Policy": document, "CreateDate": date, "UpdateDate": date}


async def list_policies(caller: Caller, asked: AdminRequest) -> Any:
    """Return the documents of all attachable policies, by name."""
    await caller.demand("ListPolicies")
    told = {each.name: json.loads(each.document) for each in ALL}
    told |= {name: json.loads(document) for name, document in MINIO_POLICIES.items()}
    return told | {each.record.name: _document(each) for each in await caller.all_of(POLICY)}


def _document(policy: IamEntity) -> Any:
    return json.loads(unpack_policy(policy.record.document))


async def attach(caller: Caller, asked: AdminRequest) -> Any:
    """Attach policies to a user or group."""
    told = asked.document()
    kind, name = _holder(told.get("user"), told.get("group"))
    names = await change_policies(caller, kind, name, _names(told.get("policies")), attaches=True)
    return {"policiesAttached": names, "updatedAt": asked.now}


async def detach(caller: Caller, asked: AdminRequest) -> Any:
    """Detach policies from a user or group."""
    told = asked.document()
    kind, name = _holder(told.get("user"), told.get("group"))
    names = await change_policies(caller, kind, name, _names(told.get("policies")), attaches=False)
    return {"policiesDetached": names, "updatedAt": asked.now}


async def set_policies(caller: Caller, asked: AdminRequest) -> None:
    """Replace the policies of a user or group with a comma-separated list, as older clients do."""
    is_group = asked.query.get("isGroup") == "true"
    kind, name = GROUP if is_group else USER, asked.argument("userOrGroup")
    wanted = named_policies(asked.query.get("policyName"))
    held = await grants.attached_policies(caller.identities, await caller.find(kind, name))
    await change_policies(caller, kind, name, wanted, attaches=True)
    gone = [each for each, _ in held if each not in wanted]
    await change_policies(caller, kind, name, gone, attaches=False)


def named_policies(text: str | None) -> list[str]:
    """Split a comma-separated list of policy names."""
    return [each for each in (text or "").split(",") if each]


async def change_policies(
    caller: Caller, kind: EntityKind, name: str, policies: Sequence[str], *, attaches: bool
) -> list[str]:
    """Attach or detach policies for a user or group, and return the policies' names."""
    await caller.find(kind, name)
    for policy in policies:
        if attaches and policy in MINIO_POLICIES and await caller.found(POLICY, policy) is None:
            await _put(caller, policy, MINIO_POLICIES[policy])
        arn = await caller.policy_arn(policy)
        action = f"{'Attach' if attaches else 'Detach'}{kind.title}Policy"
        await caller.act(action, **{f"{kind.title}Name": name, "PolicyArn": arn})
    return list(policies)


def _holder(user: object, group: object) -> tuple[EntityKind, str]:
    if isinstance(user, str) and user and not group:
        return USER, user
    if isinstance(group, str) and group and not user:
        return GROUP, group
    raise IamError(IamErrorCode.INVALID_INPUT, "The request must specify either a user or a group.")


def _names(policies: object) -> list[str]:
    if not isinstance(policies, list) or not all(isinstance(each, str) for each in policies):
        raise IamError(IamErrorCode.INVALID_INPUT, "The request must include a list of policy names.")
    return policies


async def policy_entities(caller: Caller, asked: AdminRequest) -> Any:
    """Return the policy attachments by user, by group and by policy."""
    await caller.demand("ListPolicies")
    mappings: dict[EntityKind, list[tuple[str, list[str]]]] = {}
    for kind in (USER, GROUP):
        held = [
            (each.record.name, await grants.attached_policies(caller.identities, each))
            for each in await caller.all_of(kind)
            if each.record.attached
        ]
        mappings[kind] = [(name, [policy for policy, _ in found]) for name, found in held]
    user, group, policy = (asked.query.get(each) for each in ("user", "group", "policy"))
    if policy:
        mappings = {
            kind: [one for one in held if policy in one[1]] for kind, held in mappings.items()
        }
    if user or group:
        mappings = {
            USER: [one for one in mappings[USER] if one[0] == user],
            GROUP: [one for one in mappings[GROUP] if one[0] == group],
        }
    everything = sorted({each for held in mappings.values() for _, names in held for each in names})
    return {
        "timestamp": asked.now,
        "userMappings": [{"user": name, "policies": held} for name, held in mappings[USER]],
        "groupMappings": [{"group": name, "policies": held} for name, held in mappings[GROUP]],
        "policyMappings": [
            {
                "policy": each,
                "users": [name for name, held in mappings[USER] if each in held],
                "groups": [name for name, held in mappings[GROUP] if each in held],
            }
            for each in everything
            if policy in (None, "", each)
        ],
    }
