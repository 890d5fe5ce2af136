"""Rules for IAM users, groups, roles, policies and providers: names, paths, ARNs, limits.

Sources: IAM API Reference (the members' patterns and "Common errors"); IAM User Guide, "IAM and STS
quotas".
"""

import re
from dataclasses import dataclass
from enum import Enum
from typing import Final

from gateway.domain.policy.document import Policy
from gateway.domain.policy.errors import MalformedPolicy
from gateway.domain.policy.validation import validate_identity_policy, validate_trust_policy

ACCESS_KEYS_MAX: Final = 2
"""Maximum number of access keys per user or account root. Two allow rotation."""
GROUPS_OF_USER_MAX: Final = 10
ATTACHED_POLICIES_MAX: Final = 10
MINIO_POLICIES_OR_GROUPS_MAX: Final = 100
"""The limit of attached policies, and of a user's groups, in MinIO's admin API and in imports."""
SERVICE_ACCOUNTS_MAX: Final = 5000
MANAGED_POLICY_SIZE_MAX: Final = 6144
"""Maximum size of a managed policy, in characters other than whitespace."""
TRUST_POLICY_SIZE_MAX: Final = 2048
SESSION_POLICY_SIZE_MAX: Final = 2048
SESSION_SECONDS_MIN: Final = 900
ROLE_SESSION_SECONDS_MIN: Final = 3600
ROLE_SESSION_SECONDS_MAX: Final = 43_200

NAME_PATTERN: Final = re.compile(r"[A-Za-z0-9_+=,.@-]+")
MINIO_NAME_PATTERN: Final = re.compile(r"[\w+=,.@:-]+(?: [\w+=,.@:-]+)*")
"""The names of groups and policies that are created through MinIO's admin API or imported."""
PATH_PATTERN: Final = re.compile(r"/|/[\x21-\x7e]+/")
PATH_PREFIX_PATTERN: Final = re.compile(r"/[\x21-\x7e]*")
PATH_LENGTH_MAX: Final = 512
POLICY_NAME_LENGTH_MAX: Final = 128


class IamErrorCode(Enum):
    """IAM's error codes, each with its HTTP status."""

    NO_SUCH_ENTITY = ("NoSuchEntity", 404)
    ENTITY_ALREADY_EXISTS = ("EntityAlreadyExists", 409)
    DELETE_CONFLICT = ("DeleteConflict", 409)
    LIMIT_EXCEEDED = ("LimitExceeded", 409)
    CONCURRENT_MODIFICATION = ("ConcurrentModification", 409)
    MALFORMED_POLICY = ("MalformedPolicyDocument", 400)
    VALIDATION = ("ValidationError", 400)
    INVALID_INPUT = ("InvalidInput", 400)
    INVALID_ACTION = ("InvalidAction", 400)
    ACCESS_DENIED = ("AccessDenied", 403)
    EXPIRED_TOKEN = ("ExpiredTokenException", 400)
    INVALID_IDENTITY_TOKEN = ("InvalidIdentityToken", 400)
    PROVIDER_UNREACHABLE = ("IDPCommunicationError", 400)
    MISSING_TOKEN = ("MissingAuthenticationToken", 403)
    PACKED_POLICY_TOO_LARGE = ("PackedPolicyTooLarge", 400)
    UNMODIFIABLE_ENTITY = ("UnmodifiableEntity", 400)


