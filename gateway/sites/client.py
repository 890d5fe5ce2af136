"""Sends requests to the other site."""

from http import HTTPStatus
from typing import Final, TypeVar

import msgspec

from gateway.http_client.client import REQUEST_ERRORS, HttpClient
from gateway.metadata.errors import SiteError
from gateway.metadata.sites.records import SiteState
from gateway.metadata.sites.roles import SiteEntry, SiteRoles
from gateway.sites import channel
from gateway.sites.messages import Query, Request, Response
from placement.runtime.clock import Clock, Randomness

TIMEOUT_SECONDS = 20.0
_RESPONSE_SIZE_BYTES_MAX: Final = 128 << 20
_STATUS_MEANINGS: Final[dict[int, str]] = {
    HTTPStatus.FORBIDDEN: "it is not paired with this site, or the invitation is used or expired",
    HTTPStatus.PRECONDITION_FAILED: "its clock differs from this site's by more than 15 minutes",
}

T = TypeVar("T")


class SiteClient:
    """A client of the site at `address`. `peer` is what that site last said about itself."""

    def __init__(
        self, address: str, secret: bytes, own: SiteState, clock: Clock, randomness: Randomness
    ) -> None:
        self._address = address
        self._secret = secret
        self._own = own
        self._clock = clock
        self._randomness = randomness
        self._http = HttpClient(
            timeout_seconds=TIMEOUT_SECONDS,
            connect_seconds=5.0,
            body_size_bytes_max=_RESPONSE_SIZE_BYTES_MAX,
        )
        self.peer: SiteState | None = None

    def close(self) -> None:
        self._http.close()

    async def call(self, query: Query, result_type: type[T]) -> T:
        """Send a request and return its result. Raises SiteError."""
        try:
            body = await self._exchange(msgspec.msgpack.encode(Request(self._own, query)))
            response = msgspec.msgpack.decode(body, type=Response)
            self.peer = response.sender
            if response.error:
                raise SiteError(response.error)
            return msgspec.msgpack.decode(response.result, type=result_type)
        except (*REQUEST_ERRORS, msgspec.DecodeError) as error:
            raise SiteError(str(error) or type(error).__name__) from error

    async def _exchange(self, body: bytes) -> bytes:
        secret = self._secret
        header = channel.make_header(secret, self._clock.machine_ms(), self._randomness)
        sealed = channel.seal(secret, header, channel.REQUEST, body, self._randomness)
        headers = {channel.SITE_HEADER: header, "content-type": "application/octet-stream"}
        response = await self._http.request("POST", f"{self._address}/", headers, sealed)
        if (status := response.status) != HTTPStatus.OK:
            hint = ", so it is not the S3 port of Ostraka 0.4 or later" * (status < 500)
            raise SiteError(_STATUS_MEANINGS.get(status, f"it responds with status {status}{hint}"))
        return channel.unseal(secret, header, channel.RESPONSE, response.body)


def connect_to_peer(
    roles: SiteRoles, site: SiteEntry, clock: Clock, randomness: Randomness
) -> SiteClient:
    address, secret = site.record.peer_address, roles.open_secret(site)
    return SiteClient(address, secret, site.state, clock, randomness)
