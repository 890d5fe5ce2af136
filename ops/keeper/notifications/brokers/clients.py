"""Loads the client library of a message broker, and checks that it is installed."""

import importlib.util
import logging
import sys
from typing import Final

from ops.keeper.notifications.brokers.interface import BrokerClient

_LIBRARIES: Final = {
    "kafka": "aiokafka",
    "nats": "nats",
    "amqp": "aiormq",
    "redis": "redis",
    "mqtt": "paho",
}
REQUIREMENTS: Final = {
    "kafka": "aiokafka>=0.15",
    "nats": "nats-py>=2.17,<3",
    "amqp": "aiormq>=7.2,<8",
    "redis": "redis>=8.2",
    "mqtt": "paho-mqtt>=2.2,<3",
}
"""The pip requirement for each broker. A test compares these with pyproject.toml's extras."""


class BrokerLibraryMissing(Exception):
    """A broker's client library is not installed. The message gives the command to install it."""


def require_client_library(system: str) -> None:
    """Raise BrokerLibraryMissing unless the client library for the broker `system` is installed."""
    if importlib.util.find_spec(_LIBRARIES[system]) is None:
        raise BrokerLibraryMissing(
            f"the client for {system} is not installed:"
            f" {sys.executable} -m pip install '{REQUIREMENTS[system]}'"
        )


def import_broker_client(system: str) -> BrokerClient:
    """Import and return the client for the broker `system`. Raises BrokerLibraryMissing.

    The import is lazy, because most stores use no broker.
    """
    require_client_library(system)
    # Silence the library: its errors are raised, and the delivery job logs them once.
    logging.getLogger(_LIBRARIES[system]).setLevel(logging.CRITICAL)
    client: BrokerClient = importlib.import_module(f"{__package__}.{system}").CLIENT
    return client
