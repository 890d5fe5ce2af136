"""Client information from forwarding headers, and which proxies are trusted."""

import time

import pytest

from gateway.http.error_responses import InvalidHttpError
from gateway.http.trusted_proxies import (
    UNKNOWN_ADDRESS,
    ClientInfo,
    TrustedProxies,
    parse_ip_address,
)

PROXIES = TrustedProxies(["10.0.0.0/8", "192.0.2.7", "2001:db8::/32"])
PEER = ClientInfo("10.0.0.1", False)
CLIENT = "203.0.113.9"


def origin(connection: ClientInfo = PEER, /, **headers: str) -> ClientInfo:
    named = {name.replace("_", "-"): text for name, text in headers.items()}
    return PROXIES.origin({"host": "s3.example.com", **named}, connection)


@pytest.mark.parametrize(
    ("chain", "remote"),
    [
        (CLIENT, CLIENT),
        (f"{CLIENT}:51234", CLIENT),
        ("2a00::1", "2a00::1"),
        ("[2a00::1]:443", "2a00::1"),
        (f"::ffff:{CLIENT}", CLIENT),
        (f"1.2.3.4, {CLIENT}", CLIENT),  # earlier entries come from the client and are untrusted
        (f"1.2.3.4, {CLIENT}, 10.0.0.2, 192.0.2.7", CLIENT),
        (f"<script>, {CLIENT}", CLIENT),
        ("10.0.0.3, 10.0.0.2", "10.0.0.3"),  # a proxy's own request
        ("1.2.3.4, unknown", UNKNOWN_ADDRESS),
        ("1.2.3.4, ", UNKNOWN_ADDRESS),
        ("fe80::1%eth0", UNKNOWN_ADDRESS),
        ("1.2.3.4.5", UNKNOWN_ADDRESS),
    ],
)
def test_client_is_the_peer_of_the_first_trusted_proxy(chain: str, remote: str) -> None:
    assert origin(x_forwarded_for=chain).remote == remote


def test_forwarded_header_is_equivalent_to_x_forwarded() -> None:
    chain = f'for=1.2.3.4;proto=http, For="{CLIENT}:80";proto=HTTPS;host="a.example", for=10.0.0.2;proto=http'
    assert origin(forwarded=chain) == ClientInfo(CLIENT, True, host="a.example")
    assert origin(forwarded='for="[2a00::1]"').remote == "2a00::1"
    assert origin(forwarded="for=_hidden").remote == UNKNOWN_ADDRESS
    assert origin(forwarded="proto=https") == ClientInfo("10.0.0.1", True)
    for text in ('for="1.2.3.4', "for=1.2.3.4;for=1.2.3.5", "for", "for=a b", '"'):
        with pytest.raises(InvalidHttpError):
            origin(forwarded=text)


def test_headers_naming_different_clients_are_rejected() -> None:
    """A proxy that sets one header passes on the other, which the client may have forged."""
    assert origin(forwarded=f"for={CLIENT}", x_forwarded_for=CLIENT).remote == CLIENT
    with pytest.raises(InvalidHttpError):
        origin(forwarded="for=10.9.9.9", x_forwarded_for=CLIENT)
    forged = {"forwarded": f"for={CLIENT};proto=https", "x-forwarded-proto": "http"}
    assert not PROXIES.origin(forged, PEER).secure


@pytest.mark.parametrize(
    ("header", "secure"), [("https", True), ("HTTPS", True), ("http", False), ("wss", False)]
)
def test_protocol_is_taken_from_the_client_hop(header: str, secure: bool) -> None:
    for connection in (PEER, ClientInfo("10.0.0.1", True, "1.3")):
        assert origin(connection, x_forwarded_for=CLIENT, x_forwarded_proto=header) == ClientInfo(
            CLIENT, secure
        )
    assert origin(ClientInfo("10.0.0.1", True, "1.3")) == ClientInfo("10.0.0.1", True, "1.3")


def test_protocol_and_host_may_be_listed_per_hop() -> None:
    chain = {"x_forwarded_for": f"{CLIENT}, 10.0.0.2"}
    assert origin(**chain, x_forwarded_proto="https,http").secure
    assert origin(**chain, x_forwarded_proto="https").secure
    assert not origin(**chain, x_forwarded_proto="https,http,http").secure
    assert origin(**chain, x_forwarded_host="a.example, b.example").host == "a.example"


@pytest.mark.parametrize(
    ("received", "header", "host"),
    [
        ("upstream:9000", "s3.example.com", "s3.example.com"),
        ("s3.example.com", "S3.example.com", ""),
        ("s3.example.com:8443", "s3.example.com", ""),
        ("s3.example.com", "s3.example.com:443", ""),
        ("s3.example.com", "s3.example.com:8443", "s3.example.com:8443"),
        ("[::1]:9000", "[2a00::1]", "[2a00::1]"),
    ],
)
def test_forwarded_host_replaces_the_received_host(received: str, header: str, host: str) -> None:
    headers = {"host": received, "x-forwarded-host": header, "x-forwarded-proto": "https"}
    assert PROXIES.origin(headers, PEER).host == host


def test_invalid_forwarded_host_is_rejected() -> None:
    with pytest.raises(InvalidHttpError):
        origin(x_forwarded_host="a/b")


def test_long_headers_are_parsed_quickly() -> None:
    started = time.process_time()
    origin(x_forwarded_for="10.0.0.2," * 1500)
    for text in ('a="' + "\\" * 15_000, "a=" * 7000, "for=10.0.0.2," * 1000 + "for=1.1.1.1"):
        try:
            origin(forwarded=text)
        except InvalidHttpError:
            continue
    assert time.process_time() - started < 0.5


def test_invalid_network_is_an_error() -> None:
    for text in ("example.com", "10.0.0.0/33", ""):
        with pytest.raises(ValueError, match="does not appear"):
            TrustedProxies([text])
    assert parse_ip_address("x") is None
