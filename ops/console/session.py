"""Encrypts console sessions and pending sign-ins into cookies, so that no process stores them."""

import binascii
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Final, TypeVar

import msgspec

from gateway.metadata.errors import SecretDecryptionFailed
from gateway.metadata.sealing import SealingKey
from placement.runtime.clock import Clock, Randomness

SESSION_SECONDS: Final = 12 * 3600
SIGN_IN_SECONDS: Final = 600
"""The time that a user has to sign in at the identity provider."""
_SESSION_COOKIE_PURPOSE: Final = b"console session"
_SIGN_IN_COOKIE_PURPOSE: Final = b"console sign-in"
T = TypeVar("T", "Session", "PendingSignIn")


class Session(msgspec.Struct, frozen=True, array_like=True):
    """A signed-in user's credentials and permissions, as stored in the session cookie.

    `expires_ms` is Unix time. `token` is the session token of temporary credentials. `is_operator`
    is whether the admin API accepts the credentials, or None in a cookie from version 0.1.0.
    `can_manage_users` is whether they can list IAM users, and `is_root` whether they are the
    account's root credentials. `person` is the name given by an identity provider, and `name` is
    the IAM user name.
    """

    access_key: str
    secret_key: str
    expires_ms: int
    token: str = ""
    is_operator: bool | None = None
    can_manage_users: bool = False
    is_root: bool = False
    person: str = ""
    name: str = ""
    is_ldap_user: bool = False
    is_observer: bool = False

    def __repr__(self) -> str:
        return f"Session({self.access_key!r})"

    @property
    def expires(self) -> str:
        """The session's expiration time in ISO 8601 format."""
        return datetime.fromtimestamp(self.expires_ms / 1000, UTC).isoformat(timespec="seconds")


class PendingSignIn(msgspec.Struct, frozen=True, array_like=True):
    """An OpenID Connect sign-in that awaits the provider's response. `back` is the page to open."""

    state: str
    nonce: str
    verifier: str
    back: str
    expires_ms: int = 0

    def __repr__(self) -> str:
        return "PendingSignIn(…)"


class SessionCookies:
    """Encrypts and decrypts console cookies. Processes that share a key accept the same cookies."""

    def __init__(
        self, key: bytes | Callable[[], bytes], clock: Clock, randomness: Randomness
    ) -> None:
        """`key` is 32 bytes long, or is a function that returns the current cluster key."""
        self._read_key = key if callable(key) else lambda: key
        self._clock = clock
        self._randomness = randomness

    def begin(self, session: Session) -> str:
        """Return the cookie value for a session.

        The session expires with its credentials, or after SESSION_SECONDS if that is sooner.
        """
        latest = self._clock.now_ms() + SESSION_SECONDS * 1000
        expires_ms = min(session.expires_ms or latest, latest)
        bounded = msgspec.structs.replace(
            session, expires_ms=expires_ms, is_operator=bool(session.is_operator)
        )
        return self._seal(bounded, _SESSION_COOKIE_PURPOSE)

    def find(self, cookie: str) -> Session | None:
        """Decrypt a session cookie. Return None if it is invalid or has expired."""
        return self._unseal(cookie, Session, _SESSION_COOKIE_PURPOSE)

    def encrypt_pending_sign_in(self, pending: PendingSignIn) -> str:
        """Return the cookie value for a pending sign-in, valid for SIGN_IN_SECONDS."""
        expires_ms = self._clock.now_ms() + SIGN_IN_SECONDS * 1000
        return self._seal(
            msgspec.structs.replace(pending, expires_ms=expires_ms), _SIGN_IN_COOKIE_PURPOSE
        )

    def decrypt_pending_sign_in(self, cookie: str) -> PendingSignIn | None:
        """Decrypt a pending sign-in cookie. Return None if it is invalid or has expired."""
        return self._unseal(cookie, PendingSignIn, _SIGN_IN_COOKIE_PURPOSE)

    def _seal(self, value: msgspec.Struct, purpose: bytes) -> str:
        sealed = SealingKey(self._read_key()).seal(
            msgspec.msgpack.encode(value), purpose, self._randomness
        )
        return urlsafe_b64encode(sealed).decode()

    def _unseal(self, cookie: str, kind: type[T], purpose: bytes) -> T | None:
        try:
            plaintext = SealingKey(self._read_key()).open(urlsafe_b64decode(cookie), purpose)
            value = msgspec.msgpack.decode(plaintext, type=kind)
        except binascii.Error, ValueError, SecretDecryptionFailed, msgspec.MsgspecError:
            return None
        return value if value.expires_ms > self._clock.now_ms() else None
