"""Reads and validates root's credentials and other secrets."""

import logging
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from gateway.domain.identity.access_keys import ACCESS_KEY_PATTERN, ACCESS_KEY_RULE
from ops.config.environment import (
    POD_ACCESS_KEY,
    ROOT_ACCESS_KEY,
    ROOT_ACCESS_KEY_FILE,
    ROOT_SECRET_KEY,
    ROOT_SECRET_KEY_FILE,
    ROTATED_SECRETS,
    SOURCE_ACCESS_KEY,
    SOURCE_ACCESS_KEY_FILE,
    SOURCE_SECRET_KEY,
    SOURCE_SECRET_KEY_FILE,
    SOURCE_SESSION_TOKEN,
    SOURCE_SESSION_TOKEN_FILE,
    reject_unknown_variables,
)
from ops.config.errors import ConfigError
from ops.errors import convert_errors
from placement.runtime.paths import path_exists
from placement.runtime.user_files import UserFileError, read_secret_file, read_text_file

_SECRET_KEY_PATTERN = re.compile(r"[!-~]{8,128}")
_MINIO_ROOT_USER = ("MINIO_ROOT_USER", "MINIO_ROOT_USER_FILE", "MINIO_ACCESS_KEY")

_log = logging.getLogger("ostraka.config")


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
    access_key = _read_key(environ, ROOT_ACCESS_KEY, ROOT_ACCESS_KEY_FILE)
    secret_key = _read_key(environ, ROOT_SECRET_KEY, ROOT_SECRET_KEY_FILE)
    if access_key is None and secret_key is None:
        return None
    if access_key is None or secret_key is None:
        raise ConfigError(
            f"{ROOT_ACCESS_KEY} and {ROOT_SECRET_KEY} must be set together, each directly or"
            " through its _FILE variable"
        )
    rotated = environ.get(ROTATED_SECRETS)
    is_from_chart = access_key == environ.get(POD_ACCESS_KEY, "").rstrip()
    if rotated and is_from_chart and path_exists(Path(rotated, "access-key")):
        # Kubernetes replaces both files by switching one link, so resolve it only once.
        directory = Path(rotated, "access-key").resolve().parent
        access_key = read_named_secret(directory / "access-key", ROTATED_SECRETS)
        secret_key = read_named_secret(directory / "secret-key", ROTATED_SECRETS)
    return validate_credentials(access_key, secret_key)


def source_credentials_from_environment(environ: Mapping[str, str]) -> tuple[Credentials, Secret]:
    """Return the keys and the session token ("" if none) of an import's source.

    Raises ConfigError.
    """
    reject_unknown_variables(environ)
    access_key = _read_key(environ, SOURCE_ACCESS_KEY, SOURCE_ACCESS_KEY_FILE)
    secret_key = _read_key(environ, SOURCE_SECRET_KEY, SOURCE_SECRET_KEY_FILE)
    token = _read_key(environ, SOURCE_SESSION_TOKEN, SOURCE_SESSION_TOKEN_FILE) or ""
    if not access_key or not secret_key:
        raise ConfigError(
            f"set {SOURCE_ACCESS_KEY} and {SOURCE_SECRET_KEY} to the keys of the source, each"
            " directly or through its _FILE variable"
        )
    if not (access_key + secret_key + token).isprintable() or not (access_key + token).isascii():
        raise ConfigError("the keys of the source contain invalid characters, such as a line break")
    return Credentials(access_key, Secret(secret_key)), Secret(token)


def _read_key(environ: Mapping[str, str], variable: str, file_variable: str) -> str | None:
    """Return a key from its variable or from the file that `file_variable` names, or None."""
    file = environ.get(file_variable, "").rstrip("\r")
    if not file:
        # An environment file with CRLF line ends leaves a carriage return in each value.
        return environ[variable].rstrip() if variable in environ else None
    if variable in environ:
        raise ConfigError(f"{variable} and {file_variable} are both set. Unset one of them")
    return read_named_secret(file, file_variable)


def read_named_secret(file: str | Path, source: str) -> str:
    """Read a secret from the file that the option or variable `source` names. Raises ConfigError."""
    try:
        return read_secret_file(file)
    except UserFileError as error:
        # Do not echo the path, which may be the secret itself by mistake.
        raise ConfigError(f"the file that {source} names cannot be read: {error.reason}") from None


def credentials_for_store(environ: Mapping[str, str]) -> Credentials | None:
    """Like `credentials_from_environment`, but warn if only MinIO's variables are set.

    They are not used: that would replace the keys of a store that already runs with them in its
    environment, and often with MinIO's well-known default.
    """
    credentials = credentials_from_environment(environ)
    found = next((name for name in _MINIO_ROOT_USER if name in environ), None)
    if credentials is None and found is not None:
        suffix = "_FILE" if found.endswith("_FILE") else ""
        _log.warning(
            "%s is ignored. To keep MinIO's root keys, set %s and %s",
            found,
            ROOT_ACCESS_KEY + suffix,
            ROOT_SECRET_KEY + suffix,
        )
    return credentials


def validate_credentials(
    access_key: object,
    secret_key: object,
    names: tuple[str, str] = (ROOT_ACCESS_KEY, ROOT_SECRET_KEY),
) -> Credentials:
    """Validate root's key pair. Raises ConfigError if requests could not be signed with it.

    `names` are the variables that an error names.
    """
    if not isinstance(access_key, str) or not isinstance(secret_key, str):
        raise ConfigError("the access key and the secret key must be strings")
    if not ACCESS_KEY_PATTERN.fullmatch(access_key):
        raise ConfigError(f"{names[0]} must have {ACCESS_KEY_RULE}")
    if not _SECRET_KEY_PATTERN.fullmatch(secret_key):
        raise ConfigError(f"{names[1]} must be 8 to 128 printable ASCII characters without spaces")
    return Credentials(access_key, Secret(secret_key))


def read_authorization_header(file: Path | None) -> Secret:
    """Read an Authorization header from a one-line file, or return "" without a file."""
    if file is None:
        return NO_SECRET
    with convert_errors(UserFileError, to=ConfigError):
        text = read_text_file(file).lstrip()
    if not text or not text.isprintable() or not text.isascii():
        raise ConfigError(f"{file} must hold one line, like: Bearer TOKEN")
    return Secret(text)
