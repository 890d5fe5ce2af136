"""Authorizes S3 requests with the rules in `gateway.domain.access`.

A request from the root of the account that owns the bucket takes the owner fast path and needs no
policy evaluation. The pipeline attaches an authorizer to every other request. The metadata
repository calls the authorizer with the same bucket and object entries that the operation then
uses, so no decision is based on older data. A request counts against its bucket's rate limit only
once it is allowed, so those checks can also raise RateLimited.
"""

import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import urlencode

import msgspec

from gateway.access.condition_keys import RequestConditionKeys
from gateway.context import Context
from gateway.domain.access import (
    EXISTING_OBJECT_ACTIONS,
    NO_PUBLIC_ACCESS_BLOCK,
    BucketAccessRules,
    ObjectAccessRules,
    PublicAccessBlock,
    is_allowed_by_identity,
    is_denied,
    is_permitted,
)
from gateway.domain.history_access import is_history_permitted
from gateway.domain.policy.access_request import ANONYMOUS_CALLER, AccessRequest, PolicyCaller
from gateway.domain.policy.evaluation import evaluate
from gateway.domain.policy.operation_inputs import is_input_of
from gateway.domain.replication import REPLICA_HEADER
from gateway.domain.tags import Tags
from gateway.domain.versions import VersionIdKind, classify_version_id, version_bytes
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.multipart import uploads
from gateway.metadata.records import ObjectRecord
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.headers import PRIVATE_ACLS
from gateway.s3.message import Principal, S3Request
from gateway.s3.sigv4 import copy_presigned_query_headers

EXPECTED_OWNER_HEADER: Final = "x-amz-expected-bucket-owner"
EXPECTED_SOURCE_OWNER_HEADER: Final = "x-amz-source-expected-bucket-owner"
_ACCOUNT_ID: Final = re.compile("[0-9]{12}")
ANONYMOUS_ACCOUNT_ID: Final = "anonymous"
ANONYMOUS: Final = Principal(
    account_id=ANONYMOUS_ACCOUNT_ID,
    # The canonical user ID that AWS shows for anonymous requests.
    canonical_id="65a011a29cdf8ec533ec3d1ccaae921c",
    name="anonymous",
    email="",
    access_key="",
)
_VERSION_ACTIONS: Final = {
    "s3:GetObject": "s3:GetObjectVersion",
    "s3:GetObjectAcl": "s3:GetObjectVersionAcl",
    "s3:PutObjectAcl": "s3:PutObjectVersionAcl",
    "s3:GetObjectTagging": "s3:GetObjectVersionTagging",
    "s3:PutObjectTagging": "s3:PutObjectVersionTagging",
    "s3:DeleteObjectTagging": "s3:DeleteObjectVersionTagging",
    "s3:GetObjectAttributes": "s3:GetObjectVersionAttributes",
    "s3:DeleteObject": "s3:DeleteObjectVersion",
}
"""Maps a policy action to the action that is required when the request specifies a version."""
_PUT_HEADER_ACTIONS: Final = {
    "x-amz-tagging": "s3:PutObjectTagging",
    "x-amz-acl": "s3:PutObjectAcl",
    "x-amz-grant-full-control": "s3:PutObjectAcl",
    "x-amz-grant-read": "s3:PutObjectAcl",
    "x-amz-grant-read-acp": "s3:PutObjectAcl",
    "x-amz-grant-write-acp": "s3:PutObjectAcl",
    "x-amz-object-lock-mode": "s3:PutObjectRetention",
    "x-amz-object-lock-legal-hold": "s3:PutObjectLegalHold",
    REPLICA_HEADER: "s3:ReplicateObject",
}
"""Maps a PutObject header to the additional permission that it requires."""
_OBJECT_WRITER_ACTIONS: Final = frozenset({"s3:PutObjectTagging", "s3:PutObjectAcl"})
PUT_OBJECT: Final = "s3:PutObject"
INITIATOR_ACTIONS: Final = frozenset({"s3:AbortMultipartUpload", "s3:ListMultipartUploadParts"})
"""Actions that the initiator of a multipart upload may perform unless explicitly denied.

Source: S3 User Guide, "Multipart upload API and permissions".
"""
_LIST_BUCKETS: Final = "s3:ListAllMyBuckets"
_DELETE_OBJECT_ACTION: Final = "s3:DeleteObject"
_DELETE_OBJECTS_OPERATION: Final = "DeleteObjects"
_WRITE_OFFSET_HEADER: Final = "x-amz-write-offset-bytes"
_REDIRECT_HEADER: Final = "x-amz-website-redirect-location"
_ANONYMOUS_MESSAGE: Final = "Anonymous users cannot {}.  Please authenticate."
_ANONYMOUS_REJECTIONS: Final = {
    "CreateMultipartUpload": _ANONYMOUS_MESSAGE.format("initiate multipart uploads"),
    "CopyObject": _ANONYMOUS_MESSAGE.format("copy objects"),
    "UploadPartCopy": _ANONYMOUS_MESSAGE.format("copy objects"),
    "PutBucketAcl": _ANONYMOUS_MESSAGE.format("invoke this API"),
    "PutObjectAcl": _ANONYMOUS_MESSAGE.format("invoke this API"),
    **{
        f"{verb}BucketOwnershipControls": (
            f"s3:{action}BucketOwnershipControls does not support Anonymous requests!"
        )
        for verb, action in (("Get", "Get"), ("Put", "Put"), ("Delete", "Put"))
    },
}
"""Operations that reject anonymous callers regardless of policies and ACLs, with S3's messages."""


