"""Chooses the proxy for an outgoing request from the environment. Pure.

The conventional variables count only together with `USE_PROXY`, because many hosts set them for
other programs.
"""

import ipaddress
from base64 import b64encode
from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes, urlsplit

USE_PROXY: Final = "OSTRAKA_USE_PROXY"
_ALWAYS_DIRECT: Final = ("localhost", "127.0.0.0/8", "::1")
_SWITCH_VALUES: Final = {"": False, "0": False, "false": False, "1": True, "true": True}


class Proxy(NamedTuple):
    """An HTTP proxy, and the headers that authenticate to it."""

    host: str
    port: int
    headers: Mapping[str, str]


class ProxySettings(NamedTuple):
    """The proxy for each URL scheme, and the entries of NO_PROXY."""

    proxies: Mapping[str, Proxy]
    exceptions: tuple[str, ...] = ()

    def proxy_for(self, scheme: str, host: str, port: int) -> Proxy | None:
        proxy, host = self.proxies.get(scheme), host.lower().rstrip(".")
        if proxy is None or any(_matches(each, host, port) for each in self.exceptions):
            return None
        return proxy


def parse_proxy_settings(environ: Mapping[str, str]) -> ProxySettings:
    """Parse the proxy variables. Raises ValueError, whose message never includes a password."""

    def read(name: str) -> str:
        return (environ.get(name.lower()) or environ.get(name, "")).strip()

    is_enabled = _SWITCH_VALUES.get(environ.get(USE_PROXY, "").strip().lower())
    if is_enabled is None:
        raise ValueError(f"{USE_PROXY} must be true or false")
    if not is_enabled:
        return ProxySettings({})
    names = {"https": "HTTPS_PROXY", "http": "HTTP_PROXY"}
    proxies = {scheme: _parse_url(name, read(name)) for scheme, name in names.items() if read(name)}
    if not proxies:
        raise ValueError(f"{USE_PROXY} is set without a proxy. Set HTTPS_PROXY or HTTP_PROXY")
    listed = read("NO_PROXY").lower().replace(",", " ").split()
    return ProxySettings(proxies, (*_ALWAYS_DIRECT, *listed))


def _parse_url(variable: str, text: str) -> Proxy:
    invalid = ValueError(f"{variable} must have the form http://[USER:PASSWORD@]HOST[:PORT]")
    try:
        url = urlsplit(text if "://" in text else f"http://{text}")
        port = url.port or 80
    except ValueError:
        raise invalid from None
    if url.scheme != "http" or not url.hostname or url.path.strip("/") or url.query or url.fragment:
        raise invalid
    if url.username is None:
        return Proxy(url.hostname, port, {})
    token = b64encode(unquote_to_bytes(f"{url.username}:{url.password or ''}")).decode()
    return Proxy(url.hostname, port, {"Proxy-Authorization": f"Basic {token}"})


def _matches(entry: str, host: str, port: int) -> bool:
    """Return whether a NO_PROXY entry covers a server. Names are not resolved."""
    if entry.count(":") == 1 or "]:" in entry:
        entry, _, only_port = entry.rpartition(":")
        if only_port != str(port):
            return False
    try:
        return ipaddress.ip_address(host) in ipaddress.ip_network(entry.strip("[]"), strict=False)
    except ValueError:  # one of them is a name
        return entry == "*" or f".{host}".endswith(f".{entry.strip('*.')}")
