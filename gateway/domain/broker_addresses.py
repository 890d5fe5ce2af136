"""Parses the URLs of message brokers that receive event notifications.

A URL names the servers and the topic to publish to. It never contains credentials.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit

_URL_LENGTH_MAX: Final = 2048
_HOSTS_MAX: Final = 20
_FORBIDDEN_CHARACTERS: Final = frozenset(" #")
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
"""For each URL scheme: the broker system, whether it uses TLS, and the default port."""
SASL_MECHANISMS: Final = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")
_URL_OPTIONS_BY_SYSTEM: Final[Mapping[str, frozenset[str]]] = {
    "kafka": frozenset({"sasl"}),
    "nats": frozenset({"jetstream"}),
    "amqp": frozenset({"exchange", "routing_key"}),
    "redis": frozenset({"list", "channel"}),
    "mqtt": frozenset(),
}
_MULTI_HOST_SYSTEMS: Final = ("kafka", "nats")
_SYSTEMS_REQUIRING_USER: Final = ("kafka", "amqp", "mqtt")
_KAFKA_TOPIC: Final = re.compile(r"[A-Za-z0-9._-]{1,249}")
_NATS_SUBJECT: Final = re.compile(r"[^\s.*>]+(\.[^\s.*>]+)*")
_MQTT_TOPIC: Final = re.compile(r"[^+#\x00]+")


class BrokerAddress(NamedTuple):
    """A parsed message broker URL.

    `target` is the Kafka or MQTT topic, the NATS subject, the AMQP virtual host or the Redis
    database.
    """

    system: str
    hosts: tuple[tuple[str, int], ...]
    uses_tls: bool
    target: str
    options: Mapping[str, str]

    @property
    def host(self) -> str:
        """The first server's host name, for systems that have only one server."""
        return self.hosts[0][0]

    @property
    def port(self) -> int:
        return self.hosts[0][1]

    @property
    def endpoints(self) -> list[str]:
        """Each server as HOST:PORT, with brackets around IPv6 addresses."""
        return [
            f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in self.hosts
        ]


class BrokerAddressInvalid(ValueError):
    """A broker's URL or credentials are malformed. The message describes the correct form."""


def broker_system_for_url(url: str) -> str:
    """Return the broker system for a URL's scheme, or "" if the URL is not a broker's."""
    known = _SCHEMES.get(url.partition("://")[0].lower())
    return "" if known is None else known[0]


def parse_broker_address(url: str) -> BrokerAddress:
    """Parse and validate a message broker URL. Raises BrokerAddressInvalid."""
    if (
        len(url) > _URL_LENGTH_MAX
        or not url.isascii()
        or not url.isprintable()
        or not _FORBIDDEN_CHARACTERS.isdisjoint(url)
    ):
        raise BrokerAddressInvalid(
            f"an address must have at most {_URL_LENGTH_MAX} ASCII characters, without spaces or #"
        )
    try:
        # Not `urlsplit`: recent versions reject a list of hosts that includes an IPv6 address.
        scheme, _, rest = url.partition("://")
        rest, _, query = rest.partition("?")
        servers, _, path = rest.partition("/")
        system, uses_tls, default_port = _SCHEMES[scheme.lower()]
        hosts = tuple(_parse_host(each, default_port) for each in servers.split(","))
        options = dict(parse_qsl(query, keep_blank_values=True))
    except (KeyError, ValueError) as error:
        raise BrokerAddressInvalid(f"{url!r} is not an address of a message broker") from error
    if len(hosts) > (_HOSTS_MAX if system in _MULTI_HOST_SYSTEMS else 1):
        raise BrokerAddressInvalid(f"the {system} address has too many hosts")
    unknown = sorted(options.keys() - _URL_OPTIONS_BY_SYSTEM[system])
    if unknown:
        known = ", ".join(sorted(_URL_OPTIONS_BY_SYSTEM[system])) or "none"
        raise BrokerAddressInvalid(
            f"unknown option in the {system} address; valid options: {known}"
        )
    address = BrokerAddress(system, hosts, uses_tls, unquote(path), options)
    problem = _find_address_error(address)
    if problem:
        raise BrokerAddressInvalid(problem)
    return address


def parse_broker_credentials(system: str, text: str) -> tuple[str, str]:
    """Split "USER:PASSWORD" into user and password.

    NATS and Redis also accept a lone token or password, which gives the user "". Raises
    BrokerAddressInvalid, whose message never includes the credentials.
    """
    user, colon, password = text.partition(":")
    if not colon:
        user, password = "", text
    if not user and system in _SYSTEMS_REQUIRING_USER:
        raise BrokerAddressInvalid(f"credentials for {system} must have the form USER:PASSWORD")
    return user, password


def _parse_host(text: str, default_port: int) -> tuple[str, int]:
    parts = urlsplit(f"//{text}")
    if not parts.hostname or "@" in text or parts.port == 0:
        raise ValueError("no host")
    return parts.hostname, parts.port or default_port


def _find_address_error(address: BrokerAddress) -> str:
    """Return what is wrong with an address's target or options, or "" if they are valid."""
    target, options = address.target, address.options
    match address.system:
        case "kafka":
            if _KAFKA_TOPIC.fullmatch(target) is None or target in (".", ".."):
                return "a Kafka address must end in a topic: kafka://HOST:9092/TOPIC"
            if options.get("sasl", "PLAIN") not in SASL_MECHANISMS:
                return f"sasl must be one of {', '.join(SASL_MECHANISMS)}"
        case "nats":
            if _NATS_SUBJECT.fullmatch(target) is None:
                return "a NATS address must end in a subject: nats://HOST:4222/SUBJECT"
            if options.get("jetstream", "") not in ("", "true"):
                return "jetstream must be true or omitted"
        case "amqp":
            if not options.get("exchange") and not options.get("routing_key"):
                return "an AMQP address must name an exchange, or a queue as routing_key"
        case "redis":
            if re.fullmatch(r"[0-9]{0,5}", target) is None:
                return "a Redis address must end in a database number: redis://HOST:6379/0?list=KEY"
            if len(options) != 1 or not all(options.values()):
                return "a Redis address must name either a list or a channel"
        case _:
            if _MQTT_TOPIC.fullmatch(target) is None:
                return (
                    "an MQTT address must end in a topic without wildcards: mqtt://HOST:1883/TOPIC"
                )
    return ""
