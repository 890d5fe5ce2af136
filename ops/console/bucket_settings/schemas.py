"""Defines the forms for bucket settings, and parses their submissions."""

import contextlib
import json
import re
from typing import Any, Final

from ops.console.bucket_settings.documents import Field, FormSchema, FormValues, Row
from ops.console.forms import Form

ENABLED_OR_DISABLED: Final = (("Enabled", ""), ("Disabled", ""))
TRUE_OR_FALSE: Final = (("true", ""), ("false", ""))
_EVENT_CHOICES: Final = (
    ("s3:ObjectCreated:*", "fields.object_created"),
    ("s3:ObjectRemoved:*", "fields.object_deleted"),
    ("s3:LifecycleExpiration:*", "fields.object_expired"),
    ("s3:ObjectTagging:*", "fields.tags_changed"),
)
_PREFIX_FIELD: Final = Field("Filter/Prefix", "fields.prefix", hint="fields.all", always=True)

FORM_SCHEMAS: Final = {
    "lifecycle": FormSchema(
        "LifecycleConfiguration",
        row="Rule",
        rows=(
            Field("ID", "fields.rule_name"),
            _PREFIX_FIELD,
            Field("Expiration/Days", "fields.expire_days", "positive"),
            Field(
                "NoncurrentVersionExpiration/NoncurrentDays", "fields.expire_versions", "positive"
            ),
            Field(
                "NoncurrentVersionExpiration/NewerNoncurrentVersions",
                "fields.keep_versions",
                "positive",
            ),
            Field("Transition/Days", "fields.move_days", "number"),
            Field("Transition/StorageClass", "fields.storage_class"),
            Field(
                "AbortIncompleteMultipartUpload/DaysAfterInitiation",
                "fields.abort_uploads",
                "positive",
            ),
            Field("Status", "fields.enabled", "check", ENABLED_OR_DISABLED),
        ),
    ),
    "cors": FormSchema(
        "CORSConfiguration",
        row="CORSRule",
        rows=(
            Field("ID", "fields.rule_name"),
            Field("AllowedOrigin", "fields.origins", "lines", hint="https://example.com"),
            Field(
                "AllowedMethod",
                "fields.methods",
                "many",
                tuple((name, name) for name in ("GET", "HEAD", "PUT", "POST", "DELETE")),
            ),
            Field("AllowedHeader", "fields.headers", "lines", hint="*"),
            Field("ExposeHeader", "fields.exposed", "lines", hint="ETag"),
            Field("MaxAgeSeconds", "fields.max_age", "number"),
        ),
    ),
    "encryption": FormSchema(
        "ServerSideEncryptionConfiguration",
        (
            Field(
                "Rule/ApplyServerSideEncryptionByDefault/SSEAlgorithm",
                "fields.encryption_type",
                "choice",
                (
                    ("", "fields.store_default"),
                    ("AES256", "fields.with_store_key"),
                    ("aws:kms", "fields.with_master_key"),
                ),
            ),
            Field("Rule/ApplyServerSideEncryptionByDefault/KMSMasterKeyID", "fields.master_key"),
            Field("Rule/BucketKeyEnabled", "fields.bucket_key", "check", TRUE_OR_FALSE),
        ),
    ),
    "publicAccessBlock": FormSchema(
        "PublicAccessBlockConfiguration",
        (
            Field("BlockPublicPolicy", "fields.block_policy", "check", TRUE_OR_FALSE),
            Field("RestrictPublicBuckets", "fields.restrict_buckets", "check", TRUE_OR_FALSE),
            Field("BlockPublicAcls", "fields.block_acls", "check", TRUE_OR_FALSE),
            Field("IgnorePublicAcls", "fields.ignore_acls", "check", TRUE_OR_FALSE),
        ),
    ),
    "website": FormSchema(
        "WebsiteConfiguration",
        (
            Field("IndexDocument/Suffix", "fields.index_page", hint="index.html"),
            Field("ErrorDocument/Key", "fields.error_page", hint="404.html"),
            Field("RedirectAllRequestsTo/HostName", "fields.redirect_host"),
        ),
    ),
    "tagging": FormSchema(
        "Tagging",
        row="TagSet/Tag",
        rows=(Field("Key", "key"), Field("Value", "value", always=True)),
        noun="tag",
    ),
    "object-lock": FormSchema(
        "ObjectLockConfiguration",
        (
            Field("ObjectLockEnabled", fixed="Enabled"),
            Field(
                "Rule/DefaultRetention/Mode",
                "fields.default_retention",
                "choice",
                (
                    ("", "fields.no_retention"),
                    ("GOVERNANCE", "fields.governance"),
                    ("COMPLIANCE", "fields.compliance"),
                ),
            ),
            Field("Rule/DefaultRetention/Days", "fields.for_days", "positive"),
            Field("Rule/DefaultRetention/Years", "fields.or_years", "positive"),
        ),
        keep_if_empty=True,
    ),
    "notification": FormSchema(
        "NotificationConfiguration",
        row="QueueConfiguration",
        rows=(
            Field("Id", kind="hidden"),
            Field("Queue", "fields.destination", hint="arn:aws:sqs:::NAME"),
            Field("Event", "fields.events", "many", _EVENT_CHOICES),
            Field("Filter/S3Key/FilterRule[prefix]", "fields.prefix", hint="fields.all"),
            Field("Filter/S3Key/FilterRule[suffix]", "fields.suffix", hint="fields.all"),
        ),
    ),
    "replication": FormSchema(
        "ReplicationConfiguration",
        (Field("Role", kind="hidden", hint="any"),),
        row="Rule",
        rows=(
            Field("ID", "fields.rule_name"),
            Field(
                "Destination/Bucket", "fields.destination_bucket", hint="arn:aws:s3:::STORE/BUCKET"
            ),
            _PREFIX_FIELD,
            Field("Priority", "fields.priority", "number"),
            Field(
                "DeleteMarkerReplication/Status",
                "fields.replicate_markers",
                "check",
                ENABLED_OR_DISABLED,
            ),
            Field(
                "ExistingObjectReplication/Status",
                "fields.replicate_existing",
                "check",
                ENABLED_OR_DISABLED,
            ),
            Field("Status", "fields.enabled", "check", ENABLED_OR_DISABLED),
        ),
    ),
    "logging": FormSchema(
        "BucketLoggingStatus",
        (
            Field("LoggingEnabled/TargetBucket", "fields.log_bucket"),
            Field("LoggingEnabled/TargetPrefix", "fields.log_prefix", always=True),
        ),
    ),
}
"""The form for each bucket setting, by its S3 query parameter."""

