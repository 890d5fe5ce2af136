"""The JSON file of `--vault FILE`: how to reach HashiCorp Vault.

{"url": "https://vault.example.com:8200", "token_file": "/run/vault/token", "mount": "transit",
 "namespace": "", "ca_file": "", "default_key": "aws-s3"}: the first two are needed. Paths may be relative to the file.
"""

from pathlib import Path
from urllib.parse import urlsplit

import msgspec

from gateway.http_client.client import is_loopback_http
from gateway.kms.settings import VaultSettings
from ops.config.errors import ConfigError
from ops.errors import convert_errors
from placement.runtime.paths import is_regular_file
from placement.runtime.user_files import UserFileError, read_json_file


class _VaultFile(VaultSettings, frozen=True, forbid_unknown_fields=True):
    """The settings as the file has them, with paths that may be relative."""


def read_vault_file(path: Path | None) -> VaultSettings | None:
    """Read and validate the `--vault` file, or return None without a path. Raises ConfigError."""
    if path is None:
        return None
    try:
        content = read_json_file(path, _VaultFile)
    except UserFileError as error:
        raise ConfigError(f"--vault {path}: {error.reason}") from error
    with convert_errors(ValueError, to=ConfigError, about=f"--vault {path}"):
        parts = urlsplit(content.url)
        host = parts.hostname or ""
    if parts.scheme not in ("http", "https") or not host:
        raise ConfigError(f"--vault {path}: {content.url!r} is not an http or https address")
    if parts.scheme == "http" and not is_loopback_http(parts):
        raise ConfigError(
            f"--vault {path}: url must use https unless Vault runs on this machine, because it "
            "carries data keys"
        )
    if not content.mount.strip("/"):
        raise ConfigError(f"--vault {path}: mount must not be empty")
    directory = path.absolute().parent
    token, ca = (
        directory / content.token_file,
        directory / content.ca_file if content.ca_file else None,
    )
    for file in (token, ca):
        if file is not None and not is_regular_file(file):
            raise ConfigError(f"--vault {path}: {file} is not a file")
    paths = {"token_file": str(token), "ca_file": str(ca or "")}
    return VaultSettings(**(msgspec.structs.asdict(content) | paths))
