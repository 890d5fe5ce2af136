"""Stores and loads the root credentials in DIR/credentials.json."""

import contextlib
import json
from pathlib import Path

from ops.config.credentials import Credentials, Secret, validate_credentials
from ops.config.environment import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from ops.config.errors import ConfigError
from ops.store.directory import (
    DamagedFileError,
    MigrationStage,
    StoreDirectory,
    StoreDirectoryError,
    read_checked_json,
    write_durably,
)
from placement.runtime.clock import Randomness
from placement.runtime.paths import path_exists
from storage_node.formats.checked_fields import has_checksum, has_valid_checksum, with_checksum

_CURRENT_ROOT_KEY_NAME = "current-root-access-key"
_PRINT_PENDING_NAME = "root-key-unshown"
"""A flag file in DIR/run that exists until a successful start has printed new root credentials."""
_ACCESS_KEY_ALPHABET = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"
_SECRET_ALPHABET = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"


def root_credentials(
    directory: StoreDirectory, given: Credentials | None, randomness: Randomness
) -> tuple[Credentials, bool]:
    """Return the given, stored or newly generated root credentials, in that order of preference.

    The second value is True for generated credentials that no start has printed yet. Generated
    credentials are stored with mode 0600. Given credentials are not stored.
    """
    if given is not None:
        return given, False
    path, print_pending = directory.path / "credentials.json", directory.run / _PRINT_PENDING_NAME
    if path_exists(path):
        try:
            content = read_checked_json(path)
            stored = validate_credentials(content["access_key"], content["secret_key"])
            # written by an earlier release, or the field name is damaged
            if not has_checksum(content):
                with contextlib.suppress(OSError):
                    write_credentials(path, stored)
            return stored, path_exists(print_pending)
        except DamagedFileError as error:
            raise StoreDirectoryError(
                f"{error}: restore it from a copy, or remove it to generate new root credentials"
            ) from error
        except KeyError as error:
            raise StoreDirectoryError(f"{path} has no field {error}") from error
        except (ValueError, TypeError, ConfigError) as error:
            raise StoreDirectoryError(f"{path} is not readable: {error}") from error
    credentials = new_credentials(randomness)
    print_pending.touch(mode=0o600)
    write_credentials(path, credentials)
    return credentials, True


def write_credentials(path: Path, credentials: Credentials) -> None:
    fields = {"access_key": credentials.access_key, "secret_key": str(credentials.secret_key)}
    write_durably(path, json.dumps(with_checksum(fields)).encode())


def mark_credentials_printed(directory: StoreDirectory) -> None:
    """Record that the new root credentials were printed, so that later starts do not print them."""
    (directory.run / _PRINT_PENDING_NAME).unlink(missing_ok=True)


def new_credentials(randomness: Randomness) -> Credentials:
    return Credentials(
        _random_text(randomness, 20, _ACCESS_KEY_ALPHABET),
        Secret(_random_text(randomness, 40, _SECRET_ALPHABET)),
    )


def _random_text(randomness: Randomness, length: int, alphabet: bytes) -> str:
    # The length of both alphabets is a power of two, so the remainder is unbiased.
    return bytes(alphabet[byte % len(alphabet)] for byte in randomness.token(length)).decode()


def load_credentials(path: Path) -> Credentials:
    """Load the root credentials of a store, for `ostraka admin --dir`. Raises ConfigError."""
    file = path / "credentials.json"
    try:
        content = json.loads(file.read_bytes())
        if has_checksum(content) and not has_valid_checksum(content):
            raise ValueError("it is damaged")
        return Credentials(content["access_key"], Secret(content["secret_key"]))
    except PermissionError:
        raise ConfigError(
            f"{file} is readable only by the store's user: run this as that user, or with sudo"
        ) from None
    except FileNotFoundError:
        if any(path_exists(path / stage.value) for stage in MigrationStage):
            raise ConfigError(
                f"{path} has no stored root credentials because the store gets them from its "
                f"environment: set {ROOT_ACCESS_KEY} and {ROOT_SECRET_KEY}"
            ) from None
        raise ConfigError(
            f"{path} is not a store: give --dir the directory of `ostraka serve` or `ostraka up`"
        ) from None
    except OSError as error:
        raise ConfigError(f"{file}: {error.strerror}") from error
    except (ValueError, KeyError, TypeError) as error:
        raise ConfigError(f"{file} holds no credentials") from error


def record_current_root_key(run: Path, access_key: str | None) -> None:
    """Record the access key that has replaced the configured one, if any. Raises OSError."""
    if access_key is None:
        (run / _CURRENT_ROOT_KEY_NAME).unlink(missing_ok=True)
    else:
        (run / _CURRENT_ROOT_KEY_NAME).write_text(access_key)


def read_current_root_key(run: Path) -> str:
    """Return the access key that has replaced the configured one, or "" if none is recorded."""
    with contextlib.suppress(OSError, ValueError):
        return (run / _CURRENT_ROOT_KEY_NAME).read_text()
    return ""