ACCESS_PRESETS: Final = ("nobody", "read", "list")
"""The preset levels of public access to a bucket: none, read, or list and read."""
CUSTOM_POLICY: Final = "own"


def values_from_form(form: Form, schema: FormSchema) -> FormValues:
    """Extract a setting's values from a submitted form.

    Inputs are named ROW:NAME, where row 0 holds the fields that occur only once.
    """
    rows: dict[int, Form] = {}
    for name, values in form.items():
        number, _, field = name.partition(":")
        if number.isdecimal() and field:
            rows.setdefault(int(number), {})[field] = values
    head = _row_values(rows.pop(0, {}), schema.head)
    return FormValues(
        head,
        tuple(
            _row_values(row, schema.rows) for _, row in sorted(rows.items()) if "remove" not in row
        ),
    )


def _row_values(row: Form, fields: tuple[Field, ...]) -> Row:
    parsed: Row = {}
    for field in fields:
        values = row.get(field.name, [])
        if field.kind == "check":
            checked, unchecked = (value for value, _ in field.options)
            values = [checked if values else unchecked]
        elif field.kind == "lines":
            values = "\n".join(values).split()
        parsed[field.name] = values
    return parsed


def find_error_field(message: str, fields: tuple[Field, ...], row: Row) -> str:
    """Return the field whose XML name or value appears in an error message, or "" if none does."""
    for field in fields:
        if field.path and re.search(rf"\b{re.escape(field.path.rpartition('/')[2])}\b", message):
            return field.name
    for name, values in row.items():
        if any(len(value) > 2 and value in message for value in values):
            return name
    return ""


def policy_for_access_preset(bucket: str, audience: str) -> str:
    """Return the bucket policy for a preset level of public access, or "" for a private bucket."""
    if audience not in ("read", "list"):
        return ""
    resource = f"arn:aws:s3:::{bucket}"
    statements = [_public_statement("s3:GetObject", f"{resource}/*")]
    if audience == "list":
        statements.append(_public_statement("s3:ListBucket", resource))
    return json.dumps({"Version": "2012-10-17", "Statement": statements}, indent=2)


def _public_statement(action: str, resource: str) -> dict[str, Any]:
    return {"Effect": "Allow", "Principal": "*", "Action": action, "Resource": resource}


def access_preset_of_policy(bucket: str, policy: str) -> str:
    """Return the access preset that a bucket policy equals, or else CUSTOM_POLICY."""
    if not policy:
        return "nobody"
    with contextlib.suppress(ValueError):
        for audience in ACCESS_PRESETS:
            if audience != "nobody" and json.loads(policy) == json.loads(
                policy_for_access_preset(bucket, audience)
            ):
                return audience
    return CUSTOM_POLICY
