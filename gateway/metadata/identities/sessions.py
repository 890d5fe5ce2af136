"""Session tokens: encrypted with the cluster key and self-contained, so nothing is stored.

A token names its account and its user or role. Their policies are read when the token is used, so
revoking a permission or deleting a role also affects existing sessions.
"""

import binascii
from base64 import b64decode, urlsafe_b64encode
from typing import NamedTuple

import msgspec

from gateway.domain.ldap.accounts import is_ldap_user_id
from gateway.metadata.errors import SecretDecryptionFailed
from gateway.metadata.identities.credentials import CredentialFactory
from gateway.metadata.identities.records import SessionRecord
from gateway.metadata.records import RecordError, decode, encode
from gateway.s3.authentication import TEMPORARY_KEY_PREFIX
from gateway.s3.message import NO_PROVENANCE, Provenance

TOKEN_LENGTH_MAX = 8192
SESSION_SECONDS_MAX = 7 * 86_400
LDAP_SESSION_SECONDS_MAX = 365 * 86_400
LIMITED_ROOT_ID = "root"
"""The entity of root's sessions with a policy. Earlier releases, which would ignore it, reject them."""
_CLOCK_SKEW_SECONDS = 900


class NewSession(NamedTuple):
    """Newly issued temporary credentials."""

    access_key: str
    secret: str
    token: str
    expires_ms: int

    def __repr__(self) -> str:
        return f"NewSession({self.access_key!r})"


class SessionTokens:
    """Issues and decrypts session tokens."""

    def __init__(self, credentials: CredentialFactory) -> None:
        self._credentials = credentials

    def issue(
        self,
        account_id: str,
        entity_id: str,
        lifetime_seconds: int,
        *,
        name: str = "",
        policy: bytes = b"",
        ends_ms: int = 0,
        requester: str = "",
        source_key: str = "",
        source_digest: bytes = b"",
        provenance: Provenance = NO_PROVENANCE,
    ) -> NewSession:
        """Issue temporary credentials for an account's root, a user or a role.

        `policy` is a compressed session policy. A nonzero `ends_ms` is the latest expiry of these
        credentials and of any derived from them. `source_key` and `source_digest` tie the session
        to an access key (see `SessionRecord`).
        """
        access_key, secret = (
            self._credentials.new_access_key(TEMPORARY_KEY_PREFIX),
            self._credentials.new_secret(),
        )
        issued_ms = self._credentials.now_ms()
        expires_ms = issued_ms + lifetime_seconds * 1000
        expires_ms = min(expires_ms, ends_ms or expires_ms)
        record = SessionRecord(
            account_id=account_id,
            entity_id=entity_id,
            secret=secret,
            expires_ms=expires_ms,
            name=name,
            policy=policy,
            issued_ms=issued_ms,
            ends_ms=ends_ms,
            requester=requester,
            source_key=source_key,
            source_digest=source_digest,
            revocations=provenance.revocations,
            grant_ids=provenance.grant_ids,
            person=provenance.person,
            provider_id=provenance.provider_id,
            client_id=provenance.client_id,
        )
        sealed = self._credentials.seal(encode(record), _associated_data(access_key))
        return NewSession(access_key, secret, urlsafe_b64encode(sealed).decode(), expires_ms)

    def read(self, access_key: str, token: str) -> SessionRecord | None:
        """Decrypt a session token without checking expiry. Return None if it is invalid.

        A token is valid only with the access key for which it was issued.
        """
        if len(token) > TOKEN_LENGTH_MAX:
            return None
        try:
            sealed = b64decode(token.encode("ascii"), b"-_", validate=True)
            plain, retired_ms = self._credentials.open_token(sealed, _associated_data(access_key))
            session = decode(SessionRecord, plain)
        except SecretDecryptionFailed, RecordError, binascii.Error, ValueError:
            return None
        if retired_ms is None:
            return session
        # A retired key must not be able to forge an administrator's session.
        return (
            msgspec.structs.replace(session, grant_ids=())
            if _may_predate(session, retired_ms)
            else None
        )


def _may_predate(session: SessionRecord, retired_ms: int) -> bool:
    """Return whether the session can have been issued before its cluster key was retired."""
    is_ldap = is_ldap_user_id(session.entity_id)
    seconds = LDAP_SESSION_SECONDS_MAX if is_ldap else SESSION_SECONDS_MAX
    return session.expires_ms <= retired_ms + (seconds + _CLOCK_SKEW_SECONDS) * 1000


def _associated_data(access_key: str) -> bytes:
    return b"session/" + access_key.encode()
