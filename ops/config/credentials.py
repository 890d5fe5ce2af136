"""Reads and validates root's credentials and other secrets."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from ops.config.environment import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, reject_unknown_variables
from ops.config.errors import ConfigError

_SECRET_KEY = re.compile(r"[!-~]{8,128}")


class Secret(str):
    """Text that no `repr` shows."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "Secret('…')"


NO_SECRET = Secret()


@dataclass(frozen=True, slots=True)
class Credentials:
    """The root account's key pair."""

    access_key: str
    secret_key: Secret


def credentials_from(environ: Mapping[str, str]) -> Credentials | None:
    """Root credentials from the environment, if both are set; ConfigError for anything odd."""
    reject_unknown_variables(environ)
    access_key, secret_key = environ.get(ROOT_ACCESS_KEY), environ.get(ROOT_SECRET_KEY)
    if access_key is None and secret_key is None:
        return None
    if access_key is None or secret_key is None:
        raise ConfigError(f"{ROOT_ACCESS_KEY} and {ROOT_SECRET_KEY} go together")
    return checked_credentials(access_key, secret_key)


def checked_credentials(access_key: object, secret_key: object) -> Credentials:
    """A key pair from outside; ConfigError for one that could not be signed with."""
    if not isinstance(access_key, str) or not isinstance(secret_key, str):
        raise ConfigError("access key and secret key must be text")
    if not (3 <= len(access_key) <= 128 and access_key.isalnum() and access_key.isascii()):
        raise ConfigError(f"{ROOT_ACCESS_KEY} must be 3 to 128 letters and digits")
    if not _SECRET_KEY.fullmatch(secret_key):
        raise ConfigError(
            f"{ROOT_SECRET_KEY} must be 8 to 128 printable ASCII characters without spaces"
        )
    return Credentials(access_key, Secret(secret_key))


def read_authorization(file: Path | None) -> Secret:
    """The one line of a file with a secret; "" for none. Raises ConfigError."""
    if file is None:
        return NO_SECRET
    try:
        text = file.read_text().strip()
    except (OSError, UnicodeDecodeError) as error:
        reason = getattr(error, "strerror", None) or "it is no text"
        raise ConfigError(f"{file} cannot be read: {reason}") from None
    if not text or not text.isprintable() or not text.isascii():
        raise ConfigError(f"{file} must hold one line, like: Bearer TOKEN")
    return Secret(text)
