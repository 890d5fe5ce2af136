"""Accesses the metadata of a running store directly, to set up states that requests would reach too
slowly.
"""

import contextlib
from collections.abc import AsyncIterator

from placement.metastore.interface import Metastore
from placement.metastore.remote import EmbeddedMetastore
from placement.rpc.client import RpcClient
from tests.support.store_process import StoreProcess


@contextlib.asynccontextmanager
async def metadata_of(store: StoreProcess) -> AsyncIterator[Metastore]:
    """Connect to the metadata of a running store for the duration of the block."""
    folder = store.directory
    rpc = await RpcClient.connect(str(folder / "run" / "storage.sock"), name="test")
    metastore = EmbeddedMetastore(str(folder / "metadata" / "metadata.sqlite"), rpc)
    try:
        yield metastore
    finally:
        await metastore.close()
        await rpc.close()
