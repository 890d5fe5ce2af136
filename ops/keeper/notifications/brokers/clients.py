"""Which client library serves which message broker, and whether it is installed."""

import importlib.util
import logging
import sys
from typing import Final

from ops.keeper.notifications.brokers.interface import Client

_LIBRARIES: Final = {
    "kafka": "aiokafka",
    "nats": "nats",
    "amqp": "aiormq",
    "redis": "redis",
    "mqtt": "paho",
}
REQUIREMENTS: Final = {
    "kafka": "aiokafka>=0.14",
    "nats": "nats-py>=2.17,<3",
    "amqp": "aiormq>=7.2,<8",
    "redis": "redis>=7",
    "mqtt": "paho-mqtt>=2.2,<3",
}
"""The requirement to install for each system. A test compares these with the extras in pyproject.toml."""


class ClientMissing(Exception):
    """The library is not installed; the text says how to install it."""


def demand_client(system: str) -> None:
    """Raises ClientMissing."""
    if importlib.util.find_spec(_LIBRARIES[system]) is None:
        raise ClientMissing(
            f"the client for {system} is not installed:"
            f" {sys.executable} -m pip install '{REQUIREMENTS[system]}'"
        )


def client_of(system: str) -> Client:
    """Imported when it is first needed: most stores need none. Raises ClientMissing."""
    demand_client(system)
    # What goes wrong is raised, and told once by the duty: not at each attempt.
    logging.getLogger(_LIBRARIES[system]).setLevel(logging.CRITICAL)
    match system:
        case "kafka":
            from ops.keeper.notifications.brokers import kafka

            return kafka.CLIENT
        case "nats":
            from ops.keeper.notifications.brokers import nats

            return nats.CLIENT
        case "amqp":
            from ops.keeper.notifications.brokers import amqp

            return amqp.CLIENT
        case "redis":
            from ops.keeper.notifications.brokers import redis

            return redis.CLIENT
        case "mqtt":
            from ops.keeper.notifications.brokers import mqtt

            return mqtt.CLIENT
    raise AssertionError(system)
