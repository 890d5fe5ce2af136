"""Decides whether a port on 0.0.0.0 also accepts IPv6."""

import ipaddress
import os

from ops.config.environment import ADDRESSES
from ops.config.errors import ConfigError


def listens_on_both_families(host: str) -> bool:
    """Return whether `host` is the IPv4 wildcard and others use IPv6. Raises ConfigError."""
    if host != "0.0.0.0":  # noqa: S104 - only compared, not bound
        return False
    addresses = filter(None, os.environ.get(ADDRESSES, "").split(","))
    try:
        return 6 in {ipaddress.ip_address(address.strip()).version for address in addresses}
    except ValueError as error:
        raise ConfigError(
            f"{ADDRESSES}: {error}. List IP addresses, separated by commas"
        ) from error


def choose_rpc_host(host: str) -> str:
    """Return the host for an RPC server's listener. To asyncio, an empty host means both families."""
    return "" if listens_on_both_families(host) else host
