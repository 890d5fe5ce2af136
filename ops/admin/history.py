"""Tells what a store was like over time: its requests, and when its drives will be full."""

from typing import Any

from gateway.metadata import keys
from ops.admin.errors import AdminError
from ops.history.sizes import decode_samples, full_in_seconds
from ops.history.traffic import SPANS, rates_of
from ops.history.traffic_log import read_traffic
from placement.metastore.interface import Metastore
from placement.runtime.clock import Clock


class History:
    """Reads what gateways and the keeper have noted."""

    def __init__(self, metastore: Metastore, clock: Clock) -> None:
        self._metastore = metastore
        self._clock = clock

    async def told(self, span: str) -> dict[str, Any]:
        """The rates of every slot of an hour, day or month, the oldest first, and in how many seconds the
        drives will be full, where that can be said. Raises AdminError."""
        if span not in SPANS:
            raise AdminError(
                400,
                "InvalidArgument",
                f"The span is one of {', '.join(SPANS)}.",
                "invalid_span",
                span=span,
            )
        traffic = await read_traffic(self._metastore, SPANS[span])
        (space,) = await self._metastore.get_many([keys.SPACE])
        return {
            "slot_seconds": SPANS[span].slot_seconds,
            "rates": rates_of(SPANS[span], traffic, self._clock.now_ns() / 1e9)._asdict(),
            "full_in_seconds": full_in_seconds(decode_samples(space)),
        }
