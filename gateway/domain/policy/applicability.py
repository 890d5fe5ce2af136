"""Rejects bucket policy statements that can never apply: actions must fit the resources, and
condition keys the actions.

Source: Service Authorization Reference, "Actions, resources, and condition keys for Amazon S3": the
columns of resource types and of condition keys.
"""

import re
from collections.abc import Iterator
from typing import Final

from gateway.domain.policy.actions import S3_ACTIONS
from gateway.domain.policy.document import Policy, Statement
from gateway.domain.policy.errors import (
    Fault,
    MalformedPolicy,
    Problem,
    attribute_errors_to_statement,
)
from gateway.domain.policy.principals import reject_malformed_principals
from gateway.domain.policy.wildcards import Pattern, resolve_no_variables

ACTION_WITHOUT_RESOURCE_MESSAGE: Final = "Action does not apply to any resource(s) in statement"
CONDITION_WITHOUT_ACTION_MESSAGE: Final = (
    "Conditions do not apply to combination of actions and resources in statement"
)

_OBJECT_ACTION_PATTERN: Final = re.compile(
    r"s3:(?:(?:Get|Put|Delete|List|Read|Replicate|Restore|Update)Object\w*|AbortMultipartUpload"
    r"|BypassGovernanceRetention|InitiateReplication|ListMultipartUploadParts"
    r"|ObjectOwnerOverrideToBucketOwner|ReplicateDelete|ReplicateTags)"
)
_NON_BUCKET_ACTION_PATTERN: Final = re.compile(
    r"s3:\w*(?:AccessGrant|AccessPoint|AccountPublicAccessBlock|AllMyBuckets|DataAccess|Job"
    r"|StorageLens)\w*"
)
"""Matches actions whose resource is neither a bucket nor an object."""

_ARN_COLON_COUNT: Final = 5
_REGIONAL_ARN: Final = re.compile(r"arn:[^:]+:s3:(?!\*?:\*?:)")
"""Matches S3 ARNs with a region or account, which bucket and object ARNs never have."""

_WRITE_ACTIONS: Final = frozenset({"BypassGovernanceRetention", "PutObject"})
_LIST_ACTIONS: Final = frozenset({"ListBucket", "ListBucketVersions", "ReadBucketHistory"})
_ACTIONS_SETTING_ACLS: Final = _WRITE_ACTIONS | {
    "CreateBucket",
    "PutBucketAcl",
    "PutObjectAcl",
    "PutObjectVersionAcl",
}
_ACTIONS_SETTING_TAGS: Final = _WRITE_ACTIONS | {"PutObjectTagging", "PutObjectVersionTagging"}
_ACTIONS_SETTING_ENCRYPTION: Final = _WRITE_ACTIONS | {"ReplicateObject", "UpdateObjectEncryption"}
_ACTIONS_SETTING_RETENTION: Final = frozenset({"PutObject", "PutObjectRetention"})
_ACTIONS_BY_CONDITION_KEY: Final[dict[str, frozenset[str]]] = {
    "delimiter": _LIST_ACTIONS,
    **dict.fromkeys(("max-keys", "prefix"), _LIST_ACTIONS | {"ReadBucketChanges"}),
    **dict.fromkeys(
        (
            *("x-amz-copy-source", "x-amz-metadata-directive"),
            "x-amz-website-redirect-location",
        ),
        _WRITE_ACTIONS,
    ),
    **dict.fromkeys(("requestobjecttag", "requestobjecttagkeys"), _ACTIONS_SETTING_TAGS),
    **dict.fromkeys(
        ("x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id"),
        _ACTIONS_SETTING_ENCRYPTION,
    ),
    "x-amz-server-side-encryption-customer-algorithm": _WRITE_ACTIONS | {"ReplicateObject"},
    **dict.fromkeys(
        (
            *("x-amz-grant-full-control", "x-amz-grant-read", "x-amz-grant-read-acp"),
            *("x-amz-grant-write", "x-amz-grant-write-acp"),
        ),
        _ACTIONS_SETTING_ACLS,
    ),
    "x-amz-acl": _ACTIONS_SETTING_ACLS | {"CreateAccessPoint"},
    "x-amz-storage-class": _WRITE_ACTIONS | {"PutObjectAcl", "PutObjectVersionAcl"},
    **dict.fromkeys(
        (
            *("object-lock-mode", "object-lock-remaining-retention-days"),
            "object-lock-retain-until-date",
        ),
        _ACTIONS_SETTING_RETENTION,
    ),
    "object-lock-legal-hold": frozenset({"PutObject", "PutObjectLegalHold"}),
    "if-match": frozenset({"DeleteObject", "PutObject"}),
    "if-none-match": frozenset({"PutObject"}),
    "objectcreationoperation": frozenset({"PutObject"}),
    "x-amz-bucket-namespace": frozenset({"CreateBucket"}),
    "x-amz-object-ownership": frozenset({"CreateBucket"}),
    "locationconstraint": frozenset({"CreateAccessPoint", "CreateBucket"}),
    "inventoryaccessibleoptionalfields": frozenset({"PutInventoryConfiguration"}),
    "versionid": frozenset(
        {
            *("DeleteObjectVersion", "DeleteObjectVersionTagging", "GetObjectVersion"),
            *("GetObjectVersionAcl", "GetObjectVersionAttributes", "GetObjectVersionTagging"),
            *("GetObjectVersionTorrent", "PutObjectVersionAcl", "PutObjectVersionTagging"),
        }
    ),
    "existingobjecttag": frozenset(
        {
            *("DeleteObjectTagging", "DeleteObjectVersionTagging", "GetObject", "GetObjectAcl"),
            *("GetObjectAttributes", "GetObjectTagging", "GetObjectVersion"),
            *("GetObjectVersionAcl", "GetObjectVersionAttributes", "GetObjectVersionTagging"),
            *("PutObjectAcl", "PutObjectTagging", "PutObjectVersionAcl"),
            *("PutObjectVersionTagging", "ReadObjectHistory"),
        }
    ),
}
"""The actions that support each S3 condition key. Unlisted keys work with every action."""


