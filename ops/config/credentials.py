"""Reads and validates root's credentials and other secrets."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from ops.config.environment import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, reject_unknown_variables
from ops.config.errors import ConfigError

_SECRET_KEY = re.compile(r"[!-~]{8,128}")


class Secret(str):
    """A string whose `repr` hides its value."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "Secret('…')"


NO_SECRET = Secret()


@dataclass(frozen=True, slots=True)
class Credentials:
    """The root account's key pair."""

    access_key: str
    secret_key: Secret


def credentials_from_environment(environ: Mapping[str, str]) -> Credentials | None:
    """Return root's credentials from the environment, or None if they are not set.

    Raises ConfigError if they are invalid, or if there is an unknown `OSTRAKA_` variable.
    """
    reject_unknown_variables(environ)
    access_key, secret_key = environ.get(ROOT_ACCESS_KEY), environ.get(ROOT_SECRET_KEY)
    if access_key is None and secret_key is None:
        return None
    if access_key is None or secret_key is None:
        raise ConfigError(f"{ROOT_ACCESS_KEY} and {ROOT_SECRET_KEY} must be set together")
    return validate_credentials(access_key, secret_key)


def validate_credentials(access_key: object, secret_key: object) -> Credentials:
    """Validate root's key pair. Raises ConfigError if requests could not be signed with it."""
    if not isinstance(access_key, str) or not isinstance(secret_key, str):
        raise ConfigError("the access key and the secret key must be strings")
    if not (3 <= len(access_key) <= 128 and access_key.isalnum() and access_key.isascii()):
        raise ConfigError(f"{ROOT_ACCESS_KEY} must be 3 to 128 letters and digits")
    if not _SECRET_KEY.fullmatch(secret_key):
        raise ConfigError(
            f"{ROOT_SECRET_KEY} must be 8 to 128 printable ASCII characters without spaces"
        )
    return Credentials(access_key, Secret(secret_key))


def read_authorization_header(file: Path | None) -> Secret:
    """Read an Authorization header from a one-line file, or return "" without a file."""
    if file is None:
        return NO_SECRET
    try:
        text = file.read_text().strip()
    except (OSError, UnicodeDecodeError) as error:
        reason = getattr(error, "strerror", None) or "it is not UTF-8 text"
        raise ConfigError(f"{file} cannot be read: {reason}") from None
    if not text or not text.isprintable() or not text.isascii():
        raise ConfigError(f"{file} must hold one line, like: Bearer TOKEN")
    return Secret(text)
