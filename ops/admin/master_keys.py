"""Manages the master keys of the local key ring for the admin API."""

import msgspec

from gateway.kms.interface import KeyExists, KeyIdInvalid, KeyNotFound, KeyServiceError
from gateway.kms.ring import KeyInfo
from ops.admin.errors import AdminError
from ops.store.clients import Clients


class MasterKey(msgspec.Struct, frozen=True):
    """A master key of the local key ring, without its secret. Times are Unix milliseconds."""

    key_id: str
    versions: int
    created_ms: int
    rotated_ms: int


class MasterKeyService:
    """Creates, lists and rotates master keys. All methods raise AdminError."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients

    async def create_key(self, key_id: str) -> MasterKey:
        try:
            return _to_master_key(await self._clients.keys.create(key_id))
        except KeyServiceError as error:
            raise _to_admin_error(error) from error

    async def list_keys(self) -> list[MasterKey]:
        return [_to_master_key(info) for info in await self._clients.keys.list()]

    async def rotate_key(self, key_id: str) -> MasterKey:
        try:
            return _to_master_key(await self._clients.keys.rotate(key_id))
        except KeyServiceError as error:
            raise _to_admin_error(error) from error


def _to_master_key(info: KeyInfo) -> MasterKey:
    return MasterKey(info.key_id, info.versions, info.created_ms, info.rotated_ms)


def _to_admin_error(error: KeyServiceError) -> AdminError:
    match error:
        case KeyExists():
            return AdminError(409, "EntityAlreadyExists", str(error), "key_exists")
        case KeyNotFound():
            return AdminError(404, "NoSuchEntity", str(error), "no_such_key")
        case KeyIdInvalid():
            return AdminError(400, "InvalidInput", str(error), "invalid_key_id")
        case _:
            return AdminError(503, "ServiceUnavailable", str(error), "key_service_unavailable")
