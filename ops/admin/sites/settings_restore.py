"""Restores the identities, buckets and settings of a backup into a new store."""

from hashlib import sha256

import msgspec

from gateway.metadata import keys
from gateway.metadata.errors import TooMuchContention
from gateway.metadata.records import RecordError
from gateway.metadata.sites.saved_settings import SettingsLoader, master_key_names
from ops.admin.errors import invalid_input
from ops.admin.sites.pairing import has_contents, refusal, require_finished_upgrade
from ops.store.clients import Clients
from placement.metastore.interface import DeleteRange, Put, Txn


class RestoredSettings(msgspec.Struct, frozen=True):
    accounts: int
    access_keys: int
    buckets: int


async def require_new_store(clients: Clients) -> None:
    await require_finished_upgrade(clients)
    links = await clients.metastore.get_many([keys.SITE, keys.OFFSITE])
    if any(links) or await has_contents(clients):
        message = (
            "This store has buckets, users or a copy already. Restore into a new, empty store."
        )
        raise refusal(message, "store_not_empty")


async def restore_settings(clients: Clients, packed: bytes) -> RestoredSettings:
    """Load a MessagePack map of saved settings. Only an interrupted load can be repeated."""
    metadata, digest = clients.metadata, sha256(packed).digest()
    (unfinished,) = await clients.metastore.get_many([keys.LOADING_SETTINGS])
    if unfinished is None or unfinished.value != digest:
        await require_new_store(clients)

    async def commit(txn: Txn) -> None:
        marked = Txn(txn.compares, (*txn.success, Put(keys.LOADING_SETTINGS, digest)))
        if not (await metadata.transactions.run(marked)).succeeded:
            raise TooMuchContention("the store was changed at the same time; repeat the command")

    try:
        saved = msgspec.msgpack.decode(packed, type=dict[bytes, bytes])
        loader = SettingsLoader(clients.metastore, metadata.credentials, commit, saved)
        await loader.load()
        await clients.keys.create_missing(master_key_names(saved))
    except (msgspec.DecodeError, RecordError, UnicodeDecodeError) as error:
        raise invalid_input(
            f"The settings cannot be restored: {error}.", "invalid_settings"
        ) from error
    await loader.start_histories(clients.clock.now_ns() // 1000)
    await clients.metastore.txn(Txn((), (DeleteRange(keys.LOADING_SETTINGS),)))
    counted = keys.ACCOUNTS, keys.ACCESS_KEYS, keys.BUCKETS
    return RestoredSettings(*(sum(key.startswith(each) for key in saved) for each in counted))
