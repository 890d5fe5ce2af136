"""Lists the shards of objects on the drives of a running store."""

import sqlite3
from contextlib import closing
from pathlib import Path

from storage_node.formats.layout import INDEX_NAME
from storage_node.interface import SNAPSHOT_ID_SUFFIX
from tests.support.store_process import StoreProcess


def shard_keys(store: StoreProcess) -> list[bytes]:
    """Return the sorted keys in the drives' indexes, without those of metadata snapshots.

    The indexes are written back in the background, so wait for the expected result.
    """
    indexes = list(store.directory.glob(f"drive*/{INDEX_NAME}"))
    assert indexes
    return sorted(key for index in indexes for key in shard_keys_of_drive(index.parent))


def shard_keys_of_drive(drive: Path) -> list[bytes]:
    """Return the keys in one drive's index, without those of metadata snapshots."""
    with closing(sqlite3.connect(f"{(drive / INDEX_NAME).as_uri()}?mode=ro", uri=True)) as file:
        shards = file.execute("SELECT key FROM shards").fetchall()
    return [key for (key,) in shards if not key[:-1].endswith(SNAPSHOT_ID_SUFFIX)]
