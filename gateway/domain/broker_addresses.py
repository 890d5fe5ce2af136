"""Addresses of message brokers: where event notifications can go beside webhooks.

A URL names the servers, and what to publish to. Credentials are not part of it.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit

_LENGTH_MAX: Final = 2048
_HOSTS_MAX: Final = 20
_NOT_IN_ADDRESSES: Final = frozenset(" #")
_SCHEMES: Final[dict[str, tuple[str, bool, int]]] = {
    "kafka": ("kafka", False, 9092),
    "kafka+tls": ("kafka", True, 9093),
    "nats": ("nats", False, 4222),
    "nats+tls": ("nats", True, 4222),
    "amqp": ("amqp", False, 5672),
    "amqps": ("amqp", True, 5671),
    "redis": ("redis", False, 6379),
    "rediss": ("redis", True, 6379),
    "mqtt": ("mqtt", False, 1883),
    "mqtts": ("mqtt", True, 8883),
}
"""The system, whether TLS is spoken, and the usual port."""
SASL_MECHANISMS: Final = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")
_OPTIONS: Final[Mapping[str, frozenset[str]]] = {
    "kafka": frozenset({"sasl"}),
    "nats": frozenset({"jetstream"}),
    "amqp": frozenset({"exchange", "routing_key"}),
    "redis": frozenset({"list", "channel"}),
    "mqtt": frozenset(),
}
_OF_SEVERAL_HOSTS: Final = ("kafka", "nats")
_WITH_USERS_ONLY: Final = ("kafka", "amqp", "mqtt")
_KAFKA_TOPIC: Final = re.compile(r"[A-Za-z0-9._-]{1,249}")
_NATS_SUBJECT: Final = re.compile(r"[^\s.*>]+(\.[^\s.*>]+)*")
_MQTT_TOPIC: Final = re.compile(r"[^+#\x00]+")


class BrokerAddress(NamedTuple):
    """`target` is the topic of Kafka and MQTT, the subject of NATS, the virtual host of AMQP, the
    database of Redis."""

    system: str
    hosts: tuple[tuple[str, int], ...]
    uses_tls: bool
    target: str
    options: Mapping[str, str]

    @property
    def host(self) -> str:
        """Of systems that are reached at one address."""
        return self.hosts[0][0]

    @property
    def port(self) -> int:
        """The same host's."""
        return self.hosts[0][1]

    @property
    def endpoints(self) -> list[str]:
        """Each server as HOST:PORT, with brackets around IPv6 addresses."""
        return [
            f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in self.hosts
        ]


class BrokerAddressInvalid(ValueError):
    """The text says in one sentence what the address should be."""


def system_of(url: str) -> str:
    """The system whose broker a URL is for, by its scheme; "" for others."""
    known = _SCHEMES.get(url.partition("://")[0].lower())
    return "" if known is None else known[0]


def parse_broker_address(url: str) -> BrokerAddress:
    """Raises BrokerAddressInvalid."""
    if (
        len(url) > _LENGTH_MAX
        or not url.isascii()
        or not url.isprintable()
        or not _NOT_IN_ADDRESSES.isdisjoint(url)
    ):
        raise BrokerAddressInvalid(
            f"an address is at most {_LENGTH_MAX} ASCII characters without spaces and #"
        )
    try:
        # Not `urlsplit`: recent versions reject a list of hosts that includes an IPv6 address.
        scheme, _, rest = url.partition("://")
        rest, _, query = rest.partition("?")
        servers, _, path = rest.partition("/")
        system, uses_tls, default_port = _SCHEMES[scheme.lower()]
        hosts = tuple(_host(each, default_port) for each in servers.split(","))
        options = dict(parse_qsl(query, keep_blank_values=True))
    except (KeyError, ValueError) as error:
        raise BrokerAddressInvalid(f"{url!r} is not an address of a message broker") from error
    if len(hosts) > (_HOSTS_MAX if system in _OF_SEVERAL_HOSTS else 1):
        raise BrokerAddressInvalid(f"an address of {system} names fewer hosts")
    unknown = sorted(options.keys() - _OPTIONS[system])
    if unknown:
        known = ", ".join(sorted(_OPTIONS[system])) or "none"
        raise BrokerAddressInvalid(f"options of a {system} address are: {known}")
    address = BrokerAddress(system, hosts, uses_tls, unquote(path), options)
    refusal = _refusal(address)
    if refusal:
        raise BrokerAddressInvalid(refusal)
    return address


def parse_broker_credentials(system: str, text: str) -> tuple[str, str]:
    """User and password, from "USER:PASSWORD"; of NATS and Redis a token or password alone, then the
    user is "". Raises BrokerAddressInvalid, which does not show them."""
    user, colon, password = text.partition(":")
    if not colon:
        user, password = "", text
    if not user and system in _WITH_USERS_ONLY:
        raise BrokerAddressInvalid(f"credentials for {system} are USER:PASSWORD")
    return user, password


def _host(text: str, default_port: int) -> tuple[str, int]:
    parts = urlsplit(f"//{text}")
    if not parts.hostname or "@" in text or parts.port == 0:
        raise ValueError("no host")
    return parts.hostname, parts.port or default_port


def _refusal(address: BrokerAddress) -> str:
    """Why nothing can be published there; "" if it can."""
    target, options = address.target, address.options
    match address.system:
        case "kafka":
            if _KAFKA_TOPIC.fullmatch(target) is None or target in (".", ".."):
                return "an address of Kafka ends in a topic: kafka://HOST:9092/TOPIC"
            if options.get("sasl", "PLAIN") not in SASL_MECHANISMS:
                return f"sasl is one of {', '.join(SASL_MECHANISMS)}"
        case "nats":
            if _NATS_SUBJECT.fullmatch(target) is None:
                return "an address of NATS ends in a subject: nats://HOST:4222/SUBJECT"
            if options.get("jetstream", "") not in ("", "true"):
                return "jetstream is true or left out"
        case "amqp":
            if not options.get("exchange") and not options.get("routing_key"):
                return "an address of AMQP names an exchange, or a queue as routing_key"
        case "redis":
            if re.fullmatch(r"[0-9]{0,5}", target) is None:
                return "an address of Redis ends in the number of a database: redis://HOST:6379/0?list=KEY"
            if len(options) != 1 or not all(options.values()):
                return "an address of Redis names either a list or a channel"
        case _:
            if _MQTT_TOPIC.fullmatch(target) is None:
                return (
                    "an address of MQTT ends in a topic without wildcards: mqtt://HOST:1883/TOPIC"
                )
    return ""