class IamError(Exception):
    """An IAM request was rejected and changed nothing. `message` is sent to the client.

    `subject` is the type of thing at fault, for which MinIO's admin API has separate error codes.
    It is the `word` of an `EntityKind`, a `*_SUBJECT` constant, or empty.
    """

    def __init__(self, code: IamErrorCode, message: str, subject: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.subject = subject


ACCESS_KEY_SUBJECT: Final = "access key"
SECRET_KEY_SUBJECT: Final = "secret key"  # noqa: S105


@dataclass(frozen=True, slots=True)
class EntityKind:
    """A type of IAM entity, such as user or role, and its limits.

    `letter` identifies the type in keys and records, `word` in ARNs, and `title` in the names of
    actions and XML elements.
    """

    letter: str
    word: str
    title: str
    id_prefix: str
    name_length_max: int
    inline_size_max: int
    """Maximum total size of an entity's inline policies, or 0 if it cannot have any."""
    quota: int
    """Maximum number of entities of this type per account."""


USER: Final = EntityKind("u", "user", "User", "AIDA", 64, 2048, 5000)
GROUP: Final = EntityKind("g", "group", "Group", "AGPA", 128, 5120, 300)
ROLE: Final = EntityKind("r", "role", "Role", "AROA", 64, 10_240, 1000)
POLICY: Final = EntityKind("p", "policy", "Policy", "ANPA", 128, 0, 1500)
PROVIDER: Final = EntityKind("o", "oidc-provider", "OpenIDConnectProvider", "OIDC", 255, 0, 100)
KINDS: Final = {kind.letter: kind for kind in (USER, GROUP, ROLE, POLICY, PROVIDER)}
PROVIDER_CLIENT_IDS_MAX: Final = 100
"""Maximum number of client ids per provider."""
THUMBPRINTS_MAX: Final = 5


def arn(account_id: str, kind: EntityKind, path: str, name: str) -> str:
    return f"arn:aws:iam::{account_id}:{kind.word}{path}{name}"


def session_arn(account_id: str, role_name: str, session_name: str) -> str:
    return f"arn:aws:sts::{account_id}:assumed-role/{role_name}/{session_name}"


PROVIDER_URL_PATTERN: Final = re.compile(
    r"https?://[A-Za-z0-9][A-Za-z0-9.:-]*(?:/[A-Za-z0-9._~/-]*)?"
)


def provider_name(url: str) -> str:
    """Return an OIDC provider's name: its URL without the scheme.

    A trailing slash, which every Auth0 tenant has, is kept.
    """
    return url.partition("://")[2]


_ROLE_ARN: Final = re.compile(r"arn:aws:iam::([0-9]{12}):role/(?:[\x21-\x7e]*/)?([\w+=,.@-]{1,64})")


def parse_role_arn(text: str) -> tuple[str, str] | None:
    """Return the account id and role name in a role's ARN, or None if `text` is not one."""
    found = _ROLE_ARN.fullmatch(text)
    return None if found is None else (found[1], found[2])


def provider_name_from_arn(text: str, account_id: str) -> str | None:
    """Return the provider name in an ARN, or None if it is not a provider ARN of this account."""
    head = f"arn:aws:iam::{account_id}:{PROVIDER.word}/"
    return text.removeprefix(head) if text.startswith(head) else None


def entity_name_from_arn(text: str, account_id: str, kind: EntityKind) -> str | None:
    """Return the entity name in an ARN, or None if the ARN is not of this account and kind."""
    head = f"arn:aws:iam::{account_id}:{kind.word}/"
    return text.rpartition("/")[2] if text.startswith(head) else None


def no_such_entity_error(kind: EntityKind, name: str) -> IamError:
    return IamError(
        IamErrorCode.NO_SUCH_ENTITY, f"The {kind.word} with name {name} cannot be found.", kind.word
    )


def already_exists_error(kind: EntityKind, name: str) -> IamError:
    return IamError(
        IamErrorCode.ENTITY_ALREADY_EXISTS, f"{kind.title} with name {name} already exists."
    )


def no_such_access_key_error(access_key: str) -> IamError:
    return IamError(
        IamErrorCode.NO_SUCH_ENTITY,
        f"The Access Key with id {access_key} cannot be found.",
        ACCESS_KEY_SUBJECT,
    )


def access_key_exists_error(access_key: str) -> IamError:
    return IamError(
        IamErrorCode.ENTITY_ALREADY_EXISTS,
        f"The Access Key with id {access_key} already exists for another user or with "
        "another secret.",
        ACCESS_KEY_SUBJECT,
    )


def access_denied_error(caller_arn: str, permission: str, resource: str) -> IamError:
    return IamError(
        IamErrorCode.ACCESS_DENIED,
        f"User: {caller_arn} is not authorized to perform: {permission} on resource: {resource}",
    )


def limit_exceeded_error(what: str, quota: int) -> IamError:
    return IamError(IamErrorCode.LIMIT_EXCEEDED, f"Cannot exceed quota for {what}: {quota}")


def require_deletable(
    kind: EntityKind,
    *,
    access_keys: int,
    inline: int,
    attached: int,
    groups: int,
    members: int,
    other_versions: int,
) -> None:
    """Raise DeleteConflict if an entity still has dependents. AWS never deletes them implicitly."""
    for count, what in (
        (access_keys, "must delete access keys first"),
        (inline, "must delete policies first"),
        (attached, "must detach all policies first"),
        (groups, "must remove users from group first"),
        (members, _HAS_MEMBERS_MESSAGES.get(kind.letter, "")),
    ):
        if count:
            raise IamError(IamErrorCode.DELETE_CONFLICT, f"Cannot delete entity, {what}.")
    if other_versions:
        raise IamError(
            IamErrorCode.DELETE_CONFLICT,
            "This policy has more than one version. Before you delete a policy, you must delete "
            "the policy's versions. The default version is deleted with the policy.",
        )


_HAS_MEMBERS_MESSAGES: Final = {
    USER.letter: "must delete access keys first",
    GROUP.letter: "must remove users from group first",
    POLICY.letter: "must detach from all entities first",
}


def policy_size(document: str) -> int:
    """Return a policy's size as IAM's limits count it: characters other than whitespace."""
    return len("".join(document.split()))


def check_inline_policy_sizes(kind: EntityKind, sizes: int) -> None:
    """Raise LimitExceeded if the total size of an entity's inline policies is over the limit."""
    if sizes > kind.inline_size_max:
        raise IamError(
            IamErrorCode.LIMIT_EXCEEDED,
            f"Maximum policy size of {kind.inline_size_max} bytes exceeded for {kind.word}",
        )


def parse_identity_policy(document: str) -> Policy:
    """Parse the policy of a user, group, role or session.

    Raises IamError (MalformedPolicyDocument).
    """
    try:
        return validate_identity_policy(document.encode())
    except MalformedPolicy as error:
        raise IamError(IamErrorCode.MALFORMED_POLICY, error.identity_message) from error


def parse_trust_policy(document: str) -> Policy:
    """Parse a role's trust policy. Raises IamError (MalformedPolicyDocument)."""
    if policy_size(document) > TRUST_POLICY_SIZE_MAX:
        raise limit_exceeded_error("ACLSizePerRole", TRUST_POLICY_SIZE_MAX)
    try:
        return validate_trust_policy(document.encode())
    except MalformedPolicy as error:
        raise IamError(IamErrorCode.MALFORMED_POLICY, str(error)) from error
