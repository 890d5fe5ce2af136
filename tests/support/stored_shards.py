"""Lists the shards of objects on the drives in the DIR of a running `serve`."""

import sqlite3
from contextlib import closing

from storage_node.formats.layout import INDEX_NAME
from storage_node.interface import SNAPSHOT_ID_SUFFIX
from tests.support.store_process import StoreProcess


def shard_keys(store: StoreProcess) -> list[bytes]:
    """Return the sorted keys in the drives' indexes, without those of metadata snapshots.

    The indexes are written back in the background, so wait for the expected result.
    """
    indexes = list(store.directory.glob(f"drive*/{INDEX_NAME}"))
    assert indexes
    found: list[bytes] = []
    for index in indexes:
        with closing(sqlite3.connect(f"{index.as_uri()}?mode=ro", uri=True)) as file:
            shards = file.execute("SELECT key FROM shards").fetchall()
        found += [key for (key,) in shards if not key[:-1].endswith(SNAPSHOT_ID_SUFFIX)]
    return sorted(found)
