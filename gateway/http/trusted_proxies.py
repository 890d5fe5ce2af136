"""Determines a request's real client from the forwarding headers of trusted proxies.

Headers from any other peer are ignored. Sources: RFC 7239 (Forwarded), and X-Forwarded-For, -Proto
and -Host as nginx, HAProxy and cloud load balancers send them.
"""

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from ipaddress import IPv6Address, ip_address, ip_network
from typing import Final, NamedTuple

from gateway.http.error_responses import BAD_FORWARDING, InvalidHttpError

UNKNOWN_ADDRESS: Final = "unknown"
"""The address used when a proxy hides the client's. It matches no network in a policy."""
_HOPS_MAX: Final = 32
"""Maximum number of chained proxies that are followed."""
_ADDRESS_AND_PORT_PATTERN: Final = re.compile(
    r"(?:\[([0-9A-Fa-f:.]+)\]|([0-9.]+))(?::[0-9]{1,5})?", re.ASCII
)
_ADDRESS_CHARACTERS_MAX: Final = 45
_FORWARDED_PARAMETER_PATTERN: Final = re.compile(
    r'[ \t]*(?:([!#$%&\'*+.^_`|~0-9A-Za-z-]+)=(?:"((?:[^"\\]|\\.)*)"|([^\s",;=]*)))?[ \t]*([,;]|$)'
)
_HOST_PATTERN: Final = re.compile(r"[A-Za-z0-9._~%:\[\]-]{1,262}")
_DEFAULT_PORTS: Final = {True: "443", False: "80"}


class ClientInfo(NamedTuple):
    """The client that sent a request: its address, and whether and with which version it used TLS.

    `host` is the host that the client requested, or "" if the Host header is correct.
    """

    remote: str
    secure: bool
    tls_version: str = ""
    host: str = ""


class _ForwardedValues(NamedTuple):
    """The client address, protocol and host from forwarding headers, or "" where missing."""

    remote: str
    proto: str
    host: str


class TrustedProxies:
    """The addresses and networks of the proxies whose forwarding headers are trusted."""

    def __init__(self, networks: Sequence[str]) -> None:
        """Parse the proxies' IP addresses and networks. Raise ValueError for other entries."""
        self._networks = tuple(ip_network(each.strip(), strict=False) for each in networks)
        self.trusts = lru_cache(maxsize=4096)(self._trusts)

    def _trusts(self, address: str) -> bool:
        normalized = parse_ip_address(address)
        return normalized is not None and any(
            ip_address(normalized) in each for each in self._networks
        )

    def origin(self, headers: Mapping[str, str], connection: ClientInfo) -> ClientInfo:
        """Return the real client of a request that arrived from a trusted proxy.

        Raise InvalidHttpError if Forwarded is malformed or disagrees with X-Forwarded-For. Many
        proxies set only one of these headers and pass the other through from the client.
        """
        x_forwarded = self._client_from_x_forwarded(headers, connection.remote)
        forwarded = x_forwarded
        if "forwarded" in headers:
            forwarded = self._client_from_forwarded_header(headers["forwarded"], connection.remote)
            if "x-forwarded-for" in headers and forwarded.remote != x_forwarded.remote:
                raise InvalidHttpError(BAD_FORWARDING)
            forwarded = forwarded._replace(host=forwarded.host or x_forwarded.host)
        protocols = {each.lower() for each in (forwarded.proto, x_forwarded.proto) if each}
        secure = protocols == {"https"} if protocols else connection.secure
        same = forwarded.remote == connection.remote and secure == connection.secure
        return ClientInfo(
            forwarded.remote,
            secure,
            connection.tls_version if same else "",
            _forwarded_host(headers.get("host", ""), forwarded.host, secure=secure),
        )

    def _client_from_x_forwarded(self, headers: Mapping[str, str], peer: str) -> _ForwardedValues:
        remote, hop = peer, 0
        if "x-forwarded-for" in headers:
            remote, hop = self._find_client(headers["x-forwarded-for"].split(","))
        return _ForwardedValues(
            remote,
            _value_at_hop(headers.get("x-forwarded-proto", ""), hop),
            _value_at_hop(headers.get("x-forwarded-host", ""), hop),
        )

    def _client_from_forwarded_header(self, text: str, peer: str) -> _ForwardedValues:
        """Determine the client from a Forwarded header, or raise InvalidHttpError."""
        elements = _parse_forwarded(text)
        nodes = [each.get("for", UNKNOWN_ADDRESS) for each in elements]
        # The header gives only the protocol or host.
        if not any("for" in each for each in elements):
            return _ForwardedValues(
                peer, elements[-1].get("proto", ""), elements[-1].get("host", "")
            )
        remote, hop = self._find_client(nodes)
        element = elements[-1 - hop]
        return _ForwardedValues(remote, element.get("proto", ""), element.get("host", ""))

    def _find_client(self, nodes: Sequence[str]) -> tuple[str, int]:
        """Return the last address that is not a trusted proxy, and the number of proxies after it.
        Earlier entries come from that client and could be forged."""
        remote, hop = UNKNOWN_ADDRESS, -1
        for node in reversed(nodes[-_HOPS_MAX:]):
            remote, hop = parse_ip_address(node.strip()) or UNKNOWN_ADDRESS, hop + 1
            if remote == UNKNOWN_ADDRESS or not self.trusts(remote):
                break
        return remote, hop