class HistoryBucketEntry(BucketEntry):
    """A bucket whose history a request reads. Access to it follows `gateway.domain.history_access`."""

    __slots__ = ()


class RequestAuthorizer:
    """Checks one request against policies and ACLs. Implements `gateway.s3.message.Authorizer`.

    `action` is checked on the request's object, or on its bucket if the request has no key.
    `operation` is the operation's name, which decides the headers and parameters that conditions see.
    """

    __slots__ = (
        "_bucket",
        "_context",
        "_expected_owner",
        "_fixed_key",
        "_implied_headers",
        "_is_initiator",
        "_operation",
        "_request",
        "_version_id",
        "action",
        "principal",
    )

    def __init__(
        self,
        context: Context,
        request: S3Request,
        principal: Principal,
        action: str,
        operation: str = "",
    ) -> None:
        self._context = context
        self._request = request
        self._bucket = request.bucket or ""
        self._fixed_key: str | None = None
        has_version = request.query and is_input_of(operation, "versionId")
        self._version_id = request.query.get("versionId") if has_version else None
        self._expected_owner = request.get_header(EXPECTED_OWNER_HEADER)
        self._operation = operation
        self._implied_headers: Mapping[str, str] | None = None
        self._is_initiator = False
        self.action = action if self._version_id is None else _VERSION_ACTIONS.get(action, action)
        self.principal = principal

    def principal_for_copy_source(
        self, bucket: str, key: str, version_id: str | None = None
    ) -> Principal:
        """Return the principal with an authorizer for reading the source object of a copy."""
        source = RequestAuthorizer(
            self._context, self._request, self.principal, "s3:GetObject", self._operation
        )
        source._bucket, source._fixed_key, source._version_id = bucket, key, version_id
        source._expected_owner = self._request.get_header(EXPECTED_SOURCE_OWNER_HEADER)
        if version_id is not None:
            source.action = "s3:GetObjectVersion"
        return with_authorizer(self.principal, source)

    def for_key(
        self, key: str, action: str, version_id: str | None = None, *, if_match: str | None = None
    ) -> Principal:
        """Return the principal with an authorizer for one object key in the request body."""
        # The request's headers describe its own key.
        operation = self._operation if key == self._request.key else ""
        authorizer = RequestAuthorizer(
            self._context, self._request, self.principal, action, operation
        )
        if if_match is not None:
            authorizer._implied_headers = {"if-match": if_match}
        authorizer._fixed_key, authorizer._version_id = key, version_id
        if version_id is not None:
            authorizer.action = _VERSION_ACTIONS.get(action, action)
        return with_authorizer(self.principal, authorizer)

    def inherit_tags(self, tags: Tags) -> None:
        """Make conditions on the request's tags test those that it takes from another object."""
        self._implied_headers = {"x-amz-tagging": urlencode(tags)}

    def inherit_attributes(self, record: ObjectRecord) -> None:
        """Make conditions test the tags and storage class that a rename or an append keeps."""
        implied = {"x-amz-tagging": urlencode(record.tags)}
        if record.storage_class:
            implied["x-amz-storage-class"] = record.storage_class
        if self._operation != "RenameObject":  # an append ignores the header
            implied[_REDIRECT_HEADER] = dict(record.headers).get(_REDIRECT_HEADER, "")
        self._implied_headers = implied

    async def load_upload(self, upload_id: str) -> None:
        """Load the multipart upload that this request continues, for use in authorization.

        Policy conditions can refer to headers that were sent only with CreateMultipartUpload, and
        the upload's initiator has additional permissions. Raises NoSuchBucket.
        """
        parsed_id, metadata = uploads.parse_upload_id(upload_id), self._context.metadata
        if parsed_id is None:
            return
        entry = await metadata.buckets.read_unchecked(self._bucket)
        upload, _ = await uploads.find(metadata, entry, self._object_key or "", parsed_id)
        if self.action == PUT_OBJECT:
            self._implied_headers = {} if upload is None else dict(upload.record.begun_with)
        elif upload is not None and self.principal.account_id == upload.record.initiator:
            is_own = self.principal.identity_id in ("", upload.record.initiator_id)
            self._is_initiator = is_own and not self._follows_only_minio_rules(bucket_rules(entry))

    # Checks called by the metadata repository

    def check_bucketless_action(self, action: str = "") -> None:
        """Raise AccessDenied unless an action that needs no existing bucket is allowed.

        This covers ListBuckets and CreateBucket. `action` overrides the request's own action.
        """
        account_id = self.principal.account_id
        if self.principal is ANONYMOUS:
            if self.action == _LIST_BUCKETS:
                return  # anonymous callers get an empty list, which reveals nothing
            raise access_denied()
        resource = f"arn:aws:s3:::{self._bucket or '*'}"
        if (
            not self._is_action_permitted(
                BucketAccessRules(account_id), action or self.action, resource, None
            )
            and not self.lists_only_usable_buckets()
        ):
            raise access_denied()

    def lists_only_usable_buckets(self) -> bool:
        """Return whether this is a ListBuckets request that needs filtering with `can_use_bucket`.

        MinIO shows users without s3:ListAllMyBuckets the buckets that they may use.
        """
        rules, arn = BucketAccessRules(self.principal.account_id), "arn:aws:s3:::*"
        if self.action != _LIST_BUCKETS or not self._follows_minio_rules(rules):
            return False
        access_request = self._build_access_request(rules, _LIST_BUCKETS, arn, ())
        policies = (*self.principal.policies, self.principal.session_policy)
        others = [each for each in policies if each is not None and not each.is_from_minio]
        return not evaluate(others, access_request).denied and not self._is_action_permitted(
            rules, _LIST_BUCKETS, arn, None
        )

    def can_use_bucket(self, name: str) -> bool:
        """Return whether the caller's own policies allow listing or locating a bucket."""
        principal, rules = self.principal, BucketAccessRules(self.principal.account_id)
        listing = self._build_access_request(rules, "s3:ListBucket", f"arn:aws:s3:::{name}", (), "")
        return any(
            is_allowed_by_identity(each, principal.policies, principal.session_policy)
            for each in (listing, msgspec.structs.replace(listing, action="s3:GetBucketLocation"))
        )

    def check_bucket(self, entry: BucketEntry) -> None:
        """Raise AccessDenied unless the request is allowed on this bucket."""
        self._check_expected_owner(entry)
        if self._operation == _DELETE_OBJECTS_OPERATION:
            return  # each key is checked with `for_key`
        self._check_action(entry, None)
        if self._request.throttle is not None:
            self._request.throttle.admit_to_bucket(entry)

    def check_object(self, entry: BucketEntry, current: ObjectEntry | None) -> None:
        """Raise AccessDenied unless the request is allowed on this object.

        Only callers with s3:ListBucket may learn that the object does not exist. Under MinIO's
        rules, the permission for the request itself decides instead.
        """
        self._check_expected_owner(entry)
        if current is None and self.action in EXISTING_OBJECT_ACTIONS:
            rules, arn = bucket_rules(entry), f"arn:aws:s3:::{entry.name}"
            if self._is_action_permitted(
                rules, "s3:ListBucket", arn, None, prefix=self._object_key or ""
            ):
                if not self._follows_only_minio_rules(rules):
                    if self._request.throttle is not None:
                        self._request.throttle.admit_to_bucket(entry)
                    return
            elif not self._follows_minio_rules(rules):
                raise access_denied()
        self._check_action(entry, current)
        if self._request.throttle is not None:
            self._request.throttle.admit_to_bucket(entry)

    def is_allowed(self, entry: BucketEntry, action: str, key: str) -> bool:
        """Return whether the caller may also perform `action` on a key in the bucket."""
        return self._is_action_permitted(
            bucket_rules(entry), action, f"arn:aws:s3:::{entry.name}/{key}", None
        )

    def is_allowed_on_bucket(self, entry: BucketEntry, action: str) -> bool:
        """Return whether the caller may also perform `action` on the bucket itself."""
        arn = f"arn:aws:s3:::{entry.name}"
        return self._is_action_permitted(bucket_rules(entry), action, arn, None)

    def is_denied_on_bucket(self, entry: BucketEntry) -> bool:
        """Return whether a policy excludes the bucket from a request that covers all buckets."""
        return self._is_denied(bucket_rules(entry), self.action, f"arn:aws:s3:::{entry.name}")

    def may_copy_tags(
        self,
        source: BucketEntry,
        source_object: ObjectEntry,
        target: BucketEntry,
        *,
        by_version: bool,
    ) -> bool:
        """Return whether the caller may read the source object's tags and set them on the copy.

        `by_version` is true if the request specified a version of the source.
        """
        action, name = "s3:GetObjectTagging", f"arn:aws:s3:::{source.name}/{source_object.key}"
        action = _VERSION_ACTIONS[action] if by_version else action
        rules = bucket_rules(source)
        if not self._is_action_permitted(
            rules, action, name, source_object
        ) and not self._is_implicitly_allowed_by_minio(
            rules, action, name, source_object.record.tags
        ):
            return False
        return self.may_put_with(target, "s3:PutObjectTagging")

    def may_put_with(self, entry: BucketEntry, action: str) -> bool:
        """Return whether this PutObject could also set tags or an ACL, which `action` names."""
        arn = f"arn:aws:s3:::{entry.name}/{self._object_key}"
        return self._is_allowed_with_put(bucket_rules(entry), action, arn)

    @property
    def _object_key(self) -> str | None:
        return self._request.key if self._fixed_key is None else self._fixed_key

    def _check_expected_owner(self, entry: BucketEntry) -> None:
        expected = self._expected_owner
        if expected is not None and expected != entry.record.owner:
            raise access_denied()

    def _check_action(self, entry: BucketEntry, current: ObjectEntry | None) -> None:
        key = self._object_key
        arn = f"arn:aws:s3:::{entry.name}" + ("" if key is None else f"/{key}")
        rules = bucket_rules(entry)
        if self._is_initiator:
            if self._is_denied(rules, self.action, arn):
                raise access_denied()
            return
        if (
            current is not None
            and self._operation == "PutObject"
            and _WRITE_OFFSET_HEADER in self._request.headers
        ):
            self.inherit_attributes(current.record)
        if not self._is_action_permitted(rules, self.action, arn, current):
            raise access_denied()
        if self.action == PUT_OBJECT:
            self._check_put_headers(rules, arn)
        elif (
            self.action == _DELETE_OBJECT_ACTION
            and REPLICA_HEADER in self._request.headers
            and not self._is_action_permitted(rules, "s3:ReplicateDelete", arn, current)
        ):
            raise access_denied()

    def _check_put_headers(self, rules: BucketAccessRules, arn: str) -> None:
        """Check the additional permissions that the headers of a PutObject request require.

        A caller who may write to another account's bucket is the object writer, and may set the
        object's tags and ACL unless explicitly denied.
        """
        headers, query = self._request.headers, self._request.query
        for header, action in _PUT_HEADER_ACTIONS.items():
            is_present = header in headers or header in query
            if is_present and not self._is_allowed_with_put(rules, action, arn):
                raise access_denied()

    def _is_allowed_with_put(self, rules: BucketAccessRules, action: str, arn: str) -> bool:
        principal = self.principal
        if action not in _OBJECT_WRITER_ACTIONS:
            return self._is_action_permitted(rules, action, arn, None)
        if self._follows_minio_rules(rules):
            return self._is_allowed_with_minio_put(rules, action, arn)
        if principal.account_id == rules.owner:
            return self._is_action_permitted(rules, action, arn, None)
        return not self._is_denied(rules, action, arn)

    def _is_allowed_with_minio_put(self, rules: BucketAccessRules, action: str, arn: str) -> bool:
        """Apply MinIO's rule that s3:PutObject also permits setting tags and a private ACL."""
        if action == "s3:PutObjectAcl" and self._has_private_acl():
            return True
        if self._is_action_permitted(rules, action, arn, None):
            return True
        return action == "s3:PutObjectTagging" and self._is_implicitly_allowed_by_minio(
            rules, action, arn
        )

    def _has_private_acl(self) -> bool:
        request = self._request
        return request.get_header("x-amz-acl") in PRIVATE_ACLS and not any(
            name.startswith("x-amz-grant-") for name in (*request.headers, *request.query)
        )

    def _follows_minio_rules(self, rules: BucketAccessRules) -> bool:
        """Return whether a policy from MinIO applies to the caller in a bucket of its own account.

        For an anonymous caller, that is the bucket's policy.
        """
        principal = self.principal
        if not principal.access_key:
            return rules.policy is not None and rules.policy.is_from_minio
        return principal.account_id == rules.owner and has_minio_policy(principal)

    def _follows_only_minio_rules(self, rules: BucketAccessRules) -> bool:
        """Return whether MinIO's rules apply and the caller has no AWS-style policy."""
        return self._follows_minio_rules(rules) and all(
            each.is_from_minio for each in self.principal.policies
        )

    def _is_denied(self, rules: BucketAccessRules, action: str, arn: str) -> bool:
        principal = self.principal
        access_request = self._build_access_request(rules, action, arn, ())
        return is_denied(access_request, rules, principal.policies, principal.session_policy)

    def _is_implicitly_allowed_by_minio(
        self, rules: BucketAccessRules, action: str, arn: str, tags: Tags = ()
    ) -> bool:
        """Return whether to allow an extra action because MinIO needs no permission for it.

        An explicit Deny still prevents it, as does a session policy with AWS's meaning.
        """
        if not self._follows_minio_rules(rules):
            return False
        policies, session = self.principal.policies, self.principal.session_policy
        access_request = self._build_access_request(rules, action, arn, tags)
        if session is not None and session.is_from_minio:
            if evaluate((session,), access_request).denied:
                return False
            session = None
        return not is_denied(access_request, rules, policies, session)

    def _is_action_permitted(
        self,
        rules: BucketAccessRules,
        action: str,
        arn: str,
        current: ObjectEntry | None,
        *,
        prefix: str | None = None,
    ) -> bool:
        existing: ObjectAccessRules | None = None
        tags: Tags = ()
        if current is not None:
            owner = object_owner(current.record.owner, rules.owner)
            existing = ObjectAccessRules(owner, current.record.acl)
            tags = current.record.tags
        access_request = self._build_access_request(rules, action, arn, tags, prefix)
        principal = self.principal
        decide = is_history_permitted if rules.is_history else is_permitted
        return decide(access_request, rules, existing, principal.policies, principal.session_policy)

    def _build_access_request(
        self, rules: BucketAccessRules, action: str, arn: str, tags: Tags, prefix: str | None = None
    ) -> AccessRequest:
        condition_keys = RequestConditionKeys(
            self._request,
            self.principal,
            rules.owner,
            self._context.region,
            self._context.clock.machine_ns(),
            tags,
            prefix,
            self._version_id,
            action,
            self._implied_headers,
            self._operation,
        )
        return AccessRequest(to_policy_caller(self.principal), action, arn, condition_keys)


