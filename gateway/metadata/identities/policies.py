"""Storage format of policies, which are compressed inside their owner's record."""

import logging
import zlib
from collections.abc import Sequence
from functools import lru_cache

from gateway.domain.policy.document import (
    DENY_ALL,
    DENY_ALL_IDENTITY_POLICY,
    Policy,
    bind_principal_ids,
    read_policy,
)
from gateway.domain.policy.errors import MalformedPolicy
from gateway.domain.policy.minio.bucket_rules import apply_minio_bucket_rules
from gateway.metadata.records import PolicyPrincipal

_SIZE_BYTES_MAX = 1 << 20
_log = logging.getLogger("ostraka.metadata")


def pack_policy(text: bytes) -> bytes:
    return zlib.compress(text, 6)


def unpack_policy(stored: bytes) -> bytes:
    """Decompress a stored policy to the document that the client sent. Raises ValueError."""
    expander = zlib.decompressobj()
    try:
        text = expander.decompress(stored, _SIZE_BYTES_MAX)
    except zlib.error as error:
        raise ValueError(str(error)) from error
    if not expander.eof:
        raise ValueError("a stored policy is truncated")
    return text


def load_bucket_policy(
    stored: bytes, bucket: str, principals: Sequence[PolicyPrincipal] = ()
) -> Policy:
    """Decode a bucket policy and bind its principals. An unreadable policy denies all access."""
    try:
        policy = read_policy(unpack_policy(stored), with_principals=True)
        if policy.is_from_minio:
            policy = apply_minio_bucket_rules(policy)
        return _bind_principals(policy, principals)
    except MalformedPolicy, ValueError:
        _log.exception("cannot decode the policy of bucket %s; all access to it is denied", bucket)
        return DENY_ALL


@lru_cache(maxsize=1024)
def load_identity_policy(stored: bytes) -> Policy:
    """Decode the policy of a user, group or role. An unreadable policy denies all access."""
    try:
        return read_policy(unpack_policy(stored), with_principals=False)
    except MalformedPolicy, ValueError:
        _log.exception("cannot decode an identity's policy; all its requests are denied")
        return DENY_ALL_IDENTITY_POLICY


def load_trust_policy(stored: bytes, principals: Sequence[PolicyPrincipal] = ()) -> Policy:
    """Decode a role's trust policy and bind its principals. An unreadable policy trusts nobody."""
    try:
        policy = read_policy(unpack_policy(stored), with_principals=True, with_resources=False)
        return _bind_principals(policy, principals)
    except MalformedPolicy, ValueError:
        _log.exception("cannot decode a role's trust policy; nobody can assume the role")
        return DENY_ALL


def _bind_principals(policy: Policy, principals: Sequence[PolicyPrincipal]) -> Policy:
    return bind_principal_ids(policy, {each.written: each.unique_id for each in principals})
