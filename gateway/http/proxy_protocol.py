"""Parses the PROXY protocol header, in which a proxy describes the client's connection.

Source: HAProxy, "The PROXY protocol", versions 1 and 2.
"""

import re
from ipaddress import ip_address
from typing import Final, NamedTuple

from gateway.http.trusted_proxies import ClientInfo

SIZE_BYTES_MAX: Final = 4096
"""Maximum size of a PROXY header. Addresses and TLS details take a few hundred bytes."""
_TEXT_PREFIX: Final = b"PROXY "
_LINE_SIZE_BYTES_MAX: Final = 107
_V1_HEADER_PATTERN: Final = re.compile(
    rb"PROXY (?:UNKNOWN(?: [^\r\n]*)?|TCP([46]) ([0-9A-Fa-f:.]{2,39}) [0-9A-Fa-f:.]{2,39} "
    rb"[0-9]{1,5} [0-9]{1,5})\r\n"
)
_SIGNATURE: Final = b"\r\n\r\n\0\r\nQUIT\n"
_HEAD_SIZE_BYTES: Final = 16
_LOCAL_COMMAND: Final = 0x20
_PROXY_COMMAND: Final = 0x21
_ADDRESS_SIZES_BY_FAMILY: Final = {0x11: (4, 12), 0x21: (16, 36)}
"""Maps the family and transport byte to the size of one address and of the whole address block."""
_TLV_TYPE_TLS: Final = 0x20
_TLV_TYPE_TLS_VERSION: Final = 0x21
_CLIENT_USED_TLS_FLAG: Final = 0x01


class ProxyHeader(NamedTuple):
    """A parsed PROXY protocol header. `size_bytes` is 0 if the connection has none.

    `remote` is the client's address, or "" for the proxy's own connections. `secure` is None if the
    header says nothing about TLS.
    """

    size_bytes: int
    remote: str = ""
    secure: bool | None = None
    tls_version: str = ""

    def client(self, connection: ClientInfo) -> ClientInfo:
        """Return the client's address and TLS state, defaulting to those of the connection."""
        return ClientInfo(
            self.remote or connection.remote,
            connection.secure if self.secure is None else self.secure,
            connection.tls_version if self.secure is None else self.tls_version,
        )


NO_HEADER: Final = ProxyHeader(0)


def read_proxy_header(data: bytes) -> ProxyHeader | None:
    """Parse the PROXY header at the start of a connection. Return None if more bytes are needed,
    and raise ValueError if it is invalid."""
    if data.startswith(_TEXT_PREFIX):
        return _parse_v1_text_header(data)
    if data.startswith(_SIGNATURE):
        return _parse_v2_binary_header(data)
    return None if _TEXT_PREFIX.startswith(data) or _SIGNATURE.startswith(data) else NO_HEADER


def _parse_v1_text_header(data: bytes) -> ProxyHeader | None:
    end = data.find(b"\n", 0, _LINE_SIZE_BYTES_MAX) + 1
    if not end:
        if len(data) >= _LINE_SIZE_BYTES_MAX:
            raise ValueError("the PROXY header line is too long")
        return None
    match = _V1_HEADER_PATTERN.fullmatch(data[:end])
    if match is None:
        raise ValueError("the PROXY header line is not valid")
    if match[1] is None:
        return ProxyHeader(end)
    source = ip_address(match[2].decode())
    if source.version != int(match[1]):
        raise ValueError("the address in the PROXY header does not match its address family")
    return ProxyHeader(end, str(source))


def _parse_v2_binary_header(data: bytes) -> ProxyHeader | None:
    if len(data) < _HEAD_SIZE_BYTES:
        return None
    command, kind = data[12], data[13]
    end = _HEAD_SIZE_BYTES + int.from_bytes(data[14:16], "big")
    if command not in (_LOCAL_COMMAND, _PROXY_COMMAND) or end > SIZE_BYTES_MAX:
        raise ValueError("the PROXY header has an unsupported version or is too long")
    if len(data) < end:
        return None
    if command == _LOCAL_COMMAND:
        return ProxyHeader(end)
    if kind not in _ADDRESS_SIZES_BY_FAMILY:  # Not TCP, so there is no usable client address.
        return ProxyHeader(end)
    size_bytes, both_size_bytes = _ADDRESS_SIZES_BY_FAMILY[kind]
    payload = data[_HEAD_SIZE_BYTES:end]
    if len(payload) < both_size_bytes:
        raise ValueError("the addresses in the PROXY header are truncated")
    secure, version = _parse_tls_field(_parse_tlvs(payload[both_size_bytes:]).get(_TLV_TYPE_TLS))
    return ProxyHeader(end, str(ip_address(payload[:size_bytes])), secure, version)


def _parse_tls_field(value: bytes | None) -> tuple[bool | None, str]:
    """Parse the TLS field into whether the client used TLS and a version such as "1.3"."""
    if value is None:
        return None, ""
    if len(value) < 5:
        raise ValueError("the TLS field in the PROXY header is truncated")
    if not value[0] & _CLIENT_USED_TLS_FLAG:
        return False, ""
    version = _parse_tlvs(value[5:]).get(_TLV_TYPE_TLS_VERSION, b"").decode("latin-1")
    return True, version.removeprefix("TLSv")


def _parse_tlvs(data: bytes) -> dict[int, bytes]:
    """Parse type-length-value fields, each with a one-byte type and a two-byte length."""
    values: dict[int, bytes] = {}
    while data:
        end = 3 + int.from_bytes(data[1:3], "big")
        if len(data) < end:
            raise ValueError("a field in the PROXY header is truncated")
        values[data[0]] = data[3:end]
        data = data[end:]
    return values