def has_minio_policy(principal: Principal) -> bool:
    """Return whether one of the principal's policies was translated from MinIO's dialect."""
    for policy in principal.policies:
        if policy.is_from_minio:
            return True
    session_policy = principal.session_policy
    return session_policy is not None and session_policy.is_from_minio


def to_policy_caller(principal: Principal) -> PolicyCaller:
    if principal is ANONYMOUS or not principal.access_key:
        return ANONYMOUS_CALLER
    return PolicyCaller(
        principal.account_id,
        principal.arn,
        principal.canonical_id,
        principal.user_id,
        principal.role_arn,
        written_arn=principal.written_arn,
    )


def bucket_rules(entry: BucketEntry) -> BucketAccessRules:
    """Return the owner, policy, ACL and public access settings from a bucket entry."""
    record = entry.record
    block = record.public_access_block
    return BucketAccessRules(
        record.owner,
        entry.policy,
        record.ownership,
        record.acl,
        NO_PUBLIC_ACCESS_BLOCK if block is None else PublicAccessBlock(*block),
        type(entry) is HistoryBucketEntry,
    )


def object_owner(writer: str, bucket_owner: str) -> str:
    """Return the account that owns an object under the ObjectWriter ownership setting.

    An anonymous upload belongs to the bucket owner, because nobody could access it otherwise.
    """
    return bucket_owner if writer == ANONYMOUS_ACCOUNT_ID else writer


