"""Console sessions and sign-ins under way, sealed into cookies. No process stores them."""

import binascii
from base64 import urlsafe_b64decode, urlsafe_b64encode
from datetime import UTC, datetime
from typing import Final, TypeVar

import msgspec

from gateway.metadata.errors import UnsealFailed
from gateway.metadata.sealing import SealingKey
from placement.runtime.clock import Clock, Randomness

SESSION_SECONDS: Final = 12 * 3600
SIGN_IN_SECONDS: Final = 600
"""How long people may take at their provider's page."""
_SESSION: Final = b"console session"
_SIGN_IN: Final = b"console sign-in"
T = TypeVar("T")


class Session(msgspec.Struct, frozen=True, array_like=True):
    """`expires_ms` counts since 1970; `token` belongs to temporary credentials; `operates`: the admin
    port takes them (None: version 0.1.0 began the session, and did not ask); `manages`: IAM lets them see users; `is_root`: they are
    the account's. `person` signed in with a provider. `name` is the user's."""

    access_key: str
    secret_key: str
    expires_ms: int
    token: str = ""
    operates: bool | None = None
    manages: bool = False
    is_root: bool = False
    person: str = ""
    name: str = ""

    def __repr__(self) -> str:
        return f"Session({self.access_key!r})"

    @property
    def ends(self) -> str:
        """When it is over, in ISO 8601."""
        return datetime.fromtimestamp(self.expires_ms / 1000, UTC).isoformat(timespec="seconds")


class Begun(msgspec.Struct, frozen=True, array_like=True):
    """A sign-in whose answer the provider has still to give; `back` is the page that was wanted."""

    state: str
    nonce: str
    verifier: str
    back: str
    expires_ms: int = 0

    def __repr__(self) -> str:
        return "Begun(…)"


class Sessions:
    """Seals and opens cookies. Processes with the same key take each other's."""

    def __init__(self, key: bytes, clock: Clock, randomness: Randomness) -> None:
        """`key` has 32 bytes."""
        self._sealing = SealingKey(key, name="console")
        self._clock = clock
        self._randomness = randomness

    def begin(self, session: Session) -> str:
        """The cookie's value. The session ends with its credentials, at the latest after its time."""
        latest = self._clock.now_ms() + SESSION_SECONDS * 1000
        ends = min(session.expires_ms or latest, latest)
        told = msgspec.structs.replace(session, expires_ms=ends, operates=bool(session.operates))
        return self._seal(told, _SESSION)

    def find(self, cookie: str) -> Session | None:
        """None when it is none of ours, or over."""
        session = self._open(cookie, Session, _SESSION)
        return (
            session if session is not None and session.expires_ms > self._clock.now_ms() else None
        )

    def begin_sign_in(self, begun: Begun) -> str:
        """The cookie's value."""
        expires_ms = self._clock.now_ms() + SIGN_IN_SECONDS * 1000
        return self._seal(msgspec.structs.replace(begun, expires_ms=expires_ms), _SIGN_IN)

    def find_sign_in(self, cookie: str) -> Begun | None:
        """None when it is none of ours, or took too long."""
        begun = self._open(cookie, Begun, _SIGN_IN)
        return begun if begun is not None and begun.expires_ms > self._clock.now_ms() else None

    def _seal(self, value: msgspec.Struct, belongs_to: bytes) -> str:
        sealed = self._sealing.seal(msgspec.msgpack.encode(value), belongs_to, self._randomness)
        return urlsafe_b64encode(sealed).decode()

    def _open(self, cookie: str, kind: type[T], belongs_to: bytes) -> T | None:
        try:
            opened = self._sealing.open(urlsafe_b64decode(cookie), belongs_to)
            return msgspec.msgpack.decode(opened, type=kind)
        except (binascii.Error, ValueError, UnsealFailed, msgspec.MsgspecError):
            return None
