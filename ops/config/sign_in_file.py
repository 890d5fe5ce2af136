"""The JSON file of `--sign-in FILE`: an OpenID Connect provider that people sign in to the console with.

{"issuer": "https://login.example.com/realms/main", "client_id": "ostraka-console",
 "client_secret_file": "client-secret", "console_url": "https://console.example.com",
 "roles": ["arn:aws:iam::000000000000:role/staff"], "name": "Example",
 "scopes": ["openid", "profile", "email", "groups"]}

The secret, the name and the scopes are optional. Paths may be relative to the file.
"""

import re
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import msgspec

from gateway.domain.identity.iam import PROVIDER_URL_PATTERN, parse_role_arn
from gateway.http_client.client import is_loopback_http
from ops.config.errors import ConfigError
from ops.config.gateway import check_base_url
from ops.config.sign_in_settings import DEFAULT_SCOPES, SignInSettings
from placement.runtime.paths import is_regular_file
from placement.runtime.user_files import UserFileError, read_json_file

_SCOPE_PATTERN: Final = re.compile(r"[!#-\[\]-~]+")
"""The syntax of a scope (RFC 6749, 3.3): printable ASCII without spaces, quotes and backslashes."""


class _SignInFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    issuer: str
    client_id: str
    console_url: str
    roles: tuple[str, ...]
    client_secret_file: str = ""
    name: str = ""
    scopes: tuple[str, ...] = DEFAULT_SCOPES


def read_sign_in_file(path: Path | None) -> SignInSettings | None:
    """Read and validate the `--sign-in` file, or return None without a path. Raises ConfigError."""
    if path is None:
        return None
    option = f"--sign-in {path}"
    try:
        content = read_json_file(path, _SignInFile)
    except UserFileError as error:
        raise ConfigError(f"{option}: {error.reason}") from error
    check_base_url(f"{option}: console_url", content.console_url)
    if not PROVIDER_URL_PATTERN.fullmatch(content.issuer):
        raise ConfigError(f"{option}: issuer must be like https://login.example.com/realms/main")
    for name, url in (("issuer", content.issuer), ("console_url", content.console_url)):
        parts = urlsplit(url)
        if parts.scheme != "https" and not is_loopback_http(parts):
            raise ConfigError(
                f"{option}: {name} must begin with https, unless its host is this machine"
            )
    if not content.client_id or not content.client_id.isprintable():
        raise ConfigError(
            f"{option}: client_id must be the ID under which the console is registered at the "
            "provider"
        )
    for role in content.roles:
        if parse_role_arn(role) is None:
            raise ConfigError(f"{option}: {role!r} is not the ARN of a role")
    if not content.roles:
        raise ConfigError(f"{option}: roles must list at least one role that trusts the provider")
    if "openid" not in content.scopes or not all(map(_SCOPE_PATTERN.fullmatch, content.scopes)):
        raise ConfigError(
            f'{option}: scopes must include "openid" and have one scope in each string.'
            ' Example: ["openid", "profile", "email", "groups"]'
        )
    secret = (
        path.absolute().parent / content.client_secret_file if content.client_secret_file else None
    )
    if secret is not None and not is_regular_file(secret):
        raise ConfigError(f"{option}: {secret} is not a file")
    return SignInSettings(
        content.name or urlsplit(content.issuer).hostname or "",
        content.issuer,
        content.client_id,
        content.console_url.rstrip("/"),
        content.roles,
        str(secret or ""),
        content.scopes,
    )