def parse_ip_address(node: str) -> str | None:
    """Return the IP address in `192.0.2.1`, `192.0.2.1:80`, `2001:db8::1` or `[2001:db8::1]:80`, or
    None for other text. IPv4-mapped addresses are returned as IPv4."""
    match = _ADDRESS_AND_PORT_PATTERN.fullmatch(node)
    text = node if match is None else match[1] or match[2]
    if len(text) > _ADDRESS_CHARACTERS_MAX or "%" in text:
        return None
    try:
        address = ip_address(text)
    except ValueError:
        return None
    mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
    return str(mapped or address)


def _value_at_hop(text: str, hop: int) -> str:
    """Return the entry `hop` places from the end of a comma-separated forwarding header.

    If there are too few entries, because a proxy replaced the header, return the first.
    """
    values = text.split(",")
    return values[max(len(values) - 1 - hop, 0)].strip()


def _forwarded_host(received: str, forwarded: str, *, secure: bool) -> str:
    """Return the forwarded host if it differs from the Host header, otherwise "".

    A port that is missing from the forwarded host is not a difference. Raise InvalidHttpError if
    the forwarded host is invalid.
    """
    if not forwarded:
        return ""
    if _HOST_PATTERN.fullmatch(forwarded) is None:
        raise InvalidHttpError(BAD_FORWARDING)
    if forwarded.lower() == received.lower():
        return ""
    name, port = _split_host(forwarded)
    name_received, port_received = _split_host(received)
    if name != name_received:
        return forwarded
    return "" if port_received or port in ("", _DEFAULT_PORTS[secure]) else forwarded


def _split_host(host: str) -> tuple[str, str]:
    name, colon, port = host.lower().rpartition(":")
    return (name, port) if colon and port.isdigit() else (host.lower(), "")


def _parse_forwarded(text: str) -> list[dict[str, str]]:
    """Parse a Forwarded header into elements with lowercase names, or raise InvalidHttpError."""
    elements: list[dict[str, str]] = [{}]
    position = 0
    while True:
        match = _FORWARDED_PARAMETER_PATTERN.match(text, position)
        if match is None:
            raise InvalidHttpError(BAD_FORWARDING)
        if match[1] is not None:
            name = match[1].lower()
            if name in elements[-1]:
                raise InvalidHttpError(BAD_FORWARDING)
            quoted = match[2]
            elements[-1][name] = match[3] if quoted is None else re.sub(r"\\(.)", r"\1", quoted)
        if not match[4]:
            return elements
        if match[4] == ",":
            elements.append({})
        position = match.end()
