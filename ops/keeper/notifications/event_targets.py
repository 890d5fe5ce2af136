"""Sends each event to where its destination is: a webhook or a message broker."""

from gateway.domain.broker_addresses import system_of
from gateway.http_client.webhook import Webhook, WebhookClient
from ops.keeper.notifications.brokers.connections import BrokerConnections
from ops.keeper.notifications.brokers.interface import Target
from placement.runtime.clock import Clock


class EventTargets:
    """One a process."""

    def __init__(self, clock: Clock) -> None:
        self._webhooks = WebhookClient()
        self._brokers = BrokerConnections(clock)

    async def send(self, target: Target, key: str, message: bytes) -> None:
        """Return once it was taken. `key` names the object, for brokers that keep an order by it. Raises
        DeliveryFailed."""
        if system_of(target.url):
            await self._brokers.publish(target, key, message)
        else:
            await self._webhooks.post(Webhook(target.url, target.authorization), message)

    async def close_idle(self) -> None:
        """Connections that nobody used for a while."""
        await self._brokers.close_idle()

    async def close(self) -> None:
        """After the last event."""
        self._webhooks.close()
        await self._brokers.close()
