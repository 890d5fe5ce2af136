"""Join tokens, each of which admits one machine to a cluster within an hour.

A token contains the address of a machine in the cluster, the fingerprint of the cluster's CA, and a
secret. The machine that issued it stores only the secret's hash, as a file name.
"""

import base64
import binascii
import hashlib
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from ops.store.directory import flush_directory, write_durably
from placement.runtime.clock import Randomness

LIFETIME_SECONDS = 3600.0
_SECRET_SIZE_BYTES: Final = 16
_VERSION: Final = 1
_ID_LENGTH: Final = 12


class TokenRejected(Exception):
    """A machine may not join with this token. The message is for the operator."""


class JoinToken(msgspec.Struct, frozen=True, array_like=True):
    """The decoded join token that is passed to `ostraka up --join`."""

    version: int
    host: str
    port: int
    fingerprint: bytes
    secret: bytes

    def __repr__(self) -> str:
        return f"Token({self.host}:{self.port})"

    def __str__(self) -> str:
        return base64.urlsafe_b64encode(msgspec.msgpack.encode(self)).decode().rstrip("=")

    @classmethod
    def parse(cls, text: str) -> JoinToken:
        """Decode a token as `ostraka invite` prints it. Raises TokenRejected."""
        text = text.strip()
        try:
            data = base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
            token = msgspec.msgpack.decode(data, type=cls)
        except binascii.Error, ValueError:
            raise TokenRejected(
                "the token is incomplete or malformed. Copy the whole line that `ostraka invite` "
                "prints"
            ) from None
        if token.version != _VERSION:
            raise TokenRejected(
                "the token was created by another version of Ostraka. Use the same version on all "
                "machines"
            )
        return token


class _StoredTokenRecord(msgspec.Struct):
    until_ns: int
    machine: str = ""


def issue_token(
    directory: Path, host: str, port: int, fingerprint: bytes, now_ns: int, randomness: Randomness
) -> JoinToken:
    """Create a token, and delete the expired ones. Raises OSError."""
    for file in directory.iterdir():
        if _read_token_record(file).until_ns < now_ns:
            file.unlink(missing_ok=True)
    token = JoinToken(_VERSION, host, port, fingerprint, randomness.token(_SECRET_SIZE_BYTES))
    _write_token_record(
        _token_file_path(directory, token.secret),
        _StoredTokenRecord(now_ns + int(LIFETIME_SECONDS * 1e9)),
    )
    return token


class TokenInfo(NamedTuple):
    """A valid token without its secret. `machine` has used it, and may use it again."""

    id: str
    until_ns: int
    machine: str


def list_tokens(directory: Path, now_ns: int) -> list[TokenInfo]:
    """Return the tokens that have not expired, oldest first. Raises OSError."""
    records = {file.name[:_ID_LENGTH]: _read_token_record(file) for file in directory.iterdir()}
    tokens = (TokenInfo(name, one.until_ns, one.machine) for name, one in records.items())
    return sorted((one for one in tokens if one.until_ns >= now_ns), key=lambda one: one.until_ns)


def revoke_tokens(directory: Path, id_or_token: str | None = None) -> int:
    """Delete one token, or all, and return how many there were. Raises TokenRejected and OSError."""
    wanted = id_or_token
    if wanted is not None and len(wanted) > _ID_LENGTH:
        wanted = _token_file_path(directory, JoinToken.parse(wanted).secret).name[:_ID_LENGTH]
    files = [file for file in directory.iterdir() if wanted in (None, file.name[:_ID_LENGTH])]
    for file in files:
        file.unlink(missing_ok=True)
    flush_directory(directory)
    return len(files)


def redeem_token(directory: Path, secret: bytes, machine: str, now_ns: int) -> None:
    """Bind the token to `machine`, so that no other machine can use it. Raises TokenRejected."""
    invitation = check_token(directory, secret, machine, now_ns)
    invitation.machine = machine
    _write_token_record(_token_file_path(directory, secret), invitation)


def check_token(directory: Path, secret: bytes, machine: str, now_ns: int) -> _StoredTokenRecord:
    """Return the stored record of a token without using the token up. Raises TokenRejected."""
    invitation = _read_token_record(_token_file_path(directory, secret))
    if invitation.until_ns < now_ns:
        raise TokenRejected(
            "the token is unknown or older than an hour. Run `ostraka invite` for a new one"
        )
    if invitation.machine not in ("", machine):
        raise TokenRejected(
            f"the token was already used by {invitation.machine}. Run `ostraka invite` once for "
            "each machine"
        )
    return invitation


def _token_file_path(directory: Path, secret: bytes) -> Path:
    return directory / hashlib.sha256(secret).hexdigest()


def _read_token_record(file: Path) -> _StoredTokenRecord:
    try:
        return msgspec.json.decode(file.read_bytes(), type=_StoredTokenRecord)
    except OSError, msgspec.MsgspecError:
        return _StoredTokenRecord(0)


def _write_token_record(file: Path, invitation: _StoredTokenRecord) -> None:
    write_durably(file, msgspec.json.encode(invitation))