def access_denied() -> S3Error:
    return S3Error(ErrorCode.ACCESS_DENIED)


def with_authorizer(principal: Principal, authorizer: RequestAuthorizer) -> Principal:
    """Return a copy of the principal whose access is checked by this authorizer."""
    return msgspec.structs.replace(principal, authorizer=authorizer, fast_path_account="")


def attach_authorizer(
    context: Context, request: S3Request, principal: Principal, action: str, *, name: str = ""
) -> Principal:
    """Return the principal with an authorizer that checks `action` for the operation `name`.

    Raises InvalidBucketOwnerAWSAccountID if an expected-owner header is malformed.
    """
    for header in (EXPECTED_OWNER_HEADER, EXPECTED_SOURCE_OWNER_HEADER):
        expected = request.get_header(header)
        if expected is not None and _ACCOUNT_ID.fullmatch(expected) is None:
            raise S3Error(
                ErrorCode.INVALID_BUCKET_OWNER,
                "The value of the expected bucket owner parameter must be an AWS Account ID... "
                f"[{expected}]",
            )
    if request.query:
        # Operations also read these headers from the query, so policies must see them too.
        copy_presigned_query_headers(request)
    return with_authorizer(principal, RequestAuthorizer(context, request, principal, action, name))


def is_action_allowed(principal: Principal, entry: BucketEntry, action: str, key: str) -> bool:
    """Return whether the caller may perform an additional action on a key in the bucket."""
    authorizer = get_authorizer(principal)
    return authorizer is None or authorizer.is_allowed(entry, action, key)


