"""Parsing and validation of message broker addresses."""

import pytest

from gateway.domain.broker_addresses import (
    BrokerAddressInvalid,
    broker_system_for_url,
    parse_broker_address,
    parse_broker_credentials,
)


@pytest.mark.parametrize(
    ("url", "system", "hosts", "uses_tls", "target", "options"),
    [
        ("kafka://a:1,b/t", "kafka", (("a", 1), ("b", 9092)), False, "t", {}),
        (
            *("kafka+tls://a/t?sasl=SCRAM-SHA-512", "kafka", (("a", 9093),), True, "t"),
            {"sasl": "SCRAM-SHA-512"},
        ),
        ("nats://[::1]:7/a.b", "nats", (("::1", 7),), False, "a.b", {}),
        ("nats+tls://a/b?jetstream", "nats", (("a", 4222),), True, "b", {"jetstream": ""}),
        ("amqp://a?routing_key=q", "amqp", (("a", 5672),), False, "", {"routing_key": "q"}),
        ("amqps://a/v%2Fh?exchange=e", "amqp", (("a", 5671),), True, "v/h", {"exchange": "e"}),
        ("redis://a/3?list=l", "redis", (("a", 6379),), False, "3", {"list": "l"}),
        ("rediss://a?channel=c", "redis", (("a", 6379),), True, "", {"channel": "c"}),
        ("mqtt://a/b/c", "mqtt", (("a", 1883),), False, "b/c", {}),
        ("mqtts://a/b", "mqtt", (("a", 8883),), True, "b", {}),
    ],
)
def test_address_is_parsed_into_servers_and_destination(
    url: str,
    system: str,
    hosts: tuple[tuple[str, int], ...],
    uses_tls: bool,
    target: str,
    options: dict[str, str],
) -> None:
    assert broker_system_for_url(url) == system
    assert parse_broker_address(url) == (system, hosts, uses_tls, target, options)


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("kafka://a", "TOPIC"),
        ("kafka://a/b/c", "TOPIC"),
        ("kafka://a/b?sasl=GSSAPI", "sasl must be one of"),
        ("kafka://a/b?acks=0", "kafka address; valid options: sasl"),
        ("kafka:///t", "not an address"),
        ("nats://a/b.>", "SUBJECT"),
        ("nats://a/b?jetstream=no", "jetstream"),
        ("amqp://a/v", "exchange"),
        ("amqp://a,b/v?exchange=e", "too many hosts"),
        ("redis://a/0", "a list or a channel"),
        ("redis://a/0?list=a&channel=b", "a list or a channel"),
        ("redis://a/x?list=a", "number"),
        ("mqtt://a/b/#", "spaces or #"),
        ("mqtt://a/b/+", "wildcards"),
        ("mqtt://a:0/b", "not an address"),
        ("mqtt://a:b/b", "not an address"),
        ("mqtt://[a/b", "not an address"),
        ("mqtt://a/b c", "spaces"),
    ],
)
def test_invalid_address_is_rejected(url: str, reason: str) -> None:
    with pytest.raises(BrokerAddressInvalid, match=reason):
        parse_broker_address(url)


def test_credentials_are_user_and_password_or_token_if_supported() -> None:
    assert parse_broker_credentials("kafka", "ann:ol:ive") == ("ann", "ol:ive")
    assert parse_broker_credentials("nats", "token") == ("", "token")
    assert parse_broker_credentials("redis", ":olive") == ("", "olive")
    with pytest.raises(BrokerAddressInvalid) as raised:
        parse_broker_credentials("mqtt", "olive")
    assert "olive" not in str(raised.value)
