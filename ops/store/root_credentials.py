"""Root's key pair in DIR/credentials.json."""

import contextlib
import json
from pathlib import Path

from ops.config.credentials import Credentials, Secret, checked_credentials
from ops.config.environment import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from ops.config.errors import ConfigError
from ops.store.directory import (
    Directory,
    DirectoryRefused,
    MarkerDamaged,
    Stage,
    read_fields,
    write_durably,
)
from placement.runtime.clock import Randomness
from storage_node.formats.checked_fields import has_checksum, is_intact, with_checksum

_UNSHOWN_NAME = "root-key-unshown"
"""In DIR/run from the moment root's key pair is made until a start has succeeded and shown it."""
_ACCESS_KEY_ALPHABET = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"
_SECRET_ALPHABET = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"


def root_credentials(
    directory: Directory, given: Credentials | None, randomness: Randomness
) -> tuple[Credentials, bool]:
    """The root key pair: the environment's, else the stored one, else a new random one. True for one that
    was made here and that no start has shown yet: see `credentials_shown`.

    A new pair is stored with mode 0600. Given ones are not written to disk.
    """
    if given is not None:
        return given, False
    path, unshown = directory.path / "credentials.json", directory.run / _UNSHOWN_NAME
    if path.exists():
        try:
            content = read_fields(path)
            stored = checked_credentials(content["access_key"], content["secret_key"])
            if not has_checksum(content):  # an earlier version wrote it, or the name is damaged
                with contextlib.suppress(OSError):
                    _write_credentials(path, stored)
            return stored, unshown.exists()
        except MarkerDamaged as error:
            raise DirectoryRefused(
                f"{error}: put your copy of it back, or remove it, and root gets a new key pair"
            ) from error
        except KeyError as error:
            raise DirectoryRefused(f"{path} has no {error}") from error
        except (ValueError, TypeError, ConfigError) as error:
            raise DirectoryRefused(f"{path} is not readable: {error}") from error
    credentials = new_credentials(randomness)
    unshown.touch(mode=0o600)
    _write_credentials(path, credentials)
    return credentials, True


def _write_credentials(path: Path, credentials: Credentials) -> None:
    fields = {"access_key": credentials.access_key, "secret_key": str(credentials.secret_key)}
    write_durably(path, json.dumps(with_checksum(fields)).encode())


def credentials_shown(directory: Directory) -> None:
    """The operator has seen root's new key pair: no later start shows it again."""
    (directory.run / _UNSHOWN_NAME).unlink(missing_ok=True)


def new_credentials(randomness: Randomness) -> Credentials:
    """A random key pair."""
    return Credentials(
        _random_text(randomness, 20, _ACCESS_KEY_ALPHABET),
        Secret(_random_text(randomness, 40, _SECRET_ALPHABET)),
    )


def _random_text(randomness: Randomness, length: int, alphabet: bytes) -> str:
    # Both alphabets have a power of two of letters, so the remainder is unbiased.
    return bytes(alphabet[byte % len(alphabet)] for byte in randomness.token(length)).decode()


def load_credentials(path: Path) -> Credentials:
    """Credentials of a store's folder, for `ostraka admin --dir`. Raises ConfigError."""
    file = path / "credentials.json"
    try:
        content = json.loads(file.read_bytes())
        if has_checksum(content) and not is_intact(content):
            raise ValueError("it is damaged")
        return Credentials(content["access_key"], Secret(content["secret_key"]))
    except PermissionError:
        raise ConfigError(
            f"{file} is for the store's user: run this as that user, or with sudo"
        ) from None
    except FileNotFoundError:
        if any((path / stage.value).exists() for stage in Stage):
            raise ConfigError(
                f"{path} keeps no root credentials, as the store was given them: set"
                f" {ROOT_ACCESS_KEY} and {ROOT_SECRET_KEY}"
            ) from None
        raise ConfigError(
            f"{path} is no store: --dir names the folder that `ostraka serve` or `up` was given"
        ) from None
    except OSError as error:
        raise ConfigError(f"{file}: {error.strerror}") from error
    except (ValueError, KeyError, TypeError) as error:
        raise ConfigError(f"{file} holds no credentials") from error