def get_authorizer(principal: Principal) -> RequestAuthorizer | None:
    """Return the principal's authorizer, or None for a bucket owner that needs no checks."""
    authorizer = principal.authorizer
    assert authorizer is None or isinstance(authorizer, RequestAuthorizer)
    return authorizer


def refresh_principal(principal: Principal, current: Principal) -> Principal:
    """Return the freshly loaded identity `current` with the authorizer of `principal`.

    Raises AccessDenied if a service account of a root, which needed no checks, now has a policy.
    """
    authorizer = get_authorizer(principal)
    if authorizer is None:
        if current.session_policy is not None:
            raise access_denied()
        return current
    authorizer.principal = current
    return with_authorizer(current, authorizer)


def can_use_owner_fast_path(context: Context, request: S3Request, principal: Principal) -> bool:
    """Return whether the request can take the owner fast path and skip policy evaluation.

    The caller must be the root of the bucket's account, with no expected-owner header. The result
    relies on the bucket cache, so the metadata repository checks the owner again.
    """
    if request.bucket is None:
        return principal.is_unrestricted
    entry = context.metadata.buckets.cached.get(request.bucket)
    headers = request.headers
    return (
        entry is not None
        and entry.fast_path_owner == principal.fast_path_account
        and EXPECTED_OWNER_HEADER not in headers
        and EXPECTED_SOURCE_OWNER_HEADER not in headers
        and (
            not request.query
            or (
                EXPECTED_OWNER_HEADER not in request.query
                and EXPECTED_SOURCE_OWNER_HEADER not in request.query
            )
        )
    )