def reject_inapplicable_statements(policy: Policy) -> None:
    """Raise MalformedPolicy if a statement can never apply.

    That is the case if an action fits none of the resources, a condition key does not fit an
    action, or a principal or resource cannot exist. Use this only on new policies. Stored policies
    must keep their meaning.
    """
    for number, statement in enumerate(policy.statements, 1):
        with attribute_errors_to_statement(number, statement.sid):
            _check_statement(statement)


def _check_statement(statement: Statement) -> None:
    if statement.principals is not None:
        reject_malformed_principals(statement.principals)
    for resource in statement.resources:
        if _REGIONAL_ARN.match(resource.text):
            fault = Fault(Problem.INVALID_ARN, statement.resource_field, resource.text)
            raise MalformedPolicy("Policy has invalid resource", fault=fault)
    if not statement.negates_actions:
        _check_resources(statement)
        _check_conditions(statement)


def _check_resources(statement: Statement) -> None:
    if statement.negates_resources:
        return
    reached = [matchable_resource_types(each.text) for each in statement.resources]
    bucket = any(of_bucket for of_bucket, _ in reached)
    objects = any(of_objects for _, of_objects in reached)
    for pattern in statement.actions:
        if not any(
            _action_applies_to_resources(action, bucket, objects)
            for action in _matching_actions(pattern)
        ):
            raise MalformedPolicy(
                ACTION_WITHOUT_RESOURCE_MESSAGE, fault=_missing_resource_fault(pattern)
            )


def _missing_resource_fault(pattern: Pattern) -> Fault:
    """Return the error details for an action that applies to none of its statement's resources."""
    actions = list(_matching_actions(pattern))
    if any(map(is_object_action, actions)):
        return Fault(Problem.NEEDS_OBJECT_RESOURCE, "Resource", pattern.text)
    if any(map(is_bucket_action, actions)):
        return Fault(Problem.NEEDS_BUCKET_RESOURCE, "Resource", pattern.text)
    return Fault(Problem.NOT_A_BUCKET_ACTION, "Action", pattern.text)


def matchable_resource_types(resource: str) -> tuple[bool, bool]:
    """Return whether a resource pattern can match the bucket, and whether it can match an object.

    A wildcard or variable in the bucket name can match either.
    """
    name = resource.split(":", _ARN_COLON_COUNT)[-1]
    if "/" in name:
        return False, True
    return True, any(mark in name for mark in "*$")


def _action_applies_to_resources(action: str, bucket: bool, objects: bool) -> bool:
    return objects if is_object_action(action) else bucket and is_bucket_action(action)


def is_object_action(action: str) -> bool:
    return _OBJECT_ACTION_PATTERN.fullmatch(action) is not None


def is_bucket_action(action: str) -> bool:
    return not is_object_action(action) and _NON_BUCKET_ACTION_PATTERN.fullmatch(action) is None


def _check_conditions(statement: Statement) -> None:
    for condition in statement.conditions:
        service, _, key = condition.key.partition("/")[0].partition(":")
        known = _ACTIONS_BY_CONDITION_KEY.get(key) if service == "s3" else None
        if known is None:
            continue
        for pattern in statement.actions:
            if not any(
                action.removeprefix("s3:") in known for action in _matching_actions(pattern)
            ):
                field = f"Condition.{condition.operator}.{condition.key}"
                actions = [f"s3:{name}" for name in sorted(known)]
                fault = Fault(Problem.INAPPLICABLE_CONDITION, field, pattern.text, actions)
                raise MalformedPolicy(CONDITION_WITHOUT_ACTION_MESSAGE, fault=fault)


def _matching_actions(pattern: Pattern) -> Iterator[str]:
    """Yield the S3 actions that a pattern matches."""
    if pattern.text in S3_ACTIONS:
        yield pattern.text
        return
    for action in S3_ACTIONS:
        if pattern.matches(action, resolve_no_variables):
            yield action
