"""The environment variables that point AWS clients at a sandbox, and at nothing else."""

import os
import shlex
from collections.abc import Mapping
from typing import Final
from urllib.parse import urlsplit

from ops.config.credentials import Credentials, Secret

_OVERRIDING_PREFIXES: Final = (
    *("AWS_ENDPOINT", "AWS_S3_ENDPOINT", "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "AWS_USE_"),
    *("AWS_PROFILE", "AWS_DEFAULT_PROFILE", "AWS_ACCOUNT_ID", "AWS_CREDENTIAL_"),
    *("AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN", "AWS_ACCESS_KEY", "AWS_SECRET_KEY"),
    *("AWS_ROLE_", "AWS_WEB_IDENTITY_", "AWS_CONTAINER_"),
)
"""Variables that give a client another endpoint or identity, or conflict with a custom endpoint."""


def client_variables(
    environ: Mapping[str, str], endpoint: str, credentials: Credentials, region: str
) -> dict[str, str | None]:
    """Return the changes that `environ` needs. None means that a variable must be unset."""
    changes: dict[str, str | None] = {
        name: None
        for name in environ
        if name.startswith(_OVERRIDING_PREFIXES) and name.isidentifier()
    }
    changes |= {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_ACCESS_KEY_ID": credentials.access_key,
        "AWS_SECRET_ACCESS_KEY": str(credentials.secret_key),
        "AWS_REGION": region,
        "AWS_DEFAULT_REGION": region,
        # The default profile can name endpoints and roles too.
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    bypassed = environ.get("no_proxy") or environ.get("NO_PROXY")
    if bypassed != "*" and any(name.lower() in ("http_proxy", "all_proxy") for name in environ):
        hosts = ",".join(filter(None, (bypassed, urlsplit(endpoint).hostname)))
        changes |= {"no_proxy": hosts, "NO_PROXY": hosts}
    return changes


def dead_endpoint_variables(environ: Mapping[str, str]) -> dict[str, str | None]:
    """Return environment changes that make clients fail. Unset variables would lead them to AWS."""
    invalid = "the sandbox did not start"  # with spaces, so that it is never part of a host name
    return client_variables(environ, invalid, Credentials(invalid, Secret(invalid)), invalid)


def format_exports(changes: Mapping[str, str | None]) -> str:
    """Return the changes as commands for a POSIX shell, which also work if joined into one line."""
    return "\n".join(
        f"unset {name};" if value is None else f"export {name}={shlex.quote(value)};"
        for name, value in changes.items()
    )