async def authorize_before_body(context: Context, request: S3Request, principal: Principal) -> None:
    """Authorize the request before its body is read. The operation authorizes it again later.

    Raises AccessDenied, or the error from looking up the bucket or object.
    """
    assert request.bucket is not None
    metadata, key, version_id = context.metadata, request.key, request.query.get("versionId")
    version_kind = classify_version_id(version_id)
    if key is None or "uploadId" in request.query or version_kind is VersionIdKind.MALFORMED:
        await metadata.bucket(request.bucket, principal)
    elif version_id is None:
        await metadata.lookup(request.bucket, key, principal)
    else:
        version = version_bytes(version_id)
        await metadata.versions.lookup(request.bucket, key, principal, version)


async def load_upload_for_authorization(request: S3Request, principal: Principal) -> None:
    """Load the multipart upload that the request continues into the principal's authorizer."""
    authorizer = get_authorizer(principal)
    assert authorizer is not None
    await authorizer.load_upload(request.query["uploadId"])


def check_anonymous_request(request: S3Request, name: str) -> None:
    """Reject an anonymous request that S3 forbids regardless of policies and ACLs.

    `name` is the name of the operation. Raises AccessDenied or InvalidRequest.
    """
    message = _ANONYMOUS_REJECTIONS.get(name)
    if message is not None:
        raise S3Error(ErrorCode.ACCESS_DENIED, message)
    for name in request.query:
        if name.startswith("response-") and not request.dialect.allows_anonymous_response_headers:
            raise S3Error(
                ErrorCode.INVALID_REQUEST,
                "Request specific response headers cannot be used for anonymous GET requests.",
            )


def authorize_service_request(principal: Principal) -> None:
    """Raise AccessDenied unless the caller may run this ListBuckets or CreateBucket request."""
    authorizer = get_authorizer(principal)
    assert authorizer is not None
    authorizer.check_bucketless_action()


def require_bucketless_action(principal: Principal, action: str) -> None:
    """Raise AccessDenied unless the caller may perform `action`, which needs no existing bucket."""
    authorizer = get_authorizer(principal)
    if authorizer is not None:
        authorizer.check_bucketless_action(action)
