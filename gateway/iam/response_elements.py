"""XML elements that describe users, groups, roles and policies."""

from collections.abc import Mapping, Sequence
from operator import itemgetter
from urllib.parse import quote

from gateway.domain.identity.managed_policies import ManagedPolicy
from gateway.domain.identity.policy_versions import PolicyVersion
from gateway.iam.request_form import encode_marker
from gateway.iam.responses import ResultValue
from gateway.metadata.identities.identities import EntityPage, IamEntity
from gateway.metadata.identities.policies import unpack_policy
from gateway.metadata.identities.policy_versions import versions_of
from gateway.metadata.identities.records import IamRecord
from gateway.metadata.records import AccessKeyRecord
from gateway.s3.headers import format_iso8601

Element = Mapping[str, ResultValue | None]
BUILT_IN_VERSION_ID = "v1"
"""The version ID of every built-in managed policy."""


def entity_element(entity: IamEntity, *, with_tags: bool = False) -> Element:
    """Describe a user, group or role. `with_tags` adds the tags, which listings omit."""
    record, title = entity.record, entity.kind.title
    members: dict[str, ResultValue | None] = {
        "Path": record.path,
        f"{title}Name": record.name,
        f"{title}Id": record.unique_id,
        "Arn": entity.arn,
        "CreateDate": format_iso8601(record.created_ms),
    }
    if record.document:
        members["AssumeRolePolicyDocument"] = encode_policy(unpack_policy(record.document).decode())
        members["MaxSessionDuration"] = record.session_seconds_max
        members["Description"] = record.description or None
    if with_tags and record.tags:
        members["Tags"] = tag_elements(record)
    return members


def key_element(user: str, key: AccessKeyRecord) -> dict[str, str]:
    """Describe an access key, without its secret."""
    expiration = {"ExpirationDate": format_iso8601(key.expires_ms)} if key.expires_ms else {}
    details = {}
    if account := key.service_account:
        details = {
            "ServiceAccount": "true",
            "Name": account.name,
            "Description": account.description,
        }
    return {
        "UserName": user,
        "AccessKeyId": key.access_key,
        "Status": "Active" if key.is_active else "Inactive",
        "CreateDate": format_iso8601(key.created_ms),
        **expiration,
        **{name: _replace_unprintable(text) for name, text in details.items() if text},
    }


def _replace_unprintable(text: str) -> str:
    """Replace unprintable characters with spaces, because XML parsers reject control characters."""
    return "".join(each if each.isprintable() else " " for each in text)


def tag_elements(record: IamRecord) -> list[Element]:
    """Describe an entity's tags in their stored order."""
    return [{"Key": key, "Value": value} for key, value in record.tags]


def policy_element(entity: IamEntity, attachments: int, *, with_tags: bool = False) -> Element:
    """Describe a customer managed policy. `with_tags` adds the tags, which listings omit."""
    record, versions = entity.record, versions_of(entity.record)
    return {
        "PolicyName": record.name,
        "PolicyId": record.unique_id,
        "Arn": entity.arn,
        "Path": record.path,
        "DefaultVersionId": versions.default.version_id,
        "AttachmentCount": attachments,
        "PermissionsBoundaryUsageCount": 0,
        "IsAttachable": True,
        "Description": record.description or None,
        "CreateDate": format_iso8601(record.created_ms),
        "UpdateDate": format_iso8601(versions.newest_first[0].created_ms),
        "Tags": tag_elements(record) if with_tags and record.tags else None,
    }


def built_in_policy_element(policy: ManagedPolicy, attachments: int) -> Element:
    return {
        "PolicyName": policy.name,
        "PolicyId": policy.policy_id,
        "Arn": policy.arn,
        "Path": "/",
        "DefaultVersionId": BUILT_IN_VERSION_ID,
        "AttachmentCount": attachments,
        "PermissionsBoundaryUsageCount": 0,
        "IsAttachable": True,
        "Description": policy.description,
        "CreateDate": format_iso8601(0),
        "UpdateDate": format_iso8601(0),
    }


def version_element(version: PolicyVersion, *, is_default: bool, document: str = "") -> Element:
    """Describe a version of a managed policy, including its document if one is given."""
    return {
        "Document": encode_policy(document) or None,
        "VersionId": version.version_id,
        "IsDefaultVersion": is_default,
        "CreateDate": format_iso8601(version.created_ms),
    }


def encode_policy(document: str) -> str:
    """Percent-encode a policy document (RFC 3986), as IAM responses require."""
    return quote(document, safe="-_.~")


def page_element(name: str, page: EntityPage, page_items: Sequence[Element]) -> Element:
    """Describe a page of entities, with the marker for the next page."""
    return {
        name: page_items,
        "IsTruncated": page.marker is not None,
        "Marker": None if page.marker is None else encode_marker(page.marker),
    }


def paginate(
    name: str, items: Sequence[tuple[str, str | Element]], marker: str, limit: int
) -> Element:
    """Return one page of (sort key, item) pairs as response fields, with items under `name`."""
    page_items, page = split_page(items, marker, limit)
    return {name: page_items, **page}


def split_page[Item](
    items: Sequence[tuple[str, Item]], marker: str, limit: int
) -> tuple[list[Item], Element]:
    """Return one page of (sort key, item) pairs, and its IsTruncated and Marker fields."""
    remaining = sorted((item for item in items if item[0] > marker), key=itemgetter(0))
    page_items, more = remaining[:limit], len(remaining) > limit
    return [value for _, value in page_items], {
        "IsTruncated": more,
        "Marker": encode_marker(page_items[-1][0]) if more else None,
    }
