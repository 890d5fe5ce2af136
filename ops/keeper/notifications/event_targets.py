"""Routes each event to its destination, which is a webhook or a message broker."""

from gateway.domain.broker_addresses import broker_system_for_url
from gateway.http_client.webhook import Webhook, WebhookClient
from ops.keeper.notifications.brokers.connections import BrokerConnections
from ops.keeper.notifications.brokers.interface import EventTarget
from placement.runtime.clock import Clock


class EventSender:
    """Sends event messages to webhooks and brokers, and owns the process's connections to them."""

    def __init__(self, clock: Clock) -> None:
        self._webhooks = WebhookClient()
        self._brokers = BrokerConnections(clock)

    async def send(self, target: EventTarget, key: str, message: bytes) -> None:
        """Send a message and wait until it is accepted. Raises DeliveryFailed.

        `key` is the object's name, by which some brokers order messages.
        """
        if broker_system_for_url(target.url):
            await self._brokers.publish(target, key, message)
        else:
            await self._webhooks.post(Webhook(target.url, target.authorization), message)

    async def close_idle(self) -> None:
        await self._brokers.close_idle()

    async def close(self) -> None:
        self._webhooks.close()
        await self._brokers.close()
