"""Describes the current value of a bucket setting in a few phrases, for the overview."""

from typing import Any, Final, NamedTuple

from gateway.s3.elements import name_of, parse_document
from gateway.s3.errors import S3Error
from ops.console.bucket_settings.documents import leaf_elements
from ops.console.bucket_settings.schemas import FORM_SCHEMAS
from ops.text.language import translate

RULES_SHOWN_MAX: Final = 5
_PHRASES_BY_ELEMENT: Final = {
    "Prefix": "prefix",
    "Filter/Prefix": "prefix",
    "Filter/Tag/Key": "tagged",
    "Filter/ObjectSizeGreaterThan": "larger",
    "Filter/ObjectSizeLessThan": "smaller",
    "Filter/S3Key/FilterRule[prefix]": "prefix",
    "Filter/S3Key/FilterRule[suffix]": "suffix",
    "Expiration/Days": "expire",
    "Expiration/Date": "expire_on",
    "Expiration/ExpiredObjectDeleteMarker": "expire_markers",
    "NoncurrentVersionExpiration/NoncurrentDays": "expire_versions",
    "NoncurrentVersionExpiration/NewerNoncurrentVersions": "keep_versions",
    "Transition/StorageClass": "storage_class",
    "Transition/Days": "transition",
    "AbortIncompleteMultipartUpload/DaysAfterInitiation": "abort_uploads",
    "AllowedOrigin": "origins",
    "AllowedMethod": "methods",
    "AllowedHeader": "headers",
    "ExposeHeader": "exposed",
    "MaxAgeSeconds": "max_age",
    "Rule/ApplyServerSideEncryptionByDefault/SSEAlgorithm": "algorithm",
    "Rule/ApplyServerSideEncryptionByDefault/KMSMasterKeyID": "master_key",
    "Rule/BucketKeyEnabled": "bucket_key",
    "BlockPublicPolicy": "block_policy",
    "RestrictPublicBuckets": "ignore_policy",
    "BlockPublicAcls": "block_acls",
    "IgnorePublicAcls": "ignore_acls",
    "IndexDocument/Suffix": "index_page",
    "ErrorDocument/Key": "error_page",
    "RedirectAllRequestsTo/HostName": "redirect",
    "Rule/DefaultRetention/Mode": "mode",
    "Rule/DefaultRetention/Days": "retention_days",
    "Rule/DefaultRetention/Years": "retention_years",
    "Queue": "destination",
    "Event": "events",
    "Destination/Bucket": "destination",
    "DeleteMarkerReplication/Status": "replicate_markers",
    "ExistingObjectReplication/Status": "replicate_existing",
    "LoggingEnabled/TargetBucket": "destination",
    "LoggingEnabled/TargetPrefix": "prefix",
}
"""The text for each XML element, in the order of display."""
_OMITTED_ELEMENTS: Final = (
    *("ID", "Id", "Status", "Role", "Priority", "ObjectLockEnabled", "Filter/Tag/Value"),
)
_DISABLED_VALUES: Final = ("false", "Disabled")


class RuleSummary(NamedTuple):
    """One rule of a setting, or a whole setting that has no rules. `name` may be ""."""

    name: str
    phrases: list[str]
    is_enabled: bool = True


class SettingSummary(NamedTuple):
    """The first rules of a setting. `total` is the number of all its rules or tags."""

    rules: list[RuleSummary]
    total: int


def summarize_setting(name: str, text: str) -> SettingSummary:
    """Describe the XML document of a setting. The summary is empty if there is none to parse."""
    schema = FORM_SCHEMAS[name]
    try:
        root = parse_document(text.encode(), schema.root)
    except S3Error:
        return SettingSummary([], 0)
    if name == "tagging":
        tags = [dict(leaf_elements(tag, "")) for tag_set in root for tag in tag_set]
        phrases = [f"{each.get('Key', '')} = {each.get('Value', '')}" for each in tags]
        return SettingSummary([RuleSummary("", phrases)], len(tags))
    nodes = [each for each in root if name_of(each) != "Role"] if schema.row else [root]
    return SettingSummary([_summarize_rule(each) for each in nodes[:RULES_SHOWN_MAX]], len(nodes))


def _summarize_rule(node: Any) -> RuleSummary:
    values: dict[str, list[str]] = {}
    for path, text in leaf_elements(node, ""):
        is_switch = path.endswith(("/Status", "Enabled", "Marker", "Acls", "Policy", "Buckets"))
        if text and not (is_switch and text in _DISABLED_VALUES):
            path = path.replace("Filter/And/", "Filter/")
            values.setdefault(path, []).append(text[:10] if path.endswith("/Date") else text)
    phrases = [
        translate(
            f"setting_values.{phrase}", value=", ".join(found), count=_value_for_plural_form(found)
        )
        for path, phrase in _PHRASES_BY_ELEMENT.items()
        if (found := values.get(path))
    ]
    if values.keys() - _PHRASES_BY_ELEMENT.keys() - set(_OMITTED_ELEMENTS):
        phrases.append(translate("setting_values.more"))
    name = "".join(values.get("ID", ()))
    return RuleSummary(name, phrases, values.get("Status") != ["Disabled"])


def _value_for_plural_form(values: list[str]) -> int | str:
    """Return a single number as an int, which selects a text's singular or plural form."""
    text = ", ".join(values)
    return int(text) if text.isdecimal() and len(text) < 20 else text
