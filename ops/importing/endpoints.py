"""The address and keys of the source and the destination of an import."""

import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from gateway.s3.signing import SigningCredentials
from ops.config.errors import ConfigError

REGION_PATTERN: Final = re.compile("[A-Za-z0-9_-]{1,64}")
_AWS_URL_PATTERN: Final = re.compile(
    r"(https?://s3(?:-fips)?(?:\.dualstack)?)(?:[.-][a-z0-9-]+)?(\.amazonaws\.com(?:\.cn)?(?::\d+)?)"
)
Keys = tuple[str, str, str]
"""An access key, its secret, and a session token or ""."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """An S3 store. `url` has no path.

    `ca_file` names the CA certificates that verify an HTTPS server, or is "" for the system's. With
    `is_pinned`, it is the server's own certificate, which is trusted for any host name.
    `read_keys` returns the current keys after the old ones have expired, or raises ConfigError.
    """

    url: str
    credentials: SigningCredentials
    ca_file: str = ""
    is_pinned: bool = False
    read_keys: Callable[[], Keys] | None = None
    is_requester_paying: bool = False
    is_direct: bool = False  # the store on this machine, which no proxy is used for

    def in_region(self, region: str) -> Endpoint:
        """Return the endpoint of another region. The host is never taken from a response."""
        aws = _AWS_URL_PATTERN.fullmatch(self.url)
        url = f"{aws[1]}.{region}{aws[2]}" if aws else self.url
        return replace(self, url=url, credentials=self.credentials._replace(region=region))

    def with_keys(self, keys: Keys) -> Endpoint:
        access_key, secret_key, token = keys
        region = self.credentials.region
        return replace(self, credentials=SigningCredentials(access_key, secret_key, region, token))


def read_profile_keys(name: str) -> Keys:
    """Return the keys of a profile of the aws CLI, renewed if necessary. Raises ConfigError."""
    from botocore.exceptions import BotoCoreError, ClientError
    from botocore.session import Session

    try:
        session = Session(profile=name)
        for fallback in ("container-role", "iam-role"):  # only the profile itself may ask for them
            session.get_component("credential_provider").remove(fallback)
        if (credentials := session.get_credentials()) is None:
            raise ConfigError(f"the AWS profile {name} has no keys")
        keys = credentials.get_frozen_credentials()
    except (BotoCoreError, ClientError, OSError, ValueError, RuntimeError) as error:
        raise ConfigError(f"the AWS profile {name} cannot be used: {error}") from None
    return keys.access_key or "", keys.secret_key or "", keys.token or ""
