"""Reads and writes the metadata of a running store as its own processes do: what would take a day, or a million
requests, is there at once."""

import contextlib
from collections.abc import AsyncIterator

from placement.metastore.interface import Metastore
from placement.metastore.remote import EmbeddedMetastore
from placement.rpc.client import RpcClient
from tests.support.store_process import StoreProcess


@contextlib.asynccontextmanager
async def metadata_of(store: StoreProcess) -> AsyncIterator[Metastore]:
    """Connected for as long as it is used."""
    folder = store.directory
    rpc = await RpcClient.connect(str(folder / "run" / "storage.sock"), name="test")
    metastore = EmbeddedMetastore(str(folder / "metadata" / "metadata.sqlite"), rpc)
    try:
        yield metastore
    finally:
        await metastore.close()
        await rpc.close()
