"""Lets a transaction use the space that a full metadata store reserves for deletes."""

from typing import Final

from gateway.metadata import keys
from placement.metastore.interface import DeleteRange

USE_RESERVE: Final = DeleteRange(keys.PARTS)
"""Deletes a data key that never exists. etcd then lends half of its reserve, and `serve` all of it."""
