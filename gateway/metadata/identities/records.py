"""Stored records of IAM entities, and the contents of session tokens."""

from collections.abc import Sequence
from functools import partial

from gateway.metadata.records import PolicyPrincipal, Record, decode
from placement.metastore.interface import KeyValue, Metastore
from placement.metastore.pages import get_all


class PolicyVersionRecord(Record, frozen=True, kw_only=True):
    """A version of a managed policy other than the default version."""

    number: int
    created_ms: int
    document: bytes


class IamRecord(Record, frozen=True, kw_only=True):
    """A user, group, role, managed policy or identity provider, depending on `kind`.

    Policy documents are compressed. `attached` lists managed policies: ids for the account's own,
    ARNs for built-in ones. `groups` lists group ids.

    `document` is a role's trust policy or a managed policy's default version. That version has the
    number `version` and was created at `version_created_ms` (0 means with the policy). `versions`
    holds the other versions, and `versions_made` is the highest number ever used.

    `written_arn` is the ARN under which old policies, saved without unique ids, refer to this user
    or role. None means its current ARN, and "" means that it is newer than all such policies.

    `minio_document` is the MinIO policy from which `document` was translated, if any. `origin`
    names the store from which `ostraka import` copied the entity, if it did.
    """

    kind: str
    unique_id: str
    name: str
    path: str
    created_ms: int
    inline: tuple[tuple[str, bytes], ...] = ()  # sorted by name
    attached: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    access_keys: tuple[str, ...] = ()
    document: bytes = b""
    description: str = ""
    session_seconds_max: int = 3600
    tags: tuple[tuple[str, str], ...] = ()
    clients: tuple[str, ...] = ()  # an OIDC provider's client ids; `description` is its URL
    thumbprints: tuple[str, ...] = ()
    version: int = 1
    version_created_ms: int = 0
    versions: tuple[PolicyVersionRecord, ...] = ()  # sorted by number
    versions_made: int = 1
    principals: tuple[PolicyPrincipal, ...] = ()  # the principals in a role's trust policy
    written_arn: str | None = None
    minio_document: bytes = b""
    origin: str = ""


draft_iam_record = partial(IamRecord, kind="", unique_id="", name="", created_ms=0)
"""Builds a record for `Identities.create`, which adds the kind, id, name and creation time."""


class SessionRecord(Record, frozen=True, kw_only=True):
    """The contents of a session token. It is encrypted into the token and never stored.

    `entity_id` is the user or role whose policies apply, or "" for an account's root. `name` is a
    role session's name. `policy` further restricts the session. `issued_ms` is 0 in old tokens.
    `ends_ms` is the expiry of the access key that the session derives from, directly or through
    other sessions, or 0 if that key never expires. A session with a `source_key` is valid only while
    that access key is active and has the secret with the digest `source_digest`. `Provenance`
    describes `revocations` and the fields after it.
    """

    account_id: str
    entity_id: str
    secret: str
    expires_ms: int
    name: str = ""
    policy: bytes = b""
    issued_ms: int = 0
    ends_ms: int = 0
    requester: str = ""  # that of the caller who obtained the session, if there was one
    source_key: str = ""
    source_digest: bytes = b""
    revocations: int = 0
    grant_ids: tuple[str, ...] = ()
    person: str = ""
    provider_id: str = ""
    client_id: str = ""


class RevocationsRecord(Record, frozen=True, kw_only=True):
    """How often an access key ID was revoked. Sessions that carry a lower count have ended."""

    count: int
    last_ms: int


def count_revocations(found: KeyValue | None) -> int:
    return 0 if found is None else decode(RevocationsRecord, found.value).count


async def read_records[R: Record](
    metastore: Metastore, kind: type[R], keys: Sequence[bytes]
) -> list[R | None]:
    """Read and decode any number of records, with None for each key that does not exist."""
    return [None if kv is None else decode(kind, kv.value) for kv in await get_all(metastore, keys)]
