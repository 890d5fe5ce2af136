"""Computes the policy condition keys of an S3 request on demand.

Sources: IAM User Guide, "AWS global condition context keys"; Service Authorization Reference,
"Condition keys for Amazon S3".
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final
from urllib.parse import unquote_plus

import msgspec

from gateway.domain.bucket_inventory import OPTIONAL_FIELDS
from gateway.domain.encryption import ENCRYPTION_HEADER, KEY_ID_HEADER, KMS
from gateway.domain.identity.iam_tags import tag_values
from gateway.domain.policy.conditions import ANY_CASE_PREFIX
from gateway.domain.policy.operation_inputs import (
    HEADERS_WITH_CONDITION_KEYS,
    NEW_OBJECT_HEADERS,
    UPLOAD_STEPS,
    is_input_of,
)
from gateway.domain.tags import Tags
from gateway.s3.control import is_control_request, parse_removed_tag_keys
from gateway.s3.documents.encryption import parse_encryption_update
from gateway.s3.documents.inventory import parse_inventory
from gateway.s3.documents.lock import parse_legal_hold, parse_retention
from gateway.s3.documents.requests import (
    BucketConfiguration,
    parse_create_bucket,
    parse_tag_resource,
    parse_tagging,
)
from gateway.s3.errors import S3Error
from gateway.s3.headers import TAGGING, format_iso8601, parse_iso8601, parse_tag_text
from gateway.s3.message import Principal, S3Request
from gateway.s3.sigv4 import parse_sigv4_timestamp

_PARAMETER_BY_CONDITION_KEY: Final = {
    "s3:prefix": "prefix",
    "s3:delimiter": "delimiter",
    "s3:max-keys": "max-keys",
}
_HEADER_BY_CONDITION_KEY: Final = {f"s3:{name}": name for name in HEADERS_WITH_CONDITION_KEYS}
_CLIENT_HEADER_BY_CONDITION_KEY: Final = {"aws:referer": "referer", "aws:useragent": "user-agent"}
_EXISTING_TAG_PREFIX: Final = "s3:existingobjecttag/"
_REQUEST_TAG_PREFIX: Final = "s3:requestobjecttag/"
_PRINCIPAL_TAG_PREFIX: Final = "aws:principaltag/"
_BUCKET_TAG_PREFIX: Final = "aws:requesttag/"
_CREATE_BUCKET: Final = "s3:CreateBucket"
_TAG_RESOURCE: Final = "s3:TagResource"
_CREATE_BUCKET_ACTIONS: Final = frozenset({_CREATE_BUCKET, _TAG_RESOURCE})
"""Policy actions that are checked for a request with a CreateBucketConfiguration body."""
_FORM_DATE_HEADER: Final = "x-amz-date"
"""The signing time of a SigV4 form. PostObject copies the form field into this header."""
_COPY_SOURCE_VERSION_SEPARATOR: Final = "?versionId="
_DAY_MS: Final = 24 * 60 * 60 * 1000
_FORM_UPLOAD: Final = "PostObject"


def upload_condition_headers(request: S3Request) -> tuple[tuple[str, str], ...]:
    """Return the CreateMultipartUpload headers that policies may test on later requests."""
    headers = ((name, request.get_header(name)) for name in NEW_OBJECT_HEADERS)
    return tuple((name, value) for name, value in headers if value is not None)


class RequestConditionKeys(msgspec.Struct, frozen=True):
    """Provides the values of policy condition keys for one request and the object it addresses.

    `prefix` overrides the query's prefix when checking whether a key may be listed. `action` is the
    policy action being checked. A header or parameter counts only if `operation` uses it.
    `implied_headers` take precedence. They describe what the operation takes from elsewhere, such
    as the headers of the upload that it continues, or the tags of the object that it copies.
    """

    request: S3Request
    principal: Principal
    bucket_owner: str
    region: str
    now_ns: int
    existing_tags: Tags = ()
    prefix: str | None = None
    version_id: str | None = None
    action: str = ""
    implied_headers: Mapping[str, str] | None = None
    operation: str = ""

    def values(self, key: str) -> Sequence[str] | None:
        if key.startswith(_EXISTING_TAG_PREFIX):
            return _as_condition_values(
                dict(self.existing_tags).get(key[len(_EXISTING_TAG_PREFIX) :])
            )
        if key.startswith(_REQUEST_TAG_PREFIX):
            return _as_condition_values(
                dict(self._request_tags()).get(key[len(_REQUEST_TAG_PREFIX) :])
            )
        if key.startswith(_PRINCIPAL_TAG_PREFIX):
            return tag_values(self.principal.tags, key[len(_PRINCIPAL_TAG_PREFIX) :])
        if key.startswith(_BUCKET_TAG_PREFIX):
            return tag_values(self._new_bucket_tags(), key[len(_BUCKET_TAG_PREFIX) :])
        if key == "s3:prefix" and self.prefix is not None:
            return (self.prefix,)
        argument = _PARAMETER_BY_CONDITION_KEY.get(key)
        if argument is not None:
            return _as_condition_values(self._parameter(argument))
        header = _HEADER_BY_CONDITION_KEY.get(key)
        if header is not None:
            return _as_condition_values(
                self._header(header) or self._encryption_header_from_body(header)
            )
        if key in _CLIENT_HEADER_BY_CONDITION_KEY:
            return _nonempty_values(
                self.request.headers.get(_CLIENT_HEADER_BY_CONDITION_KEY[key], "")
            )
        rule = _COMPUTED_KEYS.get(key)
        return self._object_tag_in_any_case(key) if rule is None else rule(self)

    def _object_tag_in_any_case(self, key: str) -> Sequence[str] | None:
        if not key.startswith(ANY_CASE_PREFIX):
            return None
        is_existing = key.startswith(ANY_CASE_PREFIX + _EXISTING_TAG_PREFIX)
        tags = self.existing_tags if is_existing else self._request_tags()
        return tag_values(tags, key.partition("/")[2])

    def _header(self, name: str) -> str | None:
        if self.implied_headers and name in self.implied_headers:
            return self.implied_headers[name]
        return self.request.get_header(name) if is_input_of(self.operation, name) else None

    def _parameter(self, name: str) -> str | None:
        value = self.request.query.get(name) if is_input_of(self.operation, name) else None
        return None if name == "max-keys" and not value else value  # empty means the default

    def content_sha256(self) -> Sequence[str] | None:
        """Return the declared hash of the body. A form's field of that name is not verified."""
        if self.operation == _FORM_UPLOAD:
            return None
        return _nonempty_values(self.request.get_header("x-amz-content-sha256") or "")

    def _encryption_header_from_body(self, name: str) -> str | None:
        """Return an encryption condition key's value from an UpdateObjectEncryption body."""
        request, names = self.request, (ENCRYPTION_HEADER, KEY_ID_HEADER)
        if self.operation != "UpdateObjectEncryption" or name not in names:
            return None
        try:
            update = parse_encryption_update(request.document)
        except S3Error:
            return None  # the operation rejects the body when it decodes it
        return update.key_arn or None if name == KEY_ID_HEADER else KMS

    def _request_tags(self) -> Tags:
        """Return the tags that the operation will store, parsed as the operation parses them."""
        try:
            if self.operation == "PutObjectTagging":
                return tuple(parse_tagging(self.request.document))
            return parse_tag_text(self._header(TAGGING) or "")
        except S3Error, ValueError:
            return ()  # the operation rejects the tags when it decodes them

    def retention(self) -> tuple[str | None, str | None]:
        """Return the retention mode and the retain-until date that the request sets."""
        if self.operation != "PutObjectRetention":
            until = self._header("x-amz-object-lock-retain-until-date")
            return self._header("x-amz-object-lock-mode"), until
        try:
            retention = parse_retention(self.request.document)
        except S3Error:
            return None, None  # the operation rejects the body when it decodes it
        return (None, None) if retention is None else (retention[0], format_iso8601(retention[1]))

    def retention_days(self) -> Sequence[str] | None:
        """Return the number of days until the requested retention ends, rounded up."""
        until_ms = parse_iso8601(self.retention()[1] or "")
        return None if until_ms is None else (str(-((self._now_ms - until_ms) // _DAY_MS)),)

    def legal_hold(self) -> str | None:
        """Return the legal hold status that the request sets: ON, OFF or None."""
        if self.operation != "PutObjectLegalHold":
            return self._header("x-amz-object-lock-legal-hold")
        try:
            return "ON" if parse_legal_hold(self.request.document) else "OFF"
        except S3Error:
            return None

    def creates_object(self) -> Sequence[str] | None:
        """Return whether an s3:PutObject request creates an object, as a condition value."""
        if self.action != "s3:PutObject":
            return None
        return ("false",) if self.operation in UPLOAD_STEPS else ("true",)

    def _new_bucket_configuration(self) -> BucketConfiguration:
        """Return the request's CreateBucket configuration, which is empty for other requests."""
        if self.action in _CREATE_BUCKET_ACTIONS:
            with suppress(S3Error):  # the operation rejects the body when it decodes it
                return parse_create_bucket(self.request.document)
        return BucketConfiguration()

    def location(self) -> Sequence[str] | None:
        if self.action != _CREATE_BUCKET:
            return None
        return _nonempty_values(self._new_bucket_configuration().location_constraint or "")

    def _new_bucket_tags(self) -> Tags:
        """Return the tags that CreateBucket or TagResource gives the bucket."""
        if self.action == _TAG_RESOURCE and is_control_request(self.request):
            with suppress(S3Error):  # the operation rejects the body when it decodes it
                return parse_tag_resource(self.request.document)
        return self._new_bucket_configuration().tags

    def bucket_tag_keys(self) -> Sequence[str] | None:
        if self.action == "s3:UntagResource":
            return parse_removed_tag_keys(self.request) or None
        return tuple(key for key, _ in self._new_bucket_tags()) or None

    def inventory_fields(self) -> Sequence[str] | None:
        """Return the optional fields of the inventory configuration that the request sets."""
        if self.action != "s3:PutInventoryConfiguration":
            return None
        request, known = self.request, frozenset(OPTIONAL_FIELDS)
        try:
            inventory = parse_inventory(request.document, request.query.get("id", ""), known)
        except S3Error:
            return None  # a delete request, or a body that the operation will reject
        return inventory["fields"] or None

    def request_tag_keys(self) -> Sequence[str] | None:
        return tuple(key for key, _ in self._request_tags()) or None

    def copy_source(self) -> Sequence[str] | None:
        """Return the source of a copy as "bucket/key"."""
        value = self._header("x-amz-copy-source")
        if value is None:
            return None
        path = value.partition(_COPY_SOURCE_VERSION_SEPARATOR)[0]
        text = path.encode("latin-1", "replace").decode("utf-8", "replace")
        return (unquote_plus(text).lstrip("/"),)

    def signature(self) -> tuple[str, str]:
        """Return the signature version and authentication type, both empty if anonymous."""
        if not self.principal.access_key:
            return "", ""
        query, authorization = self.request.query, self.request.headers.get("authorization", "")
        if self.operation == _FORM_UPLOAD:
            return (
                "AWS4-HMAC-SHA256" if _FORM_DATE_HEADER in self.request.headers else "AWS",
                "POST",
            )
        if "X-Amz-Algorithm" in query:
            return "AWS4-HMAC-SHA256", "REST-QUERY-STRING"
        if "Signature" in query:
            return "AWS", "REST-QUERY-STRING"
        version = "AWS4-HMAC-SHA256" if authorization.startswith("AWS4") else "AWS"
        return version, "REST-HEADER"

    def signature_age(self) -> Sequence[str] | None:
        """Return the age in milliseconds of a presigned URL or form. SigV2 always yields 0."""
        version, where = self.signature()
        if version == "AWS":
            return ("0",)
        text = self.request.query.get("X-Amz-Date", "") if where == "REST-QUERY-STRING" else ""
        if where == "POST":
            text = self.request.headers.get(_FORM_DATE_HEADER, "")
        signed_at = parse_sigv4_timestamp(text)
        return None if signed_at is None else (str(self._now_ms - signed_at * 1000),)

    @property
    def _now_ms(self) -> int:
        return self.now_ns // 1_000_000

    def principal_type(self) -> str:
        """Return the value of aws:PrincipalType: Account, User, AssumedRole or Anonymous."""
        if not self.principal.access_key:
            return "Anonymous"
        session = self.principal.session
        # MinIO, from which service accounts come, gives them the type of a role.
        if (
            self.principal.role_arn
            or self.principal.ldap
            or (self.principal.user and session and session.is_service_account)
        ):
            return "AssumedRole"
        return "User" if self.principal.user else "Account"


def _as_condition_values(value: str | None) -> Sequence[str] | None:
    return None if value is None else (value,)


def _nonempty_values(value: str) -> Sequence[str] | None:
    return (value,) if value else None


def _user_id(keys: RequestConditionKeys) -> Sequence[str] | None:
    principal = keys.principal
    if not principal.access_key:
        return ("anonymous",)
    return (principal.user_id or principal.account_id,)


def _user_name(keys: RequestConditionKeys) -> Sequence[str] | None:
    principal = keys.principal
    return _nonempty_values(principal.user if principal.ldap is None else principal.ldap.name)


def _ldap_groups(keys: RequestConditionKeys) -> Sequence[str] | None:
    return None if keys.principal.ldap is None else keys.principal.ldap.groups or None


def _token_issue_time(keys: RequestConditionKeys) -> Sequence[str] | None:
    session = keys.principal.session
    return None if session is None else (format_iso8601(session.issued_ms),)


_COMPUTED_KEYS: Final[dict[str, Callable[[RequestConditionKeys], Sequence[str] | None]]] = {
    "s3:x-amz-copy-source": RequestConditionKeys.copy_source,
    "s3:x-amz-content-sha256": RequestConditionKeys.content_sha256,
    "s3:versionid": lambda keys: _as_condition_values(keys.version_id),
    "s3:requestobjecttagkeys": RequestConditionKeys.request_tag_keys,
    "s3:object-lock-mode": lambda keys: _as_condition_values(keys.retention()[0]),
    "s3:object-lock-retain-until-date": lambda keys: _as_condition_values(keys.retention()[1]),
    "s3:object-lock-remaining-retention-days": RequestConditionKeys.retention_days,
    "s3:object-lock-legal-hold": lambda keys: _as_condition_values(keys.legal_hold()),
    "s3:objectcreationoperation": RequestConditionKeys.creates_object,
    "s3:locationconstraint": RequestConditionKeys.location,
    "aws:tagkeys": RequestConditionKeys.bucket_tag_keys,
    "s3:inventoryaccessibleoptionalfields": RequestConditionKeys.inventory_fields,
    "s3:signatureversion": lambda keys: _nonempty_values(keys.signature()[0]),
    "s3:authtype": lambda keys: _nonempty_values(keys.signature()[1]),
    "s3:signatureage": RequestConditionKeys.signature_age,
    "s3:tlsversion": lambda keys: _nonempty_values(keys.request.tls_version),
    "s3:resourceaccount": lambda keys: _nonempty_values(keys.bucket_owner),
    "aws:resourceaccount": lambda keys: _nonempty_values(keys.bucket_owner),
    "aws:requestedregion": lambda keys: (keys.region,),
    "aws:sourceip": lambda keys: _nonempty_values(keys.request.remote),
    "aws:securetransport": lambda keys: ("true" if keys.request.secure else "false",),
    "aws:currenttime": lambda keys: (
        datetime.fromtimestamp(keys.now_ns // 1_000_000_000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
    ),
    "aws:epochtime": lambda keys: (str(keys.now_ns // 1_000_000_000),),
    "aws:username": _user_name,
    "ldap:username": lambda keys: None if keys.principal.ldap is None else _user_name(keys),
    "ldap:user": lambda keys: None if keys.principal.ldap is None else (keys.principal.ldap.dn,),
    "ldap:groups": _ldap_groups,
    "aws:groups": _ldap_groups,
    "aws:userid": _user_id,
    "aws:principalarn": lambda keys: (
        (keys.principal.role_arn or keys.principal.arn,) if keys.principal.access_key else None
    ),
    "aws:principalaccount": lambda keys: (
        (keys.principal.account_id,) if keys.principal.access_key else None
    ),
    # Policies use these keys to deny all callers except services, and to revoke old sessions.
    "aws:principalisawsservice": lambda keys: ("false",) if keys.principal.access_key else None,
    "aws:viaawsservice": lambda keys: ("false",),
    "aws:multifactorauthpresent": lambda keys: (
        None if keys.principal.session is None else ("false",)
    ),
    "aws:tokenissuetime": _token_issue_time,
    # A Ceph RGW extension that distinguishes temporary from long-term credentials.
    "sts:authentication": lambda keys: ("false" if keys.principal.session is None else "true",),
    "aws:principaltype": lambda keys: (keys.principal_type(),),
}
"""Functions that compute the condition keys that are not a header or a query parameter."""
